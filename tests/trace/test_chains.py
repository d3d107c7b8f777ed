"""Packets through chains, from host to host, in the flows that a store's records compile to.

clients: a on h1, twin on h1 (in a network that no router joins); servers: b on h2; stranger on h1
chain "inspect", port 443: the router "wall" (members on h1, h2 and h3), then the bridge "ids" (h3)
"""

import random
from collections.abc import Iterator
from functools import cache
from typing import Any

import pytest
from msgspec.structs import replace
from tests.support.stored import stored_with
from tests.trace.declared import check

from plait.compile import Compiler, compile_all
from plait.diagnose.path import Conditions, Path, SimulatedHost, trace_path
from plait.features.chains.flows import CHAINED_MAC, DIRECTION_MACS
from plait.features.chains.model import (
    Chain,
    ChainEnd,
    Classifier,
    Function,
    FunctionMode,
    Member,
    MemberHealth,
    OnFailure,
    PortRange,
    Step,
)
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.intent.lookup.stored_view import Stored
from plait.model.entities import Endpoint, FixedAddress, LiveHost, Network, Port
from plait.model.routing.routers import Router, RouterInterface
from plait.model.security.policy import Action, Group, Protocol
from plait.model.view.announced import endpoint_of
from plait.model.view.numbering import renumber
from plait.model.view.records import Attachment, Change

from .scenes.scene import VTEPS

NETWORKS = {"web": 1, "db": 2, "side": 3, "apart": 4}
GATEWAY = "02:99:00:00:00:01"


def port(name: str, network: str, number: int, host: str, *groups: str) -> Port:
    third = NETWORKS[network]
    addresses = FixedAddress("v4", f"10.{third}.0.{number}"), FixedAddress("v6", f"fd00:{third}::{number}")
    mac = f"02:00:00:00:0{third}:{number}"
    return Port(id=name, name=name, network=network, mac=mac, addresses=addresses, host=host, groups=groups)


A, B = port("a", "web", 10, "h1", "clients"), port("b", "db", 10, "h2", "servers")
STRANGER, TWIN = port("stranger", "side", 10, "h1"), port("twin", "apart", 10, "h1", "clients")
LONE = port("lone", "apart", 11, "h1", "servers")
PLACES = {"wall0": "h1", "wall1": "h2", "wall2": "h3", "ids0": "h3"}
PORTS = {each.id: each for each in (A, B, STRANGER, TWIN, LONE)} | {
    f"{name}-{side}": port(f"{name}-{side}", "side", 20 + 2 * index + (side == "out"), host)
    for index, (name, host) in enumerate(PLACES.items())
    for side in ("in", "out")
}


def function(name: str, count: int, **fields: Any) -> Function:
    members = tuple(Member(f"{name}{slot}-in", f"{name}{slot}-out", slot) for slot in range(count))
    return Function(
        id=name,
        name=name,
        members=members,
        networks=("side", "side"),
        chain="inspect",
        probe_ms=100,
        **fields,
    )


WALL, IDS = function("wall", 3, mode=FunctionMode.ROUTER), function("ids", 1, on_failure=OnFailure.BYPASS)
INSPECT = Chain(
    id="inspect",
    name="inspect",
    sources=("clients",),
    targets=("servers",),
    functions=("wall", "ids"),
    position=10,
    ports=(PortRange(Protocol.TCP, 443, 443),),
)


def dead(name: str) -> MemberHealth:
    return MemberHealth(chain="inspect", function=name[:-1], port=f"{name}-in", is_alive=False)


def stored(*healths: MemberHealth, chains=(INSPECT,), functions=(WALL, IDS), ports=()) -> Stored:
    everybody = PORTS | {each.id: each for each in ports}
    # A security group names its chains, as `plait chain create` writes it.
    of_group = {id: tuple(each.id for each in chains if id in each.groups) for id in ("clients", "servers")}
    return stored_with(
        *(LiveHost(name=name, vtep=vtep) for name, vtep in VTEPS.items()),
        *(Network(id=name, name=name, vni=100 * number) for name, number in NETWORKS.items()),
        *everybody.values(),
        *(endpoint_of(each, each.host or "", ()) for each in everybody.values()),
        Router(id="r", name="r", vni=1000),
        *(
            RouterInterface(
                router="r", network=name, subnet=f"{name}{len(one)}", prefix=prefix, address=one, mac=GATEWAY
            )
            for name, third in list(NETWORKS.items())[:3]
            for prefix, one in (
                (f"10.{third}.0.0/24", f"10.{third}.0.1"),
                (f"fd00:{third}::/64", f"fd00:{third}::1"),
            )
        ),
        *(Group(id=id, name=id, ingress=Action.ALLOW, chains=named) for id, named in of_group.items()),
        *chains,
        *functions,
        *healths,
    )


def tcp(source: Port, target: Port, number: int = 443, *, version: int = 4, to_mac: str = GATEWAY) -> Packet:
    ends = (each.ips[version == 6] for each in (source, target))
    return packets.tcp(mac_number(source.mac), mac_number(to_mac), *ends, number)


def send(world: Stored, sender: Port, packet: Packet, link: int = 0) -> Path:
    @cache
    def site(host: str) -> SimulatedHost:
        made = SimulatedHost(world.view(host))
        assert not made.compiler.failures
        assert not made.compiler.conflicts()
        return made

    return trace_path(site, sender.host or "", sender.id, packet, Conditions(link=link))


def way(path: Path) -> list[str]:
    """Return the ports that it came out of, then its receiver or why it is lost."""
    passed = [leg.member_port for leg in path.legs if leg.member_port]
    return [*passed, *(each.port for each in path.arrivals), *(each.reason for each in path.losses)]


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("link", range(3))
@pytest.mark.ci
def test_a_request_and_its_answer_pass_the_same_members_in_opposite_order(version: int, link: int) -> None:
    request = tcp(A, B, version=version)
    there = send(stored(), A, request, link)
    assert way(there) == [f"wall{link}-out", "ids0-out", "b"]
    assert there.received[0].fields["nw_ttl"] == request.fields["nw_ttl"] - 1
    answer = packets.answer(request, mac_number(B.mac), mac_number(GATEWAY))
    assert way(send(stored(), B, answer, link)) == ["ids0-in", f"wall{link}-in", "a"]


def test_a_router_gets_frames_for_its_port_and_a_bridge_for_its_other_side() -> None:
    legs = send(stored(), A, tcp(A, B)).legs
    macs = [
        (leg.packets[0].fields["eth_src"], leg.packets[0].fields["eth_dst"])
        for leg in legs
        if leg.member_port
    ]
    assert macs == [(DIRECTION_MACS[0], mac_number(PORTS["wall0-in"].mac)), DIRECTION_MACS]


def test_other_packets_take_their_usual_way_but_fragments_take_the_chain() -> None:
    assert way(send(stored(), A, tcp(A, B, 80))) == ["b"]
    assert way(send(stored(), B, tcp(B, A))) == ["a"]
    assert way(send(stored(), STRANGER, tcp(STRANGER, B))) == ["b"]
    later = Packet({**tcp(A, B).fields, "ip_frag": 3}, 100)
    assert way(send(stored(), A, later)) == ["wall0-out", "ids0-out", "b"]


def test_a_dead_member_moves_only_its_own_share() -> None:
    chosen = [way(send(stored(dead("wall1")), A, tcp(A, B), link))[0] for link in range(3)]
    assert chosen == ["wall0-out", "wall2-out", "wall2-out"]


@pytest.mark.ci
def test_a_member_on_an_unattended_host_is_chosen_only_if_no_other_one_lives() -> None:
    host = PORTS["wall1-in"].host
    others = [f"wall{slot}" for slot in range(3) if PORTS[f"wall{slot}-in"].host != host]

    def chosen(*healths: MemberHealth) -> set[str]:
        world = stored(*healths)
        world.hosts[host] = replace(world.hosts[host], is_unattended=True)
        return {PORTS[way(send(world, A, tcp(A, B), link))[0]].host for link in range(3)}

    assert host not in chosen()
    assert chosen(*map(dead, others)) == {host}


@pytest.mark.ci
def test_a_function_without_a_living_member_drops_or_is_bypassed() -> None:
    walls = [dead(f"wall{slot}") for slot in range(3)]
    assert way(send(stored(dead("ids0")), A, tcp(A, B))) == ["wall0-out", "b"]
    assert way(send(stored(*walls), A, tcp(A, B))) == ["a function of its chain has no living member"]
    assert way(send(stored(functions=[IDS]), A, tcp(A, B))) == [
        "a function of its chain has no living member"
    ]
    lenient = replace(WALL, on_failure=OnFailure.BYPASS), IDS
    assert way(send(stored(*walls, functions=lenient), A, tcp(A, B))) == ["ids0-out", "b"]
    assert way(send(stored(*walls, dead("ids0"), functions=lenient), A, tcp(A, B))) == ["b"]


def test_a_sender_can_not_skip_a_function() -> None:
    inside = replace(STRANGER, groups=("clients",))
    to_last = tcp(inside, B, to_mac=PORTS["ids0-in"].mac)
    (reason,) = way(send(stored(ports=[inside]), inside, to_last))
    assert "takes only the packets of its chain" in reason
    # The receiver's MAC with an address that Plait does not count as the receiver's.
    beside = port("b", "web", 11, "h2", "servers")
    disguised = packets.tcp(mac_number(A.mac), mac_number(beside.mac), A.ips[1], "fe80::1", 443)
    assert way(send(stored(ports=[beside]), A, disguised))[-1].startswith(
        "no endpoint at the end of its chain"
    )


@pytest.mark.parametrize("host", ["h3", "h1"], ids=["beside the function", "on a host without chains"])
def test_a_port_without_port_security_can_not_send_with_the_mac_of_chains(host: str) -> None:
    sender = replace(STRANGER, host=host, security=False)
    elsewhere = [replace(each, host="h2") for each in PORTS.values() if each.host == "h1"]
    world = stored(ports=[*elsewhere, sender])
    marked = packets.tcp(CHAINED_MAC, mac_number(PORTS["ids0-in"].mac), A.ips[0], B.ips[0], 22)
    path = send(world, sender, marked)
    assert (len(path.legs), way(path)) == (1, ["only tunnels may bring a frame with the chains' source MAC"])
    assert way(send(world, sender, tcp(sender, B, 22))) == ["b"]


def test_a_chain_joins_no_networks_that_no_router_joins() -> None:
    (reason,) = way(send(stored(), TWIN, tcp(TWIN, B, to_mac=LONE.mac)))
    assert reason.startswith("no router joins")


@pytest.mark.parametrize("security", [True, False])
def test_a_member_reaches_only_the_end_of_its_chain_from_foreign_addresses(security: bool) -> None:
    exit = replace(PORTS["ids0-out"], security=security)
    world = stored(ports=[exit])
    assert way(send(world, exit, tcp(A, B))) == ["b"]
    assert way(send(world, exit, tcp(A, STRANGER)))[0].startswith("no endpoint at the end")
    assert way(send(world, exit, tcp(exit, A))) == ["a"]


def test_a_packet_passes_a_chain_once_if_the_member_is_in_its_groups() -> None:
    inside = [replace(PORTS[each], groups=("clients", "servers")) for each in ("ids0-in", "ids0-out")]
    assert way(send(stored(ports=inside), A, tcp(A, B))) == ["wall0-out", "ids0-out", "b"]


@pytest.mark.parametrize(("position", "passed"), [(5, "ids0-out"), (20, "wall0-out")])
def test_the_matching_chain_with_the_lowest_position_takes_a_packet(position: int, passed: str) -> None:
    wide = replace(INSPECT, id="wide", functions=("ids",), ports=(), position=position)
    chains = replace(INSPECT, functions=("wall",)), wide
    world = stored(chains=chains, functions=[WALL, replace(IDS, chain="wide")])
    assert way(send(world, A, tcp(A, B))) == [passed, "b"]
    assert way(send(world, A, tcp(A, B, 80))) == ["ids0-out", "b"]


def _variants() -> Iterator[list[Change]]:
    """Yield, for each thing that a chain's flows depend on, the states that it can have."""
    chains = INSPECT, replace(INSPECT, ports=(), targets=("clients",), functions=("ids", "wall")), None
    both_ways = Classifier(end(A), end(B), 6, Protocol.TCP, target_ports=(443, 443))
    by_ports = replace(INSPECT, sources=(), targets=(), ports=(), classifiers=(both_ways,))
    one_way = replace(by_ports, classifiers=(Classifier(end(A)),), is_one_way=True)
    yield [Change(Chain, "inspect", each) for each in (*chains, by_ports, one_way)]
    for each in (WALL, IDS):
        forms = each, each.without(f"{each.id}0-in"), replace(each, probe_ms=None, networks=("side", "apart"))
        steps = [Step(chain="inspect", function=form) for form in forms]
        yield [Change(Step, f"inspect/{each.id}", step) for step in (*steps, None)]
    for name in PLACES:
        yield [Change(MemberHealth, dead(name).id, each) for each in (dead(name), None)]
    for number, each in enumerate(PORTS.values(), 1):
        elsewhere = endpoint_of(each, "h2", ())
        yield [Change(Port, each.id, form) for form in (each, replace(each, groups=("servers",)), None)]
        yield [Change(Attachment, each.id, form) for form in (Attachment(each.id, 100 + number), None)]
        yield [Change(Endpoint, each.id, form) for form in (elsewhere, None)]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.ci
def test_incremental_flows_equal_fresh_ones_and_are_declared(seed: int) -> None:
    choose, variants, view = random.Random(seed).choice, list(_variants()), stored().view("h1")
    compiler = Compiler(view)
    compiler.update_all()
    for _ in range(60):
        dirty = view.apply([choose(choose(variants[:7])), choose(choose(variants))])
        touched = compiler.update(dirty | view.apply(renumber(view, dirty)))
        fresh = compile_all(view)
        assert (compiler.flows, compiler.meters) == (fresh.flows, fresh.meters)
        for key in touched.flows & compiler.flows.keys():
            check(Flow(key, compiler.flows[key].instructions))


def classified(*classifiers: Classifier, is_one_way: bool = True, **world: Any) -> Stored:
    by_ports = replace(
        INSPECT, sources=(), targets=(), ports=(), classifiers=classifiers, is_one_way=is_one_way
    )
    return stored(chains=[by_ports], **world)


def end(port: Port) -> ChainEnd:
    return ChainEnd(port.network, port.id)


THROUGH = ["wall0-out", "ids0-out"]


@pytest.mark.parametrize(
    ("fields", "is_steered"),
    [
        ({}, True),
        ({"version": 6}, False),
        ({"target": end(B)}, True),
        ({"target": end(STRANGER)}, False),
        ({"source_prefix": "10.1.0.0/24", "target_prefix": "10.2.0.10/32"}, True),
        ({"source_prefix": "10.2.0.0/24"}, False),
        ({"target_prefix": "10.1.0.0/24"}, False),
        ({"protocol": Protocol.UDP}, False),
        ({"protocol": Protocol.TCP, "source_ports": (1024, 65535), "target_ports": (400, 443)}, True),
        ({"protocol": Protocol.TCP, "target_ports": (444, 500)}, False),
        ({"protocol": Protocol.TCP, "source_ports": (443, 443)}, False),
    ],
)
def test_a_classifier_steers_the_packets_that_match_all_its_fields(fields: Any, is_steered: bool) -> None:
    world = classified(Classifier(end(A), **fields))
    assert way(send(world, A, tcp(A, B))) == [*THROUGH * is_steered, "b"]


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("is_one_way", [True, False])
@pytest.mark.ci
def test_answers_of_a_classifier_pass_the_functions_unless_the_chain_is_one_way(
    version: int, is_one_way: bool
) -> None:
    https = Classifier(end(A), end(B), version, Protocol.TCP, target_ports=(443, 443))
    world, request = classified(https, is_one_way=is_one_way), tcp(A, B, version=version)
    assert way(send(world, A, request)) == [*THROUGH, "b"]
    assert way(send(world, A, Packet({**request.fields, "ip_frag": 3, "tp_dst": 0}, 100))) == [*THROUGH, "b"]
    assert way(send(world, STRANGER, tcp(STRANGER, B, version=version))) == ["b"]
    answer = packets.answer(request, mac_number(B.mac), mac_number(GATEWAY))
    assert way(send(world, B, answer)) == (["a"] if is_one_way else ["ids0-in", "wall0-in", "a"])


def test_a_member_of_a_one_way_chain_may_have_one_port() -> None:
    armed = replace(WALL, members=(Member("wall2-in", "wall2-in", 0),), probe_ms=None)
    world = classified(Classifier(end(A)), functions=[armed, IDS])
    assert way(send(world, A, tcp(A, B))) == ["wall2-in", "ids0-out", "b"]


def test_a_classifier_drops_the_packets_of_a_port_that_no_router_joins_with_the_functions() -> None:
    (reason,) = way(send(classified(Classifier(end(TWIN))), TWIN, tcp(TWIN, LONE, to_mac=LONE.mac)))
    assert "no router joins" in reason


@pytest.mark.parametrize("others", [(), (Classifier(end(A)),), (Classifier(end(A), protocol=Protocol.UDP),)])
def test_a_classifier_drops_packets_to_a_target_that_no_router_joins_with_the_functions(others) -> None:
    """The router `r2` joins a's network with lone's. `double` has lone's address, behind the functions."""
    double = replace(port("double", "db", 11, "h1"), addresses=LONE.addresses)
    second_mac = "02:99:00:00:00:02"
    interfaces = (
        RouterInterface(
            router="r2",
            network=name,
            subnet=name,
            prefix=f"10.{NETWORKS[name]}.0.0/24",
            address=f"10.{NETWORKS[name]}.0.2",
            mac=second_mac,
        )
        for name in ("web", "apart")
    )
    classifiers = *others, Classifier(end(A), end(LONE), protocol=Protocol.TCP)
    chain = replace(INSPECT, sources=(), targets=(), ports=(), classifiers=classifiers, is_one_way=True)
    world = stored(Router(id="r2", name="r2", vni=1001), *interfaces, chains=[chain], ports=[double])
    (reason,) = way(send(world, A, tcp(A, LONE, to_mac=second_mac)))
    assert "no router joins" in reason
    assert way(send(world, A, tcp(A, B)))[-1] == "b"


@pytest.mark.parametrize("to", ["stranger", "wall0-out"])
def test_arp_and_nd_between_ports_without_port_security_take_no_chain(to: str) -> None:
    sender = port("open", "side", 11, "h1")
    ports = [replace(each, security=False, has_unknown_addresses=True) for each in (sender, PORTS[to])]
    world = classified(Classifier(end(sender)), Classifier(end(sender), version=6), ports=ports)
    for own, asked in zip(sender.ips, PORTS[to].ips, strict=True):
        request = packets.request(sender.mac, own, asked)
        answer = (
            {"icmpv6_type": 136, "ipv6_dst": request.fields["nd_target"]} if ":" in own else {"arp_op": 2}
        )
        packet = Packet({**request.fields, **answer, "eth_dst": mac_number(PORTS[to].mac)}, 100)
        path = send(world, sender, packet)
        assert [each.port for each in path.arrivals] == [to]
        assert not any(leg.member_port for leg in path.legs)
