"""The parts that need the host's own machine: its kernel, its namespaces, the switch's control socket."""

from collections.abc import Iterator

from plait.agent.engine import Engine
from plait.agent.faults import STARTING
from plait.agent.health.checks import HealthChecks
from plait.agent.health.published import PublishedListeners
from plait.agent.host_uplink.uplink import HostUplink
from plait.agent.machine import Machine
from plait.agent.part import Part
from plait.agent.report.small_mtus import SmallMtus
from plait.agent.switch.cached_flows import CachedFlows
from plait.agent.switch.host_services import HostServicesPlace
from plait.agent.switch.kernel_packets import KernelPackets
from plait.agent.switch.own_address import OwnAddress
from plait.agent.switch.packet_sockets import SwitchSockets
from plait.agent.switch.underlay import UnderlayNeighbours
from plait.agent.wiring.driver import Driver
from plait.model.entities import Port
from plait.model.mesh import Encryption
from plait.net.host_services import place_of
from plait.net.notify import Notifier


def own_machine(driver: Driver, *, notifier: Notifier) -> Machine:
    """Return the machine that this process runs on, for the `driver` of its switch.

    CachedFlows  flushes the userspace datapath's cache after changes
    HostUplink   provides egress through the host's own routes, and ingress at its addresses
    health checks and the features' servers live in the namespace of `HostServicesPlace`
    """
    engine, config, rundir = driver.engine, driver.config, str(driver.config.ovs_rundir)
    host_uplink = HostUplink(engine, config, on_addresses=driver.appear_again)
    parts = [
        Readiness(engine, notifier),
        CachedFlows(rundir, driver.switch, driver.parts),
        SwitchSockets(config.ovs_rundir, driver.appear_again),
        KernelPackets(engine),
        host_uplink,
        *_underlay_parts(driver),
    ]
    if config.self_checks:
        parts.append(PublishedListeners(engine))
    services = None
    if config.host_services:
        place = place_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host)
        services = HostServicesPlace(engine, place)
        parts += services, HealthChecks(engine, driver.store, services, switch=driver.switch)
    return Machine(
        parts=parts,
        rundir=rundir,
        services=services,
        host_uplink=host_uplink,
    )


def _underlay_parts(driver: Driver) -> Iterator[Part]:
    engine, config, vtep = driver.engine, driver.config, driver.vtep
    yield SmallMtus(
        engine, checks_routes=config.encryption is Encryption.OFF and config.ovsdb.startswith("unix:")
    )
    yield from (UnderlayNeighbours(engine, address, next_hop=hop) for address, hop in vtep.next_hops.items())
    if config.underlay_address is None:
        yield OwnAddress(vtep.outside, config.store, driver.restart)


class Readiness(Part):
    """Notifies systemd once the switch has all flows, and no component is still `STARTING`.

    A user who starts the agent then finds all well, and containers that start after it find names.
    """

    def __init__(self, engine: Engine, notifier: Notifier) -> None:
        self._engine = engine
        self._notifier = notifier
        self._status = ""
        """Counts of what the switch has; empty until it has all."""
        self._starting: set[str] = set()
        engine.components.on_change(self._on_component)

    async def run(self) -> None:
        await self._notifier.run()

    def serving(self, state: str) -> None:
        # A refused flow is only reported: all others are in force.
        counts = f"{len(self._engine.compiler.flows)} flows, {self._engine.view.count(Port)} ports"
        self._status = counts if state == "ok" else f"{counts}; {state}"
        self._report()

    def stuck(self, reason: str) -> None:
        """Report readiness at once: systemd must not hold up units that wait for the agent."""
        self._notifier.ready(reason)

    def _on_component(self, name: str) -> None:
        if self._engine.components.states[name] == STARTING:
            self._starting.add(name)
        elif name in self._starting:
            self._starting.remove(name)
            self._report()

    def _report(self) -> None:
        if self._status and not self._starting:
            self._notifier.ready(self._status)
