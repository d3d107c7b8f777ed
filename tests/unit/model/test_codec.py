"""Stored records are read as they were written, also fields of a newer version."""

import msgspec
import pytest

from plait.model.codec import SCHEMA, SchemaTooNew, decode, encode
from plait.model.entities import AddressPair, DhcpOption, Entity, HostRoute, Ipv6Mode, LiveHost, Port, Subnet
from plait.model.routing.routers import Peering, Router, RouterInterface, StaticRoute
from plait.model.security.policy import Action, AddressEntry, AddressGroup, Direction, Group, Protocol, Rule

MAC = "02:00:00:00:00:01"

THINGS: list[Entity] = [
    Router(
        id="r",
        name="edge",
        vni=7,
        routes=(StaticRoute("0.0.0.0/0", ("10.0.0.9", "10.0.0.8")), StaticRoute("10.9.0.0/16", router="s")),
    ),
    RouterInterface(
        router="r", network="n", subnet="s", prefix="fd00::/64", address="fd00::1", mac=MAC, project="other"
    ),
    Peering(router="r", peer="s"),
    Group(id="g", name="web", ingress=Action.ALLOW, egress=Action.DENY),
    Group(id="h", name="raw", stateful=False),
    Rule(
        id="x",
        name="connect:db",
        group="g",
        direction=Direction.EGRESS,
        action=Action.DENY,
        priority=1000,
        family=6,
        protocol=Protocol.TCP,
        ports=(80, 90),
        remote_group="h",
        log=True,
    ),
    Rule(
        id="y",
        name="ping",
        group="g",
        direction=Direction.INGRESS,
        family=4,
        protocol=Protocol.ICMP,
        icmp_type=8,
    ),
    Rule(id="z", name="gre", group="g", direction=Direction.INGRESS, ip_protocol=47),
    AddressGroup(id="a", name="bad"),
    AddressEntry(group="a", prefix="192.0.2.0/24"),
    Subnet(
        id="s",
        name="s",
        network="n",
        prefix="fd00::/64",
        dhcp=False,
        ipv6_mode=Ipv6Mode.SLAAC,
        lease_s=60,
        dns=("fd00::2",),
        domain="example.com",
        search=("example.com",),
        routes=(HostRoute("fd01::/64", "fd00::9"),),
        dhcp_options=(DhcpOption(6, 59, "00"),),
    ),
    Port(
        id="p",
        name="p",
        network="n",
        mac=MAC,
        groups=("g",),
        address_pairs=(AddressPair("10.0.0.0/24", MAC),),
        hostname="www",
        dhcp_options=(DhcpOption(4, 66, "00"),),
    ),
]


@pytest.mark.parametrize("thing", THINGS, ids=lambda thing: thing.kind)
def test_a_thing_comes_back_as_it_was(thing: Entity) -> None:
    assert decode(type(thing), encode(thing)) == thing


@pytest.mark.parametrize("thing", THINGS, ids=lambda thing: thing.kind)
def test_fields_of_a_newer_version_are_kept(thing: Entity) -> None:
    newer = encode(thing)[:-1] + b',"colour":{"is":"blue"}}'
    read = decode(type(thing), newer)
    assert read.extra == (("colour", '{"is":"blue"}'),)
    assert encode(read) == newer


def test_agents_that_know_no_other_protocols_let_nothing_more_through() -> None:
    """They know schema 1, and of these fields all but `ip_protocol`."""
    allow = Rule(id="x", name="x", group="g", direction=Direction.INGRESS, ip_protocol=47)
    deny = msgspec.structs.replace(allow, action=Action.DENY)
    assert msgspec.json.decode(encode(allow))["schema"] == 2
    denied = msgspec.json.decode(encode(deny))
    assert (denied["schema"], denied.get("protocol", "any")) == (1, "any")


def test_agents_that_know_no_encryption_send_nothing_to_a_host_that_encrypts() -> None:
    """They know schema 2, and would send plain tunnels."""
    plain = LiveHost(name="h1", vtep="192.0.2.1")
    sealed = LiveHost(name="h1", vtep="100.64.0.1", encryption="wireguard (kernel)")
    assert [msgspec.json.decode(encode(each))["schema"] for each in (plain, sealed)] == [1, 3]
    assert decode(LiveHost, encode(sealed)) == sealed


def test_a_record_of_a_newer_schema_is_refused_with_the_way_out() -> None:
    newer = encode(THINGS[0]).replace(b'"schema":1', b'"schema":%d' % (SCHEMA + 1))
    with pytest.raises(SchemaTooNew, match="upgrade this host"):
        decode(Router, newer)
