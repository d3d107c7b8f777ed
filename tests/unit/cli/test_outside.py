"""`plait floating`, `publish`, `qos` and routers' gateways, and what they say when something can't be."""

import pytest

from .made_once import made_once


@pytest.fixture(autouse=True)
@made_once
def things(plait) -> None:
    plait.ok("network", "create", "ext", "--external", "office")
    plait.ok("subnet", "create", "203.0.113.0/24", "--network", "ext", "--pool", "203.0.113.10-203.0.113.12")
    plait.ok("network", "create", "web")
    plait.ok("subnet", "create", "10.0.0.0/24", "--network", "web", "--name", "web4")
    plait.ok("subnet", "create", "fd00::/64", "--network", "web", "--name", "web6")
    plait.ok("router", "create", "edge")
    plait.ok("router", "interface", "add", "edge", "--network", "web")
    plait.ok("router", "set-gateway", "edge", "ext")
    plait.ok("port", "create", "a", "--network", "web")
    plait.ok("port", "create", "b", "--network", "web")
    plait.ok("host", "create", "h1")


def test_an_external_network_and_its_pool_are_shown(plait) -> None:
    rows = plait.ok("network", "list", "-o", "json").json
    assert {row["name"]: row["external"] for row in rows} == {"ext": "office", "web": None}
    head, first, *_ = plait.ok("network", "list").out.splitlines()
    assert (head.split()[-1], first.split()[-1]) == ("EXTERNAL", "office")
    (subnet,) = plait.ok("subnet", "list", "--network", "ext", "-o", "json").json
    assert (subnet["pool"], subnet["dhcp"]) == ("203.0.113.10-203.0.113.12", True)
    changed = plait.ok("subnet", "set", subnet["id"], "--pool", "203.0.113.20-203.0.113.20", "-o", "json")
    assert changed.json["pool"] == "203.0.113.20-203.0.113.20"
    assert plait.ok("floating", "create", "--network", "ext", "-o", "json").json["address"] == "203.0.113.20"
    assert plait.ok("subnet", "set", subnet["id"], "--no-pool", "-o", "json").json["pool"] is None


def test_a_network_with_several_segments_is_made_shown_and_changed(plait) -> None:
    segments = ("--segment", "rack1/100", "--segment", "rack2")
    made = plait.ok("network", "create", "racks", *segments, "-o", "json").json
    assert (made["external"], made["vlan"], made["other_segments"]) == ("rack1", 100, ["rack2"])
    plait.ok("subnet", "create", "10.1.0.0/24", "--network", "racks", "--physical", "rack2")
    head, *rows = plait.ok("subnet", "list", "--network", "racks").out.splitlines()
    assert (head.split()[-1], [row.split()[-1] for row in rows]) == ("PHYSICAL", ["rack2"])
    plait.replaces("network", "set", "racks", "--segment", "rack2", "--segment", "rack3/7")
    assert plait.ok("network", "list").out.splitlines()[0].endswith("EXTERNAL  OTHER SEGMENTS")
    changed = plait.ok("network", "show", "racks", "-o", "json").json
    assert (changed["external"], changed["vlan"], changed["other_segments"]) == ("rack2", None, ["rack3/7"])
    both = plait("network", "create", "more", "--segment", "rack4", "--vlan", "7")
    assert "--segment replaces --physical and --vlan: leave these out" in both.err


def test_a_router_is_shown_with_its_title_and_those_of_its_networks(plait) -> None:
    assert "title" not in plait.ok("router", "show", "edge").out.lower()
    titles = {"router set edge": "Border", "network set web": "Web tier", "network set ext": "Public"}
    for command, title in titles.items():
        plait.ok(*command.split(), "--title", title)
    plait.ok("router", "set-gateway", "edge", "ext")
    shown = plait.ok("router", "show", "edge").out
    assert [title for title in titles.values() if title not in shown] == []


def test_a_routers_gateway_is_set_shown_and_unset(plait) -> None:
    plait.ok("router", "unset-gateway", "edge")
    assert "GATEWAY" not in plait.ok("router", "list").out
    options = ["--no-snat", "--v6", "nat66", "--via-host", "h1", "-o", "json"]
    made = plait.ok("router", "set-gateway", "edge", "ext", *options).json["gateway"]
    assert (made["network"], made["snat"], made["v6"], made["hosts"], made["addresses"]) == (
        "ext",
        False,
        "nat66",
        ["h1"],
        ["203.0.113.10"],
    )
    assert plait.ok("router", "show", "edge", "-o", "json").json["gateway"] == made
    shown = plait.ok("router", "show", "edge").out
    assert (
        "gateway\nNETWORK  SNAT  V6     V6 LOCAL  HOSTS  ADDRESSES\n"
        "ext      no    nat66  nat66     h1     203.0.113.10\n" in shown
    )
    assert "gateway hosts\nHOST  ROLE         PROBLEM\nh1    unavailable  host down\n" in shown
    assert plait.ok("router", "list").out.splitlines()[1].split()[-1] == "ext"
    assert plait.ok("router", "unset-gateway", "edge").out == "edge\n"
    assert "gateway" not in plait.ok("router", "show", "edge").out


def test_a_floating_address_is_taken_assigned_released_and_given_back(plait) -> None:
    made = plait.ok("floating", "create", "--network", "ext", "--name", "f", "--port", "a", "-o", "json").json
    assert (made["address"], made["network"], made["port"], made["inside"]) == (
        "203.0.113.10",
        "ext",
        "a",
        "10.0.0.2",
    )
    assert plait.ok("floating", "release", "f", "-o", "json").json["port"] is None
    assert plait.ok("floating", "assign", "203.0.113.10", "b", "-o", "json").json["port"] == "b"
    head, row = plait.ok("floating", "list").out.splitlines()
    assert head.split() == ["ADDRESS", "NETWORK", "PORT", "INSIDE", "NAME", "ID"]
    assert row.split()[:5] == ["203.0.113.10", "ext", "b", "10.0.0.3", "f"]
    assert plait.ok("port", "delete", "b").out == "port b deleted\n"
    assert plait.ok("floating", "show", "f", "-o", "json").json["port"] is None
    assert plait.ok("floating", "delete", "f").out == "floating IP 203.0.113.10 deleted\n"
    assert plait.ok("audit").out == "nothing is leaked, missing or duplicated\n"


def test_a_port_says_what_leads_to_it(plait) -> None:
    plait.ok("floating", "create", "--network", "ext", "--port", "a")
    plait.ok("publish", "a", "80", "--network", "ext")
    shown = plait.ok("port", "show", "a", "-o", "json").json
    assert (shown["floating"], shown["published"]) == (["203.0.113.10"], ["80/tcp"])
    shown = plait.ok("port", "show", "b", "-o", "json").json
    assert (shown["floating"], shown["published"]) == ([], [])


def test_status_counts_what_leads_in(plait) -> None:
    assert plait("status").out.endswith("0 of 0 ports up\n")
    plait.ok("floating", "create", "--network", "ext")
    plait.ok("floating", "create", "--network", "ext")
    plait.ok("publish", "a", "80", "--network", "ext")
    assert plait("status").out.endswith("ports up, 2 floating IPs, 1 published port\n")
    answer = plait("status", "-o", "json").json
    assert (answer["floating"], answer["published"]) == (2, 1)


def test_a_port_is_published_and_taken_back(plait) -> None:
    made = plait.ok("publish", "a", "8080:80/tcp", "--network", "ext", "-o", "json").json
    assert (made["published"], made["leads_to"], made["target_port"], made["host"], made["inside"]) == (
        "8080/tcp",
        "port a",
        80,
        "all",
        ["10.0.0.2", "fd00::2"],
    )
    plait.ok("service", "create", "s", "--network", "web", "--port", "443")
    plait.ok("publish", "443", "--service", "s", "--network", "ext", "--host", "h1", "--name", "tls")
    rows = plait.ok("published", "list", "-o", "json").json
    assert [(row["published"], row["leads_to"], row["host"]) for row in rows] == [
        ("443/tcp", "service s", "h1"),
        ("8080/tcp", "port a", "all"),
    ]
    assert plait.ok("published", "show", "443/tcp", "-o", "json").json == rows[0]
    out = plait.ok("unpublish", "tls", "8080/tcp").out
    assert out == "published port 443/tcp deleted\npublished port 8080/tcp deleted\n"
    assert plait.ok("published", "list", "-o", "json").json == []


def test_limits_are_set_shown_and_taken_away(plait) -> None:
    set_ = plait.ok("qos", "set", "port", "a", "--ingress", "10mbit/2mbit", "--dscp", "ef", "-o", "json").json
    assert (set_["ingress"], set_["ingress_burst"], set_["egress"], set_["dscp"]) == (
        "10mbit",
        "2mbit",
        None,
        46,
    )
    assert (
        plait.ok("qos", "set", "port", "a", "--egress", "1.5gbit", "-o", "json").json["egress"] == "1500mbit"
    )
    assert plait.ok("port", "show", "a", "-o", "json").json["qos"] == {
        "ingress_kbit_s": 10_000,
        "ingress_burst_kbit": 2_000,
        "egress_kbit_s": 1_500_000,
        "dscp": 46,
    }
    left = plait.ok("qos", "unset", "port", "a", "--ingress", "--dscp", "-o", "json").json
    assert (left["ingress"], left["egress"], left["dscp"]) == (None, "1500mbit", None)
    plait.ok("qos", "unset", "port", "a")
    assert plait.ok("qos", "show", "port", "a", "-o", "json").json["egress"] is None
    plait.ok("qos", "set", "network", "web", "--egress", "1mbit")
    assert plait.ok("network", "show", "web", "-o", "json").json["qos"] == {"egress_kbit_s": 1_000}
    plait.ok("floating", "create", "--network", "ext")
    plait.ok("qos", "set", "floating", "203.0.113.10", "--ingress", "1mbit")
    shown = plait.ok("floating", "show", "203.0.113.10", "-o", "json").json
    assert shown["qos"] == {"ingress_kbit_s": 1_000}
    plait.ok("router", "create", "limited")
    plait.ok("qos", "set", "router", "limited", "--dscp", "af11")
    assert plait.ok("router", "show", "limited", "-o", "json").json["qos"] == {"dscp": 10}


@pytest.mark.parametrize(
    ("command", "says"),
    [
        ("network create x --external a/b", "physical network 'a/b' is not a name"),
        ("service create s --network ext --port 80", "network 'ext' is external, so it can't have a service"),
        (
            "subnet create 10.9.0.0/24 --network web --pool 10.9.0.1",
            "write it like 203.0.113.10-203.0.113.99",
        ),
        ("subnet create 10.9.0.0/24 --network web --pool 10.9.0.1-10.9.1.1", "lies outside 10.9.0.0/24"),
        ("router set-gateway nope ext", "there is no router 'nope'"),
        (
            "network delete ext --force",
            "network 'ext' is the gateway network of 1 router (edge): run 'plait router unset-",
        ),
        ("floating create --network web", "network 'web' is not external: name one that is"),
        ("floating create --network ext --address 203.0.113.1", "is the gateway of 203.0.113.0/24"),
        ("floating create --network ext --v6", "network 'ext' has no IPv6 subnet"),
        ("floating create --network ext --port nope", "there is no port 'nope'"),
        ("floating assign 203.0.113.99 a", "there is no floating IP '203.0.113.99'"),
        (
            "floating release nope",
            "there is no floating IP 'nope' in project 'default': 'plait floating",
        ),
        ("publish a 80 --network ext --listen localhost", "'localhost' is not an address to listen on"),
        ("publish a 80/sctp --network ext", "port '80/sctp' can't be read: write it like 8080:80/tcp"),
        ("publish a 80 --network web", "network 'web' is not external"),
        ("publish a 80 --network ext --host h9", "host 'h9' is not known: known hosts are h1"),
        ("unpublish nope", "there is no published port 'nope' in project 'default': 'plait published list'"),
        ("qos set port a --ingress 10", "rate '10' can't be read: write it like 500kbit, 10mbit or 1.5gbit"),
        ("qos set port a --dscp best", "DSCP 'best' is not valid: choose 0 to 63, or a name like ef"),
    ],
)
def test_bad_outside_command_is_refused_in_one_line(refused, command: str, says: str) -> None:
    refused(*command.split(), says=says)


@pytest.mark.parametrize(
    ("command", "says"),
    [
        ("floating create", "Missing option '--network'"),
        ("floating create --network ext --inside 10.0.0.2", "--inside belongs to a --port"),
        ("publish a --network ext", "name a PORT and a NUMBER"),
        ("publish a 80 --service s --network ext", "--service and a NUMBER"),
        ("subnet set web4 --pool 10.0.0.1-10.0.0.2 --no-pool", "--pool and --no-pool exclude each other"),
        ("qos set port a", "nothing to set: give --ingress, --egress or --dscp"),
        ("qos set host h1 --egress 1mbit", "'host' is not one of 'port', 'network', 'floating', 'router'"),
        ("router set-gateway edge ext --v6 tunnel", "'tunnel' is not one of 'routed', 'nat66'"),
    ],
)
def test_a_wrong_call_is_refused_in_one_line(refused, command: str, says: str) -> None:
    refused(*command.split(), code=2, says=says)


def test_a_range_is_published_and_taken_back(plait, refused) -> None:
    made = plait.ok("publish", "a", "8000-8019:9000-9019/udp", "--network", "ext", "-o", "json").json
    assert [(row["published"], row["target_port"]) for row in made] == [
        (f"{8000 + step}/udp", 9000 + step) for step in range(20)
    ]
    plait.ok("unpublish", "8001-8018/udp")
    left = plait.ok("published", "list", "-o", "json").json
    assert [row["published"] for row in left] == ["8000/udp", "8019/udp"]
    assert plait.ok("publish", "a", "8001-8002", "--network", "ext").out.count("port a") == 2
    refused("publish", "a", "1-2", "--network", "ext", "--name", "n", says="1-2 are 2 ports")
    refused("unpublish", "8000-8001/udp", says="there is no published port '8001/udp'")
    assert len(plait.ok("published", "list", "-o", "json").json) == 4
    assert plait.ok("audit").out == "nothing is leaked, missing or duplicated\n"


def test_a_bare_number_unpublishes_a_tcp_port_unless_it_is_a_name(plait, refused) -> None:
    for arguments in (("80",), ("53/udp",), ("81", "--name", "80")):
        plait.ok("publish", "a", *arguments, "--network", "ext")
    for left in (["53/udp", "80/tcp"], ["53/udp"]):
        plait.ok("unpublish", "80")
        assert [row["published"] for row in plait.ok("published", "list", "-o", "json").json] == left
    refused("unpublish", "53", says="there is no published port '53'")


def test_a_closed_port_without_a_container_blames_no_labels(plait) -> None:
    plait.ok("group", "create", "plait-closed")
    plait.ok("port", "set", "a", "--group", "plait-closed")
    assert (
        plait.ok("port", "show", "a", "-o", "json").json["reason"]
        == "closed, because it has no security group"
    )


def test_ports_share_a_floating_address_at_gateway_hosts(plait, refused) -> None:
    plait.ok("router", "unset-gateway", "edge")
    plait.ok("router", "set-gateway", "edge", "ext", "--via-host", "h1")
    made = plait.ok("floating", "create", "--network", "ext", "--name", "f", "-o", "json").json
    address = made["address"]
    for port, number in (("a", "80"), ("b", "81:80")):
        plait.ok("publish", port, number, "--address", address)
    rows = plait.ok("published", "list", "-o", "json").json
    assert [(row["published"], row["address"], row["host"], row["leads_to"]) for row in rows] == [
        ("80/tcp", address, None, "port a"),
        ("81/tcp", address, None, "port b"),
    ]
    plait.ok("publish", "b", "80", "--network", "ext")  # the same number of the hosts' own addresses
    assert plait.ok("audit").out == "nothing is leaked, missing or duplicated\n"
    for command, says in (
        (f"publish b 80 --address {address}", f"80/tcp of network 'ext' is published at {address} already"),
        ("floating assign f a", f"floating IP {address} has 2 published ports (80/tcp, 81/tcp)"),
        ("floating delete f", f"floating IP {address} has 2 published ports (80/tcp, 81/tcp)"),
    ):
        refused(*command.split(), says=says)
    plait.ok("unpublish", *(row["id"] for row in rows))
    assert plait.ok("floating", "assign", "f", "a", "-o", "json").json["port"] == "a"
    assert plait.ok("audit").out == "nothing is leaked, missing or duplicated\n"


@pytest.mark.ci
def test_a_floating_ip_of_a_subnet_with_two_routers_stays_at_its_router_or_takes_the_gateway(plait) -> None:
    """Each router is the gateway of one common subnet, so that the order of their ids can't help."""
    plait.ok("subnet", "set", plait.ok("subnet", "list", "--network", "ext", "-q").out.strip(), "--no-pool")
    for number, router in enumerate(("one", "two")):
        plait.ok("router", "create", router)
        plait.ok("router", "set-gateway", router, "ext", "--via-host", "h1")
        for place, name in enumerate((f"common-{router}", f"own-{router}"), 1):
            plait.ok("network", "create", name)
            plait.ok("subnet", "create", f"10.{place}.{number}.0/24", "--network", name, "--name", name)
            plait.ok("router", "interface", "add", router, "--network", name)
            plait.ok("port", "create", name, "--network", name)
    plait.ok("router", "interface", "add", "two", "common-one", "--address", "10.1.0.9")
    plait.ok("router", "interface", "add", "one", "common-two", "--address", "10.1.1.9")
    plait.ok("floating", "create", "--network", "ext", "--name", "f")
    for router, other in (("one", "two"), ("two", "one")):
        for number, port in enumerate((f"common-{router}", f"own-{router}", f"common-{other}"), 80):
            plait.ok("publish", port, str(number), "--address", "f")
        plait.ok("unpublish", "80-82/tcp")


def test_a_port_is_refused_that_a_floating_address_can_not_lead_to(plait, refused) -> None:
    made = plait.ok("floating", "create", "--network", "ext", "--name", "f", "-o", "json").json
    address = made["address"]
    for command, says in (
        ("publish a 80", "name the external network (--network), or a floating IP there (--address)"),
        (f"publish a 80 --address {address}", "router 'edge' has no gateway hosts, which would have"),
        (f"publish a 80 --address {address} --host h1", "is not tied to one host: leave out --host"),
        (f"publish a 80 --address {address} --inside fd00::2", "are of two families: choose IPv4 for both"),
        (f"publish a 80 --address {address} --network web", "network 'web' is not external"),
    ):
        refused(*command.split(), code=2 if command == "publish a 80" else 1, says=says)
    plait.ok("floating", "assign", "f", "b")
    refused("publish", "a", "80", "--address", "f", says="is assigned to port 'b'")


def test_the_external_networks_of_other_projects_are_listed_and_shown(plait) -> None:
    plait.ok("-p", "infra", "network", "create", "office", "--physical", "lan", "--subnet", "192.0.2.0/24")
    plait.ok("-p", "infra", "network", "create", "private")
    table = plait.ok("network", "list").out
    assert table.split()[-2:] == ["infra/office", "192.0.2.0/24"]
    assert "private" not in table
    assert plait.ok("network", "list", "-q").out == "ext\nweb\n"
    assert plait.ok("network", "list", "--external", "-q").out == "ext\ninfra/office\n"
    assert plait.ok("network", "show", "infra/office", "-o", "json").json["subnets"] == ["192.0.2.0/24"]
    assert plait("network", "show", "infra/private").code == 1
    plait.ok("router", "create", "r")
    for line in ("floating create --network office", "router set-gateway r office"):
        assert "infra/office" in plait(*line.split()).err
