"""Probes of tunnels, by `plait doctor` and by other hosts' agents.

CLASSIFY    from a tunnel, with VNI 0, which no network has, and to the probes' MAC --> the agent
            the same to the echoes' MAC --> back to the sender, to the probes' MAC: so it can't return again
"""

from collections.abc import Iterator

from plait.flows.actions import tunnel_to
from plait.flows.flow import Flow, flow
from plait.flows.pipeline import Table
from plait.flows.punt import UNDERLAY, Punt, punt
from plait.flows.registers import NETWORK
from plait.model.entities import Transport
from plait.model.view.lens import Lens
from plait.wire.internet import ETHERNET_HEADER_BYTES
from plait.wire.openflow.actions import IN_PORT, apply, move, output, set_field
from plait.wire.openflow.oxm import match
from plait.wire.tunnel_probe import ECHO_MAC, MAC, MIN_BYTES

_TO_AGENT = apply(NETWORK.set(UNDERLAY), punt(Punt.TUNNEL_PROBE, ETHERNET_HEADER_BYTES + MIN_BYTES))
_BACK = apply(
    move("tun_src", "tun_dst", 32),
    move("tun_ipv6_src", "tun_ipv6_dst", 128),
    set_field("eth_dst", MAC),
    output(IN_PORT),
)
"""The addresses of the other family are 0, and stay so."""


def switch(lens: Lens, id: str) -> Iterator[Flow]:
    """Two flows for each port into tunnels."""
    for transport in Transport:
        for tunnel in lens.tunnels_in(transport):
            yield flow(Table.CLASSIFY, 110, match(in_port=tunnel, tun_id=0, eth_dst=MAC), _TO_AGENT)
            yield flow(Table.CLASSIFY, 110, match(in_port=tunnel, tun_id=0, eth_dst=ECHO_MAC), _BACK)


def way_to(vtep: str, tunnel: int) -> bytes:
    """Return the actions that send a probe to another host."""
    return tunnel_to(vtep) + set_field("tun_id", 0) + output(tunnel)
