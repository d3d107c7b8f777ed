"""Requests of podman by netavark, read and checked."""

from typing import Any

import msgspec
import pytest

from plait.frontends.attachment_spec import Veth
from plait.frontends.podman.netavark import PodmanContainer, PodmanNetwork, numbers_of, refuse_unfit, spec_of
from plait.model.checks import Invalid
from plait.model.security.policy import Protocol

NETWORK = {"name": "web", "id": "7acc", "driver": "plait", "options": None, "routes": None}


def asked(network: dict[str, Any] | None = None, **options: Any) -> PodmanContainer:
    """A container as netavark hands it over, with fields that are of no use here."""
    given = {
        "container_id": "4f3a",
        "container_name": "db",
        "port_mappings": options.pop("port_mappings", None),
        "network": NETWORK | (network or {}),
        "network_options": {"interface_name": "eth0", "aliases": None, "static_ips": None, **options},
    }
    return msgspec.convert(given, PodmanContainer)


def test_a_containers_options_become_an_attachment() -> None:
    container = asked(
        {"options": {"plait.network": "blue", "plait.project": "trade", "plait.groups": "shops"}},
        aliases=["4f3a", "data", "no domain"],
        static_ips=["10.0.0.5"],
        static_mac="02:00:00:00:00:05",
        options={"plait.group": "monitored", "plait.service": "shop:80"},
    )
    spec = spec_of(container, "/run/netns/c")
    port = spec.port
    assert (spec.project, port.network, port.groups) == ("trade", "blue", ("shops", "monitored"))
    assert (port.addresses, port.mac) == (("10.0.0.5",), "02:00:00:00:00:05")
    assert port.aliases == ("db", "4f3a", "data")
    assert (port.name or "").startswith("db-")
    assert spec.link == Veth(interface="eth0", namespace="/run/netns/c")
    assert container.settings.service == "shop"


def test_a_reload_names_a_static_address_twice() -> None:
    assert spec_of(asked(static_ips=["10.0.0.5", "10.0.0.5"]), "n").port.addresses == ("10.0.0.5",)


def test_a_network_is_called_as_in_podman_unless_an_option_says_otherwise() -> None:
    assert spec_of(asked(), "n").port.network == "web"
    assert msgspec.convert(NETWORK | {"options": {"mtu": "1400"}}, PodmanNetwork).requested.mtu_bytes == 1400


def test_a_range_of_ports_is_all_of_them() -> None:
    mapping = {"host_port": 8080, "container_port": 80, "host_ip": "", "protocol": "udp", "range": 3}
    numbers = numbers_of(asked(port_mappings=[mapping]))
    assert [(each.number, each.target) for each in numbers] == [(8080, 80), (8081, 81), (8082, 82)]
    assert {each.protocol for each in numbers} == {Protocol.UDP}


@pytest.mark.parametrize(
    ("network", "reason"),
    [
        ({"subnets": [{"subnet": "10.0.0.0/24", "lease_range": {"start_ip": "10.0.0.9"}}]}, "--ip-range"),
        ({"routes": [{"destination": "10.1.0.0/24", "gateway": "10.0.0.9"}]}, "plait subnet set"),
        ({"network_dns_servers": ["192.0.2.53"]}, "--dns can't be followed"),
        ({"labels": {"plait.groups": "servers"}}, "use '--opt plait.groups="),
        ({"network_interface": "br7"}, "--interface-name br7 is for bridges"),
    ],
)
def test_a_network_option_that_can_t_be_followed_is_refused(network: dict[str, Any], reason: str) -> None:
    with pytest.raises(Invalid, match=reason):
        refuse_unfit(msgspec.convert(NETWORK | network, PodmanNetwork))


@pytest.mark.parametrize(
    ("container", "reason"),
    [
        ({"network": {"options": {"mtu": "1400", "plait.mtu": "1300"}}}, "mtu and plait.mtu differ"),
        ({"options": {"plait.health": "tcp"}}, "no effect without a service"),
        ({"options": {"plait.grup": "x"}}, r"unknown option 'plait\.grup': did you mean plait\.group"),
        ({"options": {"groups": "x"}}, "unknown option 'groups'"),
        ({"network": {"options": {"plait.publish": "maybe"}}}, "choose yes or no"),
        ({"network": {"options": {"isolate": "true"}}}, "unknown network option 'isolate'"),
        (
            {"port_mappings": [{"host_port": 1, "container_port": 1, "host_ip": "here"}]},
            "not an address to listen",
        ),
        ({"port_mappings": [{"host_port": 1, "container_port": 1, "protocol": "sctp"}]}, "use tcp or udp"),
    ],
)
def test_a_container_option_that_can_t_be_followed_is_refused(container: dict[str, Any], reason: str) -> None:
    wanted = asked(**container)
    with pytest.raises(Invalid, match=reason):
        (spec_of(wanted, "n"), numbers_of(wanted))
