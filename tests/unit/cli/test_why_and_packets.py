"""`plait why` where intent alone does not decide: ports that are down, routers outside, reports of agents."""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from plait.agent.faults import Faults
from plait.model.codec import encode
from plait.model.entities import Health, LiveHost
from plait.model.health.fault_kinds import GATEWAY_SILENT, NO_DEFAULT_ROUTE, NO_REMOTE_NAMES
from plait.model.health.faults import Fault
from plait.store import keys
from plait.store.api import Put

from .living import port_of, say_up
from .test_why_services_and_outside import CLIENT, CLIENT6, VTEPS, fails, may_pass, passes, world

__all__ = ("world",)


def report(plait, host: str, *of_host: Fault, containers: Sequence[Fault | str] = ()) -> None:
    faults = Faults(host)
    faults.set("gateways", *of_host)
    faults.set_component("containers", containers)
    plait.put(Put(keys.health(host), encode(faults.health())))


def set_gateway(plait, *options: str) -> None:
    answer = plait("router", "set-gateway", "r", "wan", *options)
    assert answer.code == 0
    assert all("the new options replaced the old" in line for line in answer.err.splitlines())


def test_rules_are_judged_when_ports_have_no_host(world) -> None:
    for name in "abd":
        world.ok("port", "set", name, "--no-host")
    answer, text = fails(world, "a", "d", "--port", "22")
    assert answer["reason"].startswith("port 'a' is on no host")
    assert (answer["passes_when_up"], answer["down"]) == (True, ["a", "d"])
    assert not answer["there"]["sender_up"]
    assert "into d: allowed by rule 'in'" in text
    assert "note: it passes once these ports are up: 'a', 'd'" in text
    answer, _ = fails(world, "b", port_of(world, "d").ips[0], "--port", "22")
    assert answer["reason"].startswith("security group 'servers' denies traffic into 'd' by default")
    assert "port 'b' is on no host" in answer["reason"]
    assert (answer["passes_when_up"], answer["way_out"][:23]) == (False, "'plait rule add servers")
    for target in ((CLIENT,), ("shop", "--port", "80")):
        assert fails(world, "a", *target)[0]["passes_when_up"]


def test_rules_are_judged_from_outside_when_a_port_has_no_host(world) -> None:
    world.ok("floating", "create", "--network", "wan", "--port", "d")
    world.ok("port", "set", "d", "--no-host")
    asked = "--from-outside", CLIENT, "d", "--port", "80"
    assert fails(world, *asked)[0]["reason"].startswith("security group 'servers' denies traffic")
    world.ok("rule", "add", "servers", "--protocol", "tcp", "--port", "80")
    assert fails(world, *asked)[0]["passes_when_up"]


def test_a_service_is_found_from_outside_by_its_name(world) -> None:
    world.ok("backend", "remove", "shop", "d")
    world.ok("publish", "--service", "shop", "8080:80", "--network", "wan")
    for asked in (("shop",), ("shop:8080",), ("shop", "--port", "80")):
        assert "203.0.113.101:8080: published port" in passes(world, "--from-outside", CLIENT, *asked)[1]


def test_routed_ipv6_depends_on_the_route_outside(world) -> None:
    set_gateway(world, "--via-host", "h1", "--v6", "routed")
    router = world.ok("router", "show", "r", "-o", "json").json["gateway"]["addresses"][1]
    for asked in (("a", CLIENT6), ("--from-outside", CLIENT6, port_of(world, "b").ips[1])):
        (condition,) = may_pass(world, *asked)[0]["conditions"]
        assert condition == f"the routers of network 'wan' route fd00::/64 to {router} of router 'r'"
        assert world("trace", *asked).code == 0
    set_gateway(world, "--v6", "routed")
    assert "have fd00::/64 as an on-link route" in may_pass(world, "a", CLIENT6)[0]["conditions"][0]


@pytest.mark.ci
def test_ipv4_without_snat_is_routed_by_the_gateway_host(world) -> None:
    set_gateway(world, "--via-host", "h1", "--no-snat")
    router = world.ok("router", "show", "r", "-o", "json").json["gateway"]["addresses"][0]
    for asked in (("b", CLIENT), ("--from-outside", CLIENT, port_of(world, "b").ips[0])):
        (condition,) = may_pass(world, *asked)[0]["conditions"]
        assert condition == f"the routers of network 'wan' route 10.0.0.0/24 to {router} of router 'r'"
        assert "h1" in world.ok("trace", *asked).out
    passes(world, "--from-outside", CLIENT, router)
    member, server = (port_of(world, each).ips[0] for each in "ad")
    for client, reason in ((CLIENT, "group 'servers' denies"), (member, f"source {member} is inside")):
        assert reason in fails(world, "--from-outside", client, server, "--port", "22")[0]["reason"]
        assert world("trace", "--from-outside", client, server, "--tcp", "22").code == 4


def test_nothing_passes_when_the_gateway_does_not_answer_the_host(world) -> None:
    world.ok("publish", "b", "8443", "--network", "wan")
    report(world, "h1", GATEWAY_SILENT(gateway="203.0.113.1", network="wan", details="", address="x"))
    for asked in (("a", CLIENT), ("--from-outside", CLIENT, "203.0.113.101:8443")):
        assert fails(world, *asked)[0]["reason"].startswith("on host 'h1', gateway 203.0.113.1 of network")
    for asked in (("b", CLIENT), ("a", "203.0.113.7"), ("--from-outside", CLIENT, "203.0.113.102:8443")):
        passes(world, *asked)


def test_a_container_without_a_default_route_exchanges_nothing_with_the_outside(world) -> None:
    world.ok("publish", "b", "8443", "--network", "wan")
    fault = NO_DEFAULT_ROUTE(container="b")
    report(world, "h2", containers=["container 'x' is closed", fault])
    for asked in (("b", CLIENT), ("--from-outside", CLIENT, "203.0.113.101:8443")):
        assert fails(world, *asked)[0]["reason"] == fault.text
    passes(world, "c", CLIENT)


def test_reported_faults_are_found_whatever_their_wording(world) -> None:
    faults = Faults("h2")
    faults.set_component("containers", ["other", replace(NO_DEFAULT_ROUTE(container="b"), text="one")])
    silent = replace(
        GATEWAY_SILENT(gateway="203.0.113.1", network="wan", details="", address="x"), text="two"
    )
    world.put(Put(keys.health("h1"), encode(Health(host="h1", problems=(silent.of("host", "h1"),)))))
    world.put(Put(keys.health("h2"), encode(Health(host="h2", details=faults.health().details))))
    assert [fails(world, port, CLIENT)[0]["reason"] for port in "ba"] == ["one", "on host 'h1', two"]
    passes(world, "c", CLIENT)


def test_a_name_of_another_host_fails_when_the_container_asks_another_server(world) -> None:
    report(
        world, "h2", containers=[NO_REMOTE_NAMES(container="b", reason="because it asks 192.0.2.53 first")]
    )
    assert "because it asks 192.0.2.53 first" in fails(world, "b", "shop")[0]["reason"]
    world.ok("port", "set", "c", "--host", "h1")
    say_up(world, "c")
    assert "finds no names" in fails(world, "b", "c")[0]["reason"]
    passes(world, "b", port_of(world, "c").ips[0])


def put_behind(plait, *, has_route_back: bool) -> None:
    """Put the network other behind a second router, which meets r in the network data."""
    plait("router", "create", "inner")
    plait("router", "interface", "add", "inner", "other4")
    plait("router", "interface", "add", "inner", "data4", "--address", "10.0.1.99")
    plait("router", "route", "add", "inner", "0.0.0.0/0", "--next-hop", "10.0.1.1")
    if has_route_back:
        plait("router", "route", "add", "r", "10.0.2.0/24", "--next-hop", "10.0.1.99")


@pytest.mark.parametrize("options", [(), ("--via-host", "h2"), ("--via-host", "h2", "--no-snat")])
@pytest.mark.ci
def test_a_router_behind_a_router_uses_its_gateway_when_that_has_a_route_back(world, options) -> None:
    set_gateway(world, *options)
    put_behind(world, has_route_back=False)
    assert "router 'r' has no route back to 10.0.2.2" in fails(world, "o", CLIENT)[0]["reason"]
    assert world("trace", "o", CLIENT).code == 4
    put_behind(world, has_route_back=True)
    for command in ("why", "trace"):
        world.ok(command, "o", CLIENT)
        assert (world(command, "--from-outside", CLIENT, "10.0.2.2").code == 0) == ("--no-snat" in options)


def test_a_router_uses_the_gateway_of_a_peer_that_its_route_names(world) -> None:
    world.ok("router", "create", "inner")
    world.ok("router", "interface", "add", "inner", "other4")
    world.ok("router", "peer", "add", "inner", "r")
    world.ok("router", "peer", "add", "r", "inner")
    fails(world, "o", CLIENT)
    world.ok("router", "route", "add", "inner", "0.0.0.0/0", "--via", "r")
    passes(world, "o", CLIENT)
    world.ok("trace", "o", CLIENT)


def test_a_forwarded_source_leaves_by_gateway_hosts_when_it_has_a_route(world) -> None:
    world.ok("port", "set", "b", "--address-pair", "10.244.0.0/16")
    world.ok("router", "route", "add", "r", "10.244.1.0/24", "--next-hop", port_of(world, "b").ips[0])
    say_up(world, "b")
    for target in ("c", CLIENT):
        passes(world, "b", target, "--from-address", "10.244.1.5")
    set_gateway(world, "--via-host", "h1")
    passes(world, "b", CLIENT, "--from-address", "10.244.1.5")
    answer, _ = fails(world, "b", CLIENT, "--from-address", "10.244.2.5")
    assert "has no route back to 10.244.2.5" in answer["reason"]
    set_gateway(world, "--via-host", "h1", "--no-snat")
    assert "route 10.244.1.0/24 of router 'r'" in may_pass(world, "--from-outside", CLIENT, "10.244.1.5")[1]


@pytest.mark.parametrize("receiver", ["b", "c", "forwarded"])
def test_a_router_without_snat_translates_connections_to_its_own_floating_ips(world, receiver) -> None:
    own, floating = "203.0.113.60", "203.0.113.50"
    set_gateway(world, "--via-host", "h1", "--no-snat", "--address", own)
    assigned = () if receiver == "forwarded" else ("--port", receiver)
    world.ok("floating", "create", "--network", "wan", "--address", floating, *assigned)
    if not assigned:
        world.ok("publish", "c", "80", "--address", floating)
    assert passes(world, "a", floating, "--port", "80")[0]["there"]["outside"]["as"] == own
    assert may_pass(world, "a", CLIENT)[0]["there"]["outside"]["as"] == port_of(world, "a").ips[0]


def test_a_route_by_a_machine_outside_wins_over_a_shorter_one_inside(world) -> None:
    world.ok("router", "route", "add", "r", "198.0.0.0/8", "--next-hop", port_of(world, "c").ips[0])
    world.ok("router", "route", "add", "r", "198.51.100.0/24", "--next-hop", "203.0.113.2")
    assert passes(world, "a", CLIENT)[0]["there"]["outside"]["next_hop"] == "203.0.113.2"
    world.ok("publish", "b", "8443", "--network", "wan")
    answer, _ = fails(world, "--from-outside", "198.18.0.1", "203.0.113.101:8443")
    assert answer["reason"] == "its answer does not come back: 198.18.0.1 is routed inside"


@pytest.fixture
def provider(world):
    """Ports p1 (of the group clients) and p2 (of servers) are in two VLANs."""
    world.put(Put(keys.host("h1"), encode(LiveHost(name="h1", vtep=VTEPS["h1"], uplinks=("public",)))))
    for number, group in enumerate(("clients", "servers"), 1):
        name, vlan = f"p{number}", f"vlan{number}"
        world.ok("network", "create", vlan, "--external", "public", "--vlan", str(number))
        world.ok("subnet", "create", f"10.16{number}.0.0/24", "--network", vlan)
        world.ok("port", "create", name, "--network", vlan, "--host", "h1", "--group", group)
        say_up(world, name)
    return world


def test_rules_decide_between_provider_networks(provider) -> None:
    answer, _ = fails(provider, "p1", "p2", "--port", "80")
    assert answer["reason"].startswith("security group 'servers' denies traffic")
    assert answer["notes"] == [
        "it comes in from outside, where its sender is a member of no security group",
        "members count between physical networks with the same --vrf, unless subnets overlap",
    ]
    provider.ok("rule", "add", "servers", "--cidr", "10.161.0.0/24")
    answer, _ = may_pass(provider, "p1", "p2", "--port", "80")
    assert answer["conditions"] == ["routers outside join the networks 'vlan1' and 'vlan2'"]


def test_a_port_of_a_provider_network_reaches_machines_outside(provider) -> None:
    for target, next_hop in ((CLIENT, "10.161.0.1"), ("10.161.0.200", "10.161.0.200")):
        assert passes(provider, "p1", target)[0]["there"]["outside"]["next_hop"] == next_hop
    assert "has no route to 'b'" in fails(provider, "p1", "b")[0]["reason"]


def test_an_answer_is_lost_when_another_router_sends_it_outside(world) -> None:
    world.ok("router", "create", "far")
    world.ok("router", "interface", "add", "far", "other4")
    world.ok("router", "set-gateway", "far", "wan")
    world.ok("router", "interface", "add", "r", "other4", "--address", "10.0.2.99")
    answer, _ = fails(world, "a", "o")
    assert answer["reason"].startswith("its answer does not come back: router 'far' has no route to 10.0.0.2")


def test_a_routers_address_answers_pings_from_outside_only(world) -> None:
    set_gateway(world, "--via-host", "h1")
    router = world.ok("router", "show", "r", "-o", "json").json["gateway"]["addresses"][0]
    passes(world, "--from-outside", CLIENT, router)
    assert "only if they come by its uplink" in fails(world, "b", router)[0]["reason"]
    assert passes(world, "a", "203.0.113.101")[0]["there"]["outside"] is None
