"""The parts for on-demand lookup, joined with each other and with the driver.

Expire the endpoints, services and open lookups whose flows have counted no packet for a while.

Nothing expires while the store is unavailable, because it could not be looked up again.

Use is read from counters, because idle timeouts would let the switch remove flows that the agent wants.
Connections on the fast path pass the switch again within 20 s, which is often enough.
"""

import asyncio
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address
from time import monotonic
from typing import Any

from plait.agent.api.calls import Handler
from plait.agent.engine import Engine
from plait.agent.feeds.known_store import KnownStore
from plait.agent.feeds.reach import ReachFeed
from plait.agent.options.cluster import ClusterOptions
from plait.agent.part import ConnectionPart, Part
from plait.agent.switch.access import SwitchLink
from plait.apps.catalogue import ASKED_SERVICES, OPEN_QUESTIONS, SERVICES, SPARING
from plait.compile import cookie, cookies_of
from plait.features.on_demand.inquiries import Inquiries
from plait.features.on_demand.lookups import AddressListing
from plait.features.on_demand.networks import AskedNetworks
from plait.features.on_demand.waiting import Hints, WaitingPackets
from plait.flows.flow import flow_key
from plait.flows.pipeline import Table
from plait.flows.registers import ASKED, NETWORK
from plait.model.entities import ASKS, Endpoint, Network
from plait.model.lookups import LookupKind, OnDemandNetwork, Question
from plait.model.services import Service
from plait.model.view.records import Change, Key
from plait.net.openflow import OpenFlowConnection
from plait.net.openflow_link import SwitchRefused, SwitchUnavailable
from plait.reach.api import Place
from plait.reach.opening import Plane
from plait.store import keys
from plait.store.api import Store, StoreError
from plait.wire.openflow.multipart import FlowStats
from plait.wire.openflow.oxm import decode_match, match

_IS_GROUP = 1 << 40
UNKNOWN_IDLE_S = 60.0
"""How long an unused question stays open, or a port without an endpoint is followed.

Guests keep a neighbour's MAC for up to 50 s (RFC 4861, section 10), and learn of a new holder meanwhile.
"""


class OnDemandLookup(ConnectionPart):
    """Its `subparts` must start in their order."""

    def __init__(
        self, engine: Engine, store: KnownStore, reach: ReachFeed, options: ClusterOptions, switch: SwitchLink
    ) -> None:
        self._engine = engine
        is_in_store = Plane.WATCH in options.reach
        # The store has no endpoints that only BGP announces.
        may_ask = is_in_store and Plane.EVPN not in options.reach
        self.abilities = (ASKS,) if is_in_store else ()
        self.inquiries = Inquiries(engine, store, reach)
        self.networks = AskedNetworks(engine, self.inquiries, reach, may_ask=may_ask)
        self.idle = IdleExpiry(engine, store, self.inquiries, switch=switch, idle_s=options.ask_idle_s)
        self.hints = Hints(engine, self.inquiries.locations, switch.put_out)
        self.packets = WaitingPackets(engine, self.inquiries, self.hints)
        listing = AddressListing(engine, store, ttl_s=max(options.stopped_ttl_s, options.lease_ttl_s))
        self.subparts = (self.inquiries, self.networks, self.idle, self.packets, self.hints, listing)

    async def prepare(self, connection: OpenFlowConnection) -> None:
        await recall(self._engine, self.inquiries, connection)

    def handlers(self) -> Mapping[str, Handler]:
        return {"asked": self._report}

    async def _report(self, request: dict[str, Any]) -> dict[str, Any]:
        """Answer a call: how many ports are followed, questions are open, and packets have waited."""
        return {
            "ports": len(self.inquiries.locations.used_at),
            "questions": len(self.inquiries.all),
            "resumed": self.packets.resumed,
            "dropped": self.packets.dropped,
        }


async def recall(engine: Engine, inquiries: Inquiries, switch: OpenFlowConnection) -> None:
    """Repeat the lookups that a switch has flows for, and return when their answers are compiled.

    This keeps the host's connections alive when an agent starts without a state cache, or takes a switch
    over. Raises SwitchUnavailable, SwitchRefused.
    """
    view = engine.view
    networks = [each for asking in view.all(OnDemandNetwork) if (each := view.get(Network, asking.network))]
    known: list[Question] = []
    repeated: list[Question] = []
    for network in networks:
        here = match(**NETWORK.is_(network.vni))
        ways = await switch.dump_flows(table=Table.L2, match=here)
        # A switch that has not used on-demand lookup yet has the flows of the whole network.
        if any(ASKED.field in decode_match(each.match) for each in ways):
            marks, mask = cookies_of(OPEN_QUESTIONS.number)
            spared = await switch.dump_flows(cookie=marks, cookie_mask=mask, match=here)
            known += _questions(engine, network, ways)
            repeated += _questions(engine, network, spared)
    if networks:
        known += _asked_services(engine, await switch.dump_flows(table=Table.SERVICE))
    # The second round repeats the open questions, which takes them into the view.
    for questions in (known + repeated, repeated):
        await asyncio.gather(*map(inquiries.answer, set(questions)))
    while networks and engine.behind:  # noqa: ASYNC110 - the engine compiles a portion in each turn
        await asyncio.sleep(0)


def _questions(engine: Engine, network: Network, flows: list[FlowStats]) -> Iterator[Question]:
    """Yield the questions for the MACs and addresses that are matched by flows which are not desired."""
    for each in flows:
        if flow_key(each.table, each.priority, each.match) in engine.compiler.flows:
            continue
        match decode_match(each.match):
            case {"eth_dst": int(mac)} if not mac & _IS_GROUP:
                yield Question(network.id, LookupKind.MAC, mac.to_bytes(6, "big").hex(":"))
            case {"arp_tpa": int(address)}:
                yield Question(network.id, LookupKind.ADDRESS, str(IPv4Address(address)))
            case {"nd_target": int(address)}:
                yield Question(network.id, LookupKind.ADDRESS, str(IPv6Address(address)))


def _asked_services(engine: Engine, flows: list[FlowStats]) -> Iterator[Question]:
    """Yield the questions for services that the switch serves without asking, and the view would ask for."""
    there = {each.cookie for each in flows}
    missing = {
        entry.cookie for key, entry in engine.compiler.flows.items() if key[0] == Table.SERVICE
    } - there
    for service in engine.view.all(Service):
        asks = cookie(ASKED_SERVICES.number, Key("backends", service.id))
        if asks in missing and cookie(SERVICES.number, Key("service", service.id)) in there:
            yield Question(service.network, LookupKind.SERVICE, service.id)


class IdleExpiry(Part):
    """The task that expires idle lookups. `idle_s` is how long an unused endpoint or service is watched."""

    def __init__(
        self,
        engine: Engine,
        store: Store,
        inquiries: Inquiries,
        *,
        switch: SwitchLink,
        idle_s: float,
    ) -> None:
        self._engine = engine
        self._store = store
        self._inquiries = inquiries
        self._locations = inquiries.locations
        self._switch = switch
        self._idle_s = idle_s
        self._unknown_s = min(idle_s, UNKNOWN_IDLE_S)
        self._packets: Counter[Key] = Counter()

    async def run(self) -> None:
        """Run for ever."""
        while True:
            await asyncio.sleep(self._unknown_s / 2)
            if self._engine.view.count(OnDemandNetwork) and (switch := self._switch.connection) is not None:
                with suppress(SwitchUnavailable, SwitchRefused, StoreError):
                    await self.forget(await self._used(switch), monotonic())

    async def forget(self, used: set[Key], now: float) -> None:
        """Note the owners of flows that packets have used, and forget the idle ones. Raises StoreError."""
        for question, inquiry in self._inquiries.all.items():
            if _owner_of(question) in used:
                inquiry.used_at = now
        used_at = self._locations.used_at
        used_at.update({place: now for place in used_at if Key("station", place[1]) in used})
        if any(self._idle(now)):
            await self._store.get([keys.STORE_IDENTITY])
            questions, places = self._idle(now)
            self._locations.forget(places)
            gone = [Change(Endpoint, port, None) for network, port in places if self._locations.owns(network)]
            self._engine.change([*self._inquiries.close(questions), *gone])

    async def _used(self, switch: OpenFlowConnection) -> set[Key]:
        """Return the owners whose flows have counted packets since the last call."""
        view, flows = self._engine.view, []
        for network in [view.get(Network, each.network) for each in view.all(OnDemandNetwork)]:
            if network is not None:
                flows += await switch.dump_flows(table=Table.L2, match=match(**NETWORK.is_(network.vni)))
        has_services = any(each.about is LookupKind.SERVICE for each in self._inquiries.all)
        for app in (*SPARING, SERVICES) if has_services else SPARING:
            cookie, mask = cookies_of(app.number)
            flows += await switch.dump_flows(cookie=cookie, cookie_mask=mask)
        before, self._packets = self._packets, Counter()
        for each in flows:
            if entry := self._engine.compiler.flows.get(flow_key(each.table, each.priority, each.match)):
                self._packets[entry.owner] += each.n_packets
        return {owner for owner, packets in self._packets.items() if packets != before[owner]}

    def _idle(self, now: float) -> tuple[list[Question], list[Place]]:
        """Return the questions and ports to forget. Those without an endpoint or service go sooner."""
        view, standing = self._engine.view, self._inquiries.standing

        def is_idle(used_at: float, known: Endpoint | Service | None) -> bool:
            return now - used_at >= (self._unknown_s if known is None else self._idle_s)

        questions, needed = [], set(standing.places)
        for question, inquiry in self._inquiries.all.items():
            if question not in standing.questions and is_idle(
                inquiry.used_at, view.get(Service, question.subject)
            ):
                questions.append(question)
            else:
                needed |= inquiry.places
        unneeded = ((place, at) for place, at in self._locations.used_at.items() if place not in needed)
        return questions, [place for place, at in unneeded if is_idle(at, view.get(Endpoint, place[1]))]


def _owner_of(question: Question) -> Key:
    """Return the owner of the flows that count a question's packets."""
    return (
        Key("service", question.subject)
        if question.about is LookupKind.SERVICE
        else Key("question", question.id)
    )
