"""The paths between hosts of the shapes that providers have."""

from msgspec.structs import replace
from tests.unit.features.encryption.test_peers import host

from plait.features.encryption.paths import better, endpoints, guides, relays, tells_of_nat

CLOUD = replace(host(1), endpoints=("203.0.113.11:7952", "172.30.0.11:7952"))
BESIDE = replace(host(2), endpoints=("172.30.0.12:7952",))
DUAL = replace(host(3), endpoints=("10.0.0.3:7952", "198.51.100.3:7952", "[2001:db8:3::1]:7952"))
ONLY_V6 = replace(host(4), endpoints=("[2001:db8:4::1]:7952",))
HOME = replace(host(5, seen_at="192.0.2.3:7"), endpoints=("192.168.1.2:7952", "[2001:db8:5::1]:7952"))
ALL = CLOUD, BESIDE, DUAL, ONLY_V6, HOME


def by_v6(addresses: tuple[str, ...]) -> list[str]:
    return [each for each in addresses if ":" in each]


def test_a_private_address_of_another_site_is_tried_last() -> None:
    assert endpoints(CLOUD, DUAL)[-1] == "10.0.0.3:7952"
    assert endpoints(ONLY_V6, HOME, by_v6) == ("[2001:db8:5::1]:7952",)


def test_private_is_better_than_public_and_public_than_a_relay() -> None:
    public, private = direct = endpoints(BESIDE, CLOUD)
    assert better("198.51.100.3:51822", direct) == [private, public]
    assert (better(public, direct), better(private, direct)) == ([private], [])


def test_a_relay_has_the_ip_versions_of_both_hosts() -> None:
    assert relays(ONLY_V6, CLOUD, ALL, by_v6) == [DUAL]
    for name in "abcdef":
        with_private_nic = replace(ONLY_V6, name=name, endpoints=(*ONLY_V6.endpoints, "10.0.0.4:7952"))
        assert relays(BESIDE, with_private_nic, ALL, lambda all: [at for at in all if "." in at])[0] == DUAL


def test_only_hosts_that_can_not_dial_each_other_get_a_relay() -> None:
    assert relays(HOME, CLOUD, ALL) == relays(CLOUD, HOME, ALL) == relays(CLOUD, DUAL, ALL) == []
    assert set(relays(HOME, BESIDE, ALL)) == {CLOUD, DUAL}


def test_a_private_path_and_one_by_ipv6_tell_nothing_of_a_nat() -> None:
    assert set(guides(HOME, ALL)) == {CLOUD, DUAL}
    assert not tells_of_nat(BESIDE, CLOUD, "172.30.0.12:7952")
    assert not tells_of_nat(HOME, DUAL, "[2001:db8:5::1]:7952")
    assert tells_of_nat(BESIDE, DUAL, "203.0.113.12:7952")
