"""Budgets in the fast path and in the guard: the kernel runs the programs on frames from no real device."""

import ctypes
import struct
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

import pytest
from tests.support.traffic import crafted

from plait.features.fastpath.bpf.guard import Guard, RateLimitMaps, Rates
from plait.features.fastpath.bpf.libbpf import LIBRARY
from plait.features.fastpath.bpf.programs import Programs
from plait.wire.internet import ETH_IPV4, ETH_IPV6, PROTO_TCP, PROTO_UDP

DEVICE = 1
"""The kernel runs a program as if the frame came by the loopback device."""
MAC, OTHER_MAC = "02:00:00:00:00:01", "02:00:00:00:00:02"
ADDRESSES = {4: ("10.0.0.2", "10.0.0.3", "10.0.0.77"), 6: ("fd00::2", "fd00::3", "fd00::77")}
"""The endpoint's, its peer's, and a foreign one."""
MANY = 600
"""Frames of a flood. At the tests' rate of one a second, half of them would take five minutes."""
TC_ACT_SHOT = 2
OWN = [own for own, _, _ in ADDRESSES.values()]

End = tuple[str, str]


class Run(ctypes.Structure):
    """The beginning of struct bpf_test_run_opts."""

    _fields_ = (
        ("size", ctypes.c_size_t),
        ("data", ctypes.c_char_p),
        ("_out", ctypes.c_void_p),
        ("data_bytes", ctypes.c_uint32),
        ("_unused", ctypes.c_uint8 * 28),
        ("result", ctypes.c_uint32),
        ("_repeat", ctypes.c_int),
    )


class Loaded(NamedTuple):
    """The maps, and the names of the programs for frames that an endpoint sends and receives."""

    guard: Guard
    sends: str
    receives: str

    @property
    def shares(self) -> RateLimitMaps:
        return self.guard.shares


@pytest.fixture(scope="module")
def fast_path() -> Iterator[Programs]:
    try:
        programs = Programs()
    except OSError as error:
        pytest.skip(f"this kernel takes no programs: {error}")
    programs.change_device(DEVICE, other=DEVICE)
    yield programs
    programs.close()


@pytest.fixture(scope="module")
def alone(fast_path: Programs) -> Iterator[Guard]:
    guard = Guard.alone(is_kernel=True)
    yield guard
    guard._programs.close()


@pytest.fixture(params=["fast path", "guard"])
def programs(request: pytest.FixtureRequest, fast_path: Programs, alone: Guard) -> Iterator[Loaded]:
    """With fresh budgets."""
    loaded = Loaded(fast_path.guard, "from_endpoint", "to_endpoint")
    if request.param == "guard":
        loaded = Loaded(alone, "guard", "guard_answers")
        alone.renew(3600)
    loaded.shares.set_rates(Rates(1, 2))
    loaded.shares.bound(DEVICE, OWN, "project")
    yield loaded
    for device in list(loaded.shares._bounds):
        loaded.shares.release(device)


@pytest.fixture(params=ADDRESSES, ids=["v4", "v6"])
def ends(request: pytest.FixtureRequest) -> tuple[End, End, End]:
    own, peer, foreign = ADDRESSES[request.param]
    return (MAC, own), (OTHER_MAC, peer), (MAC, foreign)


def passed(programs: Loaded, frames: Iterable[bytes], program: str = "") -> int:
    """Return how many of the frames a program lets through."""
    library, count = ctypes.CDLL(LIBRARY), 0
    descriptor = programs.guard._programs.descriptor(program or programs.sends)
    for frame in frames:
        run = Run(ctypes.sizeof(Run), frame, None, len(frame))
        assert library.bpf_prog_test_run_opts(descriptor, ctypes.byref(run)) == 0
        count += run.result != TC_ACT_SHOT
    return count


def fragment(own: End, peer: End, id: int, place: int, *, is_last: bool = False) -> bytes:
    """Return the fragment of 1,024 bytes at a place of its datagram."""
    if ":" in own[1]:
        header = struct.pack("!BxHI", PROTO_UDP, place * 1024 | (not is_last), id)
        return crafted.ethernet(
            own[0], peer[0], ETH_IPV6, crafted.ip(own[1], peer[1], 44, header + bytes(1024))
        )
    packet = crafted.ip(
        own[1], peer[1], PROTO_UDP, bytes(1024), id=id, fragment=place * 128 | (not is_last) << 13
    )
    return crafted.ethernet(own[0], peer[0], ETH_IPV4, packet)


def acknowledgement(own: End, peer: End, port: int) -> bytes:
    return crafted.packet(own, peer, PROTO_TCP, struct.pack("!HHIIBBH4x", port, 81, 1, 1, 5 << 4, 0x10, 512))


def request_for_neighbour(own: End, peer: End) -> bytes:
    if ":" in own[1]:
        return crafted.icmpv6(own, peer, b"\x87" + bytes(23))
    return crafted.arp(own[0], peer[0], operation=1, sender=own, target=peer)


FLOODS: dict[str, tuple[str, Callable[[End, End, End, int], bytes]]] = {
    "datagrams": ("first_packets", lambda own, peer, _, n: crafted.udp(own, peer, bytes(8), sport=1024 + n)),
    "empty datagrams": ("first_packets", lambda own, peer, _, n: crafted.udp(own, peer, b"", sport=2048 + n)),
    "connections": (
        "first_packets",
        lambda own, peer, _, n: crafted.syn(own, peer, sport=1024 + n, dport=80),
    ),
    "queries": ("names", lambda own, peer, _, n: crafted.udp(own, peer, bytes(20), dport=53)),
    "neighbours": ("neighbours", lambda own, peer, _, n: request_for_neighbour(own, peer)),
    "leases": (
        "dhcp",
        lambda own, peer, _, n: crafted.udp(own, peer, bytes(8), dport=547 if ":" in own[1] else 67),
    ),
    "foreign source": ("foreign", lambda _, peer, foreign, n: crafted.udp(foreign, peer, bytes(8))),
    "fragments": ("fragments", lambda own, peer, _, n: fragment(own, peer, n, 0)),
}


@pytest.mark.parametrize("kind", FLOODS)
def test_a_flood_is_dropped_and_counted_and_leaves_the_other_budgets(
    programs: Loaded, ends: tuple[End, End, End], kind: str
) -> None:
    share, frame = FLOODS[kind]
    reason, before = f"flood_of_{share}", programs.shares.dropped_of_all()
    through = passed(programs, (frame(*ends, number) for number in range(MANY)))
    assert 0 < through < MANY / 2
    assert {name: count for name, count in programs.shares.dropped(DEVICE).items() if count} == {
        reason: MANY - through
    }
    assert programs.shares.dropped_of_all()[reason] == before[reason] + MANY - through
    others = {other: make(*ends, MANY) for other, make in FLOODS.values() if other != share}
    assert passed(programs, others.values()) == len(others)


def test_running_flows_and_answers_cost_nothing(programs: Loaded, ends: tuple[End, End, End]) -> None:
    own, peer, _ = ends
    for frame in (
        crafted.udp(own, peer, bytes(8)),
        crafted.echo_request(own, peer, b""),
        acknowledgement(own, peer, 9),
    ):
        assert passed(programs, [frame] * MANY) == MANY
    clients = range(10_000, 10_000 + MANY)
    passed(
        programs,
        (crafted.udp(peer, own, bytes(8), sport=port, dport=53) for port in clients),
        programs.receives,
    )
    assert (
        passed(programs, (crafted.udp(own, peer, bytes(8), sport=53, dport=port) for port in clients)) == MANY
    )


@pytest.mark.parametrize("places", [range(60), range(59, -1, -1)], ids=["in order", "reversed"])
def test_complete_datagrams_cost_nothing(programs: Loaded, ends: tuple[End, End, End], places: range) -> None:
    frames = [
        fragment(*ends[:2], 5000 + id, place, is_last=place == 59) for id in range(10) for place in places
    ]
    assert passed(programs, frames) == len(frames)


def test_sources_follow_the_endpoints_prefixes(programs: Loaded, ends: tuple[End, End, End]) -> None:
    _, peer, foreign = ends
    frames = [crafted.udp(foreign, peer, bytes(8))] * MANY
    for prefixes in (["10.0.0.64/26", "fd00::/120"], ["::/0"]):
        programs.shares.bound(DEVICE, prefixes, "project")
        assert passed(programs, frames) == MANY
    programs.shares.bound(DEVICE, ["10.0.0.0/26", "fd00::/122"], "project")
    assert passed(programs, frames) < MANY / 2
    programs.shares.release(DEVICE)
    assert passed(programs, frames) == MANY


@pytest.mark.parametrize("programs", ["fast path"], indirect=True)
def test_segments_of_unknown_connections_pass_but_do_not_fill_the_ways(
    programs: Loaded, fast_path: Programs
) -> None:
    own, peer = (MAC, "10.0.0.2"), (OTHER_MAC, "10.0.0.3")
    fast_path.change_device(DEVICE, learns=True)
    fast_path.forget(learns=True)
    assert passed(programs, (acknowledgement(own, peer, 1024 + number) for number in range(MANY))) == MANY
    fast_path.forget(learns=False)
    assert 0 < len(list(fast_path._ways.items())) < MANY / 2


def openings(own: End, peer: End, count: int = MANY) -> list[bytes]:
    return [crafted.syn(own, peer, sport=1024 + number, dport=80) for number in range(count)]


def test_an_answer_to_fragments_costs_nothing(programs: Loaded, ends: tuple[End, End, End]) -> None:
    own, peer, _ = ends
    clients = range(20_000, 20_000 + MANY)
    requests = (crafted.udp(peer, own, bytes(64), sport=port, dport=7) for port in clients)
    passed(programs, map(crafted.first_fragment, requests), programs.receives)
    assert passed(programs, (crafted.udp(own, peer, b"", sport=7, dport=port) for port in clients)) == MANY


def test_tagged_frames_have_the_same_budget(programs: Loaded, ends: tuple[End, End, End]) -> None:
    tagged = (frame[:12] + b"\x81\0\0\7" + frame[12:] for frame in openings(*ends[:2]))
    through = passed(programs, tagged)
    assert 0 < through < MANY / 2
    assert programs.shares.dropped(DEVICE)["flood_of_first_packets"] == MANY - through


def test_flows_that_ran_before_the_programs_came_cost_nothing(
    programs: Loaded, ends: tuple[End, End, End], monkeypatch: pytest.MonkeyPatch
) -> None:
    own, peer, _ = ends
    running = [crafted.udp(own, peer, bytes(8), sport=30_000 + number) for number in range(MANY)]
    monkeypatch.setattr("plait.features.fastpath.bpf.guard.LENIENT_S", 3600)
    for is_running in (True, False):
        programs.shares.release(DEVICE)
        programs.shares.bound(DEVICE, OWN, "project", is_running=is_running)
        assert passed(programs, running) == MANY
        assert passed(programs, openings(own, peer)) < MANY / 2


@pytest.mark.parametrize("programs", ["guard"], indirect=True)
def test_the_guard_drops_nothing_after_its_lease(programs: Loaded, ends: tuple[End, End, End]) -> None:
    programs.guard.renew(0)
    assert passed(programs, openings(*ends[:2])) == MANY


def test_the_kernels_datapath_gets_more_first_packets_but_no_more_requests(programs: Loaded) -> None:
    own, peer = (MAC, "10.0.0.2"), (OTHER_MAC, "10.0.0.3")
    programs.shares.set_rates(Rates(5, 0), is_kernel=True)
    assert passed(programs, openings(own, peer, 50)) == 50
    assert passed(programs, [request_for_neighbour(own, peer)] * 50) < 50


@pytest.mark.parametrize("programs", ["guard"], indirect=True)
def test_ports_of_a_project_share_a_budget_and_leave_some_to_its_calm_ones(programs: Loaded) -> None:
    own, peer = (MAC, "10.0.0.2"), (OTHER_MAC, "10.0.0.3")
    shares, flood = programs.shares, openings(own, peer, 20)

    def passed_from_new_port(project: str, frames: list[bytes]) -> int:
        shares.release(DEVICE)
        shares.bound(DEVICE, OWN, project)
        return passed(programs, frames)

    shares.set_rates(Rates(10, 20))
    shares.bound(DEVICE + 1, OWN, "project")
    assert sum(passed_from_new_port("project", flood) for _ in range(50)) >= 500, "the host's only project"
    shares.bound(DEVICE + 2, OWN, "other")
    assert passed_from_new_port("project", flood) >= 10
    assert passed_from_new_port("project", flood) > 0
    assert passed_from_new_port("project", flood[:1]) == 1, "a calm port"
    assert sum(passed_from_new_port("project", flood) for _ in range(50)) < 250
    assert passed_from_new_port("other", flood) >= 10
