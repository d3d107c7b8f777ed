"""The agent's parts for the border. Without a neighbour they only wait, and load no code for BGP."""

import asyncio
from collections.abc import Iterator, Mapping
from ipaddress import ip_address
from typing import TYPE_CHECKING

from msgspec.structs import replace

from plait.agent.api.calls import Handler, NotNow
from plait.agent.driver import Driver
from plait.agent.part import Part, SwitchOnly
from plait.agent.planes import NO_BGP
from plait.features.border import faults
from plait.features.border.announcements import BorderAnnouncements
from plait.features.border.daemon import Daemon
from plait.features.border.model import BgpNeighbour, Border
from plait.features.border.neighbours import ForeignNeighbours
from plait.features.border.options import BorderOptions
from plait.features.border.port import BorderPort
from plait.features.border.probes import BorderProbes
from plait.features.border.reports import BorderReports
from plait.features.border.unlearned import UnlearnedNetworks
from plait.features.border.view import BORDER, NEIGHBOUR, foreign_records
from plait.model.cluster.grants import Confinement
from plait.model.entities import LiveHost, Network, Port, Transport
from plait.model.health.faults import Fault
from plait.model.routing.routers import Router
from plait.model.services import Backend
from plait.model.underlay.mesh import Encryption
from plait.model.view.records import Change, Key
from plait.model.view.view import View
from plait.net.ovs.vswitch.border import BORDER_OFPORT
from plait.net.ovs.vswitch.tunnels import STANDARD_NUMBERS
from plait.runtime.tasks import until_one_ends
from plait.runtime.threads import to_its_end

if TYPE_CHECKING:
    from plait.features.border.speaker import Speaker
    from plait.reach.evpn.plane import EvpnReach

_PLANE_PAUSE_S = 0.25
"""Between two readings of the plane's table, which also has all endpoints of the cluster."""


def _may_cross(view: View, port: Port) -> bool:
    """Whether a port may use the border's tunnel port, which the fast path does not know."""
    border, network = view.get(Border, ""), view.get(Network, port.network)
    if border is None or border.is_of_plane or network is None:
        return False
    routers = (view.get(Router, interface.router) for interface in view.topology.interfaces_on(network.id))
    return network.is_shared or any(router is not None and router.speaks_bgp for router in routers)


class HostBorder(Part):
    """Opens the border when the host gets its first neighbour, and closes it after the last."""

    switch_only = (SwitchOnly(_may_cross, (BORDER, "network", "router", "interface")),)

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._engine = engine = driver.engine
        self._plane = driver.planes.evpn
        chosen = driver.config.of(BorderOptions).address
        self._vtep = chosen if chosen and self._plane is None else driver.vtep.outside
        self._speaker: Speaker | None = None
        self._neighbours: list[BgpNeighbour] = []
        recalled = engine.view.get(LiveHost, engine.view.host)
        self._yields_services = recalled is not None and recalled.yields_services
        self._neighbours_changed = engine.wakes_on(NEIGHBOUR, "confinement")
        self._view_changed = engine.wakes_on(
            *("host", "network", "subnet", "router", "interface", "routes", "station"),
            *("service", "backend", "backend health", BORDER),
        )
        self._subnets_changed = engine.wakes_on("network", "subnet", "router", "interface", "routes")
        if chosen and chosen != self._vtep:
            engine.faults.set("border option", faults.ADDRESS_UNUSED(address=chosen))
        if self._plane is not None:
            engine.on_dirty(self._report_wildcards, "network", "router")
            self._report_wildcards(set())

    def _report_wildcards(self, _: set[Key]) -> None:
        self._engine.faults.set("bgp wildcards", *faults.wildcards_in_plane(self._engine.view))

    def describe(self, here: LiveHost) -> LiveHost:
        border = self._engine.view.get(Border, "")
        if border is None or border.is_of_plane:
            return here
        return replace(here, border=self._vtep, yields_services=self._yields_services)

    def _note_sessions(self, has_any: bool) -> None:
        """Only a host with a backend changes its record, or a fabric's outage would change all of them."""
        view = self._engine.view
        yields = not has_any and any(view.get(Port, backend.port or "") for backend in view.all(Backend))
        if yields != self._yields_services:
            self._yields_services = yields
            self._driver.appear_again()

    def handlers(self) -> Mapping[str, Handler]:
        if self._plane is not None:
            return {}
        return {
            "bgp_neighbours": lambda request: self._running_speaker().neighbour_rows(),
            "bgp_routes": lambda request: self._running_speaker().route_rows(),
        }

    def _running_speaker(self) -> "Speaker":
        if self._speaker is None:
            raise NotNow(NO_BGP)
        return self._speaker

    async def run(self) -> None:
        await self._engine.gate.opened()
        self._choose_neighbours()
        while True:
            await until_one_ends(self._speak() if self._neighbours else self._rest(), self._until_switched())

    async def _until_switched(self) -> None:
        """Return when the host gets its first neighbour, or loses its last."""
        had_any = bool(self._neighbours)
        while bool(self._neighbours) == had_any:
            await self._neighbours_changed.wait()
            self._choose_neighbours()

    def _choose_neighbours(self) -> None:
        self._neighbours_changed.clear()
        view, usable, unusable = self._engine.view, [], []
        is_confined = view.get(Confinement, view.host) is not None
        for neighbour in sorted(view.all(BgpNeighbour), key=lambda neighbour: neighbour.address):
            if view.host not in neighbour.hosts and (neighbour.hosts or is_confined):
                continue
            if (fault := self._objection(neighbour.address, is_confined=is_confined)) is None:
                usable.append(neighbour)
            else:
                unusable.append(fault)
        self._neighbours = usable
        self._engine.faults.set("bgp neighbors", *unusable)
        if self._speaker is not None:
            self._speaker.report_sessions()

    def _objection(self, address: str, *, is_confined: bool) -> Fault | None:
        config, remedy = self._driver.config, "name only other hosts with 'plait bgp add --host'"
        if self._plane is not None:
            reason, remedy = "its reach plane evpn has another GoBGP", "remove evpn from option reach"
        elif is_confined:
            reason = "it is confined"
        elif (":" in address) != (":" in self._vtep):
            reason = f"its own address {self._vtep} has another IP version"
            remedy = f"set option border_address to one of that version, or {remedy}"
        elif address == self._vtep:
            reason = "that is its own address at the border"
            remedy = "correct option border_address, or the neighbor"
        elif config.encryption is not Encryption.OFF and ip_address(self._vtep) in config.mesh:
            reason = f"its own address {self._vtep} lies in this cluster's mesh {config.mesh}"
            remedy = "set option border_address to an address outside of the mesh"
        else:
            return None
        return faults.UNUSED_NEIGHBOUR(address=address, reason=reason, remedy=remedy)

    async def _speak(self) -> None:
        from plait.features.border.speaker import Speaker

        border = Border(self._vtep, BORDER_OFPORT)
        if (former := self._engine.view.get(Border, "")) is not None:
            border = replace(border, swarm_port=former.swarm_port, mtu_bytes=former.mtu_bytes)
        self._set_border(border)
        self._speaker = Speaker(
            self._driver,
            self._vtep,
            lambda: self._neighbours,
            self._view_changed,
            self._subnets_changed,
            on_sessions=self._note_sessions,
        )
        try:
            await self._speaker.run()
        finally:
            self._speaker = None

    async def _rest(self) -> None:
        config = self._driver.config
        plane = self._plane if config.encryption is Encryption.OFF else None
        if plane is None:
            self._set_border(None)
            self._engine.change(
                Change(type(gone), gone.id, None) for gone in foreign_records(self._engine.view)
            )
        if (daemon := Daemon(config.socket)).folder.exists():
            await to_its_end(daemon.stop)
        await (asyncio.Event().wait() if plane is None else self._follow_plane(plane))

    async def _follow_plane(self, plane: "EvpnReach") -> None:
        """Take the foreign VTEPs and MACs from the reach plane `evpn`, for ARP, ND and the reports."""
        from plait.features.border.imports import Imports, Scope, Underlay

        view, border = (
            self._engine.view,
            Border(self._vtep, STANDARD_NUMBERS[Transport.VXLAN], is_of_plane=True),
        )
        plane.changed.set()
        while await plane.changed.wait():
            plane.changed.clear()
            if plane.segments or plane.is_complete:
                routes = (route for route in plane.table if not plane.vteps.is_ours(route.vtep))
                imports = Imports(
                    Scope(plane.segments, {}, Underlay(self._vtep)), routes, foreign_records(view)
                )
                changes = imports.take_changes(is_complete=plane.is_complete)
                self._set_border(border if imports.records else None)
                self._engine.change(changes)
            await asyncio.sleep(_PLANE_PAUSE_S)

    def _set_border(self, border: Border | None) -> None:
        if border != self._engine.view.get(Border, ""):
            self._engine.change([Change(Border, "", border)])
            self._driver.appear_again()


def parts(driver: Driver) -> Iterator[Part]:
    """A controller has none, because it can't run GoBGP on its hosts."""
    if driver.has_agent:
        yield HostBorder(driver)
        yield BorderPort(driver.engine, driver.vtep, driver.config)
        yield BorderProbes(driver.engine, driver.switch)
        yield BorderReports(driver.engine, driver.store)
        yield BorderAnnouncements(driver.engine, driver.switch.put_out)
        yield ForeignNeighbours(driver.engine, driver.switch.put_out)
        yield UnlearnedNetworks(driver.engine, driver.appear_again)
