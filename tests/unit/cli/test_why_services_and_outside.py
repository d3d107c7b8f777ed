"""`plait why` of services, of names, of what leaves, and of what comes from outside."""

import asyncio
from typing import Any

import pytest

from plait.diagnose.question import AgentKnowledge
from plait.diagnose.why import Question, WhyVerdict, why
from plait.model.codec import encode
from plait.model.entities import FixedAddress, LiveHost
from plait.model.routing.external import HostSnatAddresses
from plait.model.security.policy import Protocol
from plait.model.services import BackendHealth
from plait.model.view.records import PeerStates
from plait.store import keys
from plait.store.api import Put
from plait.store.kinds import records_of
from plait.store.open import open_store

from .living import port_of, say_up
from .made_once import made_once

VTEPS = {"h1": "172.16.0.1", "h2": "172.16.0.2"}
CLIENT, CLIENT6 = "198.51.100.7", "2001:db8:9::7"


def id_of(plait, kind: str, name: str) -> str:
    return plait.ok(kind, "show", name, "-o", "json").json["id"]


@pytest.fixture
@made_once
def world(plait):
    """Router r joins web (a and b on h1 and h2) and data (c and d on h2), and leads out to wan; other (o) is
    alone. Service shop in web leads port 80 to 8080 of b, c and d; d lets nobody in but group clients (a)."""
    for host, vtep in VTEPS.items():
        plait.ok("host", "create", host)
        plait.put(
            Put(
                keys.host(host),
                encode(LiveHost(name=host, vtep=vtep)),
            )
        )
    for number, network in enumerate(("web", "data", "other")):
        plait.ok("network", "create", network)
        for name, prefix in (
            (f"{network}4", f"10.0.{number}.0/24"),
            (f"{network}6", f"fd00:0:0:{number}::/64"),
        ):
            plait.ok("subnet", "create", prefix, "--network", network, "--name", name)
    plait.ok("network", "create", "wan", "--external", "public")
    plait.ok("subnet", "create", "203.0.113.0/24", "--network", "wan", "--name", "wan4")
    plait.ok("subnet", "create", "2001:db8::/64", "--network", "wan", "--name", "wan6")
    plait.ok("router", "create", "r")
    plait.ok("router", "interface", "add", "r", "web4", "web6", "data4", "data6")
    plait.ok("router", "set-gateway", "r", "wan", "--v6", "routed")
    plait.ok("group", "create", "clients", "--isolated")
    plait.ok("group", "create", "servers", "--isolated")
    plait.ok("rule", "add", "servers", "--group", "clients", "--name", "in", "--protocol", "tcp")
    for name, network, host in (
        ("a", "web", "h1"),
        ("b", "web", "h2"),
        ("c", "data", "h2"),
        ("d", "data", "h2"),
        ("o", "other", "h1"),
    ):
        plait.ok("port", "create", name, "--network", network, "--host", host)
    plait.ok("group", "member", "add", "clients", "a")
    plait.ok("group", "member", "add", "servers", "d")
    plait.ok("service", "create", "shop", "--network", "web", "--port", "80:8080", "--alias", "store")
    plait.ok("service", "set", "shop", "--health", "tcp")
    plait.ok("backend", "add", "shop", "b", "c", "d")
    for name in "abcdo":
        say_up(plait, name)
    for number, host in enumerate(VTEPS, 1):
        put_exit(plait, host, number)
    return plait


def put_exit(plait, host: str, number: int) -> None:
    """Write the records of the host's agent when it has an uplink."""
    wan = id_of(plait, "network", "wan")
    addresses = (
        FixedAddress(id_of(plait, "subnet", "wan4"), f"203.0.113.10{number}"),
        FixedAddress(id_of(plait, "subnet", "wan6"), f"2001:db8::10{number}"),
    )
    exit = HostSnatAddresses(host=host, network=wan, mac=f"02:00:00:00:0e:0{number}", addresses=addresses)
    plait.put(*(Put(key, value) for key, value in records_of(exit).items()))


def explain(plait, *args: str, code: int) -> tuple[dict[str, Any], str]:
    result = plait("why", *args)
    assert result.err == ""
    assert result.code == code
    return plait("why", *args, "-o", "json").json, result.out


def passes(plait, *args: str) -> tuple[dict[str, Any], str]:
    answer, text = explain(plait, *args, code=0)
    assert (answer["passes"], answer["reason"]) == (True, None)
    assert text.startswith("passes: ")
    return answer, text


def may_pass(plait, *args: str) -> tuple[dict[str, Any], str]:
    answer, text = explain(plait, *args, code=0)
    assert (answer["passes"], answer["reason"]) == (True, None)
    assert text.startswith("may pass: ")
    assert f"  only if {answer['conditions'][0]}" in text
    return answer, text


def fails(plait, *args: str) -> tuple[dict[str, Any], str]:
    answer, text = explain(plait, *args, code=1)
    assert answer["passes"] is False
    assert text.startswith("does not pass: ")
    assert f"  because {answer['reason']}" in text
    return answer, text


def say(plait, port: str, *, is_alive: bool, reason: str = "") -> None:
    """Write the backend's health as its host would."""
    health = BackendHealth(
        service=id_of(plait, "service", "shop"),
        port=port_of(plait, port).id,
        host="h2",
        is_alive=is_alive,
        reason=reason,
    )
    plait.put(Put(keys.backend_health(health.service, health.port), encode(health)))


def backends(answer: dict[str, Any]) -> dict[str, dict[str, Any]]:
    return {each["port"]: each for each in answer["service"]["backends"]}


# -- services


def test_every_backend_is_judged(world) -> None:
    answer, text = passes(world, "a", "shop", "--port", "80")
    assert (answer["to_address"], answer["service"]["port"]["target"]) == ("10.0.0.4", 8080)
    assert {name: each["address"] for name, each in backends(answer).items()} == {
        "b": "10.0.0.3",
        "c": "10.0.1.2",
        "d": "10.0.1.3",
    }
    found = backends(answer)
    assert found["b"]["there"]["router"] is None
    assert found["c"]["there"]["router"] == "r"
    assert found["d"]["there"]["in"][0]["rule"] == "in"
    assert "service shop, 80/tcp: balanced to one of 3 of 3 backends" in text
    assert "  b  10.0.0.3:8080  passes" in text
    assert "into d: allowed by rule 'in'" in text


def test_a_backend_that_lets_nobody_in_is_named(world) -> None:
    answer, text = fails(world, "b", "shop", "--port", "80")
    assert answer["reason"].startswith(
        "1 of 3 backends fail, like backend 'd' of service 'shop': security group"
    )
    assert backends(answer)["b"]["passes"]
    assert "  b  10.0.0.3:8080  passes: it is the sender itself" in text
    world.ok("backend", "remove", "shop", "b", "c")
    answer, _ = fails(world, "b", "shop", "--port", "80")
    assert "(it is sent to backend 'd' of service 'shop')" in answer["reason"]


def test_dead_and_draining_backends_get_nothing(world) -> None:
    say(world, "b", is_alive=False, reason="connection refused")
    world.ok("backend", "drain", "shop", "d")
    answer, text = passes(world, "a", "shop", "--port", "80")
    assert [name for name, each in backends(answer).items() if each["chosen"]] == ["c"]
    assert "  b  10.0.0.3, fd00::3  gets nothing: dead (connection refused, checked by host 'h2')" in text
    assert "gets nothing new: draining" in text
    say(world, "c", is_alive=False, reason="timeout")
    answer, _ = fails(world, "a", "shop", "--port", "80")
    assert answer["reason"] == (
        "no backend of service 'shop' takes new connections: 'b' is dead (connection refused); "
        "'c' is dead (timeout); 'd' is draining"
    )
    world.ok("service", "set", "shop", "--health", "none")
    passes(world, "a", "shop", "--port", "80")


def test_a_backend_whose_host_is_gone_is_dead(world) -> None:
    world.ok("host", "create", "h3")
    world.ok("port", "set", "b", "--host", "h3")
    answer, text = passes(world, "a", "shop", "--port", "80")
    assert not backends(answer)["b"]["alive"]
    assert "host 'h3' of port 'b' is not alive" in text


def test_a_service_is_found_by_its_address_and_in_both_families(world) -> None:
    answer, _ = passes(world, "a", "10.0.0.4", "--port", "80")
    assert answer["service"]["name"] == "shop"
    world.ok("backend", "remove", "shop", "d")
    answer, _ = passes(world, "c", "fd00::4", "--port", "80")
    assert answer["service"]["name"] == "shop"
    assert backends(answer)["b"]["address"] == "fd00::3"
    answer, _ = passes(world, "a", "shop", "--port", "80", "--to-address", "fd00::4")
    assert backends(answer)["b"]["address"] == "fd00::3"


def test_a_service_answers_pings_itself(world) -> None:
    answer, text = passes(world, "a", "shop")
    assert "--port asks about its backends" in answer["notes"][0]
    assert "service shop" in text


@pytest.mark.parametrize(
    ("args", "reason"),
    [
        (("a", "shop", "--port", "81"), "service 'shop' has no port 81/tcp: it has 80/tcp"),
        (
            ("a", "shop", "--port", "80", "--protocol", "udp"),
            "service 'shop' has no port 80/udp: it has 80/tcp",
        ),
        (
            ("o", "shop", "--port", "80"),
            "service 'shop' is in network 'web', which no router joins with 'other'",
        ),
    ],
)
def test_why_a_service_is_not_reached(world, args, reason) -> None:
    assert fails(world, *args)[0]["reason"] == reason


def test_a_service_without_backends_says_how_to_give_it_some(world) -> None:
    world.ok("backend", "remove", "shop", "b", "c", "d")
    assert "'plait backend add shop PORT' adds one" in fails(world, "a", "shop", "--port", "80")[0]["reason"]


# -- names


@pytest.mark.parametrize(
    ("sender", "name", "note"),
    [
        ("a", "store", "name 'store' -> 10.0.0.4, fd00::4"),
        ("c", "Shop.web", "name 'Shop.web' -> 10.0.0.4, fd00::4"),
        ("c", "shop.web.plait.internal.", "name 'shop.web.plait.internal.' -> 10.0.0.4, fd00::4"),
        ("a", "db", "name 'db' -> 10.0.1.2, fd00:0:0:1::2"),
        ("a", "c.data", "name 'c.data' -> 10.0.1.2, fd00:0:0:1::2"),
        ("a", "tasks.store", "name 'tasks.store' -> 10.0.0.3, fd00::3, 10.0.1.2, fd00:0:0:1::2"),
    ],
)
def test_a_name_means_what_the_resolver_would_say(world, sender, name, note) -> None:
    world.ok("port", "set", "c", "--hostname", "db")
    world.ok("backend", "remove", "shop", "d")
    answer, text = passes(world, sender, name, "--port", "80")
    assert answer["notes"] == [note]
    assert f"  note: {note}" in text


def test_why_takes_the_nearer_when_a_port_and_a_service_share_a_name(world) -> None:
    world.ok("port", "create", "shop", "--network", "data", "--host", "h1")
    say_up(world, "shop")
    world.ok("backend", "remove", "shop", "d")
    answer, _ = passes(world, "a", "shop", "--port", "80")
    assert answer["service"]["name"] == "shop"
    answer, _ = passes(world, "c", "shop", "--port", "80")
    assert (answer["to"], answer["service"]) == ("shop", None)


def test_a_name_of_a_network_that_is_not_joined_means_nothing(world) -> None:
    world.ok("port", "set", "o", "--hostname", "lonely")
    for name in ("lonely", "lonely.other", "store.data", "tasks.nothing", "tasks.", "..", "x" * 300):
        result = world("why", "a", name)
        assert (result.code, result.out) == (1, "")
        assert f"there is no port {name!r} in project 'default', no service, and" in result.err


# -- out


def test_why_shows_the_host_address_of_an_outgoing_connection(world) -> None:
    answer, text = passes(world, "a", CLIENT, "--port", "443")
    assert answer["there"]["router"] == "r"
    assert answer["there"]["outside"] == {
        "network": "wan",
        "host": "h1",
        "as": "203.0.113.101",
        "floating_address": None,
        "next_hop": "203.0.113.1",
        "reason": None,
    }
    way = "by host 'h1', as 203.0.113.101 (the address of host 'h1'), to 203.0.113.1"
    assert f"  way: router 'r', out to network 'wan' {way}" in text
    answer, _ = passes(world, "b", "203.0.113.77")
    assert (answer["there"]["outside"]["host"], answer["there"]["outside"]["next_hop"]) == (
        "h2",
        "203.0.113.77",
    )


def test_why_shows_the_floating_ip_of_an_outgoing_connection(world) -> None:
    world.ok("floating", "create", "--network", "wan", "--name", "f", "--port", "a")
    address = world.ok("floating", "show", "f", "-o", "json").json["address"]
    answer, _ = passes(world, "a", CLIENT)
    assert (answer["there"]["outside"]["as"], answer["there"]["outside"]["floating_address"]) == (
        address,
        "f",
    )
    answer, text = may_pass(world, "a", CLIENT6)
    assert answer["there"]["outside"]["as"] == answer["from_address"]
    assert "its own address, which is routed outside" in text
    assert "is a unique local address, so answers come back only if network 'wan' has a route" in text
    for command in (("unset-gateway", "r"), ("set-gateway", "r", "wan")):
        world.ok("router", *command)
    answer, _ = passes(world, "a", CLIENT6)
    assert answer["there"]["outside"]["as"] == "2001:db8::101"


def test_why_takes_the_first_living_gateway_host(world) -> None:
    world.ok("host", "create", "h0")
    world.ok("router", "unset-gateway", "r")
    world.ok("router", "set-gateway", "r", "wan", "--via-host", "h0", "--via-host", "h2", "--v6", "nat66")
    for client in (CLIENT, CLIENT6):
        answer, text = passes(world, "a", client)
        assert answer["there"]["outside"]["host"] == "h2"
        assert "the address of router 'r'" in text
    world.put(*(Put(keys.host(host), b"dead") for host in VTEPS))
    answer, _ = fails(world, "a", CLIENT)
    assert "is not alive" in answer["reason"]


def test_the_senders_host_reports_which_gateway_host_it_uses(world) -> None:
    """If its agent answers; otherwise a note says that the store does not know."""
    world.ok("host", "create", "h3")
    world.put(Put(keys.host("h3"), encode(LiveHost(name="h3", vtep="172.16.0.3"))))
    put_exit(world, "h3", 3)
    world.ok("router", "unset-gateway", "r")
    world.ok("router", "set-gateway", "r", "wan", "--via-host", "h2", "--via-host", "h3", "--v6", "nat66")

    async def ask(client: str, peers: dict[str, PeerStates]) -> WhyVerdict:
        store = open_store(world.url)
        try:
            return await why(store, "default", "a", client, Question(), knowledge=AgentKnowledge(peers=peers))
        finally:
            await store.close()

    for client in (CLIENT, CLIENT6):
        for up, by, reason in (
            (("h2", "h3"), "h2", ""),
            (("h3",), "h3", ""),
            ((), "", "host 'h1' gets no BFD answer"),
        ):
            sure = asyncio.run(ask(client, {"h1": PeerStates(up)}))
            assert sure.there is not None
            assert sure.there.leaving is not None
            assert (sure.there.leaving.host, sure.notes) == (by, ())
            assert sure.reason.startswith(reason)
        for asked in ({}, {"h2": PeerStates()}):
            (note,) = asyncio.run(ask(client, asked)).notes
            assert "only host 'h1' knows" in note


def test_egress_rules_apply_to_connections_to_the_outside(world) -> None:
    world.ok("rule", "add", "clients", "--egress", "--deny", "--cidr", "198.51.100.0/24", "--name", "no-out")
    answer, _ = fails(world, "a", CLIENT)
    assert "rule 'no-out'" in answer["reason"]
    passes(world, "a", "192.0.2.1")


def test_why_explains_why_a_connection_can_not_leave(world) -> None:
    answer, _ = fails(world, "o", CLIENT)
    assert "no router is on that subnet" in answer["reason"]
    answer, _ = fails(world, "a", "o")
    assert "router 'r' has no route to 'o': it leaves for network 'wan'" in answer["reason"]
    world.ok("router", "unset-gateway", "r")
    answer, _ = fails(world, "a", CLIENT)
    assert answer["reason"] == f"router 'r' has no route to {CLIENT}"
    world.ok("router", "set-gateway", "r", "wan", "--no-snat")
    answer, _ = fails(world, "a", CLIENT)
    assert "has no SNAT: only ports with a floating IP have egress" in answer["reason"]
    passes(world, "a", CLIENT6)
    world.ok("host", "create", "h3")
    world.put(Put(keys.host("h3"), encode(LiveHost(name="h3", vtep="172.16.0.3"))))
    world.ok("port", "set", "a", "--host", "h3")
    say_up(world, "a")
    answer, _ = fails(world, "a", CLIENT6)
    assert "host 'h3' has no address on network 'wan': it needs an uplink to 'public'" in answer["reason"]


def test_why_follows_a_connection_to_an_outside_address_that_leads_inside(world) -> None:
    world.ok(
        "floating", "create", "--network", "wan", "--name", "f", "--address", "203.0.113.20", "--port", "b"
    )
    answer, text = passes(world, "a", "203.0.113.20", "--port", "80")
    assert answer["from_outside"]["client"] == "203.0.113.101"
    assert "  203.0.113.20:80: floating IP 'f' -> 10.0.0.3:80 of port b" in text
    world.ok("floating", "release", "f")
    answer, _ = fails(world, "a", "203.0.113.20", "--port", "80")
    assert "'plait floating assign f PORT'" in answer["reason"]


def test_a_sender_loses_its_security_groups_when_it_enters_from_outside(world) -> None:
    world.ok("floating", "create", "--network", "wan", "--name", "f", "--v6", "--port", "d")
    address = world.ok("floating", "show", "f", "-o", "json").json["address"]
    passes(world, "a", "d", "--port", "80")
    answer, _ = fails(world, "a", address, "--port", "80")
    assert answer["from_outside"]["client"] == "2001:db8::101", "the address of its host"
    assert answer["reason"].startswith("security group 'servers' denies traffic")
    own = next(each for each in port_of(world, "a").ips if ":" in each)
    answer, _ = fails(world, "--from-outside", own, f"[{address}]:80")
    assert answer["reason"].startswith("security group 'servers' denies traffic")


# -- in


def test_a_floating_ip_reaches_its_port(world) -> None:
    world.ok(
        "floating", "create", "--network", "wan", "--name", "f", "--address", "203.0.113.20", "--port", "b"
    )
    answer, text = passes(world, "--from-outside", CLIENT, "203.0.113.20:443")
    found = answer["from_outside"]
    assert (found["host"], found["port"], found["inside"], found["inside_port"]) == (
        "h2",
        "b",
        "10.0.0.3",
        443,
    )
    assert "in from network 'wan' by host 'h2', from 198.51.100.7" in text
    assert "into b: allowed: it is in no security group" in text
    assert "  203.0.113.20:443: floating IP 'f' -> 10.0.0.3:443 of port b" in text
    passes(world, "--from-outside", CLIENT, "203.0.113.20")


def test_ingress_rules_apply_to_outside_clients_which_are_in_no_group(world) -> None:
    world.ok(
        "floating", "create", "--network", "wan", "--name", "f", "--address", "203.0.113.20", "--port", "d"
    )
    answer, _ = fails(world, "--from-outside", CLIENT, "203.0.113.20", "--port", "80")
    assert answer["reason"].startswith("security group 'servers' denies traffic into 'd' by default")
    (own,) = [each for each in port_of(world, "a").ips if "." in each]
    fails(world, "--from-outside", own, "203.0.113.20:80")
    world.ok("rule", "add", "servers", "--cidr", "198.51.100.0/24", "--protocol", "tcp", "--port", "80")
    answer, _ = passes(world, "--from-outside", CLIENT, "203.0.113.20:80")
    assert answer["from_outside"]["in"]["allowed"]


def test_a_published_port_reaches_a_port_from_every_host(world) -> None:
    world.ok("publish", "b", "8443:443", "--network", "wan", "--name", "p")
    for address, host in (("203.0.113.101", "h1"), ("203.0.113.102", "h2")):
        answer, text = passes(world, "--from-outside", CLIENT, f"{address}:8443")
        assert (answer["from_outside"]["host"], answer["from_outside"]["inside_port"]) == (host, 443)
        assert f"published port 'p' at the address of host {host!r} -> 10.0.0.3:443 of port b" in text
    passes(world, "--from-outside", CLIENT6, "[2001:db8::101]:8443")
    answer, _ = fails(world, "--from-outside", CLIENT, "203.0.113.101:8444")
    assert "nothing is published at 8444/tcp of host 'h1'" in answer["reason"]
    passes(world, "--from-outside", CLIENT, "203.0.113.101")


@pytest.mark.parametrize("question", ["why 203.0.113.101:80", "trace 203.0.113.101 --tcp 80"])
def test_the_remedy_for_an_unpublished_port_has_the_questions_project(world, question: str) -> None:
    line = *question.split(), "--from-outside", CLIENT
    assert "'plait publish PORT 80/tcp --network wan' publishes it" in world(*line).out
    remedy = "'plait publish PORT 80/tcp --network default/wan --project blue'"
    assert remedy in world(*line, "--project", "blue").out


def test_a_published_port_at_one_host_is_at_no_other(world) -> None:
    world.ok("publish", "b", "8443", "--network", "wan", "--host", "h2")
    passes(world, "--from-outside", CLIENT, "203.0.113.102:8443")
    fails(world, "--from-outside", CLIENT, "203.0.113.101:8443")


def test_a_published_service_reaches_its_backends(world) -> None:
    world.ok("publish", "--service", "shop", "8080:80", "--network", "wan", "--name", "p")
    answer, text = fails(world, "--from-outside", CLIENT, "203.0.113.101:8080")
    assert "1 of 3 backends fail, like backend 'd'" in answer["reason"]
    world.ok("backend", "drain", "shop", "d")
    answer, text = passes(world, "--from-outside", CLIENT, "203.0.113.101:8080")
    chosen = {each["port"]: each["chosen"] for each in answer["from_outside"]["service"]["backends"]}
    assert chosen == {"b": True, "c": True, "d": False}
    assert "service shop, 80/tcp: balanced to one of 2 of 3 backends" in text


def by_address(world, *addresses: str) -> None:
    world.ok("service", "set", "shop", "--health", "none")
    world.ok("backend", "remove", "shop", "b", "c", "d")
    world.ok("backend", "add", "shop", *addresses)


def warnings_of_services(world) -> list[str]:
    problems = world("status", "-o", "json").json["problems"]
    return [each["text"] for each in problems if each["kind"] == "service"]


@pytest.mark.ci
def test_a_backend_by_address_is_judged_like_a_connection_to_that_address(world) -> None:
    a, d = port_of(world, "a").ips[0], port_of(world, "d").ips[0]
    by_address(world, "192.0.2.7", a, d)
    answer, text = passes(world, "a", "shop", "--port", "80")
    assert all(each["passes"] for each in backends(answer).values())
    assert "192.0.2.7:8080" in text
    assert "it is the sender itself" in text
    answer, _ = fails(world, "b", "shop", "--port", "80")
    assert [name for name, each in backends(answer).items() if each["passes"]] == ["192.0.2.7"]
    assert "192.0.2.7" in world("why", "a", "tasks.shop", "--port", "8080").out
    assert warnings_of_services(world) == []
    world.ok("router", "unset-gateway", "r")
    answer, _ = fails(world, "a", "shop", "--port", "80")
    assert backends(answer)["192.0.2.7"]["reason"] == "no router has a route to 192.0.2.7"
    assert warnings_of_services(world) == [
        "no router of network 'web' has a route to 192.0.2.7: add a route or a gateway"
    ]


def test_a_published_port_skips_an_address_inside_that_no_port_has_and_status_warns(world) -> None:
    inside = port_of(world, "c").ips[0]
    free = inside.rpartition(".")[0] + ".222"
    by_address(world, "192.0.2.7", inside, free)
    world.ok("publish", "--service", "shop", "8080:80", "--network", "wan")
    answer, _ = passes(world, "--from-outside", CLIENT, "203.0.113.101:8080")
    chosen = {name: each["chosen"] for name, each in backends(answer["from_outside"]).items()}
    assert chosen == {"192.0.2.7": True, inside: True, free: False}
    assert warnings_of_services(world) == [
        f"published port 8080/tcp skips {free}, which is not routed to network 'wan', and is no running "
        "endpoint's address"
    ]


def test_status_warns_of_an_address_that_no_host_checks(world) -> None:
    by_address(world, "192.0.2.7")
    world.ok("service", "set", "shop", "--health", "tcp")
    (warning,) = warnings_of_services(world)
    assert warning.startswith("backend 192.0.2.7 gets connections, although no host checks it")


def test_a_backend_is_judged_at_its_own_target_and_only_for_its_own_ports(world) -> None:
    world.ok("service", "set", "shop", "--port", "80:8080", "--port", "443")
    world.ok("backend", "set", "shop", "b", "--serve", "80:9000")
    answer, _ = passes(world, "a", "shop", "--port", "80")
    assert {name: each["target"] for name, each in backends(answer).items()} == {
        "b": 9000,
        "c": 8080,
        "d": 8080,
    }
    assert "gets nothing: it does not serve port 443" in passes(world, "a", "shop", "--port", "443")[1]
    assert "80:9000" in world.ok("service", "show", "shop").out
    world.ok("backend", "set", "shop", "b", "--serve-all")
    assert backends(passes(world, "a", "shop", "--port", "443")[0])["b"]["target"] == 443


def test_a_local_service_has_only_the_backends_of_the_senders_host(world) -> None:
    world.ok("service", "set", "shop", "--local")
    answer, _ = fails(world, "a", "shop", "--port", "80")
    assert "'b' is not on the sender's host, and the service is local" in answer["reason"]
    by_address(world, *VTEPS.values(), "b")
    answer, _ = passes(world, "a", "shop", "--port", "80")
    assert [name for name, each in backends(answer).items() if each["chosen"]] == [VTEPS["h1"]]


def test_a_service_that_prefers_local_backends_has_others_only_without_them(world) -> None:
    def chosen() -> list[str]:
        answer, _ = passes(world, "a", "shop", "--port", "80")
        return [name for name, each in backends(answer).items() if each["chosen"]]

    world.ok("service", "set", "shop", "--prefer-local")
    assert "b" in chosen()
    by_address(world, *VTEPS.values(), "b")
    assert chosen() == [VTEPS["h1"]]
    assert "prefer-local: true" in world.ok("export").out


def test_a_published_service_whose_backends_have_no_return_route_is_not_reached(world) -> None:
    world.ok("backend", "drain", "shop", "d")
    world.ok("publish", "--service", "shop", "8080:80", "--network", "wan")
    passes(world, "--from-outside", CLIENT, "203.0.113.101:8080")
    world.ok("router", "unset-gateway", "r")
    answer, _ = fails(world, "--from-outside", CLIENT, "203.0.113.101:8080")
    assert answer["reason"].startswith("no router connects 10.0.0.3 of port 'b' to network 'wan'")


def test_an_address_that_is_routed_outside_is_reached_from_there(world) -> None:
    (own,) = [each for each in port_of(world, "b").ips if ":" in each]
    answer, text = may_pass(world, "--from-outside", CLIENT6, f"[{own}]:80")
    assert (answer["from_outside"]["port"], answer["from_outside"]["network"]) == ("b", "wan")
    assert "an endpoint's own address, which is routed outside" in text
    (four,) = [each for each in port_of(world, "b").ips if "." in each]
    answer, _ = fails(world, "--from-outside", CLIENT, f"{four}:80")
    assert f"no external network has a subnet with {four}" in answer["reason"]


def test_why_explains_why_a_connection_can_not_come_in(world) -> None:
    answer, _ = fails(world, "--from-outside", CLIENT, "203.0.113.200:80")
    assert answer["reason"] == "no endpoint has the address 203.0.113.200 of network 'wan'"
    world.ok("floating", "create", "--network", "wan", "--name", "f", "--address", "203.0.113.20")
    answer, _ = fails(world, "--from-outside", CLIENT, "203.0.113.20:80")
    assert "floating IP 'f' is not assigned to a port" in answer["reason"]
    world.ok("router", "unset-gateway", "r")
    world.ok("router", "set-gateway", "r", "wan", "--via-host", "h1")
    address = next(
        each
        for each in world.ok("router", "show", "r", "-o", "json").json["gateway"]["addresses"]
        if "." in each
    )
    answer, _ = fails(world, "--from-outside", CLIENT, f"{address}:80")
    assert "belongs to router 'r'" in answer["reason"]


@pytest.mark.parametrize(
    ("args", "code", "says"),
    [
        (("a",), 2, "Missing argument 'TO'"),
        (("--from-outside", CLIENT, "a", "203.0.113.20"), 2, "--from-outside replaces FROM"),
        (("--from-outside", CLIENT, "203.0.113.20:http"), 2, "'http' is not a port number"),
        (("--from-outside", CLIENT, "203.0.113.20:99999"), 2, "'99999' is not a port number"),
        (("--from-outside", CLIENT, "web"), 1, "there is no port 'web'"),
        (("--from-outside", "x", "203.0.113.20"), 1, "address 'x' is not an IPv4 or IPv6 address"),
        (("--from-outside", CLIENT, "[2001:db8::1]:80"), 1, "have different IP versions"),
        (("a", "shop", "--to-address", "10.0.0.9"), 1, "service 'shop' does not have 10.0.0.9"),
    ],
)
def test_a_question_that_cannot_be_asked_is_refused_in_one_line(plait, world, args, code, says) -> None:
    result = plait("why", *args)
    assert (result.code, result.out, result.err.count("\n")) == (code, "", 1)
    assert says in result.err


def test_services_in_a_large_network_cost_no_more_reads(world) -> None:
    """However many ports there are: what is read is what the question is about."""
    from plait.intent import Intent, PortSpec

    async def count() -> list[int]:
        store = open_store(world.url)
        try:
            intent = Intent(store)
            counts = []
            for more in (0, 200):
                await intent.ports.create_many([PortSpec(network="data")] * more)
                seen = 0
                plain = store.snapshot

                async def counting(prefix, plain=plain):
                    nonlocal seen
                    found = await plain(prefix)
                    seen += len(found.items)
                    return found

                store.snapshot = counting
                await why(store, "default", "a", "shop", Question(protocol=Protocol.TCP, number=80))
                store.snapshot = plain
                counts.append(seen)
            return counts
        finally:
            await store.close()

    few, many = asyncio.run(count())
    assert few == many


@pytest.mark.parametrize(
    ("client", "address"),
    [(CLIENT, "203.0.113.30"), ("203.0.113.9", "203.0.113.30"), (CLIENT6, "2001:db8::30")],
)
@pytest.mark.ci
def test_an_endpoint_on_a_physical_network_is_reached_from_outside_as_its_rules_allow(
    world, client: str, address: str
) -> None:
    own = ("--address", "203.0.113.30", "--address", "2001:db8::30")
    world.ok("port", "create", "lan", "--network", "wan", "--host", "h1", *own)
    say_up(world, "lan")
    ends = ("--from-outside", client, address)
    assert "has no uplink to 'public'" in fails(world, *ends, "--port", "80")[0]["reason"]
    world.put(Put(keys.host("h1"), encode(LiveHost(name="h1", vtep=VTEPS["h1"], uplinks=("public",)))))
    assert "an endpoint's own address" in passes(world, *ends, "--port", "80")[1]
    world.ok("trace", *ends, "--tcp", "80")
    assert address in world.ok("who", "lan").out.partition("outside")[2]
    world.ok("group", "member", "add", "servers", "lan")
    say_up(world, "lan")
    assert "into lan: denied" in fails(world, *ends, "--port", "80")[1]
    assert "'servers' denies" in world("trace", *ends, "--tcp", "80").out
