"""`plait service` and `plait backend`, and `plait flows` of a host that leads to services."""

import pytest

from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.model.services import BackendHealth
from plait.store import keys
from plait.store.api import Put

from .living import port_of, say_up
from .made_once import made_once


@pytest.fixture
@made_once
def world(plait):
    plait.ok("host", "create", "h1")
    plait.put(Put(keys.host("h1"), encode(LiveHost(name="h1", vtep="172.16.0.1"))))
    plait.ok("network", "create", "n", "--subnet", "10.0.0.0/24", "--subnet", "fd00::/64")
    for name in "abc":
        plait.ok("port", "create", name, "--network", "n", "--host", "h1")
        say_up(plait, name)
    return plait


def test_a_service_is_made_and_shown_with_its_backends(world) -> None:
    row = world.ok(
        "service", "create", "web", "--network", "n", "--port", "80:8080=http", "--port", "53/udp",
        "--health", "http:/x", "--interval", "0.5", "--fall", "3", "--affinity", "client", "--alias", "www",
        "-o", "json",
    ).json  # fmt: skip
    assert row["addresses"] == ["10.0.0.5", "fd00::5"]
    assert row["ports"] == ["80:8080/tcp=http", "53/udp"]
    assert (row["affinity"], row["aliases"], row["network"]) == ("client", ["www"], "n")
    assert row["health"] == {
        "check": "http",
        "path": "/x",
        "port": 8080,
        "interval_s": 0.5,
        "timeout_s": 0.5,
        "rise": 1,
        "fall": 3,
    }
    assert world.ok("backend", "add", "web", "a", "b").out.splitlines() == [
        "backend a of service web added",
        "backend b of service web added",
    ]
    health = BackendHealth(
        service=row["id"], port=port_of(world, "a").id, host="h1", is_alive=False, reason="refused"
    )
    world.put(Put(keys.backend_health(health.service, health.port), encode(health)))
    world.ok("backend", "drain", "web", "b")
    shown = {each["port"]: each for each in world.ok("service", "show", "web", "-o", "json").json["backends"]}
    assert (shown["a"]["health"], shown["a"]["said_by"], shown["a"]["reason"]) == ("dead", "h1", "refused")
    assert (shown["b"]["health"], shown["b"]["draining"], shown["b"]["weight"]) == ("alive", True, 1)
    text = world.ok("service", "show", "web").out
    assert "http:/x at 8080 every 0.5 s, timeout 0.5 s, rise 1, fall 3" in text
    assert "  PORT  ADDRESSES         WEIGHT  DRAINING  HEALTH  SAID BY  REASON" in text


def test_a_service_is_listed_changed_and_deleted(world) -> None:
    world.ok("service", "create", "web", "--network", "n", "--port", "80")
    world.replaces(
        "service", "set", "web", "--name", "shop", "--port", "81", "--health", "tcp", "--timeout", "0.2"
    )
    (row,) = world.ok("service", "list", "--network", "n", "-o", "json").json
    assert (row["name"], row["ports"], row["health"]["timeout_s"]) == ("shop", ["81/tcp"], 0.2)
    world.ok("service", "set", "shop", "--health", "none", "--alias", "x")
    assert world.ok("service", "set", "shop", "--no-alias", "-o", "json").json["aliases"] == []
    assert world.ok("service", "show", "shop", "-o", "json").json["health"] is None
    assert world.ok("service", "delete", "shop").out == "service shop deleted\n"
    assert world.ok("service", "list", "-o", "json").json == []


def test_backends_are_weighed_drained_and_removed(world) -> None:
    world.ok("service", "create", "web", "--network", "n", "--port", "80")
    assert world.ok("backend", "add", "web", "a", "--weight", "2", "-o", "json").json[0]["slots"] == [0, 1]
    assert world.ok("backend", "set", "web", "a", "--weight", "3", "-o", "json").json["slots"] == [0, 1, 2]
    assert world.ok("backend", "undrain", "web", "a").out == "backend a of service web undrained\n"
    assert world.ok("backend", "remove", "web", "a").out == "backend a of service web removed\n"
    assert world.ok("service", "show", "web", "-o", "json").json["backends"] == []


@pytest.mark.parametrize(
    ("args", "code", "says"),
    [
        (("service", "create", "x", "--network", "n"), 1, "has no port: give one with --port"),
        (("service", "create", "x", "--network", "n", "--port", "http"), 1, "can't be read"),
        (
            ("service", "create", "x", "--network", "n", "--port", "80", "--rise", "2"),
            1,
            "needs a health check",
        ),
        (
            ("service", "create", "x", "--network", "n", "--port", "80", "--health", "none", "--fall", "1"),
            2,
            "exclude each other",
        ),
        (("service", "create", "a", "--network", "n", "--port", "80"), 1, "name 'a' is taken by port 'a'"),
        (("service", "set", "web", "--alias", "x", "--no-alias"), 2, "exclude each other"),
        (("service", "set", "nothing", "--name", "x"), 1, "there is no service 'nothing'"),
        (
            ("port", "create", "web", "--network", "n"),
            1,
            "name 'web' of port 'web' is taken by service 'web'",
        ),
        (("backend", "add", "web", "a", "--weight", "17"), 1, "weight 17 is out of range"),
        (("backend", "add", "web", "nothing"), 1, "there is no port 'nothing'"),
        (("backend", "remove", "web", "a"), 1, "port 'a' is not a backend of service 'web'"),
    ],
)
def test_bad_service_command_is_refused_in_one_line(world, args, code, says) -> None:
    world.ok("service", "create", "web", "--network", "n", "--port", "80")
    result = world(*args)
    assert (result.code, result.out, result.err.count("\n")) == (code, "", 1)
    assert says in result.err


def test_a_published_service_and_what_is_published_of_it_go_by_force_only(world) -> None:
    world.ok("network", "create", "wan", "--external", "public")
    world.ok("subnet", "create", "203.0.113.0/24", "--network", "wan")
    world.ok("router", "create", "r")
    for subnet in world.ok("subnet", "list", "--network", "n", "-o", "json").json:
        world.ok("router", "interface", "add", "r", subnet["id"])
    world.ok("router", "set-gateway", "r", "wan")
    world.ok("service", "create", "web", "--network", "n", "--port", "80", "--port", "81")
    world.ok("backend", "add", "web", "a")
    world.ok("publish", "--service", "web", "8080:80", "--network", "wan", "--name", "p")
    result = world("service", "set", "web", "--port", "81")
    assert "port 80/tcp of service 'web' is published as 8080: run 'plait unpublish p' first" in result.err
    world.replaces("service", "set", "web", "--port", "80")
    result = world("service", "delete", "web")
    assert (
        "service 'web' is reached by 1 published port (8080/tcp): run 'plait unpublish p' first" in result.err
    )
    world.ok("service", "delete", "web", "--force")
    assert world.ok("published", "list", "-o", "json").json == []
    assert world.ok("audit").code == 0


def test_flows_of_a_host_are_those_that_lead_to_services_too(world) -> None:
    world.ok("service", "create", "web", "--network", "n", "--port", "80")
    world.ok("backend", "add", "web", "b")
    rows = world.ok("flows", "--from-store", "--host", "h1", "-o", "json").json
    assert any(each["owner_name"] == "web" and each["table_name"] == "slot" for each in rows)
