"""DHCP options by the names that Neutron's users know from dnsmasq."""

import pytest

from plait.model.checks import Invalid
from plait.model.entities import DhcpOption
from plait_neutron.kinds.dhcp_options import dhcp_options, known_options


def of(name: str, value: str | None, version: int = 4) -> tuple[DhcpOption, ...]:
    return dhcp_options([{"opt_name": name, "opt_value": value, "ip_version": version}])


@pytest.mark.parametrize(
    ("name", "value", "code", "data"),
    [
        ("bootfile-name", "pxelinux.0", 67, b"pxelinux.0"),
        ("tftp-server", "10.0.0.9", 66, b"10.0.0.9"),
        ("server-ip-address", "10.0.0.9", 66, b"10.0.0.9"),
        ("ntp-server", "10.0.0.1,10.0.0.2", 42, bytes([10, 0, 0, 1, 10, 0, 0, 2])),
        ("option:ntp-server", "10.0.0.1", 42, bytes([10, 0, 0, 1])),
        ("option:T1", "2m", 58, bytes([0, 0, 0, 120])),
        ("lease-time", "infinite", 51, bytes([255] * 4)),
        ("224", '"300"', 224, b"300"),
        ("42", "10.0.0.1", 42, bytes([10, 0, 0, 1])),
        ("mtu", "1400", 26, b"\x05\x78"),
        ("domain-search", "a.example", 119, b"\1a\7example\0"),
        ("classless-static-route", "10.1.0.0/16,10.0.0.9", 121, bytes([16, 10, 1, 10, 0, 0, 9])),
        ("router", None, 3, b""),
        ("224", "0a:1b", 224, b"\x0a\x1b"),
        ("224", "300", 224, b"\x01\x2c"),
        ("224", "any text", 224, b"any text"),
    ],
)
def test_names_and_values_become_codes_and_bytes(name: str, value: str, code: int, data: bytes) -> None:
    assert of(name, value) == (DhcpOption(4, code, data.hex()),)


def test_options_of_dhcpv6_have_codes_of_their_own() -> None:
    assert of("dns-server", "[fd00::1]", 6) == (DhcpOption(6, 23, "fd" + 14 * "00" + "01"),)
    assert of("option6:dns-server", "[fd00::1]", 6) == of("option6:23", "fd00::1", 6) != ()
    assert of("bootfile-param", "a,bc", 6) == (DhcpOption(6, 60, "0001610002" + b"bc".hex()),)


def test_options_that_only_the_other_version_has_are_left_out() -> None:
    assert of("tftp-server", "10.0.0.9", 6) == of("server-ip-address", "10.0.0.9", 6) == ()
    assert of("bootfile-param", "a", 4) == ()


def test_a_next_server_may_be_another_one_than_the_tftp_server() -> None:
    both = [("server-ip-address", "10.0.0.9"), ("tftp-server", "boot.example")]
    options = dhcp_options({"opt_name": name, "opt_value": value, "ip_version": 4} for name, value in both)
    assert options == (DhcpOption(4, 66, b"boot.example".hex()), DhcpOption(4, 150, "0a000009"))


def test_a_client_id_is_left_out() -> None:
    assert of("client-id", "01:02") == ()


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("no-such-option", "1", "'no-such-option' is unknown"),
        ("tag:efi,67", "a", "'tag:efi,67' has an unknown tag: choose tag:ipxe"),
        ("53", "1", "53 belongs to the protocol itself"),
        ("netmask", "fd00::", "1 has 16 bytes"),
        ("lease-time", "long", "write it like 600 or 12h"),
        ("mtu", "much", "mtu can't be 'much'"),
        ("mtu", "70000", "mtu can't be '70000'"),
        ("ntp-server", "a clock", "'a clock' is not an IPv4 or IPv6 address"),
        ("classless-static-route", "10.1.0.0/16", "write it like 10.1.0.0/16,10.0.0.9"),
    ],
)
def test_unfit_options_are_refused_with_the_reason(name: str, value: str, reason: str) -> None:
    with pytest.raises(Invalid, match=reason):
        of(name, value)


def test_unfit_options_from_before_plait_are_left_out() -> None:
    old = [("no-such-option", "1"), ("mtu", "much"), ("mtu", "1400")]
    options = known_options({"opt_name": name, "opt_value": value, "ip_version": 4} for name, value in old)
    assert options == of("mtu", "1400")
