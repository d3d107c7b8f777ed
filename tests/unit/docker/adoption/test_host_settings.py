"""An adoption is refused if a setting of the host would close less afterwards, or could not be read."""

import random
from types import SimpleNamespace

import pytest
from tests.unit.docker.adoption.servers import (
    checked,
    container,
    iptables,
    nft,
    obstacle,
    planned,
    publishing,
    server,
    verdict,
)
from tests.unit.docker.adoption.test_checks import adopted
from tests.unit.docker.adoption.test_planner import bridge

from plait.docker.adoption.adopting import check_kernel
from plait.docker.adoption.facts import Kernel
from plait.net.devices import inventory
from plait.net.devices.inventory import Inventory
from plait.net.firewall.listing import of_nft

FILTER = (
    "FORWARD -j DOCKER-USER",
    "FORWARD -o br-web -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
    "FORWARD -o br-web -j DOCKER",
    "FORWARD -i br-web ! -o br-web -j ACCEPT",
    "DOCKER -d 172.18.0.2/32 ! -i br-web -o br-web -p tcp -m tcp --dport 80 -j ACCEPT",
    "DOCKER ! -i br-web -o br-web -j DROP",
    "DOCKER-USER -j RETURN",
)
NAT = (
    "PREROUTING -m addrtype --dst-type LOCAL -j DOCKER",
    "POSTROUTING -s 172.18.0.0/16 ! -o br-web -j MASQUERADE",
    "DOCKER -i br-web -j RETURN",
    "DOCKER ! -i br-web -p tcp -m tcp --dport 8080 -j DNAT --to-destination 172.18.0.2:80",
)
NO_MAIL = "PREROUTING -i br-+ -p tcp -m tcp --dport 25 -j DROP"
TWIN = NO_MAIL.replace("br-+", "plait-host")
SNAT = "POSTROUTING -s 172.18.0.0/16 ! -o br-web -j SNAT --to-source 192.0.2.51"
LATER = "-m conntrack --ctstate ESTABLISHED"
CLOSED_BRIDGES = "table bridge own {\nchain all {\ntype filter hook forward priority 0; policy drop;\n}\n}"
SETS = {
    ("inet own", "old"): '{ "br-web" }',
    ("inet own", "both"): '{ "br-web", "plait-host" }',
    ("", "old"): '{ 0.0.0.0/0 . "br-web" }',
}


def with_docker(*rules):
    return iptables("filter", *rules, *FILTER)


def behind_jumps(*rules):
    """Plait accepts its packets ahead of these rules, and Docker behind them."""
    return iptables("filter", *FILTER[:3], *rules, *FILTER[3:])


def plan_for(*tables, **flags):
    return checked(server(publishing()), Inventory(tables=tables, device_sets=SETS), **flags)


def firewalld(*of_docker):
    zones = "PREROUTING_ZONES -i br-web -g PRE_docker", "PREROUTING_ZONES -i plait-host -g PRE_trusted"
    return iptables("mangle", "PREROUTING -j PREROUTING_ZONES", *zones, *of_docker)


OPENING = [
    with_docker("DOCKER-USER -i br-web -j DROP"),
    with_docker("INPUT -i br-web -j DROP"),
    with_docker("OUTPUT -o br-web -j REJECT"),
    with_docker("DOCKER -s 192.0.2.7/32 -j DROP"),
    with_docker("DOCKER-USER -j DOCKER-BANS", "DOCKER-BANS -o br-web -j DROP"),
    with_docker("DOCKER-USER -s 172.18.0.2/32 -d 172.18.0.3/32 -j DROP"),
    with_docker("DOCKER-USER -i br-web -m conntrack --ctstate ESTABLISHED -j DROP"),
    with_docker("DOCKER-USER -m physdev --physdev-is-in -j DROP"),
    with_docker("DOCKER-USER -m set --match-set old src,src -j DROP"),
    iptables("raw", NO_MAIL),
    iptables("raw", NO_MAIL, "PREROUTING -p tcp -j ACCEPT", TWIN),
    iptables("raw", NO_MAIL, TWIN.replace("-i", "-d 172.18.0.0/16 -i")),
    iptables("raw", "PREROUTING ! -i br-web -j ACCEPT", "PREROUTING ! -i plait-host -j ACCEPT"),
    iptables("mangle", "FORWARD -i br-web -j MARK --set-xmark 0x1/0xffffffff"),
    iptables("mangle", "FORWARD -i br-web -j vpn", "vpn -j MARK --set-xmark 0x1/0xffffffff"),
    iptables("mangle", "PREROUTING -i br-web -j ACCEPT"),
    iptables("nat", "PREROUTING -p tcp -m tcp --dport 8080 -j RETURN", *NAT),
    iptables("nat", "PREROUTING -j own", "own -s 192.0.2.7/32 -j ACCEPT", *NAT),
    iptables("nat", "POSTROUTING -d 10.0.0.0/8 -j ACCEPT", *NAT),
    iptables("nat", "PREROUTING -i br-web -p udp -m udp --dport 53 -j REDIRECT --to-ports 5353", *NAT),
    iptables("nat", "PREROUTING -i wg0 -m addrtype --dst-type LOCAL -j DOCKER", *NAT[1:]),
    iptables("nat", "DOCKER -i eth0 -j RETURN", *NAT),
    iptables("nat", *NAT, SNAT),
    iptables("nat", *NAT, "PREROUTING -i eth0 -j DNAT --to-destination 10.0.0.2"),
    nft("forward", 'iifname "br-*" tcp dport < 1024 drop'),
    nft("forward", 'iifname "br-*" meta l4proto . th dport { tcp . 443, udp . 443 } drop'),
    nft("forward", 'iifname . oifname { "br-web" . "eth0" } ct state new drop'),
    nft("forward", "iifname @old tcp dport 443 drop"),
    nft("forward", 'meta iifkind "bridge" drop'),
    nft("forward", 'iifname "br-web" meta mark set 0x00000001 accept'),
    nft("prerouting", 'iif "br-web" drop'),
    nft("postrouting", 'iifname "br-web" snat ip to 192.0.2.51', kind="nat"),
    nft('ingress device "br-web"', "drop", family="netdev"),
    nft("forward", "tcp dport 25 drop", family="bridge"),
    firewalld("PRE_docker -j MARK --set-xmark 0x1/0xffffffff"),
    behind_jumps("FORWARD -i br-web -o eth0 -j DROP"),
    behind_jumps("FORWARD -i br-web -o eth0 -j DROP", "FORWARD -i plait-host -o eth0 -j DROP"),
    behind_jumps("FORWARD -j own", "own -i br-web -j DROP", "own -i plait-host -j DROP"),
    behind_jumps("FORWARD -p tcp -m tcp --dport 25 -j DROP"),
    iptables("filter", *FILTER, "FORWARD -o br-web -j own", "FORWARD -o plait-host -j own", "own -j DROP"),
    iptables("filter", *FILTER, "FORWARD -j own", "own -i eth0 -o br-web -j DROP"),
    iptables("nat", "PREROUTING -i wg0 -j own", "own -m addrtype --dst-type LOCAL -j DOCKER", *NAT[1:]),
    iptables("raw", "PREROUTING -i br-web -j LOG-DROP", "LOG-DROP -j DROP"),
    iptables("raw", "PREROUTING ! -i br-web -j DROP-NOT", "DROP-NOT -j ACCEPT"),
    nft("prerouting", 'iifname "br-web" jump drop-and-log'),
    nft("output", 'oifname "br-web" jump never-accept'),
    nft("postrouting", 'iifname "br-web" jump no-masquerade', kind="nat"),
    with_docker("DOCKER-USER ! -s 172.18.0.2/32 -d 172.18.0.3/32 -j DROP"),
    with_docker("DOCKER-USER -s 172.18.0.2/32 ! -d 172.18.0.3/32 -j DROP"),
    with_docker("DOCKER-USER -s 172.18.0.2/32 -j RETURN", "DOCKER-USER -d 172.18.0.3/32 -j DROP"),
    with_docker("DOCKER-USER -s 172.18.0.2/32 -d 172.18.0.3/32 -j LOGDROP", "LOGDROP -j DROP"),
    with_docker("DOCKER-USER -s 172.18.0.2/32 -j own", "own -d 172.18.0.0/16 -j DROP"),
    iptables("raw", "PREROUTING -s 172.18.0.2/32 -d 172.18.0.3/32 -j DROP"),
    *of_nft(CLOSED_BRIDGES),
    nft("forward", 'iifname "veth*" tcp dport 25 drop', family="bridge"),
    nft("forward", 'iifname != "eth1" jump {', "drop", "}", family="bridge"),
    with_docker("DOCKER-USER -i br-web -j own", f"own {LATER} -m string --string x --algo bm -j DROP"),
    with_docker(f"DOCKER-USER {LATER} -j own", "own -i br-web -j DROP"),
    with_docker("INPUT -i br-web -j own", "own -m conntrack --ctstate NEW -j RETURN", "own -j DROP"),
]
CLOSING = [
    with_docker("INPUT -i br-web -j ACCEPT", "INPUT -j DROP"),
    with_docker("OUTPUT -o br-web -j ACCEPT"),
    with_docker("DOCKER-USER -s 192.0.2.7/32 -d 172.18.0.0/16 -j ACCEPT"),
    with_docker("DOCKER-USER -i br-web -j LOG"),
    nft("prerouting", 'iifname != "br-web" tcp dport 25 drop'),
]
HOLDING = [
    with_docker(),
    with_docker("DOCKER-USER -i br-web -j DROP", "DOCKER-USER -i plait-host -j DROP"),
    with_docker("DOCKER-USER -s 172.18.0.0/16 ! -d 172.18.0.0/16 -j REJECT"),
    with_docker("DOCKER -i br-other -o br-other -j DROP"),
    iptables("raw", NO_MAIL, TWIN),
    iptables("raw", TWIN.replace("-i", "-s 172.18.0.0/16 -i"), NO_MAIL),
    iptables("raw", 'PREROUTING -i br-web2 -m comment --comment "br-web" -j DROP'),
    iptables("raw", "PREROUTING -d 172.18.0.2/32 ! -i br-web -j DROP"),
    iptables("raw", NO_MAIL, tool="ip6tables"),
    iptables("nat", SNAT, *NAT, "POSTROUTING -o eth0 -j MASQUERADE"),
    iptables(
        "nat", "PREROUTING -p tcp -m tcp --dport 22 -j RETURN", "PREROUTING -j own", "own -j RETURN", *NAT
    ),
    nft("prerouting", 'iifname { "br-web", "plait-host" } tcp dport < 1024 drop', "iifname @both drop"),
    nft("postrouting", 'iifname "br-*" masquerade', kind="nat"),
    firewalld(),
    with_docker("DOCKER-USER -i br-web -j own", "DOCKER-USER -i plait-host -j own", f"own {LATER} -j DROP"),
    with_docker("DOCKER-USER -d 172.18.0.3/32 -i eth0 -j DROP"),
    with_docker("DOCKER-USER -d 172.18.0.3/32 -m set --match-set bans src -j DROP"),
    with_docker("DOCKER-USER -s 172.18.0.0/16 -p udp -m udp --dport 53 -j REJECT"),
    with_docker(
        "DOCKER-USER -s 172.16.0.0/12 -j RETURN",
        "DOCKER-USER -d 172.16.0.0/12 -j ufw-docker-logging-deny",
        "ufw-docker-logging-deny -j DROP",
    ),
    iptables(
        "filter",
        *FILTER,
        "FORWARD -j FORWARD_ZONES",
        "FORWARD -j REJECT",
        "FORWARD_ZONES -i br-web -g FWD_docker",
        "FWD_docker -j ACCEPT",
    ),
    nft("forward", 'iifname "vnet0" jump {', "drop", "}", family="bridge"),
]


@pytest.mark.parametrize("table", OPENING)
def test_a_firewall_that_would_open_refuses_the_adoption(table):
    plan, lines = plan_for(table), (*Inventory(tables=[table]).rules, *table.declarations)
    assert plan.obstacles
    assert all(any(f"'{line}'" in str(found) for line in lines) for found in plan.obstacles)


@pytest.mark.parametrize("table", CLOSING)
def test_a_rule_that_only_loses_access_is_a_warning(table):
    assert verdict(plan_for(table)) == "warned"


@pytest.mark.parametrize("table", HOLDING)
def test_a_rule_that_holds_afterwards_is_not_named(table):
    plan = plan_for(table)
    assert (plan.obstacles, plan.warnings) == ([], [])


def test_an_obstacle_has_the_equivalent_rule():
    assert f"add '-A {TWIN}' beside it" in obstacle(plan_for(iptables("raw", NO_MAIL)))


@pytest.mark.parametrize("flag", ["renumber", "docker_gateway"])
@pytest.mark.parametrize(
    "table", [iptables("nat", SNAT, *NAT), with_docker("DOCKER-USER -s 172.18.0.2/32 -j DROP")]
)
def test_a_rule_for_a_subnet_that_the_host_will_not_see_is_an_obstacle(flag, table):
    assert "-s 172.18.0." in obstacle(plan_for(table, **{flag: True}))
    assert not plan_for(with_docker(), iptables("nat", *NAT), **{flag: True}).obstacles


def test_a_rule_for_a_public_subnet_is_an_obstacle():
    host = Inventory(tables=[with_docker("DOCKER-USER -s 172.50.0.0/16 -j DROP")])
    assert "would miss" in obstacle(checked(server(networks=[bridge("web", "172.50.0.0/16")]), host))


def test_each_rule_of_a_long_list_needs_its_twin():
    old, new = (
        [f"PREROUTING -d 11.0.0.{n}/32 -i {at} -j DROP" for n in range(20)] for at in ("br-web", "plait-host")
    )
    del new[9]
    assert "11.0.0.9/32" in obstacle(plan_for(iptables("raw", *old, *new)))


def test_an_id_accepts_one_rule():
    plan = plan_for(with_docker(*(f"DOCKER-USER -i br-web -p {kind} -j DROP" for kind in ("tcp", "udp"))))
    first, second = plan.obstacles
    assert f"--accept {first.id}" in str(first)
    plan.accept([first.id, "typo"])
    assert plan.obstacles == [second]
    assert "-p tcp" in plan.warnings[0]
    assert "'typo' has no effect" in plan.warnings[1]


PORT = "7: veth0a1b2c3@if6: <UP> mtu 1500 master br-web state UP"
GATEWAY = "5: br-web inet 172.18.0.1/16 scope global br-web"
KILL_SWITCH = "100: from all iif br-web lookup 200"


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"routing_rules": {4: [KILL_SWITCH]}}, "add 'from all iif plait-host lookup 200'"),
        ({"routing_rules": {4: [KILL_SWITCH, "101: from 172.18.0.0/16 iif plait-host lookup 200"]}}, ""),
        ({"routing_rules": {4: ["100: from 172.18.0.0/16 lookup 200"]}}, ""),
        ({"routes": ["172.18.0.0/16 dev br-web table 200 scope link"]}, "table 200"),
        ({"routes": ["172.18.0.0/16 dev br-web proto kernel"], "links": [PORT], "addresses": [GATEWAY]}, ""),
        ({"addresses": [GATEWAY, GATEWAY.replace("0.1/", "0.9/")]}, "172.18.0.9"),
        ({"links": [PORT.replace("veth0a1b2c3@if6", "eth1")]}, "'eth1'"),
        ({"neighbours": ["172.18.0.9 dev br-web proxy"]}, "proxy"),
        ({"traffic_control": ["qdisc tbf 1: dev br-web root"]}, "tbf"),
        ({"traffic_control": ["qdisc tbf 1: dev veth0a1b2c3 root"], "links": [PORT]}, "tbf"),
        ({"traffic_control": ["qdisc tbf 1: dev eth0 root"]}, ""),
        ({"failures": ["nft: 1"]}, "can't be read (nft: 1)"),
    ],
)
def test_routing_and_traffic_control_for_the_bridge_are_obstacles(settings, named):
    plan = checked(server(), Inventory(**settings))
    assert named in obstacle(plan) if named else verdict(plan) == "silent"


@pytest.mark.parametrize(("egress", "expected"), [("warn", "refused"), (None, "warned")])
def test_unread_settings_refuse_a_move_but_no_undo(egress, expected):
    host = Inventory(tables=[with_docker()], failures=["nft: 1"])
    assert verdict(checked(server(), host, egress=egress)) == expected


def test_a_move_that_replaces_no_bridge_only_warns_of_unread_settings():
    plan = planned(server())
    check_kernel(plan, adopted(), Kernel(Inventory(failures=["nft: 1"])), egress="warn")
    assert verdict(plan) == "warned"


@pytest.mark.parametrize(
    ("egress", "expected"), [("refuse", "refused"), ("warn", "warned"), ("allow", "silent")]
)
def test_new_egress_is_an_obstacle_or_a_warning(egress, expected):
    assert verdict(plan_for(egress=egress)) == expected


@pytest.mark.parametrize(
    "table",
    [
        with_docker(),
        nft("postrouting", "ip saddr 172.16.0.0/12 masquerade", kind="nat"),
        iptables(
            "filter",
            "FORWARD -s 172.18.0.0/16 -i plait-host ! -o plait-host -m conntrack --ctstate NEW -j DROP",
        ),
    ],
)
def test_egress_is_not_new_if_the_bridge_has_nat_or_a_rule_closes_it(table):
    assert verdict(plan_for(table, egress="refuse")) == "silent"


def test_a_port_that_docker_does_not_serve_stays_closed():
    networks = [bridge("web", "fd00:61::/64", has_ipv6=True)]
    assert "would open for IPv6" in obstacle(
        checked(server(publishing(), networks=networks, has_proxy=False))
    )
    assert not checked(server(publishing(address="::1"), networks=networks, has_proxy=False)).obstacles
    assert not checked(server(publishing(), networks=networks)).obstacles


@pytest.mark.parametrize("has_proxy", [False, True])
@pytest.mark.parametrize(("device", "opens"), [("docker0", True), ("br-web", False)])
def test_chains_from_before_ip6tables_was_turned_off_serve_no_port(has_proxy, device, opens):
    here = server(publishing(), networks=[bridge("web", "fd00:61::/64", has_ipv6=True)], has_proxy=has_proxy)
    rules = [f"DOCKER ! -i {device} -o {device} -j DROP", *["INPUT -p tcp -j DROP"] * has_proxy]
    plan = checked(here, Inventory(tables=[iptables("filter", *rules, tool="ip6tables")]))
    assert any("port 8080/tcp" in str(obstacle) for obstacle in plan.obstacles) == opens


@pytest.mark.parametrize("rule", ["tcp dport 8080 drop", "tcp dport 8080 ip saddr @bans drop"])
def test_an_input_rule_against_clients_of_dockers_proxy_is_an_obstacle(rule):
    assert "would miss IPv4 clients of port 8080/tcp" in obstacle(plan_for(nft("input", rule)))


@pytest.mark.parametrize("seed", range(20))
def test_no_unknown_words_hide_a_refusal_for_the_bridge(seed):
    chance = random.Random(seed)
    words = "meta", "mark", "&", "0x1", ".", "{", "}", "@x", "<", "::", "1.2.3.999/77", "fib", ",", "²"
    rule = f'iifname "br-web" {" ".join(chance.choices(words, k=8))} drop'
    assert plan_for(nft(chance.choice(("prerouting", "input", "forward")), rule)).obstacles


VETH = "7: veth0123abc@if6: <UP> mtu 1500 qdisc noqueue master br-web state UP"


@pytest.mark.parametrize(
    ("settings", "says"),
    [
        (
            {"links": [VETH], "tables": [nft('ingress device "veth0123abc"', "drop", family="netdev")]},
            "chain",
        ),
        ({"links": [VETH.replace("qdisc", "xdpgeneric qdisc")]}, "XDP program on 'veth0123abc'"),
        ({"tables": [iptables("nat", "PREROUTING -j LOG", *NAT[1:])]}, "has no jump to DOCKER"),
        ({"has_legacy_ebtables": True}, "ebtables-legacy is in use"),
        ({"tables": [with_docker(), iptables("nat", NAT[0], *NAT[2:])]}, "would gain egress"),
    ],
)
def test_a_setting_that_closes_without_the_bridge_s_name_is_an_obstacle(settings, says):
    assert says in obstacle(checked(server(publishing()), Inventory(**settings)))


@pytest.mark.parametrize(
    ("to", "versions", "expected"),
    [('oifname "eth0" ', [4], "refused"), ('oifname "eth0" ', [], "silent"), ("", [4], "silent")],
)
def test_a_default_drop_within_a_bridge_is_an_obstacle_if_the_firewall_sees_such_packets(
    to, versions, expected
):
    table = nft("forward", f"ip saddr 172.18.0.0/16 {to}accept", "drop")
    host = Inventory(tables=[table], bridged_versions=versions)
    assert verdict(checked(server(container(), container("db")), host)) == expected


@pytest.mark.parametrize(("entries", "policy"), [(0, "ACCEPT"), (2, "ACCEPT"), (0, "DROP")])
def test_a_loaded_table_of_ebtables_counts_only_if_it_filters(tmp_path, monkeypatch, entries, policy):
    (tmp_path / "ebtable_filter").mkdir()
    monkeypatch.setattr(inventory, "_MODULES", tmp_path)
    monkeypatch.setattr("shutil.which", lambda program: program)
    tools = SimpleNamespace(lines=lambda *_: [f"Bridge chain: FORWARD, entries: {entries}, policy: {policy}"])
    assert inventory._has_legacy_ebtables(tools) == ((entries, policy) != (0, "ACCEPT"))
