"""The hosts behind VTEPs, and the live ones: those with a lease, and those that BGP has routes to.

A VTEP that no host of this cluster ever had gets a host named after it: a router or switch in a rack, or a
host of another cluster.
"""

import asyncio
from collections.abc import AsyncGenerator

from plait.model.entities import MAX_MTU_BYTES, LiveHost
from plait.reach.api import FOREIGN_HOST
from plait.reach.evpn.routes import MacRoute, Route
from plait.reach.hosts import HostDown, HostEvent, HostsKnown, HostUp
from plait.store.follow import Available, Unavailable


class Vteps:
    """Combines leases and the VTEPs of routes; `living` yields the hosts of both. `here` is this host."""

    def __init__(self, here: LiveHost) -> None:
        self._here = here.vtep
        self._leased: dict[str, LiveHost] = {}
        self._owners = {here.vtep: here}
        self._routed: frozenset[str] = frozenset()
        self._is_routed_known = False
        self._are_hosts_known = False
        self._outage: Unavailable | None = None
        self._outages = 0
        self._changed = asyncio.Event()

    def name(self, vtep: str) -> str:
        """The host behind a VTEP."""
        return self._host(vtep).name

    def is_ours(self, vtep: str) -> bool:
        """Whether a host of this cluster has, or had, this VTEP."""
        return vtep in self._owners

    def is_valid(self, route: Route) -> bool:
        """Whether a route points to a live host of this cluster whose record does not list it as gone."""
        owner = self._owners.get(route.vtep)
        if owner is None or owner.name not in self._leased:
            return False
        return not isinstance(route, MacRoute) or route.place not in owner.gone

    def update(self, event: HostEvent) -> bool:
        """Process an event of a lease. Return True if a VTEP has another name from now on."""
        is_renamed = False
        match event:
            case HostUp(record) if record.name.startswith(FOREIGN_HOST):
                # The host is known from before a restart: keep it until BGP's routes are complete.
                if not self._is_routed_known:
                    self._routed |= {record.vtep}
            case HostUp(record):
                is_renamed = self.name(record.vtep) != record.name
                self._leased[record.name] = self._owners[record.vtep] = record
            case HostDown(name):
                self._leased.pop(name, None)
            case HostsKnown():
                self._are_hosts_known = True
            case Unavailable():
                self._outage, self._outages = event, self._outages + 1
            case Available():
                self._outage = None
        self._notify()
        return is_renamed

    def route(self, vteps: frozenset[str]) -> None:
        """Set the VTEPs that have routes. Ignore this host's own: its lease decides whether it lives."""
        vteps -= {self._here}
        if vteps != self._routed or not self._is_routed_known:
            self._routed, self._is_routed_known = vteps, True
            self._notify()

    async def living(self) -> AsyncGenerator[HostEvent, None]:
        """See `Living` (reach/hosts.py)."""
        reported: dict[str, LiveHost] = {}
        are_hosts_known, outages, is_away = False, 0, False
        while True:
            changed = self._changed
            alive = {host.name: host for host in map(self._host, self._routed)} | self._leased
            events: list[HostEvent] = [HostDown(name) for name in reported.keys() - alive.keys()]
            events += [HostUp(host) for name, host in alive.items() if reported.get(name) != host]
            reported = alive
            if self._are_hosts_known and not are_hosts_known:
                are_hosts_known = True
                events.append(HostsKnown())
            if self._outages != outages and not is_away:
                outages, is_away = self._outages, True
                events.append(self._outage or Unavailable("the store was away for a moment"))
            if is_away and self._outage is None:
                is_away = False
                events.append(Available())
            for event in events:
                yield event
            await changed.wait()

    def _host(self, vtep: str) -> LiveHost:
        owner = self._owners.get(vtep)
        if owner is not None:
            return owner
        # The MTU of its underlay is not known, so only our own hosts limit the size.
        name = FOREIGN_HOST + vtep.replace(":", "-")
        return LiveHost(name=name, vtep=vtep, underlay_mtu_bytes=MAX_MTU_BYTES)

    def _notify(self) -> None:
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()
