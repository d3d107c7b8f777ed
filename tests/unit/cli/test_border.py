"""`plait bgp add`, `plait network share`, and foreign machines in other commands."""

import pytest
from msgspec.structs import replace

from plait.agent.evpn_segments import open_by_derived_target
from plait.agent.options import config
from plait.diagnose import border_faults
from plait.features.border import faults
from plait.features.border.faults import wrong_as
from plait.features.border.model import BgpNeighbour
from plait.intent import Intent
from plait.model.codec import decode, encode
from plait.model.entities import Health, LiveHost, Network, PortState, PortStatus
from plait.model.health.faults import FaultKind
from plait.model.routing.border import BorderReport, ForeignMac, ForeignPrefix
from plait.model.routing.host_uplink import is_closed
from plait.model.security.policy import Protocol
from plait.reach.evpn.routes import Segment
from plait.store import keys
from plait.store.api import Put

from .living import say_up
from .test_containers import on_store, start

RACK = "192.0.2.50"
HOST = LiveHost(name="h1", vtep="192.0.2.11", border="192.0.2.11")


@pytest.fixture
def web(plait):
    plait.ok("host", "create", "h1")
    plait.put(Put(keys.host("h1"), encode(HOST)))
    return plait.ok("network", "create", "web", "--subnet", "10.0.0.0/24", "-o", "json").json["id"]


def share(plait, web):
    assert "not encrypted" in plait("network", "share", "web", "--target", "65000:100").err
    machine = ForeignMac(web, "02:aa:00:00:00:01", RACK, ("10.0.0.2",))
    report = BorderReport(segment=web, host="h1", vteps=(RACK,), macs=(machine,))
    plait.put(Put(keys.foreign(web, "h1"), encode(report)))


def test_neighbours_are_added_replaced_and_removed(plait, refused):
    assert "not encrypted" in plait("bgp", "add", RACK, "2001:DB8::1", "--as", "AS65000").err
    assert plait("bgp", "add", RACK, "--as", "65001").code == 0
    refused("bgp", "add", RACK, "--as", "1", "--local-as", "2", says="this cluster is in AS 65000, not 2")
    refused("bgp", "remove", RACK, "192.0.2.9", says="there is no BGP neighbor 192.0.2.9")
    assert plait("bgp", "remove", "2001:db8::1").code == 0
    row = {"neighbor": RACK, "asn": 65001, "local_asn": 65000, "hosts": []}
    assert (plait.ok("bgp", "list", "-o", "json").json, plait.audit()) == ([row], [])


@pytest.mark.parametrize(
    ("line", "says"),
    [
        (f"bgp add {RACK} --as 0", "AS 0 is reserved or out of range"),
        (f"bgp add {RACK} --as 65000:1", "'65000:1' is not an AS number"),
        (f"bgp add {RACK} --as 1 --host h9", "there is no host 'h9'"),
        ("bgp add rack --as 1", "'rack'"),
        ("bgp add 224.0.0.1 --as 1", "224.0.0.1 can't be a neighbor"),
        ("bgp add 192.0.2.11 --as 1", "is this cluster's own host 'h1'"),
        ("network share web --target 100", "route target '100' is not valid"),
        ("network share web --target 65000:*", "route target '65000:*' is not valid"),
    ],
)
def test_a_wrong_value_gets_one_line(web, refused, line, says):
    refused(*line.split(), says=says)


def test_a_network_is_closed_when_it_is_new_and_after_unshare(plait, web):
    def is_open():
        network = decode(Network, plait.stored()[keys.network(web)].value)
        return network.is_shared or network.derives_target

    assert not is_open()
    share(plait, web)
    assert is_open()
    plait.ok("network", "unshare", "web")
    assert not is_open()


def test_a_new_port_skips_a_foreign_address(plait, web):
    share(plait, web)
    assert plait.ok("port", "create", "a", "--network", "web", "-o", "json").json["addresses"] == ["10.0.0.3"]


@pytest.mark.ci
def test_who_and_why_judge_foreign_senders(plait, web):
    share(plait, web)
    plait.ok("group", "create", "db")
    plait.ok("port", "create", "a", "--network", "web", "--host", "h1", "--group", "db")
    say_up(plait, "a")
    assert plait.ok("who", "a").out.startswith("nobody")
    denied = plait("why", "10.0.0.2", "a:80", "-o", "json").json
    assert not denied["passes"]
    plait.ok(*denied["way_out"].split("'")[1].split()[1:])
    assert f"behind VTEP {RACK}" in plait.ok("why", "10.0.0.2", "a:80").out
    assert [row["address"] for row in plait.ok("who", "a", "-o", "json").json["sources"]] == ["10.0.0.2"]
    assert f"behind VTEP {RACK}" in plait.ok("why", "a", "10.0.0.2").out


@pytest.mark.ci
def test_why_knows_that_a_container_answers_other_subnets_by_its_default_route(plait, web):
    share(plait, web)
    plait.ok("network", "create", "back", "--subnet", "10.7.0.0/24")
    edge = plait.ok("router", "create", "edge", "-o", "json").json["id"]
    plait.ok("router", "set", "edge", "--import-target", "65000:5000")
    plait.ok("router", "interface", "add", "edge", "--network", "web")
    office = ForeignPrefix(edge, "10.3.0.0/24", ((RACK, "02:aa:00:00:00:02"),))
    report = BorderReport(segment=edge, host="h1", vteps=(RACK,), prefixes=(office,))
    plait.put(Put(keys.foreign(edge, "h1"), encode(report)))
    start(plait, "app", "shop/app", "web", "back")
    plait.ok("why", "10.3.0.5", "app")
    on_store(plait, lambda store: Intent(store).ports.set("app", is_secondary=True))
    assert "answers by its default route" in " ".join(plait("why", "10.3.0.5", "app").out.split())
    plait.ok("why", "10.0.0.2", "app")
    plait("network", "set", "back", "--internal")
    plait.ok("why", "10.3.0.5", "app")


def test_why_says_what_closes_the_border_for_an_address_in_a_shared_subnet(plait, web):
    def why(*ends):
        return " ".join(plait("why", *ends).out.split())

    share(plait, web)
    plait.ok("host", "create", "h2")
    for host in (HOST, LiveHost(name="h2", vtep="192.0.2.12")):
        plait.put(Put(keys.host(host.name), encode(host)))
    plait.ok("network", "create", "books", "--subnet", "10.7.0.0/24")
    for name, host in (("near", "h1"), ("far", "h2")):
        plait.ok("port", "create", name, "--network", "books", "--host", host)
        say_up(plait, name)
    assert "10.0.0.200 is in the shared network 'web', where no shared router" in why("10.0.0.200", "near")
    plait.ok("router", "create", "edge")
    for network in ("web", "books"):
        plait.ok("router", "interface", "add", "edge", "--network", network)
    assert "router 'edge' is not shared" in why("near", "10.0.0.2")
    plait.ok("router", "set", "edge", "--import-target", "65000:5000")
    assert why("10.0.0.200", "near").startswith("passes")
    assert "a quiet machine beyond the border may still answer" in why("near", "10.0.0.200")
    for ends in (("10.0.0.200", "far"), ("far", "10.0.0.2")):
        assert "host 'h2' of 'far' has no border" in why(*ends)
    plait.ok("network", "set", "web", "--disabled")
    for ends in (("10.0.0.200", "near"), ("near", "10.0.0.2")):
        assert "network 'web' is disabled" in why(*ends)
    assert "10.0.0." not in plait.ok("who", "near").out


@pytest.mark.parametrize(("protocol", "port"), [(Protocol.UDP, 4789), (Protocol.TCP, 179)])
def test_the_border_s_ports_are_closed_to_endpoints_only_on_a_host_with_a_border(protocol, port):
    for border in ("", HOST.border):
        host = LiveHost(name="h1", vtep="198.19.0.1", vxlan_port=7948, border=border)
        assert is_closed([host], protocol, RACK, port) is bool(border)


def test_only_an_option_that_the_cluster_s_file_changes_is_reported(plait, tmp_path, monkeypatch):
    monkeypatch.delenv(config.FILE_VARIABLE, raising=False)
    monkeypatch.setattr(config, "DEFAULT_FILE", own := tmp_path / "own.toml")
    monkeypatch.setattr(config, "CLUSTER_FILE", cluster := tmp_path / "cluster.toml")
    cluster.write_text('reach = ["watch", "gossip"]\npath_mtu_bytes = 1400')
    own.write_text('reach = "watch,gossip"\npath_mtu_bytes = 1450')
    plait.ok("config", "show", "reach")
    own.write_text('reach = "watch,evpn"')
    assert f"option reach in {own} has no effect, because {cluster}" in plait("config", "show", "reach").err


@pytest.mark.parametrize("derives", [False, True])
@pytest.mark.parametrize("imports", [frozenset(), frozenset({"1:1"})])
@pytest.mark.parametrize("exports", [frozenset(), frozenset({"1:2"})])
def test_each_network_that_is_open_by_its_derived_target_is_named(derives, imports, exports):
    segment = Segment(vni=100, imports=imports, exports=exports, derives=derives)
    named = open_by_derived_target([Network(id="n", name="web", vni=100)], {"n": segment})
    assert bool(named) is ("65000:100" in segment.completed(65000).imports)


@pytest.mark.parametrize(("before", "after"), [(65007, 65000), (65001, 65001)])
def test_the_remedy_for_a_wrong_as_keeps_the_hosts_and_corrects_an_inherited_as(plait, web, before, after):
    plait("bgp", "add", RACK, "--as", "65007", "--local-as", str(before), "--host", "h1")
    neighbour = BgpNeighbour(address=RACK, asn=65007, local_asn=before, hosts=("h1",))
    plait(*wrong_as(neighbour, 65000, is_alone=True).remedy.split("'")[1].split()[1:])
    row = {"neighbor": RACK, "asn": 65000, "local_asn": after, "hosts": ["h1"]}
    assert plait.ok("bgp", "list", "-o", "json").json == [row]


def test_share_names_the_targets_that_it_removes(plait, refused):
    plait.ok("network", "create", "web")
    plait("network", "share", "web", "--target", "60005:100")
    assert (
        "removes 1 route target (60005:100)" in plait("network", "share", "web", "--target", "60006:100").err
    )
    done = plait("network", "share", "web", "--target", "*:100")
    assert (done.code, "removes" in done.err) == (0, False)
    refused("network", "share", "web", "--target", "*:0100", says="is not valid")


@pytest.mark.parametrize(
    "line",
    ["network share web --target", "network set web --export-target", "router set web --export-target"],
)
def test_more_targets_than_fit_into_a_message_get_a_warning(plait, line):
    *command, option = line.split()
    plait.ok(command[0], "create", "web")
    for count in (500, 501):
        done = plait(*command, *(f"{option}={asn}:1" for asn in range(count)))
        assert (done.code, "fit into no BGP message" in done.err) == (0, count > 500)


@pytest.fixture
def ask(plait, web):
    """Runs a command in a shared network with the port `a`, and returns its output as one line."""
    share(plait, web)
    plait.ok("port", "create", "a", "--network", "web", "--host", "h1")
    say_up(plait, "a")

    def run(line):
        done = plait(*line.split())
        return " ".join((done.out + done.err).split())

    return run


def report_faults(plait, *reported, components=()):
    problems = tuple(fault.of("host", "h1") for fault in reported)
    plait.put(Put(keys.health("h1"), encode(Health(host="h1", problems=problems, components=components))))


def test_all_commands_name_the_machine_that_the_host_uses_for_a_duplicate_address(plait, web, ask):
    old = ForeignMac(web, "02:aa:00:00:00:01", RACK, ("10.0.0.2",))
    new = replace(old, mac="02:aa:00:00:00:02", vtep="192.0.2.51")
    report = BorderReport(segment=web, host="h1", vteps=(RACK, new.vtep), macs=(old, new))
    plait.put(Put(keys.foreign(web, "h1"), encode(report)))
    assert f"VTEP {RACK} or {new.vtep}" in ask("why a 10.0.0.2"), "an older agent names no owner"
    assert "IN USE" not in ask("network foreign web")
    plait.put(Put(keys.foreign(web, "h1"), encode(replace(report, owners=(("10.0.0.2", new.mac),)))))
    for line in ("why a 10.0.0.2", "why 10.0.0.2 a"):
        assert f"behind VTEP {new.vtep} (which outranks its duplicate behind {RACK})" in ask(line)
    assert "02aa00000001" not in ask("why a 10.0.0.2")
    assert [row["vtep"] for row in plait.ok("who", "a", "-o", "json").json["sources"]] == [new.vtep]
    rows = plait.ok("network", "foreign", "web", "-o", "json").json
    assert [(row["in_use"], row["outranked"]) for row in rows] == [([], ["10.0.0.2"]), (["10.0.0.2"], [])]
    assert "IN USE OUTRANKED" in ask("network foreign web")


def test_a_foreign_machine_is_neither_inside_nor_known_to_be_unfiltered(ask):
    assert ask("why a 10.0.0.2").count("Plait does not know its rules") == 2
    assert "beyond the border" in ask("who a")
    assert "inside" not in ask("who a")


def test_why_and_who_quote_the_fault_for_which_a_route_is_missing(plait, ask):
    assert "'plait bgp routes' on host 'h1'" in ask("why a 10.0.0.200")
    down = faults.NEIGHBOUR_DOWN(address=RACK, details="", vtep=HOST.vtep, local_asn=65000)
    ours, other = (
        faults.REFUSED_ROUTE(vtep=RACK, segment=f"network {name!r}", reason="its VNI is 7")
        for name in ("web", "other")
    )
    report_faults(plait, down, ours, other)
    for line in ("why a 10.0.0.200", "why 10.0.0.200 a", "who a"):
        assert [fault.text in ask(line) for fault in (down, ours, other)] == [True, True, False]
    for line in ("why a 10.0.0.2", "why 10.0.0.2 a"):
        assert "reports" not in ask(line), "its route has arrived"


def test_no_connection_passes_a_border_without_tunnels(plait, ask):
    plait.ok("port", "create", "b", "--network", "web", "--host", "h1", "--address", "10.0.0.9")
    say_up(plait, "b")
    report_faults(plait, fault := faults.ADDRESS_MISSING(address="10.99.0.1"))
    for line in ("why a 10.0.0.2", "why 10.0.0.2 a"):
        assert f"because host 'h1' reports: {fault}" in ask(line)
    assert "reports" not in ask("why a 10.0.0.9")


def test_the_codes_that_why_quotes_are_declared():
    codes = {kind.code for kind in vars(faults).values() if isinstance(kind, FaultKind)}
    assert codes >= {
        *border_faults.WITHOUT_TUNNELS,
        *border_faults.WITHOUT_ROUTES,
        border_faults.REFUSED_ROUTE,
    }


def test_why_names_a_disabled_network_once(plait, ask):
    plait.put(Put(keys.host("h1"), encode(HOST)))
    plait.ok("network", "set", "web", "--disabled")
    port = plait.ok("port", "show", "a", "-o", "json").json["id"]
    up = decode(PortStatus, plait.stored()[keys.status("h1", port)].value)
    reason = "its network is disabled: enable it with 'plait network set web --enabled'"
    plait.put(Put(keys.status("h1", port), encode(replace(up, state=PortState.DOWN, reason=reason))))
    for line in ("why a 10.0.0.2", "why a 10.0.0.200", "why 10.0.0.2 a"):
        assert ask(line).count("is disabled") == 1


def test_why_explains_a_source_address_that_is_not_foreign(plait, ask):
    assert "is the address of a port" in ask("why 10.0.0.3 a")
    assert "no shared network or router has a path from 2001:db8::1" in ask("why 2001:db8::1 a")
    assert "there is no port 'b'" in ask("why 10.0.0.2 b")
    plait.ok("network", "unshare", "web")
    assert "network 'web' is not shared" in ask("why 10.0.0.2 a")


def test_a_shared_network_or_router_without_any_neighbour_is_a_notice(plait, ask):
    def notices():
        return [line for line in plait("status", "-o", "json").json["notices"] if "no BGP neighbor" in line]

    plait.put(Put(keys.host("h1"), encode(replace(HOST, border=""))))
    plait.ok("router", "create", "edge")
    report_faults(plait)
    assert len(notices()) == 1
    assert "has no BGP neighbor" in ask("why a 10.0.0.200")
    plait.ok("router", "set", "edge", "--import-target", "65000:5000")
    assert len(notices()) == 2
    report_faults(plait, components=(("reach by evpn", "ok"),))
    assert notices() == []
    assert "has no BGP neighbor" not in ask("why a 10.0.0.200")
    report_faults(plait)
    plait("bgp", "add", RACK, "--as", "65000")
    assert notices() == []
