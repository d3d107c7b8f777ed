"""The packets of confined hosts, in compiled flows, on real switches, and by `plait why`."""

import random
from ipaddress import IPv6Address, ip_address

import pytest
from msgspec.structs import replace
from tests.support.tiers import sized
from tests.trace.random_worlds.oracle import Oracle
from tests.trace.random_worlds.tries import Flows, random_tries
from tests.trace.random_worlds.worlds import World, random_world
from tests.trace.scenes.outside_scene import (
    CLIENT,
    EXIT_MAC,
    EXITS,
    TUNNEL,
    UPLINK,
    VTEPS,
    WAN_VNI,
    A,
    B,
    C,
    Hosts,
    X,
    compiled,
    of,
    the_end,
    view_of,
)
from tests.trace.switches.real_hosts import RealHosts
from tests.trace.switches.real_switch import OpenVSwitch

from plait.apps.external import PUBLISHED_REPLY_MAC
from plait.compile import compile_all
from plait.diagnose.connection import ConnectionCheck
from plait.flows import packet as packets
from plait.flows.address_numbers import link_local_number, mac_number
from plait.flows.connection import FIRST
from plait.flows.packet import Packet
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.trace import Delivered, Trace
from plait.model.cluster.grants import Confinement, NetworkGrant
from plait.model.codec import encode
from plait.model.view.records import Change
from plait.store import keys
from plait.wire.internet import TCP_ACK, TCP_SYN

from .test_outside import address, arrived, changed, ends_of, from_inside, from_outside, out, reason_of, tcp
from .test_published_services import PUBLISHED, SHOP, backend
from .test_worlds import as_weighed, unready

both = pytest.mark.parametrize("version", [4, 6])
H2 = Confinement(host="h2", mesh_address=VTEPS["h2"], networks={"web": NetworkGrant(addresses=(B.ip, B.ip6))})
SEEDS = range(sized(200, quick=10))


def hosts_with(confinement: Confinement) -> Hosts:
    things = confinement, SHOP, PUBLISHED, backend(A, 0), backend(B, 1)
    return Hosts(dict.fromkeys(VTEPS, tuple(Change(type(thing), thing.id, thing) for thing in things)))


@pytest.fixture(scope="module")
def confined() -> Hosts:
    return hosts_with(H2)


def from_h2(hosts: Hosts, vni: int, packet: Packet) -> Trace:
    return hosts.switches["h1"].trace(packet, TUNNEL, tun_id=vni, tun_src=int(ip_address(VTEPS["h2"])))


def to_a(source: str) -> Packet:
    return packets.udp(mac_number(B.mac), mac_number(A.mac), source, A.ip6 if ":" in source else A.ip, 53)


def link_local(mac: str) -> str:
    return str(IPv6Address(link_local_number(mac_number(mac))))


def answer(port: int, flags: int) -> Packet:
    return changed(tcp(EXITS["h1"][0], port, CLIENT[0], 5000), eth_dst=PUBLISHED_REPLY_MAC, tcp_flags=flags)


FORBIDDEN = {
    "another address": (100, to_a(C.ip)),
    "another IPv6 address": (100, to_a(C.ip6)),
    "another link-local address": (100, to_a(link_local(C.mac))),
    "another network with the same prefix": (400, changed(to_a(B.ip), eth_dst=mac_number(X.mac))),
    "a DHCP offer": (100, changed(to_a(B.ip), udp_src=67, udp_dst=68)),
    "an answer for another endpoint's published port": (WAN_VNI, answer(8080, TCP_ACK)),
    "a new connection from its own published port": (WAN_VNI, answer(8081, TCP_SYN)),
}


@pytest.mark.parametrize("name", FORBIDDEN)
def test_a_forbidden_packet_passes_only_from_an_unconfined_host(confined: Hosts, name: str) -> None:
    assert isinstance(the_end(from_h2(Hosts(), *FORBIDDEN[name])), Delivered)
    assert reason_of(the_end(from_h2(confined, *FORBIDDEN[name]))) is Punt.SCREENED


@pytest.mark.parametrize("source", [B.ip, B.ip6, link_local(B.mac)])
def test_a_packet_from_a_held_address_arrives(confined: Hosts, source: str) -> None:
    assert the_end(from_h2(confined, 100, to_a(source))) == Delivered(1, to_a(source))


@both
def test_an_endpoint_answers_by_the_port_that_another_host_publishes(confined: Hosts, version: int) -> None:
    client, at = of(version, CLIENT), of(version, EXITS["h1"])
    arrived(confined.sent("h1", UPLINK, from_outside(EXIT_MAC["h1"], tcp(client, 5000, at, 8081)))[1], B)
    reply = tcp(address(B, version), 80, client, 5000, tcp_flags=TCP_SYN | TCP_ACK)
    host, end = confined.sent("h2", 1, from_inside(B, reply))
    assert (host, ends_of(out(end))) == ("h1", ends_of(tcp(at, 8081, client, 5000)))


@both
def test_a_confined_host_gives_clients_outside_only_to_its_own_backends(
    confined: Hosts, version: int
) -> None:
    request = from_outside(EXIT_MAC["h2"], tcp(of(version, CLIENT), 5001, of(version, EXITS["h2"]), 8088))
    host, end = confined.sent("h2", UPLINK, request)
    assert host == "h2"
    arrived(end, B)


def test_traffic_between_unconfined_hosts_costs_no_further_flow() -> None:
    h3 = Confinement(
        host="h3", mesh_address="172.16.0.3", networks={"web": NetworkGrant(addresses=("10.1.0.9",))}
    )
    change = Change(Confinement, "h3", h3)
    before, after = compiled("h1").flows, compile_all(view_of("h1", change)).flows
    assert not any(key[0] == Table.SCREEN for key in before)
    assert {key: after[key] for key in before} == before
    assert [key[0] for key in after.keys() - before.keys() if key[0] != Table.SCREEN] == [Table.CLASSIFY]
    assert from_h2(Hosts({"h1": (change,)}), 100, to_a(B.ip)).steps == from_h2(Hosts(), 100, to_a(B.ip)).steps


def test_incremental_compilation_follows_a_grant() -> None:
    compiler = compile_all(view := view_of("h1"))
    for confinement in (H2, replace(H2, networks={}), H2, None):
        compiler.update(view.apply([Change(Confinement, "h2", confinement)]))
        assert compiler.flows == compile_all(view).flows


def confined_world(
    seed: int, *, granted: float, hosts: tuple[str, ...] = ("h2", "h3")
) -> tuple[World, Oracle, Flows]:
    """Return a world whose `hosts` are confined, and have this share of the rights that they need."""
    world, chance = random_world(seed), random.Random(seed)
    for id, port in world.ports.items():
        if port.host in hosts:
            world.ports[id] = replace(port, address_pairs=())
            world.claims.pop(id, None)
    if "h3" in hosts and "h3" in world.hosts:  # The mesh has only IPv4.
        world.hosts["h3"] = replace(world.hosts["h3"], vtep="172.16.0.3")
    flows = Flows(world, oracle := Oracle(world))
    for host in sorted(world.hosts.keys() & hosts):
        networks = {}
        for id in world.networks:
            ports = [port for port in world.ports.values() if (port.host, port.network) == (host, id)]
            networks[id] = NetworkGrant(
                addresses=tuple(ip for port in ports if chance.random() < granted for ip in port.ips),
                groups=tuple(group for port in ports for group in port.groups if chance.random() < granted),
            )
        confinement = Confinement(host=host, mesh_address=world.hosts[host].vtep, networks=networks)
        flows.stored.add({keys.confined(host): encode(confinement)})
    return world, oracle, flows


@pytest.mark.ci
def test_a_complete_grant_changes_the_fate_of_no_packet() -> None:
    for seed in SEEDS:
        world, oracle, flows = confined_world(seed, granted=1)
        for attempt in random_tries(world, oracle, random.Random(seed), 16):
            assert flows.fates(attempt) == oracle.fates(attempt), f"world {seed}: {attempt}"


@pytest.mark.ci
def test_why_and_trace_agree_when_a_grant_is_incomplete() -> None:
    stopped = 0
    for seed in SEEDS:
        world, oracle, flows = confined_world(seed, granted=0.6)
        check = ConnectionCheck(flows.stored, unready(world))
        for attempt in random_tries(world, oracle, random.Random(seed), 16):
            passage, fates = check.request(flows.sender(attempt), as_weighed(attempt)), flows.fates(attempt)
            reached = {f"to {arrival.port.id}" for arrival in passage.arrivals if not arrival.reason}
            assert reached == {fate for fate in fates if fate.startswith("to ")}, f"world {seed}: {attempt}"
            stopped += fates != oracle.fates(attempt)
    assert stopped


@pytest.mark.slow
async def test_real_switches_agree_with_trace(ovs_of_hosts: dict[str, OpenVSwitch]) -> None:
    hosts = RealHosts(ovs_of_hosts)
    for seed in range(30):
        world, oracle, flows = confined_world(seed, granted=0.6, hosts=("h2",))
        await hosts.use({host: flows.site(host) for host in world.hosts})
        for attempt in random_tries(world, oracle, random.Random(seed), 16):
            sender = flows.sender(attempt)
            fate = await hosts.fate(sender.host or "", sender.id, flows.packet(attempt), FIRST)
            assert fate in flows.fates(attempt), f"world {seed}: {attempt}"
