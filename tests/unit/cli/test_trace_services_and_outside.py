"""`plait trace` to services and out: what is translated, and whether answers come back as they should."""

import re
from typing import Any

import msgspec
import pytest

from plait.model.codec import encode
from plait.model.view.announced import endpoint_of
from plait.store import keys
from plait.store.api import Put

from .living import port_of
from .test_why_services_and_outside import CLIENT, CLIENT6, say, world

__all__ = ["world"]


def arrives(plait, *args: str) -> tuple[dict[str, Any], str]:
    result = plait("trace", *args, "-v")
    assert (result.code, result.err) == (0, "")
    return plait("trace", *args, "-o", "json").json, result.out


def texts(answer: dict[str, Any], packet: int) -> list[str]:
    return [each["text"] for each in answer["packets"][packet]["decisions"]]


def test_a_service_reaches_a_backend_and_its_answer_comes_as_the_service_s(world) -> None:
    answer, text = arrives(world, "a", "shop", "--tcp", "80")
    assert (answer["service"], answer["address"], answer["answered"]) == ("shop", "10.0.0.4", True)
    assert answer["notes"] == ["sent to backend 'b' (10.0.0.3): a hash decides which one it is"]
    there, back = texts(answer, 1), texts(answer, -1)
    assert there[-1] == "translated: 10.0.0.2:49152 to 10.0.0.4:80 becomes 10.0.0.2:49152 to 10.0.0.3:8080"
    assert back[-1] == "translated: 10.0.0.3:8080 to 10.0.0.2:49152 becomes 10.0.0.4:80 to 10.0.0.2:49152"
    assert "  delivered to b on h2" in text
    assert "services of shop" in text


@pytest.mark.parametrize(
    ("sender", "target"), [("b", "shop"), ("c", "shop"), ("c", "fd00::4"), ("a", "store")]
)
@pytest.mark.ci
def test_a_service_is_reached_from_a_backend_and_across_a_router(world, sender, target) -> None:
    world.ok("backend", "remove", "shop", "d")
    answer, _ = arrives(world, sender, target, "--tcp", "80")
    assert (answer["delivered"], answer["answered"]) == (True, True)


@pytest.mark.ci
def test_a_dead_or_draining_backend_gets_no_new_connection(world) -> None:
    say(world, "b", is_alive=False)
    world.ok("backend", "drain", "shop", "d")
    answer, _ = arrives(world, "a", "shop", "--tcp", "80")
    assert answer["notes"][0].startswith("sent to backend 'c' (10.0.1.2)")
    assert any(text.startswith("routed by router 'r'") for text in texts(answer, 1))
    say(world, "c", is_alive=False)
    result = world("trace", "a", "shop", "--tcp", "80")
    assert result.code == 4
    assert result.out.startswith("not delivered: a to shop")


def test_trace_names_the_policy_that_denies_a_backend(world) -> None:
    world.ok("backend", "remove", "shop", "b", "c")
    arrives(world, "a", "shop", "--tcp", "80")
    result = world("trace", "b", "shop", "--tcp", "80")
    assert result.code == 4
    assert "because no rule decides: the defaults of 'servers' deny it into 'd', on h2" in result.out


def test_a_service_answers_pings_and_questions_for_its_mac(world) -> None:
    arrives(world, "a", "shop")
    arrives(world, "a", "shop", "--arp")


@pytest.mark.ci
def test_trace_follows_a_packet_through_a_gateway_host_and_back(world) -> None:
    world.ok("host", "create", "h0")
    world.ok("router", "unset-gateway", "r")
    world.ok("router", "set-gateway", "r", "wan", "--via-host", "h0", "--via-host", "h2", "--v6", "nat66")
    own = {
        ":" in each: each
        for each in world.ok("router", "show", "r", "-o", "json").json["gateway"]["addresses"]
    }
    for client in (CLIENT, CLIENT6):
        answer, _ = arrives(world, "a", client, "--tcp", "443")
        assert answer["answered"]
        assert answer["packets"][1]["out_to"] == [{"host": "h2", "physical": "public"}]
        assert any(own[":" in client] in text for text in texts(answer, 1)), texts(answer, 1)


def test_trace_shows_the_translation_of_an_outgoing_packet_and_its_reply(world) -> None:
    answer, text = arrives(world, "a", CLIENT, "--tcp", "443")
    assert answer["answered"]
    assert "it leaves by host 'h1' for 'public', as 203.0.113.101" in answer["notes"]
    assert answer["packets"][1]["out_to"] == [{"host": "h1", "physical": "public"}]
    assert (
        f"10.0.0.2:49152 to {CLIENT}:443 becomes 203.0.113.101:49152 to {CLIENT}:443" in texts(answer, 1)[-1]
    )
    assert f"becomes {CLIENT}:443 to 10.0.0.2:49152" in texts(answer, -1)[-1]
    assert "  out to public by h1" in text
    assert "  delivered to a on h1" in text


@pytest.mark.ci
def test_trace_keeps_the_source_of_a_floating_ip_or_routed_ipv6(world) -> None:
    world.ok(
        "floating", "create", "--network", "wan", "--name", "f", "--address", "203.0.113.20", "--port", "b"
    )
    answer, _ = arrives(world, "b", CLIENT)
    assert "it leaves by host 'h2' for 'public', as 203.0.113.20" in answer["notes"]
    answer, _ = arrives(world, "b", CLIENT6)
    (own,) = [each for each in port_of(world, "b").ips if ":" in each]
    assert f"it leaves by host 'h2' for 'public', as {own}" in answer["notes"]


def test_trace_explains_why_a_packet_can_not_leave(world) -> None:
    world.ok("router", "unset-gateway", "r")
    world.ok("router", "set-gateway", "r", "wan", "--no-snat")
    result = world("trace", "a", CLIENT)
    assert result.code == 4
    assert "has no SNAT: only ports with a floating IP have egress" in result.out


# -- in


@pytest.mark.ci
def test_a_floating_ip_translates_a_packet_and_its_answer(world) -> None:
    world.ok(
        "floating", "create", "--network", "wan", "--name", "f", "--address", "203.0.113.20", "--port", "b"
    )
    answer, text = arrives(world, "--from-outside", CLIENT, "203.0.113.20", "--tcp", "443")
    assert (answer["from"], answer["to"], answer["answered"]) == (CLIENT, "b", True)
    assert f"becomes {CLIENT}:49152 to 10.0.0.3:443" in texts(answer, 1)[-1]
    assert f"becomes 203.0.113.20:443 to {CLIENT}:49152" in texts(answer, -1)[-1]
    assert answer["notes"] == ["its answer leaves by host 'h2'"]
    assert text.startswith(f"delivered: {CLIENT} to 203.0.113.20 (b)")
    arrives(world, "--from-outside", CLIENT, "203.0.113.20")
    arrives(world, "--from-outside", "203.0.113.77", "203.0.113.20")


@pytest.mark.parametrize(("address", "host"), [("203.0.113.101", "h1"), ("203.0.113.102", "h2")])
def test_a_published_port_answers_by_the_host_that_received_the_packet(world, address, host) -> None:
    world.ok("publish", "b", "8443:443", "--network", "wan")
    answer, _ = arrives(world, "--from-outside", CLIENT, address, "--tcp", "8443")
    assert answer["notes"] == [f"its answer leaves by host {host!r}"]
    assert any(f"{CLIENT}:49152 to 10.0.0.3:443" in text for text in texts(answer, 1))


@pytest.mark.parametrize("published", [("c", "8080:80"), ("--service", "shop", "8080:80")])
@pytest.mark.ci
def test_a_published_port_of_the_sender_s_own_host_is_followed_and_back(world, published) -> None:
    world.ok("publish", *published, "--network", "wan")
    answer, _ = arrives(world, "b", "203.0.113.102", "--tcp", "8080")
    assert (answer["delivered"], answer["answered"]) == (True, True)
    assert texts(answer, -1)[-1].endswith("becomes 203.0.113.102:8080 to 10.0.0.3:49152")


@pytest.mark.ci
def test_a_published_service_reaches_a_backend(world) -> None:
    world.ok("publish", "--service", "shop", "8080:80", "--network", "wan")
    world.ok("backend", "remove", "shop", "d")
    for address in ("203.0.113.101", "203.0.113.102"):
        answer, _ = arrives(world, "--from-outside", CLIENT, address, "--tcp", "8080")
        assert answer["service"] == "shop"
        assert answer["notes"][0].startswith("sent to backend ")


def test_an_address_that_is_routed_outside_leads_in(world) -> None:
    (own,) = [each for each in port_of(world, "b").ips if ":" in each]
    arrives(world, "--from-outside", CLIENT6, own, "--tcp", "80")


def test_trace_explains_why_a_packet_can_not_come_in(world) -> None:
    world.ok(
        "floating", "create", "--network", "wan", "--name", "f", "--address", "203.0.113.20", "--port", "d"
    )
    result = world("trace", "--from-outside", CLIENT, "203.0.113.20", "--tcp", "80")
    assert result.code == 4
    assert result.out.startswith(f"not delivered: {CLIENT} to 203.0.113.20 (d)")
    assert "security group 'servers' denies traffic into 'd' by default" in result.out
    assert "the defaults of 'servers' deny it into 'd'" in result.out
    (command,) = re.findall("remedy: 'plait (.*)' allows it", result.out)
    world.ok(*command.split())
    arrives(world, "--from-outside", CLIENT, "203.0.113.20", "--tcp", "80")
    result = world("trace", "--from-outside", CLIENT, "203.0.113.101", "--tcp", "80")
    assert "nothing is published at 80/tcp of host 'h1'" in result.out


@pytest.mark.parametrize(
    ("args", "code", "says"),
    [
        (("a",), 2, "Missing argument 'TO'"),
        (("--from-outside", CLIENT, "a", "203.0.113.20"), 2, "--from-outside replaces FROM"),
        (("--from-outside", CLIENT, "web"), 1, "is not an IPv4 or IPv6 address"),
        (("--from-outside", CLIENT, "2001:db8::1"), 1, "have different IP versions"),
    ],
)
def test_an_impossible_trace_is_refused_in_one_line(world, args, code, says) -> None:
    result = world("trace", *args)
    assert (result.code, result.out, result.err.count("\n")) == (code, "", 1)
    assert says in result.err


def test_a_floating_ip_of_a_shared_address_reaches_its_holder(world) -> None:
    shared = "10.0.0.200"
    for name in ("a", "b"):
        world.ok("port", "set", name, "--address-pair", shared)
    options = ("--network", "wan", "--address", "203.0.113.20", "--port", "a", "--inside", shared)
    world.ok("floating", "create", "--name", "f", *options)
    nobody = world("why", "--from-outside", CLIENT, "203.0.113.20:443")
    assert f"is assigned to {shared}, which no port announces" in nobody.out
    port = port_of(world, "b")
    endpoint = msgspec.structs.replace(endpoint_of(port, "h2", ()), ips=(*port.ips, shared))
    world.put(Put(keys.reach(port.network, port.id, "h2"), encode(endpoint)))
    assert world("why", "--from-outside", CLIENT, "203.0.113.20:443").code == 0
    answer, _ = arrives(world, "--from-outside", CLIENT, "203.0.113.20", "--tcp", "443")
    assert answer["packets"][1]["delivered_to"] == [{"host": "h2", "port": "b"}]
