"""Commands take values as people type them, and refuse what would do something else than it seems."""

from collections.abc import Callable

import pytest
from tests.unit.cli.conftest import Cli

from .made_once import made_once


@pytest.fixture(autouse=True)
@made_once
def things(plait: Cli) -> None:
    plait.ok("network", "create", "web", "--subnet", "10.0.0.0/24", "--subnet", "fd00::/64")
    plait.ok("group", "create", "servers")
    plait.ok("port", "create", "web-a", "--network", "web")


def test_a_rule_is_written_as_nft_writes_it(plait: Cli) -> None:
    rule = plait.ok("rule", "add", "servers", "--protocol", "TCP", "--port", "80-90", "-o", "JSON").json
    assert (rule["protocol"], rule["ports"]) == ("tcp", "80-90")
    ping = plait.ok(
        "rule", "add", "servers", "--protocol", "icmpv6", "--icmp-type", "echo-request", "-o", "json"
    ).json
    assert (ping["protocol"], ping["family"], ping["icmp_type"]) == ("icmp", 6, 128)
    of_prefix = ("rule", "add", "servers", "--protocol", "icmp", "--icmp-type", "echo-request", "--cidr")
    assert plait.ok(*of_prefix, "10.0.0.0/8", "-o", "json").json["icmp_type"] == 8
    for name, family, number, v6_number in (
        ("echo-request", None, 8, 128),
        ("packet-too-big", 6, 2, None),
        ("timestamp-request", 4, 13, None),
    ):
        options = ("--protocol", "icmp", "--icmp-type", name)
        rule = plait.ok("rule", "add", "servers", *options, "-o", "json").json
        assert (rule["family"], rule["icmp_type"], rule["icmpv6_type"]) == (family, number, v6_number)
    assert "type 8, IPv6 128" in plait.ok("rule", "list", "servers").out


def test_a_port_takes_a_mac_and_an_address_as_other_tools_print_them(plait: Cli) -> None:
    port = plait.ok(
        *("port", "create", "a", "--network", "web", "-o", "json"),
        *("--mac", "02ab.cdef.0003", "--address", "10.0.0.10/24"),
    ).json
    assert (port["mac"], port["addresses"]) == ("02:ab:cd:ef:00:03", ["10.0.0.10"])


def test_times_and_rates_have_units(plait: Cli) -> None:
    plait.ok("port", "create", "a", "--network", "web")
    limits = plait.ok("qos", "set", "port", "a", "--egress", "100 mbit", "-o", "json").json
    assert limits["egress"] == "100mbit"
    subnet = ("subnet", "create", "10.1.0.0/24", "--network", "web")
    assert plait.ok(*subnet, "--lease", "1h", "-o", "json").json["lease_s"] == 3600


@pytest.mark.parametrize(
    ("command", "code", "says"),
    [
        ("network create n --subnet 10.7.7.7", 1, "did you mean 10.7.7.0/24?"),
        ("network create n --subnet fe80::/64", 1, "prefix fe80::/64 is link-local"),
        (
            "rule add servers --protocol icmp --icmp-type parameter-problem --icmp-code 1",
            1,
            "code 1 differs between IPv4 and IPv6: choose family 4 or 6",
        ),
        ("rule add servers --protocol icmpv6 --family 4", 2, "this ICMP is of IPv6"),
        ("rule add servers --protocol tcpp", 2, "protocol 'tcpp' is unknown: choose tcp, udp"),
        ("service create s --network web --port 80 --health http://x/y", 1, "write http:/y"),
        ("port create Web-A --network web", 1, "port name 'Web-A' is taken by port 'web-a'"),
        ("port list --host nohost", 1, "host 'nohost' is not known"),
        ("-p nosuch port list", 1, "there is nothing in project 'nosuch'"),
    ],
)
def test_a_slip_is_refused(refused: Callable[..., None], command: str, code: int, says: str) -> None:
    refused(*command.split(), code=code, says=says)


def test_a_router_comes_to_all_subnets_of_a_network_or_to_none(
    plait: Cli, refused: Callable[..., None]
) -> None:
    plait.ok("router", "create", "edge")
    four, six = (each["id"] for each in plait.ok("subnet", "list", "-o", "json").json)
    plait.ok("router", "interface", "add", "edge", six)
    refused("router", "interface", "add", "edge", "--network", "web", says="already, at")
    plait.ok("router", "interface", "add", "edge", four)
