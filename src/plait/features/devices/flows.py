"""The flows that keep a WireGuard device from reaching hosts and external networks, whatever its rules allow.

    EXIT   from a device --> drop
    L2     from a device, to the MAC of a host's own port, or in an external network --> drop

The routes in the device's network namespace can't do this alone: a host's own port is on the device's link,
and the switch chooses a service's backend later. Both tables come after the load balancer and the routers.
"""

from collections.abc import Iterator

from plait.features.devices.priorities import InExit, InL2
from plait.flows.address_numbers import mac_number
from plait.flows.flow import Flow
from plait.flows.registers import NETWORK
from plait.model.networks.addresses import HOST_MACS
from plait.model.view.lens import Lens
from plait.wire.openflow.oxm import match

_HOST_PORT_MACS = mac_number(f"{HOST_MACS}:00:00"), mac_number("ff:ff:ff:ff:00:00")
"""The value and mask that match the MAC of any host's own port."""


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that drop the packets from a WireGuard device's local port to hosts' own ports, into
    physical networks, and out of a router's external gateway."""
    if (ofport := lens.ofport(id)) is None or (port := lens.port(id)) is None or not port.is_of_device:
        return
    yield InExit.DEVICE.flow(match(in_port=ofport), b"")
    yield InL2.DEVICE.flow(match(in_port=ofport, eth_dst=_HOST_PORT_MACS), b"")
    for network in map(lens.network, lens.joined(port.network)):
        if network is not None and network.physical is not None:
            yield InL2.DEVICE.flow(match(in_port=ofport, **NETWORK.is_(network.vni)), b"")
