"""The programs and the tracker's entries, with real connections; see router.py."""

import errno
import re
import socket
import sys
import threading
import time
from pathlib import Path

import pytest
from tests.lab.fast_path.histories.busy import PERIOD_BITS, programs_clock_ns
from tests.net.kernel_fast_path.router import ZONE, Router, passed, rule, sh

from plait.features.fastpath.kernel.connections import ADMISSION, LONGEST_NS, STREAM, Connection
from plait.features.fastpath.kernel.programs import remove_all
from plait.features.fastpath.kernel.reviews import Reviews
from plait.lab.waiting import wait_until
from plait.net.devices.namespaces import inside
from plait.net.netfilter import conntrack, conntrack_entries
from plait.wire.openflow.mods import FlushConnections

ESTABLISHED_S = range(431_000, 432_001)
on_all_paths = pytest.mark.parametrize(
    ("has_tunnel", "version"), [(False, 4), (False, 6), (True, 4), (True, 6)]
)


@on_all_paths
@pytest.mark.parametrize("snat", ["accept", "masquerade random"])
def test_a_resting_connection_keeps_its_entry(router: Router, version: int, snat: str) -> None:
    sh(f"nft add rule inet t egress meta l4proto tcp {snat}")
    pair = router.open_fast(version)
    left_s, entry = pair.tracked
    assert left_s > max(ESTABLISHED_S)
    router.age(2)
    assert len(list(router.programs.ways())) == 2
    router.sweep(after_s=11)
    assert router.map("streams").is_empty
    created = {place: meter[:4] for place, meter in router.map("meters").items()}
    assert created == dict(router.map("removed").items())
    assert pair.tracked[0] in ESTABLISHED_S
    assert pair.tracked[1] == entry
    rule("ct label and 3 != 3 drop")
    pair.chat(3)
    wait_until(lambda: pair.tracked[0] in ESTABLISHED_S, "the tracker sees the last acknowledgement")


def test_only_an_admitted_connection_is_fast(router: Router) -> None:
    pair = router.open_busy()
    assert not router.map("streams").is_empty
    assert not pair.is_fast()


@pytest.mark.parametrize(
    ("before", "periods_ago", "now", "is_noted"),
    [(70, 1, 70, True), (70, 1, 50, False), (50, 1, 200, False), (200, 2, 200, False), (0, 1, 500, False)],
)
def test_a_connection_is_noted_only_if_it_is_busy_in_two_periods_in_a_row(
    router: Router, before: int, periods_ago: int, now: int, is_noted: bool
) -> None:
    def chats_within_one_period() -> bool:
        router.programs.connections.hand_back_all()
        period, meters = programs_clock_ns() >> PERIOD_BITS, router.map("meters")
        (pair := router.open()).chat(before)
        for place, meter in meters.snapshot().items():
            if any(meter[4:8]):
                meters.put(place, meter[:4] + (period - periods_ago).to_bytes(4, sys.byteorder) + meter[8:])
        pair.chat(now)
        return period == programs_clock_ns() >> PERIOD_BITS

    wait_until(chats_within_one_period, "no period ends meanwhile")
    assert router.map("streams").is_empty != is_noted


def test_a_fast_connection_is_not_examined_until_it_changes(router: Router) -> None:
    pair = router.open_fast()
    assert router.sweep() == 0
    router.programs.forget(learns=True)
    pair.chat(1)
    assert [router.sweep(), router.sweep()] == [1, 0]


@pytest.mark.parametrize(("rounds", "stays"), [(200, True), (10, False)])
def test_a_connection_that_has_become_slow_is_handed_back(
    router: Router, monkeypatch, rounds: int, stays: bool
) -> None:
    pair = router.open_fast()
    monkeypatch.setattr(Connection, "is_over", lambda *_: False)  # It never rests.
    pair.chat(1000)
    router.sweep(after_s=11)
    pair.chat(rounds)
    router.sweep(after_s=22)
    assert (pair.tracked[0] > max(ESTABLISHED_S)) == stays != router.map("streams").is_empty
    pair.chat(3)


def test_a_connection_that_passes_the_switch_for_a_while_is_not_taken_for_slow(
    router: Router, monkeypatch
) -> None:
    pair = router.open_fast()
    monkeypatch.setattr(Connection, "is_over", lambda *_: False)
    router.programs.forget(learns=False)
    router.sweep(after_s=100)
    assert pair.tracked[0] > max(ESTABLISHED_S)


def test_a_refused_connection_is_not_examined_at_each_tick(router: Router, monkeypatch) -> None:
    router.open_busy()
    monkeypatch.setattr(Connection, "is_over", lambda *_: False)
    router.reviews = Reviews(router.programs, lambda connection: ([ZONE + 1], [ZONE]))
    assert [router.sweep(), router.sweep(after_s=1), router.sweep(after_s=11)] == [1, 0, 1]
    assert router.map("streams").is_empty


def test_a_half_closed_connection_is_examined_at_each_tick_only_for_a_while(
    router: Router, monkeypatch
) -> None:
    router.open_fast().client.shutdown(socket.SHUT_WR)
    monkeypatch.setattr(Connection, "is_over", lambda *_: False)
    for key, stream in router.programs.connections.streams().items():  # The server keeps sending.
        router.map("streams").put(key, STREAM.pack(*stream._replace(left_ns=2**62)))
    assert [router.sweep(after_s) for after_s in (0, 1, 2, 11, 12, 13, 22)] == [1, 1, 1, 1, 0, 0, 1]


def test_a_busy_connection_whose_ways_were_evicted_is_not_taken_for_slow(router: Router, monkeypatch) -> None:
    pair = router.open_fast()
    monkeypatch.setattr(Connection, "is_over", lambda *_: False)
    pair.chat(1000)
    router.sweep(after_s=11)
    for key in router.map("ways").all_keys():
        router.map("ways").remove(key)
    pair.chat(300)
    router.sweep(after_s=22)
    assert pair.tracked[0] > max(ESTABLISHED_S)


def test_all_streams_are_read_in_batches(router: Router) -> None:
    written = {number.to_bytes(44): number.to_bytes(STREAM.size) for number in range(1000)}
    streams = router.map("streams")
    assert streams.snapshot() == {}
    for key, value in written.items():
        streams.put(key, value)
    assert streams.snapshot() == written


def test_a_pin_that_a_packet_has_shortened_is_replaced(router: Router, monkeypatch) -> None:
    pair, number = router.open_busy(), conntrack_entries._number

    def shortened(kind: int, value: int) -> bytes:
        return number(kind, 300 if value == conntrack_entries.PINNED_S else value)

    monkeypatch.setattr(conntrack_entries, "_number", shortened)
    router.sweep()
    assert not pair.is_fast()
    assert pair.tracked[0] in ESTABLISHED_S


@pytest.mark.parametrize(("has_tunnel", "side"), [(False, "client"), (True, "server")])
def test_a_reset_arrives_after_half_of_all_sequence_numbers(router: Router, side: str) -> None:
    pair = router.open_fast()
    sender, receiver = (pair.client, pair.server)[:: 1 if side == "client" else -1]
    megabyte, left = bytearray(10**6), 2300 * 10**6
    threading.Thread(target=lambda: [sender.sendall(megabyte) for _ in range(2300)]).start()
    while left:
        left -= receiver.recv_into(megabyte, 0, socket.MSG_TRUNC)
    router.programs.forget(learns=False)
    pair.reset(sender)
    with pytest.raises(ConnectionResetError):
        receiver.recv(1)
    router.sweep(after_s=3)
    assert pair.tracked[0] <= 10


def test_the_tracker_sees_a_connection_close(router: Router) -> None:
    pair = router.open_fast()
    pair.client.shutdown(socket.SHUT_WR)
    router.sweep()
    before = passed()
    for _ in range(20):
        pair.server.sendall(b"x")
        assert pair.client.recv(1)
    assert passed() >= before + 20
    pair.server.close()
    wait_until(lambda: "TIME_WAIT" in pair.tracked[1], "the entry is closed")
    router.sweep(after_s=3)
    assert pair.tracked[0] in range(60, 121)


@pytest.mark.parametrize("vanished", ["client", "server"])
def test_the_entry_of_a_vanished_peer_expires_as_usual(router: Router, vanished: str) -> None:
    pair = router.open_fast()
    sender = pair.server if vanished == "client" else pair.client
    hooks = (f"chain {each} {{ type filter hook {each} priority 0; drop; }};" for each in ("input", "output"))
    router.run_at(vanished, f"nft 'table inet t {{ {' '.join(hooks)} }}'")
    router.age(3)
    assert not pair.delivers(sender)
    router.programs.connections.hand_back_all()
    assert pair.tracked[0] <= 300
    before = passed()
    wait_until(lambda: passed() > before, "the data is sent again")
    assert pair.tracked[0] <= 300
    router.run_at(vanished, "nft flush ruleset")
    wait_until(lambda: pair.tracked[0] in ESTABLISHED_S, "the peer's return restores the timeout")


def test_a_busy_connection_is_handed_back_before_its_pin_expires(router: Router) -> None:
    router.open_fast()
    (connection,) = router.programs.connections
    now_ns = time.monotonic_ns()
    assert not connection.is_over(now_ns)
    old = {
        key: each._replace(since_ns=now_ns - LONGEST_NS - 1) for key, each in connection.admissions.items()
    }
    assert connection._replace(admissions=old).is_over(now_ns)


@pytest.mark.parametrize("change", ["generation", "lease", "size", "dscp", "ttl"])
def test_a_packet_meets_the_rules_again(router: Router, change: str) -> None:
    pair = router.open_fast()
    rule("drop")
    match change:
        case "generation":
            router.programs.forget(learns=True)
        case "lease":
            router.age(2)
        case "dscp":
            pair.client.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, 0x20)
        case "ttl":
            pair.client.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, 1)
    assert not pair.delivers(pair.client, 100 if change == "size" else 20)


@pytest.mark.parametrize("has_tunnel", [True])
def test_a_packet_from_another_host_s_tunnel_meets_the_rules(router: Router) -> None:
    pair = router.open_fast()
    rule("drop")
    router.run_at(
        "server", "ip address add 10.0.3.3/24 dev eth0; ip link set tunnel type vxlan local 10.0.3.3"
    )
    assert not pair.delivers(pair.server)
    pair.reset(pair.server)
    assert [each.is_reset for each in router.programs.connections] == [False]


@pytest.mark.parametrize("device", ["client", "server", None])
def test_nothing_is_learned_without_permission(router: Router, device: str | None) -> None:
    pair = router.open_fast()
    if device is not None:
        router.programs.change_device(socket.if_nametoindex(device), learns=False)
    router.programs.forget(learns=device is not None)
    before = passed()
    pair.chat(20)
    assert passed() >= before + 40


@pytest.mark.parametrize(("version", "ip"), [(4, "ip"), (6, "ip6")])
def test_packets_keep_the_mark_that_the_switch_gave_them(router: Router, version: int, ip: str) -> None:
    rule(f"{ip} dscp set af21")
    only_marked = f"chain c {{ type filter hook input priority 0; {ip} dscp != af21 drop; }}"
    router.run_at("server", f"nft 'table inet t {{ {only_marked}; }}'")
    router.run_at("client", "ethtool -K eth0 tx off")  # So the server checks the checksums.
    pair = router.open_fast(version)
    pair.reset(pair.client)
    with pytest.raises(ConnectionResetError):
        pair.server.recv(1)


@pytest.mark.parametrize("has_ways", [True, False])
def test_no_packet_enters_the_switch_while_an_entry_is_replaced(
    router: Router, monkeypatch, has_ways
) -> None:
    pair, replace, seen = router.open_fast(), router.programs.tracker.replace, []
    router.age(2)
    if not has_ways:
        router.programs.forget(learns=True)

    def send_first(*entry, **options) -> None:
        before = passed()
        seen.append((pair.delivers(pair.client), passed() - before))
        replace(*entry, **options)

    monkeypatch.setattr("plait.features.fastpath.kernel.connections._HOLD_NS", 60 * 10**9)
    monkeypatch.setattr(router.programs.tracker, "replace", send_first)
    router.programs.connections.hand_back_all()
    assert seen == [(has_ways, 0)]


def test_a_flushed_entry_does_not_return(router: Router) -> None:
    router.open_fast()
    (connection,), tracker = router.programs.connections, router.programs.tracker
    (entry,) = tracker.find(connection.forms, [ZONE])
    assert conntrack.delete(conntrack.find([FlushConnections(ZONE)])) == 1
    tracker.replace(entry, is_reset=False, unanswered=())
    assert tracker.find(connection.forms, [ZONE]) == []


def test_the_next_agent_removes_programs_and_pins(router: Router) -> None:
    pair = router.open_fast()
    remove_all()
    assert pair.tracked[0] in ESTABLISHED_S
    assert not pair.is_fast()
    assert sh("for each in ingress egress; do tc filter show dev client $each; done") == ""


def test_a_full_map_only_sends_packets_through_the_switch(router: Router) -> None:
    first, streams = router.open_fast(), router.map("streams")
    for number in range(1, 8191):
        streams.put(number.to_bytes(44), STREAM.pack(*[2**62] * 3, bytes(44), 0, 0, False, False, 0))
    second = router.open_busy()
    first.chat(1)
    router.sweep()
    assert not second.is_fast()
    assert first.is_fast()


def test_the_maps_take_at_most_10_mb_and_keep_their_layout(router: Router) -> None:
    maps = [router.map(name) for name, _ in router.programs._object._all("map")]
    about = "".join(Path(f"/proc/self/fdinfo/{each._descriptor}").read_text() for each in maps)
    assert 10**6 < sum(map(int, re.findall(r"memlock:\s+(\d+)", about))) <= 10**7
    assert router.map("streams").sizes == (44, STREAM.size) == (44, 80)
    assert router.map("admissions").sizes == (44, ADMISSION.size) == (44, 32)


def test_no_entry_of_a_shared_zone_is_pinned(router: Router) -> None:
    pair = router.open_busy()
    (connection,) = router.programs.connections
    router.programs.connections.admit(connection, [ZONE + 1], [ZONE])
    assert pair.tracked[0] <= max(ESTABLISHED_S)
    assert not pair.is_fast()


def test_an_unanswered_syn_does_not_revive_a_reset_connection(router: Router) -> None:
    pair = router.open_fast()
    own, service = pair.client.getsockname(), pair.client.getpeername()
    pair.reset(pair.client)
    rule("drop")
    with inside(router.ends["client"], socket.socket) as again:
        again.bind(own)
        again.setblocking(False)
        assert again.connect_ex(service) == errno.EINPROGRESS
    router.sweep(after_s=3)
    assert pair.tracked[0] <= 10
