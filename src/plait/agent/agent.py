"""The agent's process, which runs a driver for the switch on its own machine."""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

from plait.agent.api.calls import listening
from plait.agent.driver import Driver, Extension
from plait.agent.engine import Engine
from plait.agent.faults import STARTING
from plait.agent.free_memory import FreeMemory, share_one_arena
from plait.agent.health.checks import HealthChecks
from plait.agent.health.published import PublishedListeners
from plait.agent.host_uplink.health_ports import HealthPorts
from plait.agent.host_uplink.machine import machine_of
from plait.agent.host_uplink.uplink import HostUplink
from plait.agent.options.config import Config
from plait.agent.part import ConnectionPart, Part
from plait.agent.planes import host_is_shutting_down
from plait.agent.report.small_mtus import SmallMtus
from plait.agent.state_cache_journal import DiskView
from plait.agent.switch.access import LocalSwitch
from plait.agent.switch.datapath import CachedFlows, KernelPackets, QuietLinks, SwitchSockets
from plait.agent.switch.flow_saving import FlowSaving
from plait.agent.switch.host_services import HostServicesPlace
from plait.agent.switch.underlay import OwnAddress, UnderlayNeighbours, Vtep
from plait.model.entities import Port
from plait.model.underlay.mesh import Encryption
from plait.net.devices.host_services import place_of
from plait.net.processes.notify import Notifier
from plait.runtime.tasks import closed_after
from plait.store.api import Store
from plait.store.open import open_store

ChooseVtep = Callable[[Config, Store, Vtep], Awaitable[Vtep]]
"""Returns the host's end of tunnels in place of the plain one, before the driver exists."""


class Agent:
    """All parts that run on one host for one switch, including those of `extensions`."""

    def __init__(
        self, config: Config, store: Store, disk: DiskView, vtep: Vtep, extensions: Iterable[Extension] = ()
    ) -> None:
        self._config = config
        self._notifier = Notifier()
        self._replica_disk = DiskView(disk.path.with_name("replica"))
        self.driver = Driver(
            config,
            store,
            vtep=vtep,
            access=LocalSwitch(config.ovsdb, config.openflow, config.tls),
            last_view=disk,
            replica_disk=self._replica_disk,
            boot=Path("/proc/sys/kernel/random/boot_id").read_text().strip(),
            extensions=[partial(_machine_parts, notifier=self._notifier), *extensions],
        )
        self.driver.own.writer.is_shutting_down = partial(asyncio.to_thread, host_is_shutting_down)

    async def run(self) -> bool:
        """Run until SIGTERM or SIGINT. Return True if the agent has to start again with another store."""
        config, loop = self._config, asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop)
        # Open the socket first: a second agent on this host ends here, before it changes anything.
        async with listening(config.socket, self.driver.parts.handlers):
            await self.driver.run()
            for_good = host_is_shutting_down()
            for part in reversed(self.driver.parts.as_added):
                await part.leave(for_good=for_good)
        self._replica_disk.close()
        return self.driver.restarts

    def _stop(self) -> None:
        if not self.driver.restarts:
            self._notifier.stopping()
        self.driver.stop()


async def run(
    config: Config,
    underlay_address: str,
    extensions: Iterable[Extension],
    choose_vtep: ChooseVtep,
    around_store: Callable[[str, Store], Store],
) -> bool:
    """Run the agent, and return True if it has to be restarted.

    Raises StoreError, or OSError for the state directory. The message includes the remedy.
    """
    share_one_arena()
    async with closed_after(open_store(config.store)) as opened:
        store = around_store(config.store, opened)
        vtep = await choose_vtep(config, store, Vtep(underlay_address))
        with closing(DiskView(Path(config.state_dir) / "view")) as disk:
            return await Agent(config, store, disk, vtep, extensions).run()


def _machine_parts(driver: Driver, *, notifier: Notifier) -> Iterator[Part]:
    """Yield the parts that need this machine: its kernel, its namespaces, the switch's control socket.

    CachedFlows  flushes the userspace datapath's cache after changes
    FlowSaving   keeps the flows for a switch that restarts without the agent
    HostUplink   provides egress through the host's own routes, and ingress at its addresses
    health checks and the features' servers live in the namespace of `HostServicesPlace`
    """
    engine, config, vtep = driver.engine, driver.config, driver.vtep
    yield Readiness(engine, notifier)
    yield CachedFlows(str(config.ovs_rundir), driver.switch, driver.parts)
    if config.openflow.startswith("unix:"):
        yield FlowSaving(engine, driver.parts, config)
    yield SwitchSockets(config.ovs_rundir, driver.appear_again)
    yield QuietLinks(config.ovs_rundir, driver.parts)
    yield KernelPackets(engine)
    yield FreeMemory(engine)
    machine = machine_of(config, driver.parts.link_names)
    yield HostUplink(engine, machine, replica=driver.own.replica, on_addresses=driver.appear_again)
    yield HealthPorts(engine)
    yield SmallMtus(
        engine, checks_routes=config.encryption is Encryption.OFF and config.ovsdb.startswith("unix:")
    )
    yield from (UnderlayNeighbours(engine, address, next_hop=hop) for address, hop in vtep.next_hops.items())
    if config.underlay_address is None:
        yield OwnAddress(vtep.outside, config.store, driver.restart)
    if config.self_checks:
        yield PublishedListeners(engine)
    if config.host_services:
        services_namespace = place_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host)
        yield (services := HostServicesPlace(engine, services_namespace))
        yield HealthChecks(engine, driver.store, services, switch=driver.switch, replica=driver.own.records)


class Readiness(ConnectionPart):
    """Notifies systemd once the switch has all flows, and no component is still `STARTING`.

    A user who starts the agent then finds all well, and containers that start after it find names.
    """

    def __init__(self, engine: Engine, notifier: Notifier) -> None:
        self._engine = engine
        self._notifier = notifier
        self._status = ""
        """Counts of what the switch has; empty until it has all."""
        self._starting: set[str] = set()
        engine.faults.on_component(self._on_component)

    async def run(self) -> None:
        await self._notifier.run()

    def serving(self, state: str) -> None:
        # A refused flow is only reported: all others are in force.
        counts = f"{len(self._engine.compiler.flows)} flows, {self._engine.view.count(Port)} ports"
        self._status = counts if state == "ok" else f"{counts}; {state}"
        self._notify_if_ready()

    def stuck(self, reason: str) -> None:
        """Report readiness at once: systemd must not hold up units that wait for the agent."""
        self._notifier.ready(reason)

    def _on_component(self, name: str) -> None:
        if self._engine.faults.state(name) == STARTING:
            self._starting.add(name)
        elif name in self._starting:
            self._starting.remove(name)
            self._notify_if_ready()

    def _notify_if_ready(self) -> None:
        if self._status and not self._starting:
            self._notifier.ready(self._status)
