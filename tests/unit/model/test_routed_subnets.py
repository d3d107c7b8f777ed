"""The choice of the subnets that a host routes."""

from ipaddress import ip_network

import pytest

from plait.model.view.records import RoutedSubnet
from plait.model.view.routed_subnets import choose, claim_of


def subnet(id: str, prefix: str) -> RoutedSubnet:
    return RoutedSubnet(id, id, prefix, str(ip_network(prefix)[1]), "uplink", None)


@pytest.mark.parametrize(
    ("prefix", "reached", "is_taken_up", "is_kept"),
    [
        ("10.1.0.0/24", "10.2.0.0/24", True, True),
        ("10.1.0.0/24", "0.0.0.0/1", True, True),
        ("fd00:1::/64", "8000::/1", True, True),
        ("10.1.0.0/24", "10.0.0.0/8", False, True),
        ("10.1.0.0/24", "10.1.0.0/24", False, False),
        ("10.1.0.0/24", "10.1.0.9", False, False),
        ("11.0.0.0/24", "10.2.0.0/24", False, False),
        ("198.18.0.0/15", "10.2.0.0/24", False, False),
    ],
)
def test_a_route_takes_no_address_that_the_host_needs(
    prefix: str, reached: str, is_taken_up: bool, is_kept: bool
) -> None:
    wanted = [subnet("a", prefix)]
    assert bool(choose(wanted, [reached], claims=())) == is_taken_up
    assert bool(choose(wanted, [reached], claims=[claim_of(wanted[0])])) == is_kept


def test_of_overlapping_tenants_the_routed_one_stays_routed() -> None:
    both = [subnet("a", "10.1.0.0/16"), subnet("b", "10.1.2.0/24")]
    for each in both:
        assert choose(both, (), claims=[claim_of(each)]) == [each]


def test_a_claim_without_a_port_keeps_only_overlapping_subnets_translated() -> None:
    idle, rival, apart = subnet("c", "10.1.0.0/16"), subnet("a", "10.1.2.0/24"), subnet("b", "10.2.0.0/24")
    assert choose([rival, apart], (), claims=[claim_of(idle)]) == [apart]
