"""`plait why`, and `plait trace` across routers and policies, from a store that agents have written to."""

import asyncio
import re
from collections.abc import Sequence
from typing import Any, cast

import msgspec
import pytest

from plait.diagnose.why import Question, why
from plait.model.codec import decode, encode
from plait.model.entities import LiveHost, Port, PortState, PortStatus
from plait.model.security.policy import Protocol
from plait.model.view.announced import endpoint_of
from plait.store import keys, kinds
from plait.store.api import Delete, Put, Reader, Snapshot, Store
from plait.store.open import open_store

from .living import port_of, say_up
from .made_once import made_once

VTEPS = {"h1": "172.16.0.1", "h2": "172.16.0.2"}
MANY = 10_000


@pytest.fixture
@made_once
def world(plait):
    """Router r joins web (a on h1, b on h2) and data (d on h2); other (o on h1) is on a router of its own.

    a is in group clients, d in group servers; servers let clients in to TCP 443 and UDP 53, and nobody else.
    """
    for host, vtep in VTEPS.items():
        plait.ok("host", "create", host)
        plait.put(Put(keys.host(host), encode(LiveHost(name=host, vtep=vtep))))
    for number, network in enumerate(("web", "data", "other")):
        plait.ok("network", "create", network)
        for name, prefix in (
            (f"{network}4", f"10.0.{number}.0/24"),
            (f"{network}6", f"fd00:0:0:{number}::/64"),
        ):
            plait.ok("subnet", "create", prefix, "--network", network, "--name", name)
    for group in ("clients", "servers"):
        plait.ok("group", "create", group, "--isolated")
    for name, network, host in (
        ("a", "web", "h1"),
        ("b", "web", "h2"),
        ("d", "data", "h2"),
        ("o", "other", "h1"),
    ):
        plait.ok("port", "create", name, "--network", network, "--host", host)
    plait.ok("group", "member", "add", "clients", "a")
    plait.ok("group", "member", "add", "servers", "d")
    rule = ("rule", "add", "servers", "--group", "clients")
    plait.ok(*rule, "--name", "https", "--protocol", "tcp", "--port", "443")
    plait.ok(*rule, "--name", "names", "--protocol", "udp", "--port", "53")
    for router, subnets in (("r", ("web4", "web6", "data4", "data6")), ("far", ("other4", "other6"))):
        plait.ok("router", "create", router)
        plait.ok("router", "interface", "add", router, *subnets)
    for name in "abdo":
        say_up(plait, name)
    return plait


def ask(plait, *args: str, passes: bool) -> Any:
    answer = plait("why", *args, "-o", "json")
    assert (answer.code, answer.err) == (0 if passes else 1, ""), answer.out + answer.err
    assert answer.json["passes"] == passes, answer.json
    return answer.json


def trace(plait, *args: str, code: int) -> Any:
    answer = plait("trace", *args, "-o", "json")
    assert (answer.code, answer.err) == (code, ""), answer.out + answer.err
    return answer.json


@pytest.mark.ci
def test_titles_are_shown_and_accepted_in_place_of_names(world) -> None:
    world.ok("port", "set", "a", "--title", "Web server")
    world.ok("group", "set", "servers", "--title", "Only clients")
    world.ok("network", "set", "data", "--title", "Data")
    head, *rows = world.ok("port", "list").out.splitlines()
    assert head.split()[:3] == ["NAME", "TITLE", "NETWORK"]
    assert any(row.startswith("a     Web server  web") for row in rows), rows
    assert world.ok("port", "show", "Web server").out.split()[:2] == ["name", "a"]
    lines = world("why", "Web server", "d", "--port", "443").out.splitlines()
    assert lines[0].startswith('passes: a "Web server" to d, tcp 443')
    assert any("of group 'servers' \"Only clients\"" in line for line in lines), lines
    lines = world("trace", "Web server", "d", "--tcp", "443").out.splitlines()
    assert lines[0].startswith('delivered: a "Web server" to d')
    assert any("d (10.0.1.2) in network 'data' \"Data\", on host h2" in line for line in lines), lines


def test_a_disabled_object_is_named_with_the_remedy(world) -> None:
    for host, vtep in VTEPS.items():
        living = LiveHost(name=host, vtep=vtep)
        world.put(Put(keys.host(host), encode(living)))
    world.ok("router", "set", "r", "--disabled")
    reason = ask(world, "a", "d", "--port", "443", passes=False)["reason"]
    assert reason == "router 'r' is disabled: 'plait router set r --enabled' enables it"
    assert ask(world, "a", "b", passes=True)
    world.ok("router", "set", "r", "--enabled")
    assert ask(world, "a", "d", "--port", "443", passes=True)


@pytest.mark.parametrize("version", [0, 1])
def test_the_rule_that_lets_it_in_and_the_route_that_it_takes_are_named(world, version: int) -> None:
    a, d = port_of(world, "a").ips[version], port_of(world, "d").ips[version]
    asked = ("a", "d", "--port", "443", "--from-address", a, "--to-address", d)
    answer = ask(world, *asked, passes=True)
    there, back = answer["there"], answer["back"]
    assert (answer["from_address"], answer["to_address"]) == (a, d)
    prefix = ("10.0.1.0/24", "fd00:0:0:1::/64")[version]
    assert (there["router"], there["route"], there["next_hops"]) == ("r", prefix, [d])
    assert (there["out"]["allowed"], there["out"]["rule"]) == (True, None)
    (into,) = there["in"]
    assert (into["rule"], into["group"], into["priority"]) == ("https", "servers", 0)
    assert [(each["rule"], each["reason"]) for each in into["others"]] == [("names", "it is for udp")]
    assert (back["router"], back["next_hops"]) == ("r", [a])
    assert back["out"]["rule"] == "https"


def test_the_default_that_denies_is_named_with_the_rules_that_do_not_help(world) -> None:
    answer = ask(world, "a", "d", "--port", "22", passes=False)
    assert (
        answer["reason"]
        == "security group 'servers' denies traffic into 'd' by default, and no rule allows it"
    )
    reasons = {each["rule"]: each["reason"] for each in answer["there"]["in"][0]["others"]}
    assert reasons == {"https": "it is for port 443", "names": "it is for udp"}
    answer = ask(world, "b", "d", "--port", "443", passes=False)
    reasons = {each["rule"]: each["reason"] for each in answer["there"]["in"][0]["others"]}
    assert reasons["https"] == f"{port_of(world, 'b').ips[0]} is not a member of group 'clients'"


def test_a_rule_that_denies_outranks_one_that_allows(world) -> None:
    world.ok(
        "rule", "add", "servers", "--deny", "--name", "closed", "--priority", "5", "--cidr", "10.0.0.0/8"
    )
    answer = ask(world, "a", "d", "--port", "443", passes=False)
    assert answer["reason"] == "rule 'closed' (priority 5) of group 'servers' denies it into 'd'"
    reasons = {each["rule"]: each["reason"] for each in answer["there"]["in"][0]["others"]}
    assert reasons["https"] == "its priority is 0, and 5 comes first"


def test_why_names_the_senders_rule_when_it_denies_egress(world) -> None:
    world.ok("rule", "add", "clients", "--egress", "--deny", "--name", "quiet", "--protocol", "udp")
    answer = ask(world, "a", "d", "--protocol", "udp", "--port", "53", passes=False)
    assert answer["reason"] == "rule 'quiet' (priority 0) of group 'clients' denies it out of 'a'"
    ask(world, "a", "d", "--port", "443", passes=True)


def test_pair_policies_decide_like_other_rules(world) -> None:
    world.ok("disconnect", "a", "b")
    for name in "ab":
        say_up(world, name)
    answer = ask(world, "a", "b", passes=False)
    assert "(priority 1000) of group 'a' denies it out of 'a'" in answer["reason"]
    world.ok("connect", "a", "b")
    for name in "ab":
        say_up(world, name)
    ask(world, "a", "b", passes=True)


def test_a_one_sided_peering_is_named_with_the_remedy(world) -> None:
    reason = ask(world, "a", "o", passes=False)["reason"]
    assert reason.startswith("router 'r' has no route to 10.0.2.")
    assert "wants to be joined" not in reason
    world.ok("router", "peer", "add", "r", "far")
    reason = ask(world, "a", "o", passes=False)["reason"]
    assert reason.endswith(
        "router 'r' wants to be joined to 'far', which has not agreed yet: 'plait router peer add far r'"
    )
    world.ok("router", "peer", "add", "far", "r")
    assert ask(world, "a", "o", passes=True)["back"]["router"] == "far"


@pytest.mark.parametrize("workload", ["job", None])
def test_a_container_of_another_project_is_advised_a_fixed_address(world, workload: str | None) -> None:
    for words in (
        "network create theirs --subnet 10.0.8.0/24",
        "router create theirs",
        "router interface add theirs --network theirs",
        "router peer add theirs default/r",
        "port create job --network theirs --host h1",
    ):
        world.ok("-p", "other", *words.split())
    world.ok("router", "peer", "add", "r", "other/theirs")
    ports = (decode(Port, item.value) for key, item in world.stored().items() if key.startswith(keys.PORTS))
    port = msgspec.structs.replace(next(port for port in ports if port.name == "job"), workload=workload)
    status = PortStatus(port=port.id, host="h1", state=PortState.UP, sequence=port.sequence)
    world.put(
        Put(keys.port(port.network, port.id), encode(port)),
        Put(keys.status("h1", port.id), encode(status)),
        Put(keys.reach(port.network, port.id, "h1"), encode(endpoint_of(port, "h1", ()))),
    )
    target = port_of(world, "d").ips[0]
    way_out = world("-p", "other", "why", "job", target, "--port", "443", "-o", "json").json["way_out"]
    assert f"--cidr {port.ips[0]}' allows it" in way_out
    assert ("give that container a fixed address" in way_out) == bool(workload)


def test_why_names_a_missing_return_route(world) -> None:
    world.ok("router", "peer", "add", "r", "far")
    world.ok("router", "peer", "add", "far", "r")
    world.ok("router", "interface", "remove", "far", "other4")
    world.ok("router", "interface", "add", "far", "other4", "--address", "10.0.2.254")
    answer = ask(world, "a", "o", passes=False)
    assert answer["there"]["passes"] is True
    assert answer["reason"] == (
        "its answer does not come back: the gateway of subnet 10.0.2.0/24 is 10.0.2.1, but no router has "
        "that address: the subnet's router is at 10.0.2.254"
    )
    traced = trace(world, "a", "o", code=4)
    assert (traced["delivered"], traced["answered"]) == (True, False)
    assert traced["reason"] == answer["reason"]


def test_a_subnet_without_a_router_is_named(world) -> None:
    world.ok("network", "create", "odd", "--subnet", "10.0.9.0/24")
    world.ok("port", "create", "x", "--network", "odd", "--host", "h1")
    say_up(world, "x")
    assert "no router is on that subnet" in ask(world, "x", "a", passes=False)["reason"]


def test_an_address_outside_is_handed_to_the_next_hop_of_its_route(world) -> None:
    assert "no route to 198.51.100.7" in ask(world, "a", "198.51.100.7", passes=False)["reason"]
    hop = port_of(world, "b").ips[0]
    world.ok("router", "route", "add", "r", "198.51.100.0/24", "--next-hop", hop)
    answer = ask(world, "a", "198.51.100.7", "--port", "443", passes=True)
    assert answer["there"]["next_hops"] == [hop]
    assert answer["there"]["in"][0]["port"] == "b"
    assert answer["notes"] == ["it is forwarded from there; its answer is not known"]


def test_the_gateway_itself_answers(world) -> None:
    assert ask(world, "b", "10.0.1.1", passes=True)["there"]["router"] == "r"


def test_why_names_a_host_that_is_not_alive(world) -> None:
    world.put(Delete(keys.host("h2")))
    assert (
        "host 'h2' of port 'd' is not alive" in ask(world, "a", "d", "--port", "443", passes=False)["reason"]
    )
    world.ok("port", "set", "d", "--no-host")
    assert "port 'd' is on no host" in ask(world, "a", "d", "--port", "443", passes=False)["reason"]


def test_ports_without_an_ip_version_in_common_are_named(world) -> None:
    world.ok("network", "create", "old", "--subnet", "10.9.0.0/24")
    world.ok("port", "create", "v4", "--network", "old", "--host", "h1")
    address = port_of(world, "d").ips[1]
    answer = ask(world, "v4", "d", "--to-address", address, passes=False)
    assert answer["reason"] == "ports 'v4' and 'd' have no addresses of the same IP version"


def test_people_read_the_verdict_first(world) -> None:
    lines = world("why", "a", "d", "--port", "443").out.splitlines()
    assert lines[0].startswith("passes: a to d, tcp 443 (10.0.0.")
    assert "  into d: allowed by rule 'https' (priority 0) of group 'servers'" in lines
    lines = world("why", "a", "d", "--port", "22").out.splitlines()
    assert lines[0].startswith("does not pass: a to d, tcp 22")
    assert lines[1].startswith("  because security group 'servers' denies traffic")
    https = "    not by rule 'https' (allow, priority 0) of group 'servers': it is for port 443"
    assert https in lines


@pytest.mark.parametrize(
    ("denying", "kind"),
    [
        ("", ("--tcp", "22")),
        ("", ("--icmp",)),
        ("rule add clients --egress --deny --priority 7 --protocol tcp", ("--tcp", "443")),
        ("rule add servers --deny --priority 1000", ("--tcp", "443")),
        ("disconnect clients servers", ("--tcp", "443")),
    ],
)
@pytest.mark.ci
def test_the_remedy_of_a_denial_is_a_command_that_lets_the_packet_pass(world, denying: str, kind) -> None:
    if denying:
        world.ok(*denying.split())
    traced = world("trace", "a", "d", *kind)
    asked = world("why", "a", "d", *(("--port", kind[1]) if len(kind) > 1 else ()))
    assert (traced.code, asked.code) == (4, 1)
    (way_out,) = {
        line
        for result in (traced, asked)
        for line in result.out.splitlines()
        if line.startswith("  remedy: ")
    }
    world.ok(*re.findall("'plait (.*?)'", way_out)[0].split())
    assert world("trace", "a", "d", *kind).code == 0


@pytest.mark.ci
def test_a_rule_for_pings_is_for_both_ip_versions(world) -> None:
    addresses = port_of(world, "d").ips
    assert [world("trace", "a", each).code for each in addresses] == [4, 4]
    world.ok("rule", "add", "servers", "--protocol", "icmp", "--icmp-type", "echo-request")
    assert [world("trace", "a", each).code for each in addresses] == [0, 0]
    assert [world("why", "a", each).code for each in addresses] == [0, 0]


def test_why_refuses_a_bad_question_in_one_line(world, refused) -> None:
    refused("why", "a", "x", says="there is no port 'x'")
    refused("why", "a", "d", "--from-address", "10.0.0.250", says="port 'a' does not have 10.0.0.250: choose")
    refused("why", "a", "d", "--protocol", "tcp", code=2, says="--protocol tcp needs --port")
    refused("why", "a", "d", "--protocol", "icmp", "--port", "1", code=2, says="icmp has no ports")
    refused("why", "a", "d", "--port", "65536", code=2, says="65536 is not in the range")


# -- trace says the same of the flows


@pytest.mark.parametrize("version", [0, 1])
def test_a_trace_names_router_and_rules_both_ways(world, version: int) -> None:
    answer = trace(world, "a", port_of(world, "d").ips[version], "--tcp", "443", code=0)
    _, there, _, back = answer["packets"]
    prefix = ("10.0.1.0/24", "fd00:0:0:1::/64")[version]
    assert [each["text"] for each in there["decisions"]] == [
        "no rule decides: the defaults of 'clients' allow it out of 'a'",
        f"routed by router 'r': {prefix}",
        "rule 'https' (priority 0) of group 'servers' allows it into 'd'",
    ]
    assert [(each["rule"], each["router"]) for each in back["decisions"]] == [
        ("https", None),
        (None, "r"),
        (None, None),
    ]
    assert answer["answered"] is True
    assert [each["host"] for each in there["hosts"]] == ["h1", "h2"]


def test_a_trace_names_who_denies(world) -> None:
    answer = trace(world, "a", "d", "--tcp", "22", code=4)
    assert answer["reason"] == "no rule decides: the defaults of 'servers' deny it into 'd', on h2"
    world.ok("rule", "add", "clients", "--egress", "--deny", "--name", "quiet", "--priority", "3")
    answer = trace(world, "a", "d", "--tcp", "443", code=4)
    assert answer["reason"] == "rule 'quiet' (priority 3) of group 'clients' denies it out of 'a', on h1"


def test_a_trace_names_the_router_without_a_route(world) -> None:
    assert "the router has no route to it" in trace(world, "a", "o", code=4)["reason"]


def test_a_trace_to_the_gateway_is_answered_by_it(world) -> None:
    answer = trace(world, "b", "10.0.1.1", code=0)
    assert answer["packets"][-1]["answer"] == "the router itself answers"


def test_a_trace_outside_ends_at_the_next_hop(world) -> None:
    hop = port_of(world, "b").ips[0]
    world.ok("router", "route", "add", "r", "198.51.100.0/24", "--next-hop", hop)
    answer = trace(world, "a", "198.51.100.7", "--udp", "53", code=0)
    assert answer["packets"][-1]["delivered_to"] == [{"host": "h2", "port": "b"}]
    assert answer["answered"] is None


# -- in a moment


class Counting(Reader):
    """A store that counts what it is asked for."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.items = 0

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        found = await self._store.snapshots(prefixes)
        self.items += sum(len(each.items) for each in found)
        return found

    async def get(self, keys: Sequence[str]) -> Snapshot:
        found = await self._store.get(keys)
        self.items += len(found.items)
        return found


async def read_for_an_answer(url: str) -> int:
    """How many records the answer takes."""
    store = open_store(url)
    try:
        counting = Counting(store)
        question = Question(protocol=Protocol.TCP, number=443)
        assert (await why(cast(Store, counting), "default", "a", "d", question)).passes
        return counting.items
    finally:
        await store.close()


@pytest.mark.slow
def test_ten_thousand_ports_more_are_not_read(world) -> None:
    before = asyncio.run(read_for_an_answer(world.url))
    like = port_of(world, "d")
    writes = []
    for number in range(MANY):
        id = f"{like.network}{number:08x}"
        mac = f"02:00:01:00:{number >> 8:02x}:{number & 255:02x}"
        writes += [Put(key, value) for key, value in records_of(like, id, mac).items()]
    for first in range(0, len(writes), 100):
        world.put(*writes[first : first + 100])
    assert asyncio.run(read_for_an_answer(world.url)) == before


def records_of(like: Port, id: str, mac: str) -> dict[str, bytes]:
    """Return the records of a port of the same network and groups, with addresses elsewhere."""
    return kinds.records_of(msgspec.structs.replace(like, id=id, name=id, mac=mac, addresses=(), device=None))


def test_the_remedy_for_an_internal_network_works(world) -> None:
    world.ok("network", "create", "back", "--internal", "--subnet", "10.9.0.0/24")
    world.ok("port", "create", "z", "--network", "back", "--host", "h1")
    say_up(world, "z")
    world.ok("service", "create", "s", "--network", "back", "--port", "80")
    reasons = [
        ask(world, one, other, passes=False)["reason"]
        for one, other in (("z", "b"), ("b", "z"), ("z", "198.51.100.7"))
    ]
    way_out = ("network", "set", "back", "--no-internal")
    for reason in (*reasons, world("backend", "add", "s", "b").err):
        assert f"'plait {' '.join(way_out)}'" in reason
        assert "interface add" not in reason
    world.ok(*way_out)
    world.ok("router", "interface", "add", "r", "--network", "back")
    ask(world, "z", "b", passes=True)


@pytest.mark.ci
def test_an_address_that_a_guest_made_counts_as_its_port_s(world) -> None:
    made = "fd00::9:51b2:9c7:1:2"
    world.ok("network", "create", "vms")
    subnet = ("fd00:0:0:9::/64", "--network", "vms", "--name", "vms6", "--ipv6-mode", "slaac")
    world.ok("subnet", "create", *subnet)
    for name, host in (("v", "h1"), ("w", "h2")):
        world.ok("port", "create", name, "--network", "vms", "--host", host, "--group", "servers")
        say_up(world, name)
    world.ok("router", "interface", "add", "r", "vms6")
    port = port_of(world, "v")
    announced = endpoint_of(port, "h1", ())
    endpoint = msgspec.structs.replace(announced, ips=(*port.ips, made), learned=(made,))
    world.put(Put(keys.reach(port.network, port.id, "h1"), encode(endpoint)))
    assert world.ok("port", "show", "v", "-o", "json").json["learned"] == [made]
    for sender in ("a", "w"):
        assert ask(world, sender, made, "--port", "443", passes=sender == "a")["to_address"] == made
    ask(world, "v", "b", "--from-address", made, passes=True)
    assert trace(world, "a", made, "--tcp", "443", code=0)["answered"]
    # A link-local address that doesn't follow from the MAC: then no other one does.
    learned = ("fe80::51b2:9c7:1:2", made)
    endpoint = msgspec.structs.replace(endpoint, ips=(*port.ips, *learned), learned=learned)
    world.put(Put(keys.reach(port.network, port.id, "h1"), encode(endpoint)))
    assert ask(world, "a", "v", "--port", "443", passes=True)["to_address"] == made
    assert trace(world, "a", "v", "--tcp", "443", code=0)["address"] == made
    world.ok("service", "create", "s", "--network", "vms", "--port", "443")
    world.ok("backend", "add", "s", "v")
    (own,) = port.ips
    way_out = f"uses {made} instead of {own}, to which services, floating IPs and published ports forward"
    for asked in (("v", "--to-address", own), ("s",)):
        (note,) = ask(world, "a", *asked, "--port", "443", passes=True)["notes"]
        assert way_out in note
        assert "'plait subnet set vms6 --ipv6-mode stateful'" in note
    assert world.ok("port", "show", "v", "-o", "json").json["notes"] == [note]


def test_other_protocols_are_judged_by_name_and_number(world) -> None:
    """Group servers lets in nothing but TCP and UDP."""
    world.ok("rule", "add", "servers", "--name", "tunnel", "--protocol", "gre", "--group", "clients")
    assert ask(world, "a", "d", "--protocol", "47", passes=True)["protocol"] == "gre"
    assert trace(world, "a", "d", "--protocol", "gre", code=0)["delivered"]
    refused = ask(world, "a", "d", "--protocol", "esp", passes=False)
    assert "--protocol esp --cidr" in refused["way_out"]
    assert not trace(world, "a", "d", "--protocol", "esp", code=4)["delivered"]
