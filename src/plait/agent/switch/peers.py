"""The hosts whose death this one has to notice at once: gateway hosts, and hosts that use this one as
gateway.

the view --> which hosts (`model/view/router_peers.py`) --> a BFD session with each --ovsdb--> which of them
live --> PeerPorts, PeerStates

No state is kept: a host is used while its session is up. A switch without its flows has none
(`apps/transport.py`).
"""

from collections.abc import Collection, Mapping

import structlog

from plait.agent.engine import Engine
from plait.agent.part import DevicePart
from plait.model.entities import LiveHost
from plait.model.routers import Router
from plait.model.view.records import Change, PeerPorts, PeerStates
from plait.model.view.router_peers import gateway_hosts, peers
from plait.net.vswitch.connection import Vswitch
from plait.net.vswitch.types import PeerPort

log = structlog.get_logger("plait.peers")


class Peers(DevicePart):
    """The reconciler of the ports with BFD sessions."""

    def __init__(self, engine: Engine, *, interval_ms: int) -> None:
        self._engine = engine
        self._interval_ms = interval_ms
        self._states = PeerStates()
        self._wake = engine.wakes_on("router", "served", "host", "endpoints", "ports of network")

    def update(
        self, ofports: Mapping[str, tuple[int, int]], up: Collection[str], leads_out: bool
    ) -> list[Change]:
        """Return the changes of the view that follow from the switch's tunnel ports and uplinks."""
        before, self._states = self._states, PeerStates(tuple(sorted(up)), leads_out)
        for host in sorted({*before.up} ^ {*up}):
            log.info("host lives" if host in up else "host does not answer any more", host=host)
        self._wake.set()  # Recreate a port that another program removed.
        ports = PeerPorts(tuple((host, *numbers) for host, numbers in sorted(ofports.items())))
        return [Change(PeerPorts, "", ports), Change(PeerStates, "", self._states)]

    async def keep_devices(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        """Keep exactly the needed ports, as long as the database is connected."""
        await self._engine.gate.opened()
        self._wake.set()
        while True:
            await self._wake.wait()
            self._wake.clear()
            await vswitch.watch(self._wanted_peers())

    def _wanted_peers(self) -> list[PeerPort]:
        view = self._engine.view
        living = [name for name in sorted(peers(view)) if view.get(LiveHost, name) is not None]
        is_gateway = any(view.host in gateway_hosts(router) for router in view.all(Router))
        leads_out = self._states.leads_out or not is_gateway
        return [PeerPort(name, self._interval_ms, leads_out) for name in living]
