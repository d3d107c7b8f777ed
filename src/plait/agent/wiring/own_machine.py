"""The parts that need the host's own machine: its kernel, its namespaces, the switch's control socket."""

import dataclasses
from collections import Counter
from collections.abc import Mapping, Set
from functools import partial
from typing import Any

from msgspec.structs import replace

from plait.agent.api.calls import Handler
from plait.agent.frontend import Runs
from plait.agent.health.checks import HealthChecks
from plait.agent.health.published import PublishedListeners
from plait.agent.host_uplink.uplink import HostUplink
from plait.agent.mesh.entry import Entered
from plait.agent.mesh.mesh import Mesh
from plait.agent.mesh.migration import Migration
from plait.agent.metadata.guests import Guests
from plait.agent.metadata.nova import Nova
from plait.agent.metadata.server import MetadataServer
from plait.agent.metrics.cluster import cluster_samples
from plait.agent.metrics.server import Collect, MetricsServer
from plait.agent.options.switch import FastPathMode
from plait.agent.report import small_mtus
from plait.agent.resolver.options import settings_of, socket_of
from plait.agent.resolver.supervisor import STARTING, ResolverSupervisor
from plait.agent.shares.budgets import Budgets
from plait.agent.shares.connections import ConnectionShares
from plait.agent.shares.guards import Guards
from plait.agent.switch.cached_flows import CachedFlows
from plait.agent.switch.fast_path import FastPath
from plait.agent.switch.host_services import HostServicesPlace
from plait.agent.switch.kernel_packets import KernelPackets
from plait.agent.switch.own_address import OwnAddress
from plait.agent.switch.packet_sockets import SwitchSockets
from plait.agent.switch.underlay import UnderlayNeighbours
from plait.agent.wiring.driver import Driver
from plait.agent.wiring.machine import Machine
from plait.dns.protocol import Report
from plait.model import host_uplink
from plait.model.entities import LiveHost
from plait.net.fastpath.shares import Rates
from plait.net.host_services import place_of
from plait.net.netlink import device_with_address
from plait.net.notify import Notifier
from plait.net.vswitch import PortIo, Underlay
from plait.net.vswitch.types import USERSPACE


class OwnMachine(Machine):
    """The machine that this process runs on, for the `driver` of its switch.

    FastPath     lets established connections go past the switch, and forgets them when flows change
    Guards       end floods of ports that have no fast path
    CachedFlows  flushes the userspace datapath's cache after changes
    Mesh         encrypts tunnels, if the host has `entered` it
    HostUplink   provides egress through the host's own routes, and ingress at its addresses
    names, health checks and metadata live in the namespace of `HostServicesPlace`
    """

    def __init__(self, driver: Driver, *, entered: Entered | None, notifier: Notifier) -> None:
        self._driver = driver
        self._entered = entered
        self._notifier = notifier
        self._serving = ""
        """Counts of what the switch has; empty until it has all."""
        self._parts: list[Runs] = [notifier]
        self._mesh: Mesh | None = None
        self._health: HealthChecks | None = None
        self._names: ResolverSupervisor | None = None
        self._wire_datapath()
        self.host_uplink = self._host_uplink = HostUplink(
            driver.engine,
            driver.config,
            on_state=partial(driver.presence.component, "host uplink"),
            on_addresses=driver.appear_again,
        )
        self._parts.append(self._host_uplink)
        if driver.config.underlay_address is None:
            outside = driver.address if entered is None else entered.settings.outside
            self._parts.append(OwnAddress(outside, driver.config.store, driver.restart))
        if entered is not None:
            self._wire_mesh(entered)
        if driver.config.self_checks:
            self._parts.append(PublishedListeners(driver.engine))
        if driver.config.host_services:
            self._wire_services()
        if driver.config.metrics_address is not None:
            self._wire_metrics(driver.config.metrics_address)

    def _wire_datapath(self) -> None:
        driver, config = self._driver, self._driver.config
        self.rundir = str(config.ovs_rundir)
        budgets = self.budgets = Budgets(driver.engine)
        self._guards = Guards(
            driver.engine,
            budgets,
            Rates(*config.first_packets_per_s),
            on_state=driver.appear_again,
            on_filters=lambda: self._switch_sockets.check(),
        )
        self._fast_path = FastPath(
            driver.engine,
            budgets,
            is_wanted=config.fast_path is FastPathMode.AUTO and config.port_io is PortIo.PACKET,
            place=f"{config.ovsdb} {config.bridge} {config.host}",
            rundir=self.rundir,
            sent=lambda: driver.programming.sent,
            on_filter=lambda: self._switch_sockets.check(),
        )
        self.junctions = self._fast_path.junctions
        self._cached_flows = CachedFlows(self.rundir, lambda: driver.programming.sent, self._flushed)
        self._switch_sockets = SwitchSockets(
            config.ovs_rundir,
            lambda: self._fast_path.wires.filters() | self._guards.filters,
            driver.appear_again,
        )
        self._kernel_packets = KernelPackets(partial(driver.presence.component, "kernel datapath"))
        next_hops = {driver.address: None} if self._entered is None else self._entered.next_hops
        self._underlay_neighbours = {
            address: UnderlayNeighbours(driver.engine, address, next_hop=hop)
            for address, hop in next_hops.items()
        }
        connection_shares = ConnectionShares(
            driver.engine,
            driver.restraints,
            rundir=self.rundir,
            port_share=config.port_connections_percent / 100,
            project_share=config.project_connections_percent / 100,
        )
        is_plain = self._entered is None and config.ovsdb.startswith("unix:")
        on_mtus = partial(driver.presence.component, small_mtus.COMPONENT)
        self._parts += (
            small_mtus.SmallMtus(driver.engine, on_mtus, checks_routes=is_plain),
            connection_shares,
            self._guards,
            self._cached_flows,
            self._fast_path.junctions,
            self._fast_path.openings,
            self._fast_path.sizes,
            self._switch_sockets,
            self._kernel_packets,
            *self._underlay_neighbours.values(),
        )

    def _wire_mesh(self, entered: Entered) -> None:
        driver = self._driver
        self.mesh = self._mesh = Mesh(
            entered.membership,
            entered.settings,
            driver.store,
            living=self._living_names,
            on_state=driver.presence.component,
            on_mtu=driver.appear_again,
            on_contacts=driver.presence.speak,
            refusals=driver.engine.faults.refusals("mesh"),
            restart=driver.restart,
        )
        migration = Migration(
            entered,
            self._mesh,
            engine=driver.engine,
            store=driver.store,
            are_cached_behind=lambda: self.are_cached_behind,
            on_state=driver.presence.component,
            restart=driver.restart,
        )
        self._parts += self._mesh, migration

    def _wire_services(self) -> None:
        driver, config = self._driver, self._driver.config
        place = place_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host)
        services = HostServicesPlace(place, on_state=partial(driver.presence.component, "host services"))
        self.services = services
        self._health = HealthChecks(
            driver.engine, driver.store, services, switch=lambda: driver.programming.connection
        )
        metadata = MetadataServer(Guests(driver.engine), services, self._nova(), faults=driver.engine.faults)
        self._parts += services, self._health, metadata
        if config.dns:
            self._names = ResolverSupervisor(
                driver.engine,
                namespace=place.namespace,
                socket=socket_of(config),
                settings=lambda: settings_of(config),
                log_options=("--log-level", config.log_level, "--log-format", config.log_format),
                on_state=self._names_state,
                ask=driver.ask.names.answer,
            )
            self._names.on_queries = driver.floods.count_queries
            self._parts.append(self._names)

    def _nova(self) -> Nova | None:
        url, secret = self._driver.config.metadata_proxy, self._driver.config.metadata_proxy_secret
        if url is None:
            return None
        return Nova(url, secret or "", partial(self._driver.presence.component, "metadata"))

    def _wire_metrics(self, address: tuple[str, int]) -> None:
        driver = self._driver
        pages: dict[str, Collect] = {
            "/metrics": lambda: driver.metrics.samples(),
            "/metrics/cluster": lambda: cluster_samples(driver.store),
        }
        on_state = partial(driver.presence.component, "metrics")
        self._parts.append(
            MetricsServer(address, pages, token=driver.config.metrics_token, on_state=on_state)
        )

    def parts(self) -> tuple[Runs, ...]:
        return tuple(self._parts)

    def handlers(self) -> Mapping[str, Handler]:
        return {"fast_path": self._fast_path.ways}

    # -- the driver reports

    def appear(self, here: LiveHost, underlay: Underlay) -> LiveHost:
        if self._mesh is not None and underlay.address == self._mesh.address:
            # The switch's database follows an MTU a moment later.
            underlay = dataclasses.replace(underlay, mtu_bytes=self._mesh.mtu_bytes)
        is_userspace = here.datapath == USERSPACE
        for address, neighbours in self._underlay_neighbours.items():
            neighbours.use(device_with_address(address) if is_userspace else None)
        self._cached_flows.use(is_userspace=is_userspace)
        self._fast_path.use(underlay, is_userspace=is_userspace)
        programs = self._fast_path.junctions.programs
        self._guards.use(None if programs is None else programs.guard, is_kernel=not is_userspace)
        self._switch_sockets.use(is_userspace=is_userspace)
        self._kernel_packets.use(is_kernel=not is_userspace)
        here = replace(
            here,
            underlay_mtu_bytes=underlay.mtu_bytes,
            fast_path=self._fast_path.state,
            budgets=self._budgets_state(),
            abilities=(*here.abilities, host_uplink.ABILITY),
            addresses=self._host_uplink.addresses,
        )
        if self._entered is not None and self._mesh is not None:
            return self._entered.describe(here, self._mesh.kind)
        return here

    def use_uplinks(self, devices: Mapping[str, int]) -> None:
        self._fast_path.wires.use_uplinks(devices)

    def use_ports(self, devices: Mapping[str, str | None]) -> None:
        self._guards.follow(devices)

    async def prepare(self) -> None:
        await self._fast_path.prepare()

    def confirmed(self) -> None:
        self._fast_path.confirmed()
        self._cached_flows.confirmed()
        self._switch_sockets.check()
        self._kernel_packets.check()
        self._host_uplink.confirmed()

    def connections_deleted(self) -> None:
        self._fast_path.connections_deleted()

    def allow_writes(self, is_allowed: bool) -> None:
        if self._health is not None:
            self._health.verdicts.allow_writes(is_allowed)

    def serving(self, counts: str) -> None:
        self._serving = counts
        self._report_ready()

    def stuck(self, reason: str) -> None:
        """Report readiness at once: systemd must not hold up units that wait for the agent."""
        self._notifier.ready(reason)

    # -- the driver asks

    @property
    def are_cached_behind(self) -> bool:
        return self._cached_flows.are_behind

    @property
    def has_fast_path(self) -> bool:
        return self._fast_path.leads

    def names_report(self) -> Report:
        return Report() if self._names is None else self._names.report

    def fast_path_report(self) -> dict[str, Any]:
        return self._fast_path.report

    async def decided_past(self) -> tuple[Counter[str], Counter[str]]:
        return await self._fast_path.rules()

    # -- events of the parts

    def _flushed(self) -> None:
        self._fast_path.flushed()
        self._driver.barriers.check()

    def _budgets_state(self) -> str:
        if self._switch_sockets.problem and self._guards.filters:
            return f"on, but not at ports without the fast path: {self._switch_sockets.problem}"
        return self._guards.state

    def _living_names(self) -> Set[str] | None:
        engine = self._driver.engine
        return {each.name for each in engine.view.all(LiveHost)} if engine.gate.is_open else None

    def _names_state(self, state: str) -> None:
        self._driver.presence.component("names", state)
        self._report_ready()

    def _report_ready(self) -> None:
        """Notify systemd once the switch has all flows, and names are answered or can't be.

        A user who starts the agent then finds all well, and containers that start after it find names.
        """
        if self._serving and self._driver.presence.components.get("names") != STARTING:
            self._notifier.ready(self._serving)
