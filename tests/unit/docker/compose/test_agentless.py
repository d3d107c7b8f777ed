"""A move on a host without an agent opens nothing that the host's firewall has closed."""

from contextlib import nullcontext
from dataclasses import replace

import msgspec
import pytest
from tests.unit.docker.adoption.servers import iptables
from tests.unit.docker.compose.test_planner import shop
from tests.unit.docker.compose.world import NETWORK

from plait.docker.adoption.facts import Kernel
from plait.model.checks import Invalid
from plait.model.docker import AddressPool
from plait.net.docker.networks import PresentNetwork
from plait.net.inventory import Inventory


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
def test_a_project_with_rules_for_its_bridge_is_refused(firewall, is_closed):
    h1, _ = shop(without_agent=["h1"])
    project = h1.project()
    bridge = msgspec.structs.replace(
        project.networks[NETWORK].definition, pools=(AddressPool("172.18.0.0/16"),)
    )
    project = replace(project, networks={NETWORK: PresentNetwork(h1.network, bridge)})
    with pytest.raises(Invalid, match="firewall") if is_closed else nullcontext():
        assert "plait.gateway" not in h1.plan(project=project, kernel=Kernel(firewall)).override
