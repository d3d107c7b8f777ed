"""The switch drops a device's packets to a host's own port, and those of no other endpoint."""

import pytest
from msgspec.structs import replace
from tests.trace.scenes import routed_scene, scene
from tests.trace.scenes.scene import A, B, R, S

from plait.compile import compile_all
from plait.features.devices.priorities import CONFINED
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.trace import Dropped
from plait.model.entities import DEVICE_LINK_PREFIX, Endpoint, Network, Port
from plait.model.networks.addresses import HOST_MACS
from plait.model.view.records import Change


@pytest.mark.parametrize(("sender", "target", "passes"), [(A, R, False), (A, S, True), (B, R, True)])
def test_only_packets_from_a_device_to_a_host_are_dropped(sender, target, passes):
    view = scene.world()
    device = replace(view.get(Port, A.name), device=f"{DEVICE_LINK_PREFIX}0a")
    host = replace(view.get(Endpoint, R.name), mac=f"{HOST_MACS}:12:34")
    view.apply([Change(Port, A.name, device), Change(Endpoint, R.name, host)])
    macs = map(mac_number, (sender.mac, host.mac if target is R else target.mac))
    ping = packets.echo_request(*macs, sender.ip, target.ip)
    assert bool(scene.switch(compile_all(view)).trace(ping, sender.ofport).arrivals) == passes


@pytest.mark.parametrize("physical", [None, "lan"])
def test_a_router_takes_a_device_into_no_external_network(physical):
    view, sender, target = routed_scene.world(), routed_scene.A, routed_scene.B
    device = replace(view.get(Port, sender.name), device=f"{DEVICE_LINK_PREFIX}0a")
    network = Network(id=target.network, name=target.network, vni=200, physical=physical)
    view.apply([Change(Port, sender.name, device), Change(Network, network.id, network)])
    macs = map(mac_number, (sender.mac, routed_scene.gateway_mac(sender.network, 4)))
    ping = packets.echo_request(*macs, sender.ip, target.ip)
    (end,) = scene.switch(compile_all(view)).trace(ping, sender.ofport).ends
    assert (isinstance(end, Dropped) and end.reason == CONFINED) == bool(physical)
