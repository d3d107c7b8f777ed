"""`plait function` and `plait chain`, and what `why`, `trace` and `apply` make of them."""

import random
import shlex
from pathlib import Path

import pytest
from tests.unit.cli.living import port_of, say_up
from tests.unit.cli.made_once import made_once

from plait.features.chains import model as chains
from plait.features.chains.model import MemberHealth
from plait.features.chains.records import CHAIN, HEALTH
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Delete, Put
from plait.store.identity import HeldHost

PORTS = {"a": "h1", "b": "h1", "fw-in": "h2", "fw-out": "h2", "x": "h1", "y": "h1"}
SETUP = """
group create web
group create db --ingress allow
group member add web a
group member add db b
function create fw --member fw-in:fw-out --probe 1s
chain create inspect --from web --to db --port 443 --through fw
"""


def alive(plait, host: str) -> None:
    plait.put(Put(keys.host(host), encode(LiveHost(name=host, vtep=f"172.16.0.{host[1]}"))))


def shown(plait, kind: str, name: str) -> dict:
    return plait.ok(kind, "show", name, "-o", "json").json


@pytest.fixture
@made_once
def world(plait):
    for host in ("h1", "h2"):
        plait.ok("host", "create", host)
        alive(plait, host)
    plait.ok("network", "create", "net", "--subnet", "10.0.0.0/24")
    for name, host in PORTS.items():
        plait.ok("port", "create", name, "--network", "net", "--host", host)
    for line in SETUP.strip().splitlines():
        plait.ok(*shlex.split(line))
    for name in PORTS:
        say_up(plait, name)
    return plait


def say_dead(plait) -> None:
    ids = (
        shown(plait, "chain", "inspect")["id"],
        shown(plait, "function", "fw")["id"],
        port_of(plait, "fw-in").id,
    )
    health = MemberHealth(
        chain=ids[0], function=ids[1], port=ids[2], is_alive=False, reason="probes are lost"
    )
    plait.put(Put(HEALTH.key(*ids), encode(health)))


@pytest.mark.ci
def test_status_counts_chains_and_names_a_function_without_a_living_member(world) -> None:
    assert "1 of 1 chain passing" in world("status").out
    say_dead(world)
    for choice, state, effect in (
        ("drop", "dropping", "drops all packets"),
        ("bypass", "bypassed", "is bypassed"),
    ):
        world.ok("function", "set", "fw", "--on-failure", choice)
        out = world("status").out
        assert f"chain inspect: function 'fw' has no living member, so it {effect}" in out
        assert "0 of 1 chain passing" in out
        assert [each["state"] for each in world("status", "-o", "json").json["chains"]] == [state]


def test_status_takes_no_function_on_a_held_host_for_dead(world) -> None:
    world.put(Delete(keys.host("h2")))
    assert "no living member" in world("status").out
    world.put(Put(keys.held("h2"), encode(HeldHost(host="h2", reason="it was restored"))))
    assert "no living member" not in world("status").out


def test_status_names_a_chain_whose_end_has_no_router_to_a_function(world) -> None:
    world.ok("network", "create", "far", "--subnet", "10.77.0.0/24")
    world.ok("port", "create", "c", "--network", "far", "--host", "h1", "--group", "db")
    out = world("status").out
    assert "no router joins the network of 'c' with those of function 'fw'" in out
    assert "0 of 1 chain passing" in out
    assert shown(world, "chain", "inspect")["state"] == "dropping"
    world.ok("router", "create", "main")
    for network in ("far", shown(world, "port", "a")["network"]):
        world.ok("router", "interface", "add", "main", "--network", network)
    assert "1 of 1 chain passing" in world("status").out


def test_why_and_trace_follow_the_chain_and_its_health(world) -> None:
    assert "chain 'inspect' steers it through 'fw'" in world.ok("why", "a", "b", "--port", "443").out
    assert "chain" not in world.ok("why", "a", "b", "--port", "80").out
    way = world.ok("trace", "a", "b", "--tcp", "443").out.partition("\n\n")[2]
    labels = [line.split()[0] for line in way.splitlines()]
    assert labels == ["from", "policy", "tunnel", "function", "tunnel", "policy", "to", "answer"]

    say_dead(world)
    assert shown(world, "chain", "inspect")["state"] == "dropping"
    why, trace = world("why", "a", "b", "--port", "443"), world("trace", "a", "b", "--tcp", "443")
    assert (why.code, trace.code) == (1, 4)
    assert "function 'fw' of chain 'inspect' has no living member: probes are lost" in why.out
    assert "has no living member" in trace.out

    world.ok("function", "set", "fw", "--on-failure", "bypass")
    assert "is bypassed" in world.ok("why", "a", "b", "--port", "443").out
    assert "function" not in world.ok("trace", "a", "b", "--tcp", "443").out


@pytest.mark.parametrize(
    "line",
    [
        "port delete fw-out",
        "function set fw --member x:y",
        "function set fw --no-probe",
        "chain delete inspect",
        "network delete net --force",
    ],
)
def test_the_health_of_a_member_goes_with_its_cause(world, line: str) -> None:
    say_dead(world)
    (world.replaces if "--member x:y" in line else world.ok)(*line.split())
    assert not [key for key in world.stored() if key.startswith(CHAIN.prefix) and "/health/" in key]
    assert world.audit() == []


def test_a_chain_keeps_dropping_when_the_ports_of_its_function_are_deleted(world) -> None:
    world.ok("port", "delete", "fw-in", "fw-out")
    assert (shown(world, "function", "fw")["members"], world("why", "a", "b", "--port", "443").code) == (
        [],
        1,
    )


def test_groups_and_functions_are_free_again_when_they_leave_a_chain(world) -> None:
    world.ok("function", "create", "ids", "--member", "x:y")
    world.replaces(
        "chain", "set", "inspect", "--name", "new", "--from", "db", "--through", "ids", "--no-port"
    )
    row = shown(world, "chain", "new")
    assert (row["from"], row["to"], row["ports"], row["through"]) == (["db"], ["db"], [], ["ids"])
    world.ok("group", "member", "remove", "web", "a")
    world.ok("group", "delete", "web")
    world.ok("function", "delete", "fw")
    assert world.audit() == []


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("function create f --member x", "not a pair of ports"),
        ("function create f --member x:x", "named twice"),
        ("function create f --member x:nobody", "there is no port 'nobody'"),
        ("function create f --member x:fw-in", "are on two hosts"),
        ("function create f --member fw-out:fw-in", "belongs to function 'fw'"),
        ("function create fw", "there is a function 'fw'"),
        ("function create f --probe 1ms", "out of range"),
        ("function create f --controller unix:/run/x", "is not an address"),
        ("function create f --controller tcp:192.0.2.1 --mode router", "not a router"),
        ("function delete fw", "is in chain 'inspect'"),
        ("chain create c --from web --to db --through fw", "is in chain 'inspect'"),
        ("chain create c --from web --to db --through fw --position 10", "taken by chain 'inspect'"),
        ("chain create c --from nobody --to db --through fw", "there is no group 'nobody'"),
        ("chain set inspect --through fw --through fw", "passes a function twice"),
        ("chain set inspect --port 9-1", "not a range"),
        ("chain set inspect --port 1/icmp", "choose tcp, udp or sctp"),
    ],
)
def test_a_wrong_request_is_refused_in_one_line(world, refused, line: str, says: str) -> None:
    refused(*line.split(), says=says)


def test_a_group_at_the_end_of_a_chain_stays(world, refused) -> None:
    world.ok("group", "member", "remove", "web", "a")
    refused("group", "delete", "web", says="is an end of chain 'inspect'")


def test_a_file_that_makes_a_port_anew_keeps_it_in_its_function(world, tmp_path: Path) -> None:
    file = tmp_path / "net.yaml"
    moved = "".join(f"  {each}: {{network: side, host: h2}}\n" for each in ("fw-in", "fw-out"))
    file.write_text(f"networks: {{side: {{subnets: [10.9.0.0/24]}}}}\nports:\n{moved}")
    before = port_of(world, "fw-in").id
    world.ok("apply", "-f", str(file), "--force")
    assert port_of(world, "fw-in").id != before
    assert [each["ingress"] for each in shown(world, "function", "fw")["members"]] == ["fw-in"]
    assert world.audit() == []


def test_a_file_swaps_the_positions_of_chains_and_an_empty_one_prunes_all(world, tmp_path: Path) -> None:
    file = tmp_path / "net.yaml"
    for first, second in ((10, 20), (20, 10)):
        file.write_text(
            "functions: {ids: {members: ['x:y']}}\nchains:\n"
            f"  inspect: {{from: web, to: db, through: fw, position: {first}}}\n"
            f"  other: {{from: db, to: web, through: ids, position: {second}}}\n"
        )
        world.ok("apply", "-f", str(file))
        assert [each["position"] for each in world.ok("chain", "list", "-o", "json").json] == [first, second]
    file.write_text("groups: {last: {}}")
    world.ok("apply", "--prune", "-f", str(file))
    assert (world.ok("function", "list", "-o", "json").json, world.audit()) == ([], [])


@pytest.mark.parametrize(
    ("parse", "pieces"),
    [
        (chains.port_range, ("443", "1", "70000", "-", "/", "udp", "icmp", " ", "٣")),
        (chains.controller, ("tcp:", "ssl:", "192.0.2.1", "[fd00::1]", "[", ":", ":6653", ":0", ".", "\n")),
    ],
)
def test_a_parser_refuses_a_text_or_returns_a_canonical_one(parse, pieces: tuple[str, ...]) -> None:
    chance, accepted = random.Random(1), 0
    for _ in range(3000):
        try:
            value = parse("".join(chance.choices(pieces, k=chance.randint(0, 4))))
        except Invalid:
            continue
        accepted += 1
        assert parse(str(value)) == value
    assert accepted > 10
