"""Repeat the lookups that a switch has flows for, before its flows are compared with the desired ones.

This keeps the host's connections alive when an agent starts without a state cache, or takes a switch over.
"""

import asyncio
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv6Address

from plait.agent.ask.inquiries import Inquiries
from plait.agent.engine import Engine
from plait.apps.catalogue import ASKED_SERVICES, OPEN_QUESTIONS, SERVICES
from plait.compile import cookie, cookies_of
from plait.flows.flow import flow_key
from plait.flows.pipeline import Table
from plait.flows.registers import ASKED, NETWORK
from plait.model.asking import About, Asking, Question
from plait.model.entities import Network
from plait.model.services import Service
from plait.model.view.records import Key
from plait.net.openflow import OpenFlowConnection
from plait.wire.openflow.multipart import FlowStats
from plait.wire.openflow.oxm import decode_match, match

_IS_GROUP = 1 << 40


async def recall(engine: Engine, inquiries: Inquiries, switch: OpenFlowConnection) -> None:
    """Return when the answers are compiled. Raises SwitchUnavailable, SwitchRefused."""
    view = engine.view
    networks = [each for asking in view.all(Asking) if (each := view.get(Network, asking.network))]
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
                yield Question(network.id, About.MAC, mac.to_bytes(6, "big").hex(":"))
            case {"arp_tpa": int(address)}:
                yield Question(network.id, About.ADDRESS, str(IPv4Address(address)))
            case {"nd_target": int(address)}:
                yield Question(network.id, About.ADDRESS, str(IPv6Address(address)))


def _asked_services(engine: Engine, flows: list[FlowStats]) -> Iterator[Question]:
    """Yield the questions for services that the switch serves without asking, and the view would ask for."""
    there = {each.cookie for each in flows}
    missing = {
        entry.cookie for key, entry in engine.compiler.flows.items() if key[0] == Table.SERVICE
    } - there
    for service in engine.view.all(Service):
        asks = cookie(ASKED_SERVICES.number, Key("backends", service.id))
        if asks in missing and cookie(SERVICES.number, Key("service", service.id)) in there:
            yield Question(service.network, About.SERVICE, service.id)
