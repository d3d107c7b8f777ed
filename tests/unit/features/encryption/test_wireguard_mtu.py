"""The mesh's MTU leaves room for IPv6 outside, unless endpoints need that room for their own IPv6."""

import pytest

from plait.net.devices.wireguard import mtu_bytes_within


@pytest.mark.parametrize(
    ("path_bytes", "is_ipv4", "is_kernel", "expected"),
    [
        (1500, True, True, 1420),
        (1410, False, True, 1330),
        (1400, True, True, 1330),
        (1390, True, True, 1330),
        (1389, True, True, 1309),
        (1400, False, True, 1320),
        (1404, True, False, 1330),
        (1403, True, False, 1323),
    ],
)
def test_the_mtu_of_the_device(path_bytes: int, is_ipv4: bool, is_kernel: bool, expected: int) -> None:
    assert mtu_bytes_within(path_bytes, is_ipv4=is_ipv4, is_kernel=is_kernel) == expected
