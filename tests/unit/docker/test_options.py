"""Options and labels of Docker's users."""

import re

import pytest

from plait.frontends.engines import labels, options
from plait.intent.external.publishing import PortNumber
from plait.model.checks import Invalid
from plait.model.entities import Transport
from plait.model.security.policy import Protocol
from plait.model.services import Check, HealthCheck, ServicePort

BRIDGE = "com.docker.network.bridge."
MTU = "com.docker.network.driver.mtu"


def test_options_say_what_a_network_is_to_be() -> None:
    requested = options.read(
        {
            "plait.network": "web",
            "plait.project": "blue",
            "plait.vni": "77",
            "com.docker.network.driver.mtu": "1400",
            "plait.transport": "geneve",
            "plait.external": "admin/out",
            "plait.groups": "clients, servers",
            "plait.group": "monitored",
            "plait.egress": "10mbit/1mbit",
        }
    )
    assert (requested.network, requested.project) == ("web", "blue")
    assert (requested.vni, requested.mtu_bytes) == (77, 1400)
    assert (requested.transport, requested.external) == (Transport.GENEVE, "admin/out")
    assert requested.groups == ("clients", "servers", "monitored")
    assert requested.limits.egress == (10_000, 1000)


@pytest.mark.parametrize(
    ("given", "says"),
    [
        ({"plait.netwrk": "web"}, "unknown network option 'plait.netwrk': did you mean plait.network?"),
        ({"plait.internal": "true"}, "unknown network option 'plait.internal': there are "),
        ({f"{BRIDGE}enable_ic": "false"}, f"unknown network option '{BRIDGE}enable_ic': did you mean"),
        (
            {"com.docker.network.driver.mtu": "1400", "plait.mtu": "1300"},
            "option plait.mtu=1300 contradicts another one with 1400",
        ),
        ({MTU: "-1"}, f"option {MTU}=-1: write a number"),
        ({MTU: "70000"}, f"option {MTU}=70000: MTU 70000 is out of range"),
        ({"parent": "eth0"}, "unknown network option 'parent': there are plait.network, "),
        ({"plait.network": "a b"}, "option plait.network=a b: network 'a b' is not a name"),
        ({"plait.vni": "many"}, "option plait.vni=many: write a number"),
        ({"plait.transport": "pigeon"}, "option plait.transport=pigeon: transport 'pigeon' is unknown"),
        ({"plait.external": "a/b/c"}, "option plait.external=a/b/c: network 'b/c' is not a name"),
        ({"plait.dscp": "99"}, "option plait.dscp=99: "),
        (
            {f"{BRIDGE}enable_icc": "false"},
            f"option {BRIDGE}enable_icc=false can't be followed: use '-o plait.g",
        ),
        ({f"{BRIDGE}enable_ip_masquerade": "0"}, f"option {BRIDGE}enable_ip_masquerade=0 can't be followed"),
        ({f"{BRIDGE}gateway_mode_ipv4": "isolated"}, f"option {BRIDGE}gateway_mode_ipv4=isolated can't be"),
        (
            {f"{BRIDGE}host_binding_ipv4": "me"},
            f"option {BRIDGE}host_binding_ipv4=me: 'me' is not an address",
        ),
    ],
)
def test_an_option_that_can_t_be_is_named(given: dict[str, str], says: str) -> None:
    with pytest.raises(Invalid, match="^" + re.escape(says)):
        options.read(given)


def test_options_of_docker_s_bridge_are_followed_or_passed_over() -> None:
    given = {
        f"{BRIDGE}name": "br-app",
        f"{BRIDGE}enable_icc": "True",
        f"{BRIDGE}host_binding_ipv4": "0.0.0.0",
        "com.docker.network.enable_ipv6": "false",
    }
    assert options.read(given) == options.read({})
    assert options.read({f"{BRIDGE}host_binding_ipv4": "127.0.0.1"}).listen == "127.0.0.1"


def test_an_mtu_of_0_is_the_default() -> None:
    assert options.read({MTU: "0"}) == options.read({"plait.mtu": "0"}) == options.read({})
    assert options.read({"plait.mtu": "1300", MTU: "0"}) == options.read({MTU: "0", "plait.mtu": "1300"})


def test_a_network_s_label_may_be_meant_to_filter() -> None:
    given = ("plait.groups", "plait.grups", "plait_group", "plait.external", "com.docker.compose.network")
    assert [label for label in given if options.may_filter(label)] == list(given[:3])


def test_labels_put_a_container_behind_a_service() -> None:
    settings = labels.read(
        {
            "maintainer": "somebody",
            "plait.service": "web:80:8080, 53/udp",
            "plait.health": "http:/healthz",
            "plait.group": "servers",
            "plait.publish": "8080:80",
        }
    )
    assert settings.service == "web"
    assert settings.ports == (ServicePort(Protocol.TCP, 80, 8080), ServicePort(Protocol.UDP, 53, 53))
    assert settings.health == HealthCheck(Check.HTTP, path="/healthz")
    assert settings.groups == ("servers",)
    assert settings.published == (PortNumber(8080, 80),)


def test_a_container_without_labels_requests_nothing() -> None:
    assert labels.read({"com.example": "x"}) == labels.ContainerSettings()


@pytest.mark.parametrize(
    ("label", "says"),
    [
        ({"plait.groups": ""}, "label plait.groups is empty"),
        ({"plait.group": " , "}, "label plait.group is empty"),
        ({"Plait.Groups": "servers"}, "did you mean plait.groups?"),
        ({"plait-group": "servers"}, "did you mean plait.group?"),
    ],
)
def test_a_filter_is_never_passed_over(label: dict[str, str], says: str) -> None:
    assert labels.may_filter(label)
    with pytest.raises(Invalid, match=re.escape(says)):
        labels.read_groups(label)


@pytest.mark.parametrize(
    "given",
    [
        {"plait.service": "web"},
        {"plait.service": "web:eighty"},
        {"plait.service": ":80"},
        {"plait.serivce": "web:80"},
        {"plait.health": "smoke"},
        {"plait.publish": "8080/icmp"},
    ],
)
def test_a_label_that_can_t_be_is_refused(given: dict[str, str]) -> None:
    with pytest.raises(Invalid):
        labels.read(given)


def test_labels_without_effect_are_named() -> None:
    assert list(labels.without_effect({"plait.health": "tcp", "Plait_Publish": "80", "plaited": "x"})) == [
        "plait.health has no effect without a service: add plait.service",
        "label 'Plait_Publish' has no effect: write plait.publish",
    ]
    assert list(labels.without_effect({"plait.health": "tcp", "plait.service": "web:80"})) == []


@pytest.mark.parametrize(
    ("text", "number"),
    [
        ("127.0.0.1:7071:80", PortNumber(7071, 80, listen=("127.0.0.1",))),
        ("[::1]:53/udp", PortNumber(53, 53, Protocol.UDP, listen=("::1",))),
        ("127.0.0.1:80, [::1]:80:80", PortNumber(80, 80, listen=("127.0.0.1", "::1"))),
    ],
)
def test_a_published_port_s_label_takes_an_address(text: str, number: PortNumber) -> None:
    assert labels.read({"plait.publish": text}).published == (number,)


@pytest.mark.parametrize(
    "text", [":7071:80", "[]:7071:80", "localhost:7071:80", "::1:7071:80", "127.0.0.1::80", "127.0.1:7071:80"]
)
def test_an_empty_or_wrong_address_in_a_label_publishes_nothing(text: str) -> None:
    with pytest.raises(Invalid, match=r"write it like 127\.0\.0\.1:8080:80"):
        labels.read({"plait.publish": text})
