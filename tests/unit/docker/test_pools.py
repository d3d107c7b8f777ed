"""Ids of Docker's pools follow from what stands, so both calls come to the same one."""

import random

import pytest

from plait.docker.driver import networks
from plait.frontends.engines.provisioning import choose_prefix
from plait.model import checks
from plait.model.checks import Invalid
from plait.net.devices.links import Reached


def test_the_id_is_the_prefix_counted_among_equal_ones() -> None:
    taken: set[str] = set()
    for expected in ("10.0.0.0/24", "10.0.0.0/24#2", "10.0.0.0/24#3"):
        id = networks.id_of("10.0.0.0/24", taken)
        assert id == expected
        assert networks.prefix_of(id) == "10.0.0.0/24"
        taken.add(id)
    taken.remove("10.0.0.0/24#2")
    assert networks.id_of("10.0.0.0/24", taken) == "10.0.0.0/24#2"
    assert networks.id_of("10.0.1.0/24", taken) == "10.0.1.0/24"


@pytest.mark.parametrize(("version", "length"), [(4, 24), (6, 64)])
@pytest.mark.ci
def test_a_chosen_prefix_is_another_one_every_time(version: int, length: int) -> None:
    chance = random.Random(1)
    taken: set[str] = set()
    for _ in range(200):
        prefix = choose_prefix(version, taken, [], chance)
        assert prefix not in taken
        assert (checks.prefix(prefix).version, checks.prefix(prefix).prefixlen) == (version, length)
        assert checks.prefix(prefix).is_private
        taken.add(prefix)


@pytest.mark.parametrize(("version", "length"), [(4, 12), (4, 20), (4, 30), (6, 56), (6, 112)])
def test_a_chosen_prefix_has_the_length_that_was_asked_for(version: int, length: int) -> None:
    chance, taken = random.Random(1), set[str]()
    for _ in range(8):
        prefix = checks.prefix(choose_prefix(version, taken, [], chance, length=length))
        assert (prefix.prefixlen, prefix.is_private) == (length, True)
        assert not any(prefix.overlaps(checks.prefix(other)) for other in taken)
        taken.add(str(prefix))


@pytest.mark.parametrize(("version", "length"), [(4, 0), (4, 8), (4, 33), (6, 47), (6, 999)])
def test_an_impossible_length_is_refused_with_the_possible_ones(version: int, length: int) -> None:
    with pytest.raises(Invalid, match=f"length {length} can be chosen: choose a length from"):
        choose_prefix(version, set(), [], random.Random(1), length=length)


LAN = Reached("10.0.0.0/8", "eth0", is_on_link=True)
VPN = [Reached(prefix, "tun0", is_on_link=False) for prefix in ("0.0.0.0/1", "128.0.0.0/1")]


@pytest.mark.parametrize(
    ("reached", "expected"),
    [
        ([], "10.128.0.0/9"),
        ([LAN], "172.24.0.0/13"),
        ([LAN, Reached("172.16.0.0/12", "eth0", is_on_link=False)], "192.168.128.0/17"),
        (VPN, "10.128.0.0/9"),
        ([LAN, *VPN], "172.24.0.0/13"),
        ([Reached("fe80::/64", "eth0", is_on_link=True)], "10.128.0.0/9"),
    ],
)
def test_a_prefix_is_chosen_outside_of_what_the_host_reaches(reached: list[Reached], expected: str) -> None:
    prefix = choose_prefix(4, set(), reached, random.Random(1))
    assert checks.prefix(prefix).subnet_of(checks.prefix(expected))


def test_a_range_with_the_address_of_any_host_comes_last() -> None:
    """Google's default VPC has a subnet of 10.128.0.0/9 in each region, behind the default route."""
    of_hosts = ["10.128.0.2", "2001:db8::1"]
    assert choose_prefix(4, set(), [], random.Random(1), of_hosts).startswith("172.")
    assert (
        choose_prefix(4, set(), [], random.Random(1), [*of_hosts, "172.31.0.2", "192.168.178.2"])[:3] == "10."
    )


def test_the_last_free_prefix_is_found_and_then_the_refusal_names_the_host_s_ways() -> None:
    reached = [LAN, Reached("172.16.0.0/12", "eth1", is_on_link=True)]
    taken = {f"192.168.{number}.0/24" for number in range(128, 255)}
    assert choose_prefix(4, taken, reached, random.Random(1)) == "192.168.255.0/24"
    with pytest.raises(Invalid, match=r"172\.16\.0\.0/12 by eth1: choose one with --subnet"):
        choose_prefix(4, taken | {"192.168.255.0/24"}, reached, random.Random(1))
