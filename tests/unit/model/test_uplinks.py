"""The choice of gateway hosts and relays by the hosts' uplinks."""

import pytest
from msgspec.structs import replace

from plait.model.entities import LiveHost, Network
from plait.model.routing.uplinks import PROBES_GATEWAYS, by_preference, relays_of

WAN = Network(id="wan", name="wan", vni=900, physical="out", vlan=7)
_NEW = LiveHost(name="new", vtep="192.0.2.1", abilities=(PROBES_GATEWAYS,), uplinks=("out",))
HOSTS = {
    "works": {"answering_uplinks": ("out/7",)},
    "silent": {"answering_uplinks": ("out/8",)},
    "mute": {},
    "unmapped": {"uplinks": ()},
    "unattended": {"answering_uplinks": ("out/7",), "is_unattended": True},
    "unchecked": {"abilities": ()},
}


def hosts(names: str) -> list[LiveHost]:
    return [replace(_NEW, name=name, **HOSTS[name]) for name in names.split()]


@pytest.mark.parametrize(
    ("listed", "preferred"),
    [
        ("silent unattended works", "works unattended silent"),
        ("silent mute", "silent mute"),
        ("silent unchecked", "silent unchecked"),
        ("unchecked works", "unchecked works"),
    ],
)
def test_a_silent_gateway_host_yields_only_to_one_that_answers(listed: str, preferred: str) -> None:
    assert by_preference(hosts(listed), WAN) == hosts(preferred)


@pytest.mark.parametrize(
    ("host", "gateways", "relays"),
    [
        ("unmapped", "silent unmapped works", "works silent"),
        ("silent", "silent mute works", "works"),
        ("silent", "mute", ""),
        ("works", "unattended", ""),
        ("unchecked", "works", ""),
    ],
)
def test_only_hosts_with_a_better_uplink_relay(host: str, gateways: str, relays: str) -> None:
    assert relays_of(*hosts(host), hosts(gateways), WAN) == relays.split()
