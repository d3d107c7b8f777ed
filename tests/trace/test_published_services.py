"""The fate of packets from outside to a published service. The world is `outside_scene`'s.

shop    10.1.0.200 and fd00:1::c8 in web; its port 80/tcp, which leads to 8080, is published as 8088
"""

from collections.abc import Iterable

import msgspec
import pytest
from tests.trace.scenes.outside_scene import (
    CLIENT,
    EXIT_MAC,
    EXITS,
    FLOATING,
    GATEWAY_MAC,
    ROUTER_MAC,
    UPLINK,
    A,
    B,
    C,
    Hosts,
    Inside,
    of,
    view_of,
)
from tests.trace.scenes.scene import unattended

from plait.compile import compile_all
from plait.flows.address_numbers import mac_number
from plait.flows.punt import Punt
from plait.flows.trace import Delivered, Dropped
from plait.model.entities import FixedAddress, Network, Subnet
from plait.model.routing.external import HostSnatAddresses, Publication, RouterGateway
from plait.model.routing.routers import Router, RouterInterface
from plait.model.security.policy import Protocol
from plait.model.services import Backend, Declaration, Service, ServicePort
from plait.model.view.records import Change, Neighbour, Uplinks

from .test_outside import address, arrived, changed, ends_of, from_inside, from_outside, out, reason_of, tcp

both = pytest.mark.parametrize("version", [4, 6])
everywhere = pytest.mark.parametrize(("entry", "endpoint"), [("h1", A), ("h1", B), ("h2", A), ("h2", B)])
SHOP = Service(
    id="shop",
    name="shop",
    network="web",
    mac="02:77:00:00:00:01",
    addresses=(FixedAddress("web4", "10.1.0.200"), FixedAddress("web6", "fd00:1::c8")),
    ports=(ServicePort(Protocol.TCP, 80, 8080),),
)
PUBLISHED = Publication(
    id="p8088",
    name="p8088",
    network="wan",
    protocol=Protocol.TCP,
    number=8088,
    target_port=80,
    service="shop",
)


def backend(endpoint: Inside, slot: int, *, is_draining: bool = False) -> Backend:
    return Backend(
        service="shop",
        port=endpoint.name,
        network="web",
        ips=(endpoint.ip, endpoint.ip6),
        slots=(slot,),
        is_draining=is_draining,
    )


def hosts_with(*backends: Backend, on_h1: tuple[Change, ...] = ()) -> Hosts:
    """Return hosts with these backends. The simulator's hash always chooses the first slot."""
    things: Iterable[Service | Backend | Publication] = (SHOP, PUBLISHED, *backends)
    changes = tuple(Change(type(each), each.id, each) for each in things)
    return Hosts({"h1": (*changes, *on_h1), "h2": changes})


def other_than(endpoint: Inside) -> Inside:
    return B if endpoint is A else A


@both
@everywhere
@pytest.mark.ci
def test_its_backend_sees_the_client_and_answers_by_the_host_where_it_came_in(
    version: int, entry: str, endpoint: Inside
) -> None:
    hosts, client = hosts_with(backend(endpoint, 0), backend(other_than(endpoint), 1)), of(version, CLIENT)
    at, own = of(version, EXITS[entry]), address(endpoint, version)
    asking = from_outside(EXIT_MAC[entry], tcp(client, 5000, at, 8088))
    answer = from_inside(endpoint, tcp(own, 8080, client, 5000))
    for _ in range(2):
        host, end = hosts.sent(entry, UPLINK, asking)
        seen = arrived(end, endpoint)
        assert (host, ends_of(seen)) == (endpoint.host, ends_of(tcp(client, 5000, own, 8080)))
        assert seen.fields["nw_ttl"] == 63
        host, end = hosts.sent(endpoint.host, endpoint.ofport or 0, answer)
        assert (host, ends_of(out(end))) == (entry, ends_of(tcp(at, 8088, client, 5000)))
        assert out(end).fields["eth_src"] == mac_number(EXIT_MAC[entry])


@both
@everywhere
@pytest.mark.ci
def test_a_backend_that_drains_keeps_its_connections_and_gets_no_others(
    version: int, entry: str, endpoint: Inside
) -> None:
    hosts, client = hosts_with(backend(endpoint, 0), backend(other_than(endpoint), 1)), of(version, CLIENT)
    at = of(version, EXITS[entry])
    asking = from_outside(EXIT_MAC[entry], tcp(client, 5000, at, 8088))
    hosts.sent(entry, UPLINK, asking)
    after = hosts_with(backend(endpoint, 0, is_draining=True), backend(other_than(endpoint), 1))
    after.trackers = hosts.trackers
    arrived(after.sent(entry, UPLINK, asking)[1], endpoint)
    another = from_outside(EXIT_MAC[entry], tcp(client, 5001, at, 8088))
    for _ in range(2):
        arrived(after.sent(entry, UPLINK, another)[1], other_than(endpoint))
    alone = hosts_with(backend(other_than(endpoint), 1))
    alone.trackers = hosts.trackers
    # Its connections are answered by somebody who does not know them: their clients hear so at once.
    arrived(alone.sent(entry, UPLINK, asking)[1], other_than(endpoint))


@both
@everywhere
@pytest.mark.parametrize("is_draining", [False, True])
@pytest.mark.ci
def test_a_connection_stays_with_a_backend_that_gets_another_slot(version, entry, endpoint, is_draining):
    """Slots of backends that the store lacks are provisional."""
    hosts = hosts_with(backend(endpoint, 0))
    asking = from_outside(EXIT_MAC[entry], tcp(of(version, CLIENT), 5000, of(version, EXITS[entry]), 8088))
    arrived(hosts.sent(entry, UPLINK, asking)[1], endpoint)
    after = hosts_with(backend(other_than(endpoint), 0), backend(endpoint, 1, is_draining=is_draining))
    after.trackers = hosts.trackers
    arrived(after.sent(entry, UPLINK, asking)[1], endpoint)


@both
@pytest.mark.ci
def test_a_connection_gets_another_backend_when_the_highest_slot_is_gone(version: int) -> None:
    hosts, after = hosts_with(backend(B, 1)), hosts_with(backend(A, 0))
    asking = from_outside(EXIT_MAC["h1"], tcp(of(version, CLIENT), 5000, of(version, EXITS["h1"]), 8088))
    arrived(hosts.sent("h1", UPLINK, asking)[1], B)
    after.trackers = hosts.trackers
    arrived(after.sent("h1", UPLINK, asking)[1], A)


@both
@pytest.mark.parametrize("entry", ["h1", "h2"])
@pytest.mark.parametrize("draining", [(), (A,), (A, B)])
@pytest.mark.ci
def test_a_client_gets_an_error_when_there_is_no_backend(
    version: int, entry: str, draining: tuple[Inside, ...]
) -> None:
    hosts = hosts_with(*(backend(each, slot, is_draining=True) for slot, each in enumerate(draining)))
    asking = tcp(of(version, CLIENT), 5000, of(version, EXITS[entry]), 8088)
    _, end = hosts.sent(entry, UPLINK, from_outside(EXIT_MAC[entry], asking))
    assert reason_of(end) is Punt.NO_PORT


@both
@pytest.mark.parametrize("endpoint", [A, B])
def test_it_is_reached_from_inside_too(version: int, endpoint: Inside) -> None:
    hosts = hosts_with(backend(endpoint, 0))
    at, floating = of(version, EXITS["h1"]), of(version, FLOATING)
    _, end = hosts.sent("h1", 2, from_inside(C, tcp(address(C, version), 40000, at, 8088)))
    own = address(endpoint, version)
    assert ends_of(arrived(end, endpoint)) == ends_of(tcp(floating, 40000, own, 8080))
    answer = from_inside(endpoint, tcp(own, 8080, floating, 40000))
    host, end = hosts.sent(endpoint.host, endpoint.ofport or 0, answer)
    assert (host, ends_of(arrived(end, C))) == ("h1", ends_of(tcp(at, 8088, address(C, version), 40000)))


@both
@pytest.mark.parametrize("endpoint", [A, B])
def test_host_address_reaches_its_own_published_service_and_its_backend(
    version: int, endpoint: Inside
) -> None:
    hosts, at, own = hosts_with(backend(endpoint, 0)), of(version, EXITS["h1"]), address(endpoint, version)
    asking = from_inside(A, tcp(address(A, version), 40000, at, 8088))
    answer = from_inside(endpoint, tcp(own, 8080, at, 40000))
    for _ in range(2):
        _, end = hosts.sent("h1", 1, asking)
        assert ends_of(arrived(end, endpoint)) == ends_of(tcp(at, 40000, own, 8080))
        host, end = hosts.sent(endpoint.host, endpoint.ofport or 0, answer)
        assert (host, ends_of(arrived(end, A))) == ("h1", ends_of(tcp(at, 8088, address(A, version), 40000)))


@both
def test_one_published_at_one_host_is_not_at_another(version: int) -> None:
    here_only = msgspec.structs.replace(PUBLISHED, host="h2")
    changes = [SHOP, here_only, backend(B, 0)]
    more = tuple(Change(type(each), each.id, each) for each in changes)
    hosts = Hosts({"h1": more, "h2": more})
    for entry in ("h1", "h2"):
        asking = tcp(of(version, CLIENT), 5000, of(version, EXITS[entry]), 8088)
        _, end = hosts.sent(entry, UPLINK, from_outside(EXIT_MAC[entry], asking))
        assert isinstance(end, Delivered if entry == "h2" else Dropped)


@both
@pytest.mark.ci
def test_a_backend_on_an_unattended_host_keeps_its_connections_and_gets_no_others(version: int) -> None:
    backends, client, at = (backend(B, 0), backend(A, 1)), of(version, CLIENT), of(version, EXITS["h1"])
    known, new = (from_outside(EXIT_MAC["h1"], tcp(client, port, at, 8088)) for port in (5000, 5001))
    hosts = hosts_with(*backends)
    arrived(hosts.sent("h1", UPLINK, known)[1], B)
    after = hosts_with(*backends, on_h1=(unattended("h2"),))
    after.trackers = hosts.trackers
    arrived(after.sent("h1", UPLINK, known)[1], B)
    arrived(after.sent("h1", UPLINK, new)[1], A)


@pytest.mark.parametrize("endpoint", [A, B])
def test_a_port_that_is_published_on_two_external_networks_answers_on_each(endpoint: Inside) -> None:
    lan_uplink, lan_address, lan_mac, client = UPLINK + 1, "192.168.7.11", "02:ee:00:00:07:11", CLIENT[0]
    second_mac = "02:99:00:00:00:03"
    gateway = Neighbour("lan", "192.168.7.1", GATEWAY_MAC)
    things = (
        *(SHOP, backend(endpoint, 0), PUBLISHED, msgspec.structs.replace(PUBLISHED, id="q", network="lan")),
        Network(id="lan", name="lan", vni=901, physical="lan"),
        Subnet(id="lan4", name="lan4", network="lan", prefix="192.168.7.0/24", gateway=gateway.address),
        Router(id="r3", name="r3", vni=1003, gateway=RouterGateway(network="lan")),
        RouterInterface(
            router="r3",
            network="web",
            subnet="web4",
            prefix="10.1.0.0/24",
            address="10.1.0.2",
            mac=second_mac,
        ),
    )
    shared = [Change(type(each), each.id, each) for each in things]
    snat = HostSnatAddresses(
        host="h1", network="lan", mac=lan_mac, addresses=(FixedAddress("lan4", lan_address),)
    )
    on_h1 = (
        Change(Uplinks, "", Uplinks((("lan", lan_uplink), ("wan", UPLINK)))),
        *(Change(type(each), each.id, each) for each in (snat, gateway)),
    )
    hosts = Hosts({"h1": (*shared, *on_h1), "h2": tuple(shared)})
    for uplink, mac, public, port, router_mac in (
        (UPLINK, EXIT_MAC["h1"], EXITS["h1"][0], 5000, ROUTER_MAC),
        (lan_uplink, lan_mac, lan_address, 5001, second_mac),
    ):
        host, end = hosts.sent("h1", uplink, from_outside(mac, tcp(client, port, public, 8088)))
        assert (host, end.packet.fields["eth_src"]) == (endpoint.host, mac_number(router_mac))
        reply = from_inside(endpoint, tcp(endpoint.ip, 8080, client, port))
        host, end = hosts.sent(host, endpoint.ofport, changed(reply, eth_dst=mac_number(router_mac)))
        assert (host, end.ofport, ends_of(end.packet)) == (
            "h1",
            uplink,
            ends_of(tcp(public, 8088, client, port)),
        )
    # Two containers of this host also have the flows of fast-failover groups.
    containers = (
        msgspec.structs.replace(backend(*each), declared=Declaration(ports=SHOP.ports))
        for each in ((A, 0), (C, 1))
    )
    for more in ((), [Change(Backend, each.id, each) for each in containers]):
        compiler = compile_all(view_of("h1", *shared, *on_h1, *more))
        assert not compiler.conflicts()
    assert any(entry.owner.kind == "publication" for entry in compiler.groups.values())
