"""The shortcut between the VXLAN device and the kernel's WireGuard, with a capture of the underlay."""

import os
import signal
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name, wait_known
from tests.lab.mesh.conftest import assert_encrypted
from tests.lab.mesh.devices import way_of
from tests.lab.mesh.rotating import rotate
from tests.net.kernel_fast_path.router import Pair
from tests.support.traffic.capture import Capture

from plait.features.fastpath.kernel.tunnels import LEASE_NS
from plait.lab import netns
from plait.lab.host import AS_INSTALLED
from plait.lab.lab import Lab, uses_kernel_datapath
from plait.lab.waiting import wait_until
from plait.model.cluster.grants import Confinement
from plait.model.codec import encode
from plait.store import keys
from plait.store.api import Delete, Put

pytestmark = pytest.mark.skipif(
    not uses_kernel_datapath(), reason="it needs the kernel's datapath: see `make kernel`"
)
_COUNTERS = """table ip operator {
    counter tunnels {}
    chain input { type filter hook input priority 0; iifname "wg-*" udp dport 7948 counter name tunnels; }
    chain output { type filter hook output priority 0; oifname "wg-*" udp dport 7948 counter name tunnels; }
}"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, encryption=True, fast_path=True) as lab:
        for host in lab.hosts.values():
            host.run("ip", "route", "add", "default", "via", lab.settings.underlay_address(0))
            host.run("nft", _COUNTERS)
        capture = Capture.start(lab)
        lab.start_agents(**AS_INSTALLED)
        lab.network("blue", "10.0.0.0/24", "fd00:10::/64")
        wait_known(*(lab.endpoint(f"on-{name}", network="blue", host=name) for name in lab.hosts))
        yield lab
        assert_encrypted(lab, capture.stop())


@contextmanager
def connected(lab: Lab, version: int = 4) -> Iterator[Pair]:
    client, server = lab.find_endpoint("on-h1"), lab.find_endpoint("on-h2")
    address, family = (server.v4, socket.AF_INET) if version == 4 else (server.v6, socket.AF_INET6)
    with (
        netns.inside(server.namespace, partial(socket.create_server, ("", 80), family=family)) as listener,
        netns.inside(client.namespace, partial(socket.create_connection, (address, 80), 30)) as own,
        listener.accept()[0] as accepted,
    ):
        wait_skipping(lab, pair := Pair(own, accepted))
        yield pair


@pytest.fixture
def pair(lab: Lab) -> Iterator[Pair]:
    with connected(lab) as pair:
        yield pair


def seen_by_firewalls(lab: Lab, pair: Pair) -> list[int]:
    """Return how many of 40 packets each host's firewall sees."""

    def reset(host: str) -> int:
        return int(
            lab.host(host).run("nft", "reset counter ip operator tunnels").split("packets")[1].split()[0]
        )

    for host in lab.hosts:
        reset(host)
    pair.chat(20)
    return list(map(reset, lab.hosts))


def wait_skipping(lab: Lab, pair: Pair) -> None:
    wait_until(lambda: max(seen_by_firewalls(lab, pair)) < 10, "both hosts use the shortcut", timeout_s=90)


def counter(end: socket.socket, offset: int) -> int:
    return int.from_bytes(
        end.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 256)[offset : offset + 4], "little"
    )


def retransmissions(pair: Pair) -> int:
    return sum(counter(end, 100) for end in (pair.client, pair.server))  # tcpi_total_retrans


def chat_during(pair: Pair, work: Callable[[], object]) -> None:
    with ThreadPoolExecutor() as pool:
        working = pool.submit(work)
        wait_until(lambda: pair.chat(1) or working.done(), "the work is done", timeout_s=300, every_s=0.01)
        working.result()


@contextmanager
def in_batches(lab: Lab) -> Iterator[None]:
    """WireGuard then merges segments and passes many packets on at once, as it does on a busy host.

    Its receiving threads run only when nothing else does, and this thread runs before its other ones.
    All share a processor, because a veth reorders the packets that TCP sends from two.
    """

    def set_threaded(value: int) -> None:
        for host in lab.hosts.values():
            host.run("sh", "-c", f"echo {value} >/sys/class/net/{way_of(lab, host).device}/threaded")

    set_threaded(1)
    for end in lab.endpoints().values():  # TCP also sends from timers, and where WireGuard frees a packet.
        steering = f"/sys/class/net/{end.at_switch}/queues/rx-*/rps_cpus"
        end.host.run("sh", "-c", f"for each in {steering}; do [ ! -e $each ] || echo 1 >$each; done")
    processors = os.sched_getaffinity(0)
    os.sched_setaffinity(0, [0])
    threads = [f"napi/{way_of(lab, host).device}"[:15] for host in lab.hosts.values()]
    for process in Path("/proc").glob("[0-9]*/comm"):
        with suppress(OSError):
            if process.read_text()[:15] in threads:
                os.sched_setscheduler(int(process.parent.name), os.SCHED_IDLE, os.sched_param(0))
                os.sched_setaffinity(int(process.parent.name), [0])
    os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    try:
        yield
    finally:
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
        os.sched_setaffinity(0, processors)
        set_threaded(0)


@pytest.mark.parametrize("version", [4, 6])
def test_small_and_large_packets_keep_their_order(lab: Lab, version: int) -> None:
    sizes = [20, 2800, 20, 1300, 20, 4000, 1]
    for end in lab.endpoints().values():  # Otherwise TCP joins the small writes to the large ones.
        end.exec("sh", "-c", "echo 0 >/proc/sys/net/ipv4/tcp_autocorking")
    with connected(lab, version) as pair, in_batches(lab):
        for sender, receiver in [(pair.client, pair.server), (pair.server, pair.client)] * 30:
            sent = [os.urandom(size) for size in sizes]
            for message in sent:
                sender.sendall(message)
            assert receiver.makefile("rb").read(sum(sizes)) == b"".join(sent)
        assert [counter(end, 224) for end in (pair.client, pair.server)] == [0, 0]  # tcpi_rcv_ooopack


def test_keys_change_without_a_lost_packet(lab: Lab, pair: Pair) -> None:
    before = retransmissions(pair)
    chat_during(pair, partial(rotate, lab, "h1", "h2"))
    assert retransmissions(pair) == before
    wait_skipping(lab, pair)


def test_it_stands_aside_beside_a_confined_host(lab: Lab, pair: Pair) -> None:
    record = Confinement(host="h3")
    lab.frontend.run(lambda intent: intent.store.commit([], [Put(keys.confined("h3"), encode(record))]))
    try:
        wait_until(lambda: min(seen_by_firewalls(lab, pair)) >= 40, "both firewalls see all packets")
    finally:
        lab.frontend.run(lambda intent: intent.store.commit([], [Delete(keys.confined("h3"))]))
    wait_skipping(lab, pair)


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
def test_it_is_turned_off_and_on_without_a_lost_packet(lab: Lab, pair: Pair, end: signal.Signals) -> None:
    def restart(fast_path: str) -> None:
        lab.host("h1").kill_agent(end)
        lab.start_agents(fast_path=fast_path, **AS_INSTALLED)

    before = retransmissions(pair)
    try:
        chat_during(pair, partial(restart, "auto"))
        assert [packets >= 40 for packets in seen_by_firewalls(lab, pair)] == [True, False]
    finally:
        chat_during(pair, partial(restart, "on"))
    wait_skipping(lab, pair)
    assert retransmissions(pair) == before


def test_it_closes_without_a_lost_packet_while_the_agent_stays_away(lab: Lab, pair: Pair) -> None:
    before = retransmissions(pair)
    lab.host("h1").kill_agent()
    try:
        chat_during(pair, partial(time.sleep, LEASE_NS / 1e9 + 1))
        assert [packets >= 40 for packets in seen_by_firewalls(lab, pair)] == [True, False]
    finally:
        chat_during(pair, partial(lab.start_agents, **AS_INSTALLED))
    wait_skipping(lab, pair)
    assert retransmissions(pair) == before


@pytest.mark.parametrize("device", ["vxlan_sys_7948", "{}"], ids=["VXLAN", "WireGuard"])
def test_it_returns_after_another_program_has_removed_it(lab: Lab, pair: Pair, device: str) -> None:
    host = lab.host("h1")
    host.run("tc", "qdisc", "del", "dev", device.format(way_of(lab, host).device), "clsact")
    wait_skipping(lab, pair)


def test_it_returns_after_a_restart_of_the_switch(lab: Lab, pair: Pair) -> None:
    lab.host("h1").restart_vswitchd()
    wait_skipping(lab, pair)


@pytest.mark.parametrize("change", ["ip link del {}", "ip link set {} down", "wg set {} peer {} remove"])
def test_nothing_leaves_unencrypted_when_wireguard_breaks_without_an_agent(
    lab: Lab, pair: Pair, change: str
) -> None:
    """The capture of the fixture `lab` is the judge."""
    host = lab.host("h1")
    device = way_of(lab, host).device
    host.kill_agent()
    try:
        host.run(*change.format(device, host.run("wg", "show", device, "peers").strip()).split())
        assert not pair.delivers(pair.client)
    finally:
        lab.start_agents(**AS_INSTALLED)
    pair.server.settimeout(90)
    assert pair.server.recv(20) == bytes(20)
    wait_skipping(lab, pair)
