"""The VLANs of physical networks that this host needs. Each gets its own uplink.

    networks with a VLAN, ports, routers, published ports --> needed here --ovsdb--> uplinks --> Uplinks

Rule 1: until the view is complete no uplink is removed: a network that is not known yet may need it.
"""

from collections.abc import Iterator, Mapping

from plait.agent.engine import Engine
from plait.agent.part import DevicePart
from plait.model.entities import Network
from plait.model.networks.segments import place_of
from plait.model.view.records import KeyKind
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import UplinkPort

_USES: tuple[KeyKind, ...] = ("ports of network", "gateways to", "publications")


class Vlans(DevicePart):
    """The reconciler of VLAN uplinks. `bridges` has the operator's bridge for each physical network."""

    def __init__(self, engine: Engine, bridges: Mapping[str, str]) -> None:
        self._engine = engine
        self._bridges = bridges
        self._wake = engine.wakes_on(*(("network", "interfaces of network", *_USES) if bridges else ()))

    async def keep_devices(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        """Keep exactly the needed uplinks, as long as the database is connected."""
        await self._engine.gate.opened()
        while True:
            self._wake.clear()
            vswitch.lead_into(sorted(self._needed(), key=lambda uplink: uplink.segment))
            await self._wake.wait()

    def _needed(self) -> Iterator[UplinkPort]:
        view = self._engine.view
        for network in view.all(Network):
            segment = network.segment_at(self._bridges)
            is_used = any(view.members(kind, network.id) for kind in _USES)
            # A router sends into the VLAN from the host of each sender.
            if segment is not None and (is_used or view.topology.interfaces_on(network.id)):
                physical, vlan = place_of(segment)
                if vlan is not None and physical in self._bridges:
                    yield UplinkPort(physical, self._bridges[physical], vlan)
