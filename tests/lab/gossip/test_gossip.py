"""Five hosts that gossip: endpoints are found, moved and lost, whether there is a store or not.

Leases last for minutes here, so whatever is found out sooner was found out by gossip.
"""

import json
import signal
import sys
import time
from collections.abc import Iterator
from functools import partial

import pytest
from tests.lab.conftest import lab_name
from tests.lab.failures.parting import join, misled, part
from tests.lab.test_address_pairs import V4, give_up, gratuitous_arp, leads_to, pair_of, take
from tests.support.traffic.wire import Wire

from plait.flows.pipeline import Table
from plait.intent.cluster import gossip_keys
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.wire.gossip.encryption import SESSION_BYTES, PacketCipher
from plait.wire.gossip.messages import Delta, encode, encoded_name, packet
from plait.wire.gossip.signing import SIGNATURE_BYTES

OPTIONS = {"reach": "gossip", "lease_ttl_s": 300, "reach_grace_s": 300}
PORT = 7947


@pytest.fixture(scope="module")
def cluster() -> Iterator[Lab]:
    """Five hosts that share the network blue, each with an endpoint in it."""
    with Lab.up(lab_name(), hosts=5, store="etcd") as lab:
        lab.start_agents(timeout_s=120, **OPTIONS)
        lab.network("blue", "10.0.0.0/24")
        for host in lab.hosts:
            lab.endpoint(f"on-{host}", network="blue", host=host, address_pairs=pair_of(V4))
        all_know(lab, *lab.endpoints().values())
        yield lab


def knows(host: LabHost, end: Endpoint) -> bool:
    """Whether the host has a way to the endpoint."""
    return f"dl_dst={end.mac}" in host.switch.ofctl("dump-flows", "br-int", f"table={Table.L2}")


def all_know(lab: Lab, *ends: Endpoint) -> None:
    for host in lab.hosts.values():
        for end in ends:
            wait_until(partial(knows, host, end), f"{host.name} knows {end.name}")


def nobody_knows(lab: Lab, end: Endpoint, *hosts: str) -> None:
    for name in hosts:
        wait_until(lambda name=name: not knows(lab.host(name), end), f"{name} has forgotten {end.name}")


def test_a_moved_endpoint_is_followed_by_who_talks_to_it(cluster: Lab) -> None:
    one = cluster.find_endpoint("on-h1")
    moving = cluster.endpoint("moving", network="blue", host="h2")
    wait_until(lambda: one.reaches(moving.v4), "a new endpoint is reached")
    pings = Pinger(one.namespace, [moving.v4], interval_s=0.01).start()
    for host in ("h3", "h4"):
        moving.move(host)
        assert pings.wait_answered(50)
    pings.stop()
    assert cluster.differences() == {}
    moving.delete()
    nobody_knows(cluster, moving, *cluster.hosts)


@pytest.mark.slow
def test_without_the_store_endpoints_and_addresses_come_move_and_go(cluster: Lab) -> None:
    one, two, three, *_ = cluster.endpoints().values()
    prepared = cluster.endpoint("prepared", network="blue", host="h4")
    # Its port belongs to h5 from now on, but its container is not there yet.
    port = prepared.record.port
    assert port is not None
    cluster.frontend.run(lambda intent: intent.ports.set(port, host="h5"))
    wait_until(lambda: cluster.host("h5").ask("status")["own_ports"] == 2, "h5 waits for the container")
    nobody_knows(cluster, prepared, *cluster.hosts)
    take(two, V4)
    cluster.storage.stop()
    try:
        prepared.relink(cluster.host("h5"))
        prepared.configure(prepared.plug)
        all_know(cluster, prepared)
        assert wait_until(lambda: one.reaches(prepared.v4), "an endpoint that came is reached")

        prepared.remove()
        nobody_knows(cluster, prepared, "h1", "h2", "h3", "h4")

        before: Endpoint | None = None
        for holder in (two, three):
            if before is not None:
                give_up(before, V4)
                take(holder, V4)
            announce(holder)
            wait_until(
                lambda holder=holder: leads_to(cluster.host("h1"), V4, holder), "the address has moved"
            )
            before = holder
        assert one.reaches(V4)
        give_up(three, V4)
    finally:
        cluster.storage.start()
    cluster.wait_ready(*cluster.hosts)
    wait_until(lambda: cluster.differences() == {}, "all agents agree with their switches")
    cluster.frontend.run(lambda intent: intent.ports.delete(port))


def announce(end: Endpoint) -> None:
    with Wire(end.namespace) as wire:
        wire.send(gratuitous_arp(end))


def test_an_agent_that_restarts_costs_its_endpoints_no_packet(cluster: Lab) -> None:
    """Its kernel answers, so its host is not dead."""
    one, two, *_ = cluster.endpoints().values()
    pings = Pinger(one.namespace, [two.v4], interval_s=0.01).start()
    cluster.host("h2").kill_agent(signal.SIGKILL)
    # For longer than a dead host needs to be found out.
    assert pings.wait_answered(350)
    cluster.host("h2").start_agent(**OPTIONS)
    cluster.wait_ready("h2")
    assert pings.wait_answered(100)
    assert pings.stop(wait_s=5).lost == 0


@pytest.mark.slow
def test_hosts_that_are_cut_off_lose_their_endpoints_and_have_what_changed_when_they_return(
    cluster: Lab,
) -> None:
    """Also h1 and h2, which have no store meanwhile, among themselves."""
    one, two, three, four, _ = cluster.endpoints().values()
    part(cluster)
    for host, lost in (("h1", three), ("h2", four), ("h3", one), ("h5", two)):
        nobody_knows(cluster, lost, host)
    assert one.reaches(two.v4)
    assert three.reaches(four.v4)
    new = cluster.endpoint("new", network="blue", host="h3")
    join(cluster)
    wait_until(lambda: not misled(cluster), "all know all endpoints")
    assert one.reaches(new.v4)
    cluster.wait_ready(*cluster.hosts)
    wait_until(lambda: cluster.differences() == {}, "all agents agree with their switches")
    new.delete()


def test_noise_forgeries_replays_and_lies_are_refused_counted_and_logged_once(cluster: Lab) -> None:
    one, two, *_ = cluster.endpoints().values()
    ring = cluster.frontend.run(lambda intent: gossip_keys.ring(intent.store))
    network = cluster.frontend.run(lambda intent: intent.networks.get("blue")).id
    liar, stranger = (
        PacketCipher(ring.raw, b"l" * SESSION_BYTES),
        PacketCipher([bytes(32)], b"s" * SESSION_BYTES),
    )
    # Newer than all records of h1: no endpoint lives there any more.
    lie = Delta(network, "h1", 0, (time.time_ns() // 1_000_000 + 3_600_000) << 20, (), bytes(SIGNATURE_BYTES))
    sealed = liar.seal(packet(encoded_name("h5"), [encode(lie)]))
    datagrams = [b"", b"noise" * 20, stranger.seal(b"x"), liar.seal(b"no packet"), sealed, sealed]
    send = (
        "import socket, sys\ns = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)\n"
        f"for d in sys.argv[1:]: s.sendto(bytes.fromhex(d), ({cluster.host('h2').address!r}, {PORT}))"
    )
    pings = Pinger(two.namespace, [one.v4], interval_s=0.01).start()
    for _ in range(3):
        cluster.host("h5").run(sys.executable, "-c", send, *(each.hex() for each in datagrams))

    def refused(host: str) -> dict[str, int]:
        counts: dict[str, int] = cluster.host(host).ask("gossip")["refused"]
        return counts

    wait_until(lambda: refused("h2").get("replayed", 0) >= 7, "h2 has counted all")
    counts = refused("h2")
    assert {what: counts[what] for what in ("short", "unknown key", "malformed", "unsigned")} == {
        "short": 3,
        "unknown key": 6,
        "malformed": 1,
        "unsigned": 1,
    }
    events = [json.loads(line) for line in cluster.host("h2").agent_log.read_text().splitlines()]
    assert len([each for each in events if each["event"].startswith("gossip message refused")]) == 5
    assert pings.wait_answered(20)
    assert pings.stop(wait_s=5).lost == 0
    assert not any(cluster.host(name).ask("gossip")["refused"].get("unsigned") for name in ("h1", "h3"))


@pytest.mark.slow
def test_keys_are_changed_while_everybody_talks(cluster: Lab) -> None:
    h1 = cluster.host("h1")
    before = cluster.frontend.run(lambda intent: gossip_keys.ring(intent.store))
    refused = {name: host.ask("gossip")["refused"] for name, host in cluster.hosts.items()}
    rows = json.loads(h1.run(plait_command(), "gossip", "keys", "--rotate", "-o", "json"))
    assert [(row["seals"], row["held_by"], row["missing_on"]) for row in rows] == [(True, 5, [])]
    assert rows[0]["key"] not in before.ids
    members = json.loads(h1.run(plait_command(), "gossip", "members", "-o", "json"))
    assert {row["name"]: row["state"] for row in members["members"]} == dict.fromkeys(cluster.hosts, "alive")
    assert {name: host.ask("gossip")["refused"] for name, host in cluster.hosts.items()} == refused


@pytest.mark.slow
def test_a_dead_host_is_found_out_before_its_lease_is_over(cluster: Lab) -> None:
    five = cluster.find_endpoint("on-h5")
    netns.ip_batch(["link set h5 down"], namespace=cluster.settings.fabric)
    nobody_knows(cluster, five, "h1", "h2", "h3", "h4")
    hosts = cluster.frontend.run(lambda intent: intent.hosts.list())
    assert {state.host.name: state.alive for state in hosts}["h5"]
    netns.ip_batch(["link set h5 up"], namespace=cluster.settings.fabric)
    all_know(cluster, five)
