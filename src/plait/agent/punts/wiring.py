"""Packets that this agent sends: answers, by the service for each reason, and what is sent unasked.

the switch --PacketIn--> punts --> the service for its reason --> answer --> the switch
the view --> parts: advertisements, announcements, queries --> SwitchOutlet --> the switch
"""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress

from plait.agent.direct.connections import NumberedConnections
from plait.agent.direct.link import LinkPresence
from plait.agent.engine import Engine
from plait.agent.punts import icmp_mtu
from plait.agent.punts.address_conflicts import AddressConflicts
from plait.agent.punts.claims import Claims
from plait.agent.punts.dhcp import Dhcp
from plait.agent.punts.dispatch import Punts
from plait.agent.punts.echoes import Echoes
from plait.agent.punts.endpoint_announcements import EndpointAnnouncements
from plait.agent.punts.endpoint_queries import EndpointQueries
from plait.agent.punts.fragments import Fragments
from plait.agent.punts.icmp_errors import IcmpErrors
from plait.agent.punts.learning import AskFirst, Learning
from plait.agent.punts.membership_queries import MembershipQueries
from plait.agent.punts.memberships import Memberships
from plait.agent.punts.missed_flows import MissedFlows
from plait.agent.punts.new_senders import NewSenders
from plait.agent.punts.policy_log import PolicyLog
from plait.agent.punts.port_security import RefusedSenders
from plait.agent.punts.published_errors import PublishedErrors
from plait.agent.punts.punted import Onward, Punted, Service
from plait.agent.punts.refusals import BackendRefusals
from plait.agent.punts.repeated_requests import RepeatedRequests
from plait.agent.punts.router_advertisements import RouterAdvertisements
from plait.agent.punts.tunnel_probes import answer_probe
from plait.agent.punts.uplink_announcements import UplinkAnnouncements
from plait.agent.punts.uplink_neighbours import UplinkNeighbours
from plait.apps.uplink import neighbour_of
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.model.segments import DirectLink
from plait.net.openflow import OpenFlowConnection, SwitchRefused, SwitchUnavailable
from plait.wire.icmp import IcmpError
from plait.wire.membership_query import INTERVAL_S
from plait.wire.openflow.multipart import FlowStats
from plait.wire.tunnel_probe import TunnelProbe


class SwitchOutlet:
    """The switch, for what is sent without being asked; without a `connection` it is not sent."""

    def __init__(self) -> None:
        self.connection: OpenFlowConnection | None = None

    async def put_out(self, frame: bytes, actions: bytes) -> None:
        if self.connection is not None:
            with suppress(SwitchUnavailable):
                await self.connection.packet_out(frame, actions)

    async def flows_with(self, cookie: int, mask: int) -> list[FlowStats] | None:
        """The flows with a cookie, and their counters; None without a switch."""
        if self.connection is not None:
            with suppress(SwitchUnavailable, SwitchRefused):
                return await self.connection.dump_flows(cookie=cookie, cookie_mask=mask)
        return None

    async def packets_to_neighbours(self) -> dict[tuple[int, str], int]:
        """How many went so far to each neighbour outside, by VNI and address; nothing without a switch."""
        if self.connection is None:
            return {}
        with suppress(SwitchUnavailable, SwitchRefused):
            flows = await self.connection.dump_flows(table=Table.UPLINK)
            return {to: each.n_packets for each in flows if (to := neighbour_of(each.match)) is not None}
        return {}


class PacketServices:
    """`punts` answers what the switch hands over; `parts` run beside it.

    `direct`: this host's link for the transport `direct`; `on_direct` gets "ok" or its problem.
    `ask_first`: see `Learning`. `on_echo`, `on_path_echo`: see `answer_probe`. `on_neighbour` gets the
    answers of neighbours outside.
    """

    def __init__(
        self,
        engine: Engine,
        direct: DirectLink | None = None,
        on_direct: Callable[[str], None] = lambda state: None,
        query_interval_s: int = INTERVAL_S,
        ask_first: AskFirst | None = None,
    ) -> None:
        self.outlet = SwitchOutlet()
        self.on_echo: Callable[[str], None] = lambda host: None
        self.on_path_echo: Callable[[TunnelProbe], None] = lambda probe: None
        self.on_neighbour: Callable[[Punted], None] = lambda punted: None
        put_out = self.outlet.put_out
        self._advertisements = RouterAdvertisements(engine, put_out)
        endpoint_announcements = EndpointAnnouncements(engine, put_out)
        self._queries = EndpointQueries(engine, put_out)
        querier = MembershipQueries(
            engine, put_out, lambda: self.outlet.connection is not None, interval_s=query_interval_s
        )
        conflicts = AddressConflicts(engine, put_out, lambda: self.outlet.connection is not None)
        uplink_announcements = UplinkAnnouncements(engine, put_out, ready=conflicts.checked)
        neighbours = UplinkNeighbours(engine, put_out, self.outlet.packets_to_neighbours)
        self._repeated_requests = RepeatedRequests(engine)
        self._learning = Learning(engine, ask_first)
        self._direct_link = LinkPresence(engine, direct, put_out, on_direct)
        self._numbered = NumberedConnections(engine, put_out, self.outlet.flows_with, is_wanted=bool(direct))
        services = _services(
            engine, self._advertisements, neighbours, self._repeated_requests, self._learning, querier
        )
        self.punts = Punts(
            {**services, **self._numbered.services, Punt.DIRECT_GATEWAY: self._direct_link.receive_answer}
        )
        self.punts.serve(
            Punt.NEIGHBOUR,
            _all_of(conflicts.receive, neighbours.receive_answer, lambda punted: self.on_neighbour(punted)),
        )
        self.punts.serve(
            Punt.TUNNEL_PROBE,
            lambda punted: answer_probe(
                punted.frame,
                engine.view,
                now=time.time(),
                on_echo=self.on_echo,
                on_path_echo=self.on_path_echo,
            ),
        )
        self.parts = (
            self._advertisements,
            endpoint_announcements,
            self._queries,
            querier,
            conflicts,
            uplink_announcements,
            neighbours,
            self._direct_link,
            self._numbered,
        )

    def recall(self) -> None:
        """Restore learned addresses, now that the view is complete."""
        self._learning.recall()

    def switch_connected(self) -> None:
        """Repeat advertisements and queries, because none were sent while the switch was unavailable."""
        self._advertisements.send_all_again()
        self._queries.ask_again()
        self._direct_link.switch_connected()

    def confirmed(self) -> None:
        """Send on the packets that waited for flows."""
        self._numbered.confirmed()

    def answerable(self) -> list[Onward]:
        """Questions that came before their answers, and that the switch can answer now."""
        return self._repeated_requests.answered()


def _all_of(*receivers: Callable[[Punted], None]) -> Service:
    """Return a service that shows a packet to each receiver, and answers nothing."""

    def receive(punted: Punted) -> None:
        for receiver in receivers:
            receiver(punted)

    return receive


def _services(
    engine: Engine,
    advertisements: RouterAdvertisements,
    neighbours: UplinkNeighbours,
    repeated_requests: RepeatedRequests,
    learning: Learning,
    querier: MembershipQueries,
) -> Mapping[Punt, Service]:
    """Return the service for each reason. Packets with another reason are refused."""
    dhcp = Dhcp(engine)
    errors = IcmpErrors(engine)
    echoes = Echoes(engine)
    claims = Claims(engine)

    def unanswered(punted: Punted) -> bytes | Onward | None:
        return learning.probed(punted) or repeated_requests.answer(punted)

    def after_learning(answer: Service) -> Service:
        def learn_and_answer(punted: Punted) -> bytes | tuple[bytes, ...] | Onward | None:
            learning.asked(punted)
            return answer(punted)

        return learn_and_answer

    memberships = Memberships(engine)

    def reported(punted: Punted) -> None:
        learning.left(punted)
        querier.note(punted)
        memberships.answer(punted)

    return {
        Punt.TOO_BIG: errors.service_for(IcmpError.TOO_BIG),
        Punt.TTL_EXPIRED: errors.service_for(IcmpError.TIME_EXCEEDED),
        Punt.NO_ROUTE: errors.service_for(IcmpError.NO_ROUTE),
        Punt.NO_HOST: errors.service_for(IcmpError.NO_HOST),
        Punt.NO_PORT: errors.service_for(IcmpError.NO_PORT),
        Punt.MEMBERSHIP: after_learning(reported),
        Punt.DHCP: dhcp.answer_v4,
        Punt.DHCPV6: after_learning(dhcp.answer_v6),
        Punt.ROUTER_SOLICITATION: after_learning(advertisements.answer),
        Punt.LOG: PolicyLog(engine).answer,
        Punt.CLAIM: claims.answer,
        Punt.UPLINK: neighbours.missing,
        Punt.PUBLISHED_ERROR: PublishedErrors(engine).forward,
        Punt.MTU_NOTE: icmp_mtu.note,
        Punt.MTU_RESTORE: icmp_mtu.put_back,
        Punt.ECHO_TAKEN: echoes.renumber,
        Punt.ECHO_ANSWERED: echoes.number_back,
        Punt.LARGE_ECHO: echoes.answer_large,
        Punt.UNANSWERED: unanswered,
        Punt.MISSED: MissedFlows(engine, repeated_requests).hasten,
        Punt.REFUSED: RefusedSenders(engine, learning).answer,
        Punt.NEW_SENDER: NewSenders(engine, claims, learning).note,
        Punt.BACKEND_REFUSAL: BackendRefusals().forward,
        Punt.FRAGMENT: Fragments().forward,
    }
