"""The hosts whose death this one has to notice at once: gateway hosts, and hosts that use this one as
gateway.

the view --> which hosts (`model/view/router_peers.py`) --> a BFD session with each --ovsdb--> which of them
live --> PeerPorts, PeerStates

A host is used while its session is up. A switch without its flows has none (`apps/transport.py`).
A host is down when its session has failed, or has not started in time, and stays so until it is up.
"""

from time import monotonic

import structlog
from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.part import DevicePart
from plait.model.entities import LiveHost
from plait.model.routing.routers import Router
from plait.model.view.records import Change, PeerPorts, PeerStates
from plait.model.view.router_peers import gateway_hosts, peers
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import PeerPort
from plait.runtime.tasks import wait_until

log = structlog.get_logger("plait.peers")

STARTS_WITHIN_INTERVALS = 5
"""The handshake of a session takes three packets."""
SLOW_INTERVAL_S = 1.0
"""The shortest interval of a session that is not up (RFC 5880, section 6.8.3)."""


class Peers(DevicePart):
    """The reconciler of the ports with BFD sessions."""

    def __init__(self, engine: Engine, *, interval_ms: int) -> None:
        self._engine = engine
        self._interval_ms = interval_ms
        self._states = PeerStates()
        self._deadlines: dict[str, float] = {}
        """By host, the time by which a session that is starting must be up."""
        self._wake = engine.wakes_on("router", "served", "host", "endpoints", "ports of network")

    def update(self, vswitch: Vswitch) -> list[Change]:
        """Return the changes of the view that follow from the switch's tunnel ports and uplinks."""
        ofports, up, leads_out = vswitch.watched()
        before = self._states
        down = vswitch.peers_met().union(before.down or ()) - up
        self._states = PeerStates(tuple(sorted(up)), leads_out, tuple(sorted(down)))
        for host in sorted({*before.up} ^ {*up}):
            log.info("host is reachable" if host in up else "host does not answer any more", host=host)
        self._wake.set()  # Recreate a port that another program removed.
        ports = PeerPorts(tuple((host, *numbers) for host, numbers in sorted(ofports.items())))
        return [Change(PeerPorts, "", ports), Change(PeerStates, "", self._states)]

    async def keep_devices(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        """Keep exactly the needed ports, as long as the database is connected."""
        await self._engine.gate.opened()
        self._wake.set()
        while True:
            await wait_until(self._wake, min(self._deadlines.values(), default=None))
            self._wake.clear()
            hosts = peers(self._engine.view)
            living = {host for host in hosts if self._engine.view.get(LiveHost, host) is not None}
            self._note_down(hosts, living)
            await vswitch.watch(self._wanted_peers(living))

    def _note_down(self, hosts: frozenset[str], living: set[str]) -> None:
        """Count those of `hosts` as down that are not up, unless their session may still start."""
        now, silent = monotonic(), hosts.difference(self._states.up)
        latest = now + STARTS_WITHIN_INTERVALS * max(SLOW_INTERVAL_S, self._interval_ms / 1000)
        starting = (silent & living).difference(self._states.down or ())
        self._deadlines = {host: at for host in starting if (at := self._deadlines.get(host, latest)) > now}
        down = tuple(sorted(silent.difference(self._deadlines)))
        if down != self._states.down:
            self._states = replace(self._states, down=down)
            self._engine.change([Change(PeerStates, "", self._states)])

    def _wanted_peers(self, living: set[str]) -> list[PeerPort]:
        view = self._engine.view
        is_gateway = any(view.host in gateway_hosts(router) for router in view.all(Router))
        leads_out = self._states.leads_out or not is_gateway
        return [PeerPort(name, self._interval_ms, leads_out) for name in sorted(living)]
