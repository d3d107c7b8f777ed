"""Filters lose nothing: a packet meets more trackers, but a switch looks it up again only 6 times.

Random packets between endpoints, services, published ports, floating addresses and outside, in worlds that
differ in nothing but that all endpoints are in a group which allows everything.
"""

import random
from collections.abc import Iterator
from functools import cache

import msgspec
import pytest
from tests.support.tiers import sized
from tests.trace.scenes.outside_scene import (
    CLIENT,
    ENDPOINTS,
    EXIT_MAC,
    EXITS,
    FLOATING,
    FLOATING_MAC,
    ROUTER_MAC,
    UPLINK,
    VTEPS,
    A,
    B,
    C,
    Hosts,
    Inside,
    known,
    of,
)

from plait.diagnose.path import address_of
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.packet import Packet
from plait.flows.trace import Answered, Delivered, Dropped, Punted
from plait.flows.tracker import Tracker
from plait.model.entities import LiveHost, Port
from plait.model.routing.external import V6Egress
from plait.model.security.policy import Action, Group
from plait.model.view.records import Change

from .test_gateway_hosts import OWN, router, watching
from .test_outside import address, changed, from_outside
from .test_published_services import PUBLISHED, SHOP, backend

TRIES = 40
PACKETS = 2
OPEN = Group(id="open", name="open", ingress=Action.ALLOW, egress=Action.ALLOW)
GATEWAYS: tuple[tuple[str, ...], ...] = ((), ("h1",), ("h2", "h1"))
BACKENDS = ((A,), (B,), (C,), (A, B, C))


@cache
def hosts(
    gateways: tuple[str, ...], backends: tuple[Inside, ...], v6: V6Egress, datapath: str, *, is_filtered: bool
) -> Hosts:
    things = (SHOP, PUBLISHED, *(backend(each, slot) for slot, each in enumerate(backends)))
    common = [Change(type(each), each.id, each) for each in things]
    common += (
        Change(LiveHost, name, LiveHost(name=name, vtep=at, datapath=datapath)) for name, at in VTEPS.items()
    )
    common.append(router(*gateways, v6=v6))
    return Hosts(
        {
            host: (*common, *(watching(host) if gateways else ()), *(_filtered(host) if is_filtered else ()))
            for host in VTEPS
        }
    )


def _filtered(host: str) -> Iterator[Change]:
    yield Change(Group, OPEN.id, OPEN)
    for endpoint in ENDPOINTS:
        here = endpoint if endpoint.host == host else msgspec.structs.replace(endpoint, ofport=None)
        for change in known(here):
            if isinstance(change.value, Port):
                yield Change(Port, change.id, msgspec.structs.replace(change.value, groups=(OPEN.id,)))


@pytest.mark.parametrize("seed", range(sized(12)))
@pytest.mark.parametrize("datapath", ["netdev", "system"])
@pytest.mark.ci
def test_filters_do_not_change_delivery_of_whole_packets_and_fragments(seed: int, datapath: str) -> None:
    chance = random.Random(f"long ways {seed}")
    world = chance.choice(GATEWAYS), chance.choice(BACKENDS), chance.choice((V6Egress.NAT66, V6Egress.ROUTED))
    free, filtered = hosts(*world, datapath, is_filtered=False), hosts(*world, datapath, is_filtered=True)
    arrived = 0
    for _ in range(TRIES):
        version = chance.choice((4, 6))
        sender, target = chance.choice((*ENDPOINTS, None)), chance.choice(list(_targets(version)))
        entry = sender.host if sender is not None else chance.choice(list(VTEPS))
        packet = _packet(sender, entry, target, version)
        for fragment in (0, 1):
            asked = changed(packet, ip_frag=fragment)
            expected = _conversation(free, sender, entry, asked, version)
            assert _conversation(filtered, sender, entry, asked, version) == expected, (world, asked)
            arrived += expected[0].startswith("to")
    assert arrived > TRIES // 4


def _targets(version: int) -> Iterator[tuple[str, int, str]]:
    """Address, port, and who has it outside."""
    for endpoint in ENDPOINTS:
        yield address(endpoint, version), 80, ""
    yield SHOP.ips[version == 6], 80, ""
    yield of(version, CLIENT), 80, ""
    yield of(version, FLOATING), 80, FLOATING_MAC[version]
    yield of(version, OWN), 80, ""
    for host, exit in EXITS.items():
        for port in (8080, 8081, PUBLISHED.number):
            yield of(version, exit), port, EXIT_MAC[host]


def _packet(sender: Inside | None, entry: str, target: tuple[str, int, str], version: int) -> Packet:
    there, port, mac = target
    source = of(version, CLIENT) if sender is None else address(sender, version)
    packet = packets.tcp(1, 2, source, there, port)
    if sender is None:
        return from_outside(mac or EXIT_MAC[entry], packet)
    return changed(packet, eth_src=mac_number(sender.mac), eth_dst=_first_hop(sender, there, version))


def _first_hop(sender: Inside, target: str, version: int) -> int:
    near = {address(each, version): each.mac for each in ENDPOINTS if each.network == sender.network}
    if sender.network == SHOP.network:
        near[SHOP.ips[version == 6]] = SHOP.mac
    return mac_number(near.get(target, ROUTER_MAC))


def _conversation(
    hosts: Hosts, sender: Inside | None, entry: str, asked: Packet, version: int
) -> tuple[str, ...]:
    """Where packets of one connection end, and their answers."""
    hosts.trackers = {host: Tracker() for host in VTEPS}
    ends: list[str] = []
    for _ in range(PACKETS):
        at, end = hosts.sent(entry, UPLINK if sender is None else sender.ofport or 0, asked)
        ends.append(_named(at, end))
        if not isinstance(end, Delivered):
            break
        received = end.packet
        if end.ofport == UPLINK:
            back = packets.answer(received, received.fields["eth_dst"], received.fields["eth_src"])
        else:
            by = next(each for each in ENDPOINTS if (each.host, each.ofport) == (at, end.ofport))
            hop = _first_hop(by, address_of(received, "src"), version)
            back = packets.answer(received, mac_number(by.mac), hop)
        ends.append(_named(*hosts.sent(at, end.ofport, back)))
    return tuple(ends)


def _named(host: str, end: object) -> str:
    match end:
        case Delivered(ofport):
            return f"to {ofport} of {host}"
        case Answered():
            return f"answered by {host}"
        case Punted(userdata):
            return f"punted by {host}: {userdata[:1].hex()}"
        case Dropped(table):
            return f"lost in {table} of {host}"
    raise AssertionError(end)
