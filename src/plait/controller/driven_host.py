"""One host that this controller drives, for as long as its claim holds."""

import asyncio
import dataclasses
from contextlib import suppress

import structlog

from plait.agent.api.calls import listening
from plait.agent.driver import Driver
from plait.agent.engine import Engine
from plait.agent.host_uplink.uplink import HostUplink
from plait.agent.options.config import Config
from plait.agent.options.switch import BridgeMapping, Datapath
from plait.agent.part import ConnectionPart, Part, Turn
from plait.agent.report.presence import HostClaim
from plait.agent.state_cache import to_disk
from plait.agent.switch.access import SwitchLink
from plait.agent.switch.database import SwitchTrouble
from plait.agent.switch.underlay import REFRESH_S, Vtep
from plait.controller.docker.host_uplink import RelayedMachine, end_host_uplink
from plait.controller.docker.outside_names import RelayedDns
from plait.controller.docker.remote_docker import RemoteDocker
from plait.controller.listener import HostConnections
from plait.controller.options import ControllerOptions
from plait.controller.remote_switch import RemoteSwitch, SwitchMemory
from plait.controller.switch_targets import SwitchTargets
from plait.features.wiring import EXTENSIONS
from plait.flows.actions import tunnel_to
from plait.model.checks import Invalid
from plait.model.cluster.pool import AgentlessHost
from plait.model.entities import LiveHost
from plait.model.view.records import Change, EarlierPublications, Tunnels
from plait.net.ovs.openflow import OpenFlowConnection
from plait.runtime.retry import Reconnect, Retry
from plait.store.api import Store, StoreError
from plait.store.reads import as_read
from plait.wire.openflow.actions import output

log = structlog.get_logger("plait.controller")

AFTER_FAILURE_S = 10.0

_FRAME = bytes(60)


def config_of(host: AgentlessHost) -> Config:
    """Return the options that an agent of the host would have. Raises Invalid."""
    try:
        return Config(
            host=host.name,
            bridge=host.bridge,
            datapath=Datapath(host.datapath),
            bridge_mappings=tuple(map(BridgeMapping, host.bridge_mappings)),
            direct_ranges=host.direct_ranges,
            direct_gateways=host.direct_gateways,
            direct_nat=host.direct_nat,
            host_services=False,
        )
    except ValueError as error:
        raise Invalid(f"host {host.name!r}: {error}") from None


def mark_if_new(memory: SwitchMemory) -> None:
    """Note that a switch which no controller has driven yet has nothing from before its host uplink."""
    if not memory.load():
        memory.save(to_disk([Change(EarlierPublications, "", EarlierPublications(is_new_host=True))]))


class DrivenHost:
    """Runs a `Driver` for `host`, by its `line`. `AgentlessHost.lacks` names what OpenFlow can't do there."""

    def __init__(
        self,
        host: AgentlessHost,
        line: HostConnections,
        tenure: HostClaim,
        *,
        store: Store,
        options: ControllerOptions,
    ) -> None:
        self._host = host
        self._line = line
        self.tenure = tenure
        self._store = store
        self._options = options
        self._machine = RelayedMachine(line)
        self._access = RemoteSwitch(host, line, generation=tenure.claim.revision, is_claimed=self._is_claimed)
        self.targets = SwitchTargets(self._access, host.bridge, grace_s=options.grace_s)

    async def run(self) -> None:
        """Run until cancelled. A failure here ends no other host's driver."""
        structlog.contextvars.bind_contextvars(host=self._host.name)
        retry = Retry(first_s=AFTER_FAILURE_S, last_s=AFTER_FAILURE_S)
        while True:
            try:
                await self._drive()
            except Exception:
                log.exception(
                    "a host's driver failed, keeping the flows and restarting the driver",
                    in_s=AFTER_FAILURE_S,
                )
                await retry.pause()

    async def _drive(self) -> None:
        """Return when the driver has to be restarted."""
        options, memory = self._options, await self._recall()
        config = dataclasses.replace(
            config_of(self._host),
            store=options.store,
            socket=options.sockets / f"{self._host.name}.sock",
            dns_zone=options.dns_zone,
            dns_upstreams=options.dns_upstreams,
            image_labels=options.image_labels,
        )
        self._machine = RelayedMachine(self._line)
        if self._host.docker:
            mark_if_new(memory)
            await self._machine.recall()
        driver = Driver(
            config,
            self._store,
            vtep=Vtep(self._host.underlay_address),
            access=self._access,
            last_view=memory,
            boot="",
            extensions=[self._neighbours, self._host_uplink, self._dns, *EXTENSIONS, self._frontends],
            tenure=self.tenure,
            can_have_host_uplink=self._host.docker,
        )
        async with listening(config.socket, driver.parts.handlers), asyncio.TaskGroup() as tasks:
            writers = [tasks.create_task(writer.run()) for writer in (memory, self.targets)]
            if not self._host.docker:
                writers.append(tasks.create_task(end_host_uplink(self._line)))
            await driver.run()
            for writer in writers:
                writer.cancel()

    def _neighbours(self, driver: Driver) -> list[Part]:
        is_userspace = driver.config.datapath is Datapath.NETDEV
        return [TunnelNeighbours(driver.engine, driver.switch, driver.vtep.address)] if is_userspace else []

    def _host_uplink(self, driver: Driver) -> list[Part]:
        if not self._host.docker:  # Only Docker's relay reaches the host's kernel.
            return []
        replica = driver.own.replica
        return [HostUplink(driver.engine, self._machine, replica=replica, on_addresses=driver.appear_again)]

    def _dns(self, driver: Driver) -> list[Part]:
        return [RelayedDns(self._line)] if self._host.docker and not driver.config.dns_upstreams else []

    def _frontends(self, driver: Driver) -> list[Part]:
        return [RemoteDocker(driver.site, self._line, self._machine)] if self._host.docker else []

    async def _recall(self) -> SwitchMemory:
        memory = SwitchMemory(self._access)
        async for reconnect in Reconnect():
            try:
                await memory.read()
                break
            except SwitchTrouble as error:
                if reconnect.is_new(str(error)):
                    log.warning("switch unavailable, traffic goes on, trying again", reason=str(error))
        return memory

    async def _is_claimed(self) -> bool:
        claim = self.tenure.claim
        try:
            return as_read((await self._store.get([claim.key])).items, claim.key) == claim
        except StoreError:
            return False


class TunnelNeighbours(ConnectionPart):
    """Has the switch at `address` resolve the next hops of tunnels before a tenant's packet needs them.

    The userspace datapath drops the packet that makes it resolve a neighbour. So each host is first sent a
    frame of no network, which may be dropped. An agent has its kernel ask instead
    (`agent/switch/underlay.py`).
    """

    turn = Turn.DATAPATH

    def __init__(self, engine: Engine, switch: SwitchLink, address: str) -> None:
        self._engine = engine
        self._switch = switch
        self._address = address
        self._greeted: set[str] = set()
        self._wake = engine.wakes_on("host", "tunnels")

    async def prepare(self, connection: OpenFlowConnection) -> None:
        """Send all frames again, because the switch may have restarted."""
        self._greeted.clear()

    def confirmed(self) -> None:
        """Send the first frames, once the switch is connected."""
        if not self._greeted:
            self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(REFRESH_S):
                    while await self._wake.wait():
                        self._wake.clear()
                        await self._greet()
            self._greeted.clear()
            self._wake.set()

    async def _greet(self) -> None:
        tunnels = self._engine.view.get(Tunnels, "")
        if self._switch.connection is None or tunnels is None or not tunnels.ofports:
            return
        (_, ofport), *_ = tunnels.ofports
        is_v6 = ":" in self._address
        vteps = {host.vtep for host in self._engine.view.all(LiveHost) if host.vtep_is_v6 == is_v6}
        new, self._greeted = vteps - self._greeted - {self._address}, vteps
        for vtep in sorted(new):
            await self._switch.put_out(_FRAME, tunnel_to(vtep) + output(ofport))
