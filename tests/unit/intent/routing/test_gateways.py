"""External networks and the routers that lead there."""

from functools import partial

import pytest
from msgspec.structs import replace
from tests.unit.intent.outside import routed_out

from plait.intent import Clash, Full, Intent, IntentError, InUse, NotFound, PortSpec, Taken, audit
from plait.intent.external.snat_addresses import claim_exit
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.entities import Ipv6Mode, Network
from plait.model.routing.external import V6Egress
from plait.store import keys
from plait.store.memory import MemoryStore


async def test_an_external_network_says_where_it_is(intent: Intent, store: MemoryStore) -> None:
    network = await intent.networks.create("ext", physical="office")
    key = keys.external("office", network.id)
    assert (await store.get([key])).items[key].value == b"ext"
    await intent.networks.set("ext", name="wan")
    assert (await store.get([key])).items[key].value == b"wan"
    await intent.networks.delete("wan")
    assert (await store.snapshot(keys.EXTERNAL)).items == {}


async def test_ipv6_on_a_physical_network_is_configured_only_if_asked_for(intent: Intent) -> None:
    await intent.networks.create("ext", physical="office", subnets=["203.0.113.0/24"])
    six = await intent.subnets.create("ext", "2001:db8::/64", gateway=None, name="six")
    assert (six.gateway, six.ipv6_mode) == (None, Ipv6Mode.OFF)
    (four,) = [each for each in await intent.subnets.list("ext") if each.version == 4]
    assert (four.gateway, four.dhcp) == ("203.0.113.1", True)
    assert (await intent.subnets.set("six", name="outside")).ipv6_mode is Ipv6Mode.OFF
    assert (await intent.subnets.set("outside", ipv6_mode=Ipv6Mode.SLAAC)).ipv6_mode is Ipv6Mode.SLAAC


async def test_a_pool_is_what_addresses_are_chosen_from(intent: Intent, refused) -> None:
    await intent.networks.create("n")
    await intent.subnets.create("n", "10.0.0.0/24", name="four", pool=("10.0.0.50", "10.0.0.51"))
    made = [(await intent.ports.create(PortSpec(network="n"))).ips for _ in range(2)]
    assert made == [("10.0.0.50",), ("10.0.0.51",)]
    await refused(intent.ports.create(PortSpec(network="n")), Full, "2 of 2 addresses in use")
    asked = await intent.ports.create(PortSpec(network="n", addresses=("10.0.0.7",)))
    assert asked.ips == ("10.0.0.7",)
    await intent.subnets.set("four", pool=None)
    await intent.ports.create(PortSpec(network="n"))
    set_ = intent.subnets.set
    await refused(set_("four", pool=("10.0.0.9", "10.0.1.9")), Invalid, "lies outside 10.0.0.0/24")
    await refused(set_("four", pool=("10.0.0.9", "10.0.0.2")), Invalid, "did you mean 10.0.0.2-10.0.0.9?")
    await refused(set_("four", pool=("10.0.0.9", "fd00::1")), Invalid, "lies outside 10.0.0.0/24")
    await refused(set_("four", pool=("10.0.0.9", "x")), Invalid, "pool 'x' is not an IPv4 or IPv6 address")


async def test_a_router_is_not_inside_of_the_network_that_it_leads_to(intent: Intent, refused) -> None:
    await routed_out(intent)
    reason = "router 'edge' would reach 203.0.113.0/24 inside, and 203.0.113.0/24 outside"
    await refused(intent.interfaces.add("edge", "ext4"), Clash, reason)


async def test_a_vlan_of_a_physical_network_is_one_network_s(
    intent: Intent, store: MemoryStore, refused
) -> None:
    create = intent.networks.create
    untagged, tagged = await create("ext", physical="office"), await create("red", physical="office", vlan=7)
    assert (untagged.segments, tagged.segments) == (("office",), ("office/7",))
    await create("blue", physical="office", vlan=8)
    await create("elsewhere", physical="plant", vlan=7)
    reason = "network 'red' is in VLAN 7 of physical network 'office' already: choose another --vlan"
    await refused(create("green", physical="office", vlan=7), Taken, reason)
    await refused(create("green", physical="office"), Taken, "network 'ext' is untagged on physical network")
    await refused(create("green", vlan=7), Invalid, "VLAN 7 is on no physical network: name one (--physical)")
    await refused(create("green", physical="office", vlan=4095), Invalid, "VLAN 4095 is out of range")
    await intent.networks.delete("red")
    await create("green", physical="office", vlan=7)
    assert await audit(store) == []


async def test_an_agent_that_knows_no_tags_refuses_a_network_with_one(intent: Intent) -> None:
    """It would let the network's packets out untagged."""
    tagged = await intent.networks.create("red", physical="office", vlan=7)
    stored = encode(tagged)
    assert stored.startswith(b'{"schema":2,')
    assert decode(Network, stored) == tagged
    assert encode(await intent.networks.create("ext", physical="office")).startswith(b'{"schema":1,')


async def test_a_router_leads_out_once(intent: Intent, store: MemoryStore, refused) -> None:
    await routed_out(intent)
    router = await intent.routers.get("edge")
    ext = await intent.networks.get("ext")
    assert router.gateway is not None
    assert (router.gateway.network, router.gateway.hosts, router.gateway.mac) == (ext.id, (), None)
    assert keys.gateway(ext.id, router.id) in (await store.snapshot(keys.GATEWAYS)).items
    await refused(
        intent.gateways.set("edge", "ext", snat=False),
        Taken,
        "has a gateway already, to network 'ext': run 'plait router unset-gateway edge' first",
    )
    assert (await intent.gateways.unset("edge")).gateway is None
    assert (await store.snapshot(keys.GATEWAYS)).items == {}
    await refused(intent.gateways.unset("edge"), NotFound, "router 'edge' has no gateway")
    changed = await intent.gateways.set("edge", "ext", snat=False, v6=V6Egress.NAT66)
    assert changed.gateway is not None
    assert (changed.gateway.snat, changed.gateway.v6) == (False, V6Egress.NAT66)


async def test_gateway_hosts_translate_with_addresses_of_the_routers_own(
    intent: Intent, store: MemoryStore, refused
) -> None:
    await routed_out(intent, pool=("203.0.113.10", "203.0.113.11"))
    await intent.hosts.create("h1")
    await intent.hosts.create("h2")
    await intent.gateways.unset("edge")
    router = await intent.gateways.set("edge", "ext", hosts=["h2", "h1"])
    gateway = router.gateway
    assert gateway is not None
    assert gateway.mac is not None
    assert gateway.hosts == ("h2", "h1")
    assert [each.address for each in gateway.addresses] == ["203.0.113.10", "2001:db8::2"]
    claim = keys.mac(gateway.network, gateway.mac)
    assert (await store.get([claim])).items[claim].value == router.id.encode()
    await refused(
        intent.subnets.delete("ext4"),
        InUse,
        f"subnet 203.0.113.0/24 has 1 address in use (203.0.113.10 by router 'edge' ({router.id}))",
    )
    await refused(
        intent.hosts.delete("h2"),
        InUse,
        "host 'h2' is a gateway host of router 'edge': name other hosts first "
        "('plait router set-gateway edge NETWORK --via-host HOST'), or in OpenStack disable its agent",
    )
    await intent.routers.create("second")
    await intent.gateways.set("second", "ext", hosts=["h1"])
    await intent.routers.create("third")
    await refused(
        intent.gateways.set("third", "ext", hosts=["h1"]),
        Full,
        "no address of network 'ext' is left, all of 203.0.113.10-203.0.113.11 of 203.0.113.0/24 are in use "
        "by 2 routers: delete floating IPs, widen the pool",
    )
    await intent.routers.delete("second")
    await intent.gateways.set("third", "ext", hosts=["h1"])


async def test_a_router_takes_the_address_and_the_mac_that_it_is_given(intent: Intent, refused) -> None:
    await routed_out(intent)
    await intent.hosts.create("h1")
    mac, set_ = "fa:16:3e:00:00:01", intent.gateways.set
    for name in ("one", "two"):
        await intent.routers.create(name)
    given = await set_("one", "ext", hosts=["h1"], addresses=["203.0.113.77"], mac="FA-16-3E-00-00-01")
    assert given.gateway is not None
    assert ([each.address for each in given.gateway.addresses], given.gateway.mac) == (["203.0.113.77"], mac)
    taken = f"address 203.0.113.77 is taken by router 'one' ({given.id})"
    await refused(set_("two", "ext", hosts=["h1"], addresses=["203.0.113.77"]), Taken, taken)
    await refused(set_("two", "ext", hosts=["h1"], mac=mac), Taken, f"MAC {mac} is taken in network 'ext'")
    two_of_v4 = ["203.0.113.78", "203.0.113.79"]
    await refused(
        set_("two", "ext", hosts=["h1"], addresses=two_of_v4), Invalid, "one external address of each IP"
    )
    await refused(set_("two", "ext", addresses=["203.0.113.78"]), Invalid, "only a router with gateway hosts")

    await intent.networks.create("more", subnets=["10.9.0.0/24"])
    (subnet,) = await intent.subnets.list("more")
    assert (await intent.interfaces.add("one", subnet.id, mac=mac)).mac == mac
    again = intent.interfaces.add("two", subnet.id, address="10.9.0.9", mac=mac)
    await refused(again, Taken, f"MAC {mac} is taken in network 'more'")


async def test_a_gateway_changes_in_one_commit_and_keeps_its_addresses(
    intent: Intent, store: MemoryStore, refused
) -> None:
    await routed_out(intent)
    for host in ("h1", "h2"):
        await intent.hosts.create(host)
    change = partial(intent.gateways.set, "edge", may_change=True)
    before = (await change("ext", hosts=["h1", "h2"], mac="02:00:00:00:00:77")).gateway
    revision = (await store.snapshot(keys.GATEWAYS)).revision
    router = await change("ext", hosts=["h1"])
    assert (await store.snapshot(keys.GATEWAYS)).revision == revision + 1
    assert router.gateway == replace(before, hosts=("h1",))
    await intent.hosts.delete("h2")
    v4, v6 = (each.address for each in before.addresses)
    other = (await change("ext", hosts=["h1"], addresses=["203.0.113.77", v6])).gateway
    assert [each.address for each in other.addresses] == ["203.0.113.77", v6]
    await intent.floating.create("ext", address=v4)
    assert (await change("ext")).gateway.addresses == ()
    await intent.networks.create("bare", physical="lab")
    await refused(change("bare"), Taken, "has a gateway already, to network 'ext'")


async def test_only_a_gateway_that_routes_ipv4_has_schema_5(intent: Intent) -> None:
    await routed_out(intent)
    await intent.hosts.create("h1")
    change = partial(intent.gateways.set, "edge", "ext", hosts=["h1"], snat=False, may_change=True)
    assert encode(await change(v6=V6Egress.NAT66)).startswith(b'{"schema":1,')
    assert encode(await change()).startswith(b'{"schema":5,')


async def test_a_gateway_that_can_not_be_is_refused(intent: Intent, refused) -> None:
    await routed_out(intent)
    await intent.hosts.create("h1")
    await intent.routers.create("r")
    await intent.networks.create("bare", physical="lab")
    set_ = intent.gateways.set
    await refused(set_("r", "web"), IntentError, "network 'web' is not external: name one that is")
    await refused(set_("r", "nope"), NotFound, "there is no network 'nope'")
    await refused(set_("nope", "ext"), NotFound, "there is no router 'nope'")
    await refused(set_("r", "ext", hosts=["h9"]), NotFound, "host 'h9' is not known: known hosts are h1")
    await refused(set_("r", "ext", hosts=["h1", "h1"]), Invalid, "gateway host 'h1' is named twice")
    await refused(set_("r", "ext", hosts=[f"h{n}" for n in range(17)]), Invalid, "16 is the most")
    await refused(set_("r", "bare", hosts=["h1"]), NotFound, "has no subnet that router 'r' could have")
    assert (await set_("r", "bare")).gateway is not None


async def test_inside_subnet_may_not_overlap_an_outside_one(intent: Intent, refused) -> None:
    await routed_out(intent)
    await intent.networks.create("twin")
    await intent.subnets.create("twin", "203.0.113.128/25", name="twin")
    clash = "router 'edge' would reach 203.0.113.128/25 inside, and 203.0.113.0/24 outside, which overlap"
    await refused(intent.interfaces.add("edge", "twin"), Clash, clash)
    await intent.routers.create("r")
    await intent.interfaces.add("r", "twin")
    await refused(intent.gateways.set("r", "ext"), Clash, "router 'r' would reach 203.0.113.128/25 inside")
    await intent.peerings.add("r", "edge")
    await refused(intent.peerings.add("edge", "r"), Clash, clash)
    await refused(intent.subnets.create("ext", "10.0.0.0/16"), Clash, "'edge' would reach 10.0.0.0/24 inside")
    await intent.gateways.unset("edge")
    await intent.subnets.create("ext", "10.0.0.0/16")
    await refused(intent.gateways.set("edge", "ext"), Clash, "and 10.0.0.0/16 outside, which overlap")


async def test_another_projects_external_network_is_named_with_its_project(
    intent: Intent, store: MemoryStore, refused
) -> None:
    await routed_out(intent)
    other = Intent(store, project="other")
    await other.routers.create("r")
    await refused(other.gateways.set("r", "ext"), NotFound, "there is no network 'ext' in project 'other'")
    router = await other.gateways.set("r", "default/ext")
    assert list((await other.gateways.networks([router])).values()) == ["default/ext"]
    await intent.gateways.unset("edge")
    await refused(
        intent.networks.delete("ext", cascade=True), InUse, "is the gateway network of 1 router (r)"
    )
    await refused(other.gateways.set("r", "a b/ext"), Invalid, "project 'a b' is not a name")


async def test_an_external_network_goes_with_what_hosts_have_there(
    intent: Intent, store: MemoryStore, refused
) -> None:
    await routed_out(intent)
    ext = await intent.networks.get("ext")
    for number in range(50):
        assert (await claim_exit(store, f"h{number}", ext.id)).exit is not None
    await refused(
        intent.networks.delete("ext"), InUse, "network 'ext' is the gateway network of 1 router (edge)"
    )
    await intent.gateways.unset("edge")
    await refused(intent.networks.delete("ext"), InUse, "network 'ext' has 2 subnets")
    await intent.subnets.delete("ext4")
    found = (await store.snapshot(keys.EXITS)).items
    assert len(found) == 50
    assert all(b"203.0.113" not in item.value and b"2001:db8::" in item.value for item in found.values())
    await intent.networks.delete("ext", cascade=True)
    assert (await store.snapshot(keys.EXITS)).items == {}


async def test_a_host_that_goes_gives_its_addresses_back(intent: Intent, store: MemoryStore) -> None:
    await routed_out(intent)
    ext = await intent.networks.get("ext")
    for host in ("h1", "h2"):
        await intent.hosts.create(host)
        await claim_exit(store, host, ext.id)
    await intent.hosts.delete("h1")
    assert [key.split("/")[3] for key in (await store.snapshot(keys.EXITS)).items] == ["h2"]


@pytest.mark.parametrize("physical", ["", "a b", "x" * 64, "a/b"])
async def test_a_physical_network_has_a_name(intent: Intent, refused, physical: str) -> None:
    await refused(intent.networks.create("ext", physical=physical), Invalid, "is not a name")


async def test_interfaces_of_one_router_share_a_mac_on_one_network(intent: Intent, refused) -> None:
    await intent.networks.create("dual", subnets=["fd00:1::/64", "fd00:2::/64"])
    await intent.routers.create("edge")
    mac = "fa:16:3e:00:00:07"
    subnets = [subnet.id for subnet in await intent.subnets.list("dual")]
    for subnet in subnets:
        assert (await intent.interfaces.add("edge", subnet, mac=mac)).mac == mac
    assert await audit(intent.store) == []
    await intent.interfaces.remove("edge", subnets[0])
    assert await audit(intent.store) == []
    taken = intent.ports.create(PortSpec(network="dual", mac=mac))
    await refused(taken, Taken, f"MAC {mac}")
    await intent.interfaces.remove("edge", subnets[1])
    assert (await intent.ports.create(PortSpec(network="dual", mac=mac))).mac == mac
