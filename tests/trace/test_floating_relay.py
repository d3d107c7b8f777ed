"""The gateway host h2 relays the floating IPs of c, whose host h1 has no working uplink."""

from ipaddress import IPv4Address

import pytest
from msgspec.structs import replace
from tests.trace.scenes.outside_scene import (
    CLIENT,
    FLOATING,
    FLOATING_MAC,
    GATEWAY_MAC,
    UPLINK,
    VTEPS,
    A,
    B,
    C,
    Hosts,
    Inside,
    of,
    the_end,
    view_of,
)
from tests.trace.scenes.scene import known

from plait.apps.published import marker_mac
from plait.compile import Compiler, compile_all
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.packet import Packet
from plait.flows.punt import Punt
from plait.flows.trace import Answered, Dropped, Sent
from plait.model.cluster.grants import Confinement, NetworkGrant
from plait.model.entities import Endpoint, LiveHost, Port
from plait.model.routing.uplinks import PROBES_GATEWAYS
from plait.model.view.numbering import renumber
from plait.model.view.records import Change, Uplinks

from .test_gateway_hosts import OTHER, OWN, OWN_MAC, router, watching, world
from .test_outside import (
    address,
    arrived,
    both,
    changed,
    ends_of,
    from_inside,
    from_outside,
    out,
    reason_of,
    tcp,
)


def host(name: str, uplink: str) -> Change:
    """Return the record of a host whose uplink "works", is "silent" or is "missing"."""
    record = LiveHost(
        name=name,
        vtep=VTEPS[name],
        abilities=("relays floating IPs", PROBES_GATEWAYS),
        uplinks=() if uplink == "missing" else ("wan",),
        answering_uplinks=("wan",) if uplink == "works" else (),
    )
    return Change(LiveHost, name, record)


def cloud(uplink: str = "missing", *more: Change) -> Hosts:
    unplugged = (Change(Uplinks, "", Uplinks()),) if uplink == "missing" else ()
    return world(
        router("h2"), host("h1", uplink), host("h2", "works"), *more, h1=(*watching("h1"), *unplugged)
    )


def answering(hosts: Hosts, target: str) -> list[str]:
    question = packets.request(GATEWAY_MAC, "2001:db8:1::1" if ":" in target else "198.51.100.1", target)
    return [name for name in VTEPS if isinstance(hosts.sent(name, UPLINK, question)[1], Answered)]


@both
@pytest.mark.parametrize(("uplink", "by"), [("missing", "h2"), ("silent", "h2"), ("works", "h1")])
def test_one_host_serves_a_floating_ip_in_both_directions(version: int, uplink: str, by: str) -> None:
    hosts, client, public, own = (
        cloud(uplink),
        of(version, CLIENT),
        of(version, FLOATING),
        address(C, version),
    )
    assert answering(hosts, public) == [by]
    request = from_outside(FLOATING_MAC[version], tcp(client, 4000, public, 22))
    seen = arrived(hosts.sent(by, UPLINK, request)[1], C)
    assert ends_of(seen) == ends_of(tcp(client, 4000, own, 22))
    assert seen.fields["nw_ttl"] == request.fields["nw_ttl"] - 1
    for port in (22, 5000):
        at, end = hosts.sent("h1", 2, from_inside(C, tcp(own, port, client, 4000)))
        assert (at, ends_of(out(end))) == (by, ends_of(tcp(public, port, client, 4000)))
        assert out(end).fields["eth_src"] == mac_number(FLOATING_MAC[version])


@both
@pytest.mark.parametrize("client", [A, B, C])
def test_a_relayed_floating_ip_is_reached_from_inside(client: Inside, version: int) -> None:
    hosts, public, own = cloud(), of(version, FLOATING), address(client, version)
    seen_as = public if client is C else of(version, OWN)
    _, end = hosts.sent(client.host, client.ofport or 0, from_inside(client, tcp(own, 4000, public, 22)))
    assert ends_of(arrived(end, C)) == ends_of(tcp(seen_as, 4000, address(C, version), 22))
    _, end = hosts.sent("h1", 2, from_inside(C, tcp(address(C, version), 22, seen_as, 4000)))
    assert ends_of(arrived(end, client)) == ends_of(tcp(public, 22, own, 4000))


def test_a_relay_takes_packets_at_the_routers_mac_and_checks_their_size_and_sender() -> None:
    hosts, request = cloud(), tcp(CLIENT[0], 4000, FLOATING[0], 22)
    arrived(hosts.sent("h2", UPLINK, from_outside(OWN_MAC, request))[1], C)
    request = from_outside(FLOATING_MAC[4], request)
    arrived(hosts.sent("h2", UPLINK, changed(request, eth_src=marker_mac("p8080")))[1], C)
    at, end = hosts.sent("h2", UPLINK, Packet(request.fields, 1500))
    assert (at, reason_of(end)) == ("h2", Punt.TOO_BIG)


def test_a_confined_host_sends_only_from_the_floating_ips_of_its_endpoints() -> None:
    grants = {"web": NetworkGrant(addresses=(C.ip,))}
    confined = Change(Confinement, "h1", Confinement(host="h1", mesh_address=VTEPS["h1"], networks=grants))
    hosts, request = cloud("missing", confined), from_inside(C, tcp(C.ip, 4000, CLIENT[0], 80))
    out(hosts.sent("h1", 2, request)[1])
    hosts.switches["h2"] = cloud("missing", confined, Change(Endpoint, "c", None)).switches["h2"]
    assert reason_of(hosts.sent("h1", 2, request)[1]) is Punt.SCREENED


@both
@pytest.mark.parametrize("first", VTEPS)
def test_two_relays_whose_views_differ_do_not_relay_a_packet_twice(first: str, version: int) -> None:
    """Each host believes that c is on the other one, and that the other one has no uplink."""
    on_h2 = (Change(Port, "c", None), *known(replace(C, host="h2", ofport=None)))
    hosts = world(
        router("h1", "h2"),
        h1=(*watching("h1"), host("h1", "works"), host("h2", "missing"), *on_h2),
        h2=(*watching("h2"), host("h2", "works"), host("h1", "missing")),
    )
    request = from_outside(FLOATING_MAC[version], tcp(of(version, CLIENT), 4000, of(version, FLOATING), 22))
    sent = the_end(hosts.switches[first].trace(request, UPLINK))
    assert isinstance(sent, Sent)
    assert sent.vtep == int(IPv4Address(VTEPS[OTHER[first]]))
    second, source = hosts.switches[OTHER[first]], int(IPv4Address(VTEPS[first]))
    # TRANSPORT would drop it, too. But a relay first checks the TTL and the size, and may send an ICMP error.
    for packet in (sent.packet, changed(sent.packet, nw_ttl=1), Packet(sent.packet.fields, 1500)):
        end = the_end(second.trace(packet, sent.ofport, tun_id=sent.tun_id, tun_src=source))
        assert isinstance(end, Dropped)


def test_a_silent_gateway_host_leaves_its_router_to_the_next() -> None:
    hosts = cloud("silent", router("h1", "h2"))
    assert answering(hosts, OWN[0]) == answering(hosts, FLOATING[0]) == ["h2"]
    assert hosts.sent("h1", 1, from_inside(A, tcp(A.ip, 4000, CLIENT[0], 80)))[0] == "h2"


@pytest.mark.parametrize("name", VTEPS)
@pytest.mark.ci
def test_incremental_compilation_follows_uplinks_and_endpoints(name: str) -> None:
    view = view_of(name, *watching(name))
    compiler = Compiler(view)
    compiler.update_all()
    steps = (
        *(host("h1", "silent"), router("h2", "h1"), host("h2", "works"), host("h1", "works")),
        *(host("h1", "missing"), router("h1"), router("h2"), Change(Endpoint, "c", None)),
        Change(LiveHost, "h2", None),
    )
    for step in steps:
        dirty = view.apply([step])
        compiler.update(dirty | view.apply(renumber(view, dirty)))
        fresh = compile_all(view)
        assert (compiler.flows, compiler.groups) == (fresh.flows, fresh.groups)
