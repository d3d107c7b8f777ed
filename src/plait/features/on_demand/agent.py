"""The parts for on-demand lookup, joined with each other and with the driver."""

import asyncio
from collections.abc import Iterator, Mapping
from ipaddress import IPv4Address, IPv6Address
from typing import Any

from plait.agent.api.calls import Handler
from plait.agent.engine import Engine
from plait.agent.feeds.known_store import KnownStore
from plait.agent.feeds.reach import ReachFeed
from plait.agent.options.cluster import ClusterOptions
from plait.agent.part import ConnectionPart
from plait.agent.switch.access import SwitchLink
from plait.apps.catalogue import NEGATIVE_CACHE, SERVICE_LOOKUPS, SERVICES
from plait.compile import cookie, cookies_of
from plait.features.on_demand.expiry import IdleExpiry
from plait.features.on_demand.inquiries import Inquiries
from plait.features.on_demand.lookups import AddressListing
from plait.features.on_demand.networks import AskedNetworks
from plait.features.on_demand.waiting import Hints, WaitingPackets
from plait.flows.flow import flow_key
from plait.flows.pipeline import Table
from plait.flows.registers import LOOKED_UP, NETWORK
from plait.model.entities import ASKS, Network
from plait.model.networks.lookups import LookupKind, OnDemandNetwork, Question
from plait.model.services import Service
from plait.model.view.records import Key
from plait.net.ovs.openflow import OpenFlowConnection
from plait.reach.opening import Plane
from plait.wire.openflow.multipart import FlowStats
from plait.wire.openflow.oxm import decode_match, match

_IS_GROUP = 1 << 40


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
        if any(LOOKED_UP.field in decode_match(each.match) for each in ways):
            marks, mask = cookies_of(NEGATIVE_CACHE.number)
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
        asks = cookie(SERVICE_LOOKUPS.number, Key("backends", service.id))
        if asks in missing and cookie(SERVICES.number, Key("service", service.id)) in there:
            yield Question(service.network, LookupKind.SERVICE, service.id)
