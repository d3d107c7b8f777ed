"""A router's requests for addresses that a port may hold, in the world of routed traces."""

from ipaddress import ip_address
from time import monotonic

import pytest
from msgspec.structs import replace
from tests.trace.scenes.routed_scene import A, M, N, gateway_mac, records
from tests.unit.agent.punts.test_icmp_errors import R1, WEB, heads, v4, v6
from tests.unit.agent.punts.test_repeated_requests import confirm

from plait.agent.engine import Engine
from plait.agent.punts import next_hops
from plait.agent.punts.dispatch import Onward, Punted
from plait.agent.punts.next_hops import NextHops
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK
from plait.model.entities import AddressPair, Endpoint, Port, Subnet
from plait.model.view.records import Change
from plait.wire.announcement import Origin, origin_of
from plait.wire.openflow.actions import dec_ttl, output, resubmit, set_field
from plait.wire.resolution import decode_question

FLOOD = NETWORK.set(WEB) + resubmit(Table.L2)
REGISTERS = (("reg0", WEB), ("reg2", 1 << 16), ("reg9", R1))
HOPS = ["10.1.0.99", "fd00:1::99"]
both = pytest.mark.parametrize("hop", HOPS)


def engine_with(**port_fields: object) -> Engine:
    """The view of h1, whose port M has these fields."""
    engine = Engine("h1")
    subnets = [Subnet(id="web4", name="web4", network="web", prefix="10.1.0.0/24")]
    subnets.append(Subnet(id="web6", name="web6", network="web", prefix="fd00:1::/64"))
    engine.change([*records(), *(Change(Subnet, subnet.id, subnet) for subnet in subnets)])
    engine.change([Change(Port, M.name, replace(engine.view.get(Port, M.name), **port_fields))])
    engine.open_gate()
    confirm(engine)
    return engine


@pytest.fixture
async def engine() -> Engine:
    return engine_with(has_unknown_addresses=True)


def packet(target: str, payload: bytes = bytes(8)) -> bytes:
    return v6(A.ip6, target, payload) if ":" in target else v4(A.ip, target, payload)


def to_neighbour(address: str, ofport: int = 1) -> Punted:
    hop = {"next_hop_v6" if ":" in address else "next_hop": int(ip_address(address))}
    return Punted(ofport, WEB, packet(address), router=R1, table=Table.NEIGHBOUR, registers=REGISTERS, **hop)


def by_route(hop: str) -> Punted:
    frame = packet("fd00:8::1" if ":" in hop else "10.8.0.1")
    return Punted(1, WEB, frame, router=R1, table=Table.ROUTE, registers=REGISTERS)


def learn(engine: Engine, address: str) -> None:
    holder = Endpoint(network="web", port="fw", mac="00:00:5e:00:01:01", host="h2", ips=(address,))
    engine.change([Change(Endpoint, "fw", holder)])


def flooded(part: NextHops, now: float) -> list[tuple[Origin, str]]:
    return [(origin_of(frame), decode_question(frame)) for frame, to in part.due(now) if to == FLOOD]


@both
@pytest.mark.parametrize("punt", [to_neighbour, by_route])
async def test_a_packet_goes_on_with_its_registers_once_the_switch_has_its_next_hop(engine, hop, punt):
    part, punted = NextHops(engine, None), punt(hop)
    assert part.answer(punted) is None
    gateway = Origin(gateway_mac("web", 6), "fd00:1::1") if ":" in hop else None
    assert flooded(part, 0.0) == [(gateway or Origin(gateway_mac("web", 4), "10.1.0.1"), hop)]
    learn(engine, hop)
    engine.switch.take(10_000)
    assert part.answerable() == [], "the flow is on its way"
    engine.switch.committed()
    (onward,) = part.answerable()
    restored = b"".join(set_field(*register) for register in REGISTERS)
    assert (onward.frame, onward.in_port) == (punted.frame, 1)
    assert onward.actions.startswith(restored + (dec_ttl() if punt is by_route else b""))
    assert onward.actions.endswith(resubmit(Table.NEIGHBOUR))
    assert (part.answerable(), flooded(part, 100.0)) == ([], [])
    assert part.answer(punted) == onward, "a packet that has crossed the flow waits for nothing"


@both
async def test_the_sender_gets_its_error_after_three_unanswered_requests(engine, hop):
    part = NextHops(engine, None)
    list(part.due(0.0))
    part.answer(to_neighbour(hop))
    assert [len(flooded(part, now)) for now in (0.0, 0.5, 1.0, 2.0, 2.5)] == [1, 0, 1, 1, 0]
    ((error, _),) = part.due(3.0)
    assert heads(error)[3] == (A.ip6 if ":" in hop else A.ip)
    assert list(part.due(4.0)) == []


@both
@pytest.mark.parametrize("punt", [to_neighbour, by_route])
async def test_the_error_comes_at_once_where_no_port_has_unknown_addresses(hop, punt):
    part = NextHops(engine_with(), None)
    assert isinstance(part.answer(punt(hop)), bytes)
    assert list(part.due(0.0)) == []


async def test_a_port_that_scans_gets_errors_at_once_and_leaves_room_for_others(engine):
    part = NextHops(engine, None)
    answers = [part.answer(to_neighbour(f"10.1.0.{number}")) for number in range(100, 200)]
    assert answers.count(None) == len(flooded(part, 0.0)) == next_hops.MAX_OF_PORT
    assert part.answer(to_neighbour("10.1.0.99", ofport=M.ofport)) is None


async def test_only_the_last_whole_packets_go_on(engine):
    part, punted = NextHops(engine, None), to_neighbour(HOPS[0])
    frames = [packet(HOPS[0], bytes([number]) * 8) for number in range(5)]
    for frame in (*frames, packet(HOPS[0], bytes(1400))[:1246]):
        part.answer(replace(punted, frame=frame))
    learn(engine, HOPS[0])
    confirm(engine)
    assert [onward.frame for onward in part.answerable() if isinstance(onward, Onward)] == frames[-2:]


@pytest.mark.parametrize(
    ("port", "asked"),
    [
        ({"has_unknown_addresses": True}, HOPS),
        ({}, []),
        (
            {"security": True, "has_unknown_addresses": True, "address_pairs": (AddressPair("fd00:1::/64"),)},
            HOPS[1:],
        ),
        ({"security": True, "address_pairs": (AddressPair("10.1.0.0/24"),)}, []),
        (
            {"security": True, "address_pairs": (AddressPair("10.1.0.99/32"), AddressPair("fd00:1::99/128"))},
            HOPS[:1],
        ),
    ],
)
async def test_a_host_asks_its_ports_for_a_routes_missing_next_hop_that_they_may_hold(port, asked):
    requests = list(NextHops(engine_with(**port), None).due(0.0))
    assert sorted(decode_question(frame) for frame, _ in requests) == asked
    assert all(actions == output(M.ofport) for _, actions in requests)


async def test_a_next_hop_is_requested_for_as_long_as_it_is_missing(engine):
    part = NextHops(engine, None)

    def asked(now: float) -> list[str]:
        return sorted(decode_question(frame) for frame, _ in part.due(now))

    start, pause = monotonic() + 1000, next_hops.ROUTE_PAUSE_S
    assert [asked(start + at) for at in (0, pause / 2, pause)] == [HOPS, [], HOPS]
    holder = Endpoint(network="web", port="fw", mac=N.mac, host="h2", ips=tuple(HOPS))
    engine.change([Change(Endpoint, "fw", holder)])
    assert asked(start + 2 * pause) == []
    engine.change([Change(Endpoint, "fw", None)])
    assert asked(start + 2 * pause) == HOPS
