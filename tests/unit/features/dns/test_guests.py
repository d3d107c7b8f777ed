"""DNS for a cloud's guests, from the view to the answer. The guest is port a of `outside_scene`."""

import random

import dns.message
import dns.rcode
import dns.update
import pytest
from msgspec.structs import replace
from tests.trace.declared import check
from tests.trace.scenes.outside_scene import A, C, view_of

from plait.agent.punts.dhcp import _leases
from plait.apps import guest_dns
from plait.features.dns.feed import entry_of
from plait.features.dns.resolver.entries import EntryChange, EntryKey
from plait.features.dns.resolver.resolver import Resolver, Settings
from plait.flows.pipeline import Table
from plait.model.entities import FixedAddress, Network, Port, Subnet
from plait.model.routing.routers import Router, StaticRoute
from plait.model.view.lens import Lens
from plait.model.view.records import Change, HostServices
from plait.wire.dhcp import Option

SCENE = view_of("h1")


def edit(kind: type, id: str, **fields: object) -> Change:
    return Change(kind, id, replace(SCENE.get(kind, id), **fields))


NO_GATEWAY, CONTAINER = edit(Router, "r1", gateway=None), edit(Port, "a", tenant=None)
PROVIDER = edit(Network, "web", physical="wan", vlan=7, vrf="openstack")


def lens_of(*more: Change) -> Lens:
    view = view_of(
        "h1",
        edit(Port, "a", tenant="t", hostname="host-10-1-0-10", addresses=(FixedAddress("web4", A.ip),)),
        edit(Port, "c", tenant="t", name="0c5e-id", hostname="db"),
        edit(Subnet, "web4", domain="cloud.example", search=("cloud.example", "team.example")),
        Change(HostServices, "", HostServices(65010, "02:00:00:00:00:ff")),
    )
    view.apply(more)
    return Lens(view)


def resolver_of(*more: Change) -> Resolver:
    resolver, lens = Resolver(random.Random(1).getrandbits, Settings(servers=("192.0.2.53",))), lens_of(*more)
    keys = ("client", "1"), ("network", "web"), ("endpoint", "a"), ("endpoint", "c")
    resolver.replace([EntryChange(*key, entry_of(lens, EntryKey(*key))) for key in keys])
    return resolver


def query(text: str) -> bytes:
    return dns.message.make_query(*text.split()).to_wire()


def result(answer: object) -> str:
    if not isinstance(answer, bytes):
        return "passed on"
    message = dns.message.from_wire(answer)
    return message.answer[0][0].to_text() if message.answer else dns.rcode.to_text(message.rcode())


@pytest.mark.parametrize(
    ("asked", "changes", "expected"),
    [
        ("example.org A", (), "passed on"),
        ("example.org A", (NO_GATEWAY,), "REFUSED"),
        ("secret TXT", (NO_GATEWAY,), "REFUSED"),
        ("secret.team.example A", (NO_GATEWAY,), "REFUSED"),
        ("example.org A", (edit(Router, "r1", enabled=False),), "REFUSED"),
        ("example.org A", (NO_GATEWAY, edit(Network, "web", physical="wan", vlan=7)), "REFUSED"),
        ("example.org A", (NO_GATEWAY, PROVIDER), "passed on"),
        ("example.org A", (NO_GATEWAY, CONTAINER), "passed on"),
        ("example.org A", (NO_GATEWAY, edit(Subnet, "web4", has_gateway_port=True)), "passed on"),
        (
            "example.org A",
            (edit(Router, "r1", gateway=None, routes=(StaticRoute("0.0.0.0/0", (C.ip,)),)),),
            "passed on",
        ),
        ("db.cloud.example A", (NO_GATEWAY,), C.ip),
        ("db.team.example A", (), C.ip),
        ("12.0.1.10.in-addr.arpa PTR", (), "db.cloud.example."),
        ("db.h1.plait.internal A", (), "NXDOMAIN"),
        ("db.h1.plait.internal A", (CONTAINER,), C.ip),
        ("1.1.0.127.in-addr.arpa PTR", (), "NXDOMAIN"),
    ],
)
def test_a_guest_finds_its_neighbours_no_host_and_other_names_only_with_egress(
    asked: str, changes: tuple[Change, ...], expected: str
) -> None:
    assert result(resolver_of(*changes).ask(1, query(asked), token=1, now=0, by_tcp=False)) == expected


def test_the_subnets_server_gets_all_but_the_names_of_neighbours() -> None:
    resolver = resolver_of()
    assert result(resolver.answer_for_server(1, query("db.cloud.example A"))) == C.ip
    assert result(resolver.answer_for_server(1, query("12.0.1.10.in-addr.arpa PTR"))) == "db.cloud.example."
    others = "example.org A", "printer A", "team.example A", "db.team.example MX"
    unnamed = "10.0.1.10.in-addr.arpa PTR", "99.0.1.10.in-addr.arpa PTR"
    for data in (*map(query, (*others, *unnamed)), dns.update.Update("team.example").to_wire(), b"", b"junk"):
        assert resolver.answer_for_server(1, data) is None
    assert resolver.answer_for_server(9, query("db A")) is None
    assert resolver.counts.forwarded == 0


def test_a_lease_on_a_provider_network_has_the_resolver_and_a_route_to_it() -> None:
    (lease,) = _leases(lens_of(PROVIDER), 1).leases
    assert lease.options[Option.DNS_SERVERS] == bytes((169, 254, 169, 253))
    assert bytes((32, 169, 254, 169, 253, 0, 0, 0, 0)) in lease.options[Option.CLASSLESS_ROUTES]


def test_only_a_guests_queries_take_the_detour_and_its_flows_are_declared() -> None:
    servers = edit(Subnet, "web4", dns=("192.0.2.53", "2001:db8::53"))
    flows = list(guest_dns.endpoint_flows(lens_of(servers), "a"))
    assert [flow.table for flow in flows] == [Table.RESOLVE, Table.HOST, Table.HOST]
    for flow in flows:
        check(flow)
    assert not list(guest_dns.endpoint_flows(lens_of(servers, CONTAINER), "a"))
