"""The ports of Docker's gateway bridge that are bound, open or held."""

import pytest

from plait.controller.docker import gateway_rules as rules
from plait.controller.docker.gateway_rules import Plan, plan
from plait.net.bridge_ports import Addresses, Link

ONE, TWO = Addresses("02:42:ac:12:00:02", "172.18.0.2"), Addresses("02:42:ac:12:00:03", "172.18.0.3")
DEVICE = Link("device", 1, namespace=0, group=rules.AUTOMATIC)
PORT, OTHER = Link("port", 2, namespace=0), Link("other", 3, namespace=1)
BOUND = PORT._replace(alias=rules.alias_for(ONE))


def test_only_the_port_of_an_automatic_gateway_is_bound() -> None:
    assert plan([PORT, OTHER], [DEVICE], {PORT: ONE, OTHER: TWO}) == Plan({2: ONE}, {3: TWO}, False)


def test_unknown_ports_are_held_at_each_step_of_a_start() -> None:
    held = Plan({}, {}, True)
    assert plan([], [DEVICE._replace(namespace=None)], {}) == held
    assert plan([PORT._replace(namespace=None)], [DEVICE], {}) == held
    assert plan([PORT], [DEVICE], {}) == held
    assert plan([PORT], [DEVICE], {PORT: None}) == held


def test_a_chosen_gateway_opens_only_its_own_container() -> None:
    chosen = Link("chosen", 4, namespace=0, group=rules.CHOSEN)
    assert plan([BOUND], [DEVICE, chosen], {BOUND: ONE}) == Plan({}, {2: ONE}, False)
    assert plan([], [DEVICE._replace(namespace=None), chosen._replace(namespace=None)], {}).holds_unknown


def test_a_binding_outlasts_the_device_the_carrier_and_new_addresses() -> None:
    assert plan([BOUND], [], {}).bound == plan([BOUND], [DEVICE], {BOUND: TWO}).bound == {2: ONE}


@pytest.mark.parametrize("claimed", [ONE._replace(ip=TWO.ip), ONE._replace(mac=TWO.mac)])
def test_a_port_is_not_bound_to_the_address_of_another(claimed: Addresses) -> None:
    assert plan([PORT, OTHER], [DEVICE], {PORT: claimed, OTHER: TWO}) == Plan({}, {3: TWO}, True)


def test_the_tunnel_ports_are_read_back_from_the_rules() -> None:
    chains = rules.tables(Plan({}, {}, True), (4789, 7777))[rules.IP_TABLE]
    assert rules.udp_ports_in("\n".join(chains)) == (4789, 7777)


def test_a_guarded_container_reaches_the_range_of_metadata_services_only_for_dns() -> None:
    chains = rules.tables(Plan({2: ONE}, {3: TWO}, False), ())[rules.IP_TABLE]
    (routed,) = (chain for chain in chains if "hook forward" in chain)
    before, drop, _ = routed.partition(f"ip saddr {{ {ONE.ip} }} ip daddr 169.254.0.0/16 drop")
    assert drop
    assert [rule.strip() for rule in before.rpartition(";")[2].splitlines() if "accept" in rule] == [
        'iifname != "docker_gwbridge" accept',
        "ct status dnat accept",
        "meta l4proto { tcp, udp } th dport 53 accept",
    ]
