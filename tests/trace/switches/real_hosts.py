"""Three real Open vSwitches, one a host: a packet's way through a world's flows, as the switches tell it.

A packet that a switch sends into a tunnel arrives at the host with the far end's address, as the first
switch changed it. Nothing of the simulator is used.
"""

import asyncio
from collections.abc import Mapping
from ipaddress import ip_address

from tests.trace.random_worlds.worlds import PORTS_PER_HOST
from tests.trace.scenes.scene import VTEPS

from plait.diagnose.path import SimulatedHost
from plait.flows.connection import State
from plait.flows.packet import Packet, exact_text
from plait.flows.pipeline import Table
from plait.intent.lookup.stored_view import TUNNEL_OFPORTS
from plait.model.entities import Network
from plait.model.view.records import Attachment

from .real_switch import OpenVSwitch, RealSwitch, RealTrace


class RealHosts:
    """The switches by host. `use` gives them the flows of a world."""

    def __init__(self, switches: Mapping[str, OpenVSwitch]) -> None:
        self._switches = {
            host: RealSwitch(each, "w", host=host, ports=PORTS_PER_HOST, tunnels=TUNNEL_OFPORTS)
            for host, each in switches.items()
        }
        self._sites: Mapping[str, SimulatedHost] = {}

    async def use(self, sites: Mapping[str, SimulatedHost]) -> None:
        """Have the flows and groups of these hosts."""
        self._sites = sites
        await asyncio.gather(*(self._switches[host].load(site.compiler) for host, site in sites.items()))

    async def fate(self, host: str, port: str, packet: Packet, state: State) -> str:
        """Where it gets, or is lost, as the oracle says it."""
        attachment = self._sites[host].view.get(Attachment, port)
        assert attachment is not None, f"{port} is not plugged in on {host}"
        return await self._go(host, packet, {"in_port": attachment.ofport}, state)

    async def _go(self, host: str, packet: Packet, where: Mapping[str, int], state: State) -> str:
        size_bytes = packet.size_bytes or 0
        flow = exact_text(packet, **where)
        seen = await self._switches[host].trace(flow, size_bytes=size_bytes, state=state)
        ends = [each for each in seen.ends if each != ("controller",)]  # Rules that log hand over a copy.
        if not ends:
            return lost_in(seen)
        (end,) = ends
        if end[0] == "port":
            port = self._sites[host].ports.get(int(str(end[1])))
            return f"to {port}"
        assert end[0] == "tunnel", end
        _, vtep, vni = end
        far = next(name for name, address in VTEPS.items() if int(ip_address(address)) == vtep)
        network = next(each for each in self._sites[host].view.all(Network) if each.vni == vni)
        where = {"in_port": TUNNEL_OFPORTS[network.transport], "tun_id": int(str(vni))}
        if "." in VTEPS[host]:
            where["tun_src"] = int(ip_address(VTEPS[host]))
        return await self._go(far, changed(packet, seen), where, state)


def lost_in(seen: RealTrace) -> str:
    """By the last table that it was in."""
    return _LOST_IN.get(seen.steps[-1][0], "way")


_LOST_IN = {Table.EGRESS_RULES: "egress", Table.INGRESS_RULES: "ingress", Table.DELIVER: "itself"}


def changed(packet: Packet, seen: RealTrace) -> Packet:
    """Return the packet as the switch changed it: routers change MACs and the TTL."""
    return Packet({**packet.fields, **seen.rewritten}, packet.size_bytes)
