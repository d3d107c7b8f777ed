"""A move on a host without an agent opens nothing that the host's firewall has closed."""

from dataclasses import replace

import msgspec
import pytest
from tests.unit.docker.adoption.servers import iptables
from tests.unit.docker.compose.test_planner import shop
from tests.unit.docker.compose.world import NETWORK

from plait.docker.adoption.facts import Kernel
from plait.docker.compose import agentless
from plait.model.checks import Invalid
from plait.model.engines.docker import AddressPool
from plait.net.devices.inventory import Inventory
from plait.net.docker.networks import PresentNetwork

CLOSED = Kernel(Inventory(tables=[iptables("filter", "FORWARD -i br-+ -j DROP")]))


@pytest.mark.parametrize(
    ("firewall", "is_closed"),
    [
        (Inventory(), False),
        (Inventory(tables=[iptables("filter", "FORWARD -i br-+ -j DROP")]), True),
        (Inventory(tables=[iptables("filter", "FORWARD -s 172.18.0.0/16 -j DROP")]), True),
        (
            Inventory(
                tables=[iptables("filter", "FORWARD -i br-+ -j DROP", "FORWARD -i plait-host -j DROP")]
            ),
            False,
        ),
        (Inventory(failures=["nft: 1"]), True),
    ],
)
def test_a_project_with_rules_for_its_bridge_stays_without_the_host_uplink(firewall, is_closed):
    h1, project = on_bridge()
    first = h1.plan(project=project, kernel=Kernel(firewall))
    assert any("no egress" in warning for warning in first.warnings) == is_closed
    h1.take(first.steps)
    for plan in (first, h1.plan()):
        assert ("plait.gateway: none" in plan.override) == is_closed
        assert not any("created again" in warning for warning in plan.warnings)


def test_a_project_keeps_the_option_that_an_earlier_move_has_written():
    h1, project = on_bridge()
    h1.take(h1.plan(project=project, kernel=CLOSED).steps)
    h1.texts = h1.texts._replace(override=h1.texts.override.replace("gateway: none", "gateway: plait"))
    plan = h1.plan()
    assert "plait.gateway: plait" in plan.override
    assert any("created again" in warning for warning in plan.warnings)


@pytest.mark.parametrize(("chosen", "is_closed"), [("plait", True), ("docker", False)])
def test_only_dockers_gateway_in_the_files_outweighs_the_firewall(chosen, is_closed):
    h1, project = on_bridge(options={"plait.gateway": chosen})
    assert ("plait.gateway: none" in h1.plan(project=project, kernel=CLOSED).override) == is_closed


def test_a_move_is_refused_before_it_stops_a_service_that_could_not_publish_its_ports(monkeypatch):
    monkeypatch.setattr(agentless, "_check_unchanged", lambda project, container: None)
    h1, project = on_bridge(ports=({"target": 80, "published": "8080"},))
    assert h1.plan(project=project).steps
    with pytest.raises(Invalid, match="could not start with its published ports"):
        h1.plan(project=project, kernel=CLOSED)


def on_bridge(options=(), **settings):
    """Return a host, and its project with these `options` of networks and `settings` of services."""
    h1, _ = shop(without_agent=["h1"])
    project, changed = h1.project(), msgspec.structs.replace
    bridge = changed(project.networks[NETWORK].definition, pools=(AddressPool("172.18.0.0/16"),))
    config = changed(
        project.config,
        services={name: changed(each, **settings) for name, each in project.config.services.items()},
        networks={
            key: changed(each, driver_opts=dict(options)) for key, each in project.config.networks.items()
        },
    )
    return h1, replace(project, config=config, networks={NETWORK: PresentNetwork(h1.network, bridge)})
