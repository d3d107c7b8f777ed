"""A network that can't carry IPv6 is named, with the cause of its MTU."""

import pytest

from plait.model.entities import LiveHost, Network
from plait.model.networks.ipv6_mtu import too_small_for_ipv6


@pytest.mark.parametrize(
    ("underlay_bytes", "settings", "expected"),
    [
        (1330, {}, ""),
        (1280, {}, "MTU of 1230, because the underlay of host 'h2' has 1280"),
        (1329, {"mtu_bytes": 1280}, "raise the underlay's MTU to 1330"),
        (1500, {"mtu_bytes": 1279}, "give it an MTU of 1280"),
        (1280, {"physical": "office"}, ""),
    ],
)
def test_ipv6_needs_1280_bytes(underlay_bytes: int, settings: dict, expected: str) -> None:
    hosts = [
        LiveHost(name="h1", vtep="192.0.2.1"),
        LiveHost(name="h2", vtep="192.0.2.2", underlay_mtu_bytes=underlay_bytes),
    ]
    found = ": ".join(too_small_for_ipv6(Network(id="six", name="six", vni=9, **settings), hosts) or ())
    assert expected in found
    assert bool(found) == bool(expected)
