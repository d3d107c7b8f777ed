"""`plait why` and `plait trace` have to agree: on services, and on packets out and in."""

import random

import pytest
from tests.support.tiers import sized

from .test_why_and_packets import put_behind
from .test_why_services_and_outside import CLIENT, CLIENT6, by_address, id_of, say, world

__all__ = ["world"]

PREFIXES, GROUPS = ("10.0.0.0/8", "198.51.100.0/24"), ("clients", "servers")
FLOATING = "203.0.113.20"
ADDRESSES = "192.0.2.7,2001:db8:7::7", "203.0.113.250", "10.0.0.2", "10.0.1.3,fd00:0:0:1::3"
INSIDE = [
    *((sender, target, "80") for sender in "abcdo" for target in ("shop", "10.0.0.4", "fd00::4")),
    *((sender, target, "443") for sender in "abo" for target in (CLIENT, CLIENT6, FLOATING)),
]
OUTSIDE = [
    (CLIENT, FLOATING, "80"),
    (CLIENT, FLOATING, "443"),
    (CLIENT, "203.0.113.101", "8080"),
    (CLIENT, "203.0.113.102", "8080"),
    (CLIENT6, "2001:db8::101", "8080"),
    (CLIENT, "203.0.113.101", "8443"),
    (CLIENT, "203.0.113.102", "8443"),
    (CLIENT, "203.0.113.200", "80"),
    (CLIENT, "10.0.0.3", "80"),
    (CLIENT, "10.0.1.3", "80"),
    (CLIENT, "10.0.2.2", "80"),
    (CLIENT6, "fd00::3", "80"),
    (CLIENT6, "fd00:0:0:1::3", "80"),
]


def change(plait, rng: random.Random) -> str:
    """Make something otherwise; that it is refused is as good."""
    port, rule = rng.choice("bcd"), f"x{rng.randrange(10**9)}"
    wan = ("--network", "wan")
    ways = {
        "drain": lambda: plait("backend", rng.choice(("drain", "undrain")), "shop", port),
        "health": lambda: say(plait, port, is_alive=rng.random() < 0.5),
        "remove": lambda: plait("backend", "remove", "shop", port),
        "add": lambda: plait("backend", "add", "shop", rng.choice("abcd"), "--weight", rng.choice("123")),
        "address": lambda: (
            plait("service", "set", "shop", "--health", "none"),
            plait("backend", "remove", "shop", *rng.sample("bcd", 2)),
            plait("backend", "add", "shop", rng.choice(ADDRESSES)),
        ),
        "serve": lambda: plait("backend", "set", "shop", port, "--serve", "80:443"),
        "local": lambda: plait("service", "set", "shop", rng.choice(("--local", "--no-local"))),
        "let in": lambda: plait("rule", "add", "servers", "--cidr", rng.choice(PREFIXES)),
        "hold": lambda: plait(
            "rule", "add", "clients", "--egress", "--deny", "--name", rule, "--protocol", "tcp",
            "--port", rng.choice(("80", "8080", "443")),
        ),
        "join": lambda: plait("group", "member", "add", rng.choice(GROUPS), rng.choice("abc")),
        "leave": lambda: plait("group", "member", "remove", rng.choice(GROUPS), rng.choice("abcd")),
        "be stateless": lambda: plait("group", "member", "add", "raw", rng.choice("abcd")),
        "let answers in": lambda: plait("rule", "add", "raw", "--protocol", "tcp", "--port", "32768-60999"),
        "gateway": lambda: (
            plait("router", "unset-gateway", "r"),
            plait("router", "set-gateway", "r", "wan", *rng.choice(((), ("--no-snat",), ("--v6", "nat66")))),
        ),
        "gateway hosts": lambda: plait(
            "router", "set-gateway", "r", "wan", "--via-host", rng.choice(("h1", "h2")),
            *rng.choice(((), ("--no-snat",), ("--no-snat", "--v6", "routed"))),
        ),
        "second router": lambda: put_behind(plait, has_route_back=rng.random() < 0.7),
        "no gateway": lambda: plait("router", "unset-gateway", "r"),
        "floating": lambda: plait("floating", "assign", "f", rng.choice("abd")),
        "release": lambda: plait("floating", "release", "f"),
        "publish": lambda: plait("publish", rng.choice("abd"), "8443:80", *wan, "--name", "p"),
        "unpublish": lambda: plait("unpublish", rng.choice("pq")),
        "publish service": lambda: plait("publish", "--service", "shop", "8080:80", *wan, "--name", "q"),
    }  # fmt: skip
    what = rng.choice(list(ways))
    ways[what]()
    return what


def chosen(answer) -> list[bool]:
    """Return for each backend that a service may choose whether the packet reaches it."""
    served = answer["service"] or (answer["from_outside"] or {}).get("service")
    return [] if served is None else [each["passes"] for each in served["backends"] if each["chosen"]]


@pytest.mark.parametrize("seed", range(sized(8)))
@pytest.mark.ci
def test_why_and_trace_give_the_same_verdict(world, seed) -> None:
    rng = random.Random(seed)
    world.ok("floating", "create", "--network", "wan", "--name", "f", "--address", FLOATING)
    assert id_of(world, "service", "shop")
    world.ok("group", "create", "raw", "--stateless", "--isolated")
    world.ok("rule", "add", "raw", "--protocol", "tcp", "--port", "80-8080")
    delivered = []
    for _ in range(8):
        done = [change(world, rng) for _ in range(3)]
        for source, target, number in rng.sample(INSIDE, 5) + rng.sample(OUTSIDE, 3):
            ends = ("--from-outside", source, target) if source in (CLIENT, CLIENT6) else (source, target)
            answer = world("why", *ends, "--port", number, "-o", "json").json
            traced = world("trace", *ends, "--tcp", number)
            backends = chosen(answer)
            if len(set(backends)) == 2 or "that address belongs to this cluster" in traced.out:
                continue  # it depends on which one is chosen; it is followed no further
            delivered.append(traced.code == 0)
            assert answer["passes"] == (traced.code == 0), (done, ends, number, answer["reason"], traced.out)
    assert {True, False} <= set(delivered), "nothing was put to the test"


@pytest.mark.parametrize("backend", ADDRESSES)
@pytest.mark.ci
def test_why_and_trace_follow_a_backend_by_address(world, backend) -> None:
    by_address(world, backend)
    world.ok("publish", "--service", "shop", "8080:80", "--network", "wan")
    for ends, number, passes in (
        (("a", "shop"), "80", True),
        (("--from-outside", CLIENT, "203.0.113.101"), "8080", not backend.startswith("10.")),
    ):
        traced = world("trace", *ends, "--tcp", number)
        assert (world("why", *ends, "--port", number).code == 0, traced.code == 0) == (passes, passes), (
            traced.out
        )
