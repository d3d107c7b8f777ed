"""Ports of machines that are on a physical network themselves."""

import pytest

from plait.intent import Intent, PortSpec
from plait.model.checks import Invalid


async def test_a_bare_metal_port_needs_a_physical_network_and_has_no_device(intent: Intent) -> None:
    await intent.networks.create("rack", physical="out", vlan=7)
    await intent.networks.create("tunnel")
    assert (
        await intent.ports.create(PortSpec(network="rack", name="metal", is_bare_metal=True))
    ).needs_schema == 5
    await intent.ports.create(PortSpec(network="tunnel", name="virtual"))
    with pytest.raises(Invalid, match="choose a physical network"):
        await intent.ports.create(PortSpec(network="tunnel", is_bare_metal=True))
    with pytest.raises(Invalid, match="choose a physical network"):
        await intent.ports.set("virtual", is_bare_metal=True)
    with pytest.raises(Invalid, match="leave out its device"):
        await intent.ports.set("metal", device="eth1")
    with pytest.raises(Invalid, match="a bare-metal port in each of its VLANs"):
        await intent.ports.set("virtual", parent="metal", vlan=8)
