"""Packets that this agent sends: answers, by the service for each reason, and what is sent unasked.

the switch --PacketIn--> punts --> the service for its reason --> answer --> the switch
the view --> parts: advertisements, announcements, queries --> SwitchLink --> the switch
"""

import time
from collections.abc import Mapping
from functools import partial

from plait.agent.engine import Engine
from plait.agent.health.echoes import answer_probe
from plait.agent.machines.static_addresses import StaticAddresses
from plait.agent.part import Part
from plait.agent.punts.address_conflicts import AddressConflicts
from plait.agent.punts.claims import Claims, RefusedSenders, note_new_sender
from plait.agent.punts.dhcp import Dhcp
from plait.agent.punts.dispatch import Onward, Punted, PuntService
from plait.agent.punts.endpoint_announcements import CACHED_S, EndpointAnnouncements
from plait.agent.punts.endpoint_queries import EndpointQueries
from plait.agent.punts.icmp_errors import answer_with
from plait.agent.punts.icmp_forwarding import Pings, forward_published_error, note_mtu, restore_mtu
from plait.agent.punts.learning import Learning
from plait.agent.punts.memberships import Memberships
from plait.agent.punts.next_hops import NextHops
from plait.agent.punts.policy_log import log_verdict
from plait.agent.punts.repeated_requests import RepeatedRequests
from plait.agent.punts.router_advertisements import RouterAdvertisements
from plait.agent.punts.screened import ScreenedPackets
from plait.agent.punts.services import BackendRefusals, Fragments
from plait.agent.punts.uplink_announcements import UplinkAnnouncements
from plait.agent.punts.uplink_neighbours import UplinkNeighbours, packets_to_neighbours
from plait.agent.switch.access import SwitchLink
from plait.flows.punt import Punt
from plait.store.api import Reader
from plait.wire.icmp import IcmpError
from plait.wire.membership import INTERVAL_S


class PacketServices(Part):
    """The services for packets that flows can't answer, and the parts that send packets by themselves."""

    def __init__(
        self,
        engine: Engine,
        switch: SwitchLink,
        store: Reader | None = None,
        *,
        query_interval_s: int = INTERVAL_S,
    ) -> None:
        self._engine = engine
        self._advertisements = RouterAdvertisements(engine, switch.put_out)
        self._memberships = Memberships(engine, switch, interval_s=query_interval_s)
        self._repeated_requests = RepeatedRequests(engine)
        self._next_hops = NextHops(engine, switch.put_out)
        self._learning = Learning(engine, store)
        self._static_addresses = StaticAddresses(engine)
        conflicts = AddressConflicts(engine, switch)
        self.subparts = (
            self._learning,
            self._static_addresses,
            self._repeated_requests,
            self._next_hops,
            self._advertisements,
            EndpointAnnouncements(engine, switch.put_out, cached_s=CACHED_S),
            EndpointQueries(engine, switch.put_out),
            self._memberships,
            conflicts,
            ScreenedPackets(engine),
            UplinkAnnouncements(engine, switch.put_out, ready=conflicts.checked),
            UplinkNeighbours(engine, switch.put_out, partial(packets_to_neighbours, switch)),
        )

    def punts(self) -> Mapping[Punt, PuntService]:
        engine, learning, repeated_requests = self._engine, self._learning, self._repeated_requests
        dhcp = Dhcp(engine)
        echoes = Pings(engine)
        claims = Claims(engine)

        def unanswered(punted: Punted) -> bytes | Onward | None:
            return learning.probed(punted) or repeated_requests.answer(punted)

        def after_learning(answer: PuntService) -> PuntService:
            def learn_and_answer(punted: Punted) -> bytes | tuple[bytes, ...] | Onward | None:
                learning.asked(punted)
                return answer(punted)

            return learn_and_answer

        def reported(punted: Punted) -> None:
            learning.left(punted)
            self._memberships.note(punted)

        return {
            Punt.TOO_BIG: partial(answer_with, engine.view, IcmpError.TOO_BIG),
            Punt.TTL_EXPIRED: partial(answer_with, engine.view, IcmpError.TIME_EXCEEDED),
            Punt.NO_ROUTE: partial(answer_with, engine.view, IcmpError.NO_ROUTE),
            Punt.NO_HOST: self._next_hops.answer,
            Punt.FOREIGN_HOP: self._next_hops.answer_without_error,
            Punt.NO_PORT: partial(answer_with, engine.view, IcmpError.NO_PORT),
            Punt.MEMBERSHIP: after_learning(reported),
            Punt.DHCP: dhcp.answer_v4,
            Punt.DHCPV6: after_learning(dhcp.answer_v6),
            Punt.ROUTER_SOLICITATION: after_learning(self._advertisements.answer),
            Punt.LOG: partial(log_verdict, engine.view),
            Punt.CLAIM: claims.answer,
            Punt.TUNNEL_PROBE: lambda punted: answer_probe(punted.frame, engine.view, now=time.time()),
            Punt.PUBLISHED_ERROR: partial(forward_published_error, engine.view),
            Punt.MTU_NOTE: note_mtu,
            Punt.MTU_RESTORE: restore_mtu,
            Punt.ECHO_TAKEN: echoes.renumber,
            Punt.ECHO_ANSWERED: echoes.number_back,
            Punt.LARGE_ECHO: echoes.answer_large,
            Punt.UNANSWERED: unanswered,
            Punt.MISSED: repeated_requests.hasten,
            Punt.REFUSED: RefusedSenders(engine, learning, self._static_addresses).answer,
            Punt.NEW_SENDER: partial(note_new_sender, engine.view, claims, learning),
            Punt.BACKEND_REFUSAL: BackendRefusals().forward,
            Punt.FRAGMENT: Fragments().forward,
        }
