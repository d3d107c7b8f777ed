"""A move on a host without an agent opens nothing that the host's firewall has closed."""

from dataclasses import replace

import msgspec
import pytest
from tests.unit.docker.adoption.servers import iptables
from tests.unit.docker.compose.test_planner import shop
from tests.unit.docker.compose.world import NETWORK

from plait.docker.adoption.facts import Kernel
from plait.model.docker import AddressPool
from plait.net.docker.networks import PresentNetwork
from plait.net.inventory import Inventory


@pytest.mark.parametrize(
    ("firewall", "is_closed"),
    [
        (Inventory(), False),
        (Inventory(tables=[iptables("filter", "FORWARD -i br-+ -j DROP")]), True),
        (Inventory(failures=["nft: 1"]), True),
    ],
)
def test_a_project_with_rules_for_its_bridge_stays_without_the_gateway(firewall, is_closed):
    h1, _ = shop(without_agent=["h1"])
    project = h1.project()
    bridge = msgspec.structs.replace(
        project.networks[NETWORK].definition, pools=(AddressPool("172.18.0.0/16"),)
    )
    project = replace(project, networks={NETWORK: PresentNetwork(h1.network, bridge)})
    first = h1.plan(project=project, kernel=Kernel(firewall))
    assert any("no egress" in warning for warning in first.warnings) == is_closed
    h1.take(first.steps)
    for plan in (first, h1.plan()):
        assert ("plait.gateway: plait" in plan.override) == is_closed


@pytest.mark.parametrize(
    ("settings", "is_warned"),
    [
        ({}, False),
        ({"privileged": True}, True),
        ({"cap_add": ("NET_ADMIN",), "cap_drop": ("ALL",)}, True),
        ({"cap_add": ("all",)}, True),
        ({"cap_add": ("ALL",), "cap_drop": ("CAP_NET_ADMIN",)}, False),
    ],
)
def test_a_move_warns_of_a_service_that_net_admin_keeps_from_the_gateway(settings, is_warned):
    assert warns_of_net_admin(settings, {}) == is_warned


@pytest.mark.parametrize("options", [{"plait.gateway": "docker"}, {"plait.external": "office"}])
def test_a_move_does_not_warn_of_net_admin_if_the_network_has_chosen_its_egress(options):
    assert not warns_of_net_admin({"privileged": True}, options)


@pytest.mark.parametrize("name", ["host", "plait/host"])
def test_a_move_warns_of_net_admin_if_the_external_network_is_the_host_uplink(name):
    assert warns_of_net_admin({"privileged": True}, {"plait.external": name})


def warns_of_net_admin(settings, options):
    h1, _ = shop(without_agent=["h1"])
    project = h1.project()
    services = {name: msgspec.structs.replace(s, **settings) for name, s in project.config.services.items()}
    networks = {
        key: msgspec.structs.replace(n, driver_opts=options) for key, n in project.config.networks.items()
    }
    config = msgspec.structs.replace(project.config, services=services, networks=networks)
    return any(
        "NET_ADMIN" in warning for warning in h1.plan(project=replace(project, config=config)).warnings
    )
