"""The agent's part that serves devices: it keeps their namespace as the view demands, and reports on it.

    view --> desired peers and links --> the namespace --> handshakes --> reports.py

Rule 1: the namespace never waits for the store, so devices expire, and return after a boot, without it.
Rule 2: a host without devices runs no program, and has no timer.
"""

import asyncio
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING

import structlog
from msgspec.structs import replace

from plait.agent.driver import Driver
from plait.agent.part import DevicePart, Part, Task
from plait.features.devices import host
from plait.features.devices.host import UNUSABLE
from plait.features.devices.model import (
    DEVICES,
    SESSION_S,
    Device,
    DeviceHost,
    with_port,
)
from plait.features.devices.options import DeviceOptions
from plait.features.devices.reports import HostReport, PortChanges
from plait.features.devices.view import DEVICE_KEY, Desired, ServesDevices, desired
from plait.model.entities import DEVICE_LINK_PREFIX, Port
from plait.model.health.faults import FaultKind
from plait.model.security.domains import is_public
from plait.model.view.records import Change, Key
from plait.net.devices import wireguard
from plait.net.host_uplink.link import public_addresses
from plait.net.ovs.vswitch.types import PlugRequest
from plait.net.processes.watchdog import Watchdog
from plait.runtime.tasks import wait_until
from plait.runtime.threads import to_its_end

if TYPE_CHECKING:
    from plait.features.devices.namespace import DeviceNamespace

log = structlog.get_logger("plait.devices")

POLL_S = 2.0
"""The interval at which handshakes are read, because WireGuard sends no notice of them."""
SURVEY_S = 60.0
"""The interval at which the host's address and firewall are read, unless the firewall drops the tunnels."""
_FAULT = "devices"

UNSERVED = FaultKind("devices-unserved", "the host can't end the tunnels of devices", "read the agent's log")
FIREWALLED = FaultKind(
    "devices-firewalled",
    "the host's firewall drops the tunnels of devices",
    "run 'plait cluster firewall' there",
    is_warning=True,
)


class DeviceServer(DevicePart):
    """Ends the tunnels of this host's devices."""

    abilities = (DEVICES,)

    def __init__(self, driver: Driver) -> None:
        self._engine = driver.engine
        self._config = driver.config
        self._options = driver.config.of(DeviceOptions)
        self._underlay_address = driver.vtep.outside
        self._namespace_lock = asyncio.Lock()
        self._report = HostReport(driver.store)
        self._ports = PortChanges(driver.store, driver.config.host)
        watchdog = Watchdog(
            lambda: wireguard.helpers(self._namespace.tunnel) if self._is_active else (),
            partial(driver.engine.faults.set, "devices hangs"),
        )
        self.subparts = Task(self._report.run), self._ports, Task(watchdog.run)
        self._wake = asyncio.Event()
        self._is_active = host.key_file(driver.config).exists()
        """Whether there may be a namespace or a report."""
        self._served: Desired | None = None
        self._endpoint = self._firewall = self._problem = ""
        self._poll_at = self._survey_at = 0.0
        driver.engine.on_dirty(self._on_dirty, endpoints=False)

    @cached_property
    def _namespace(self) -> "DeviceNamespace":
        return host.namespace_of(self._config)

    def allow_writes(self, is_allowed: bool) -> None:
        self._report.allow_writes(is_allowed)

    async def replace_devices(
        self, requests: Sequence[PlugRequest], attached: Callable[[str], str | None]
    ) -> Sequence[PlugRequest]:
        """Create a device's veth before the switch looks for it. `run` reports a failure, and tries again."""
        for request in (each for each in requests if each.device.startswith(DEVICE_LINK_PREFIX)):
            async with self._namespace_lock:
                with suppress(*UNUSABLE):
                    await to_its_end(partial(self._namespace.add_link, request.device))
                self._is_active = True
            self._wake.set()
        return requests

    def _on_dirty(self, dirty: set[Key]) -> None:
        if self._is_active or any(key.kind == DEVICE_KEY for key in dirty):
            self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        view = self._engine.view
        while True:
            async with self._namespace_lock:
                self._wake.clear()
                wanted = desired(view, time.time())
                if not (wanted.links or view.count(Device)):
                    await self._withdraw()
                elif wanted != self._served or time.monotonic() >= self._poll_at:
                    await self._serve(wanted)
            await wait_until(self._wake, self._poll_at if self._is_active else None)

    async def _withdraw(self) -> None:
        """Remove the namespace and the report. The key stays until the host leaves."""
        if not self._is_active:
            return
        self._served, self._survey_at, self._poll_at = None, 0.0, time.monotonic() + POLL_S
        self._ports.want(claimed=(), expired=(), unowned=())
        self._report.set(self._config.host, None)
        try:
            await to_its_end(self._namespace.remove)
        except UNUSABLE as error:
            self._show_faults(f"the namespace of deleted devices can't be removed: {error}", "")
        else:
            self._show_faults("", "")
            self._is_active = False

    async def _serve(self, wanted: Desired) -> None:
        self._is_active = True
        view = self._engine.view
        devices = list(view.all(Device))
        try:
            report, times = await to_its_end(partial(self._apply, wanted))
        except UNUSABLE as error:
            report, times = DeviceHost(host=self._config.host, problem=str(error)), {}
        self._served, self._poll_at, now = wanted, time.monotonic() + POLL_S, time.time()
        handshakes = {each.id: times.get(each.public_key, 0) for each in devices}
        self._report.set(self._config.host, replace(report, handshakes=handshakes))
        self._show_faults(report.problem and f"devices can't connect: {report.problem}", report.firewall)
        here = {each.name for each in wanted.links}
        owned = {each.port for device in devices for each in device.ports}
        self._ports.want(
            unowned=[port for port in view.all(Port) if port.of_device and port.id not in owned],
            claimed=[
                each for each in devices if each.link not in here and _is_recent(handshakes[each.id], now)
            ],
            expired=[
                each
                for each in devices
                if each.is_expired(now) and (port := view.get(Port, each.port)) is not None and port.enabled
            ],
        )

    def _apply(self, wanted: Desired) -> tuple[DeviceHost, dict[str, int]]:
        """Return the report without its handshakes, and their times by public key. Raises `UNUSABLE`."""
        config, port = self._config, self._options.device_port
        state = self._namespace.apply(wanted, key=host.private_key(config), port=port)
        times = {key: peer.shook_hands_at for key, peer in state.peers.items()}
        is_due = time.monotonic() >= self._survey_at
        if is_due:
            known = (
                *filter(is_public, config.advertised_addresses),
                *public_addresses(),
                self._underlay_address,
            )
            own = self._options.device_endpoint or known[0]
            self._endpoint, self._survey_at = with_port(own, port), time.monotonic() + SURVEY_S
        # The verdict on a firewall is an estimate, which a recent handshake disproves.
        if any(_is_recent(at, time.time()) for at in times.values()):
            self._firewall = ""
        elif is_due or self._firewall:
            self._firewall = host.firewall_warning(config)
        report = DeviceHost(
            host=config.host,
            public_key=state.public_key,
            endpoint=self._endpoint,
            dns_zone=config.dns_zone if config.dns and config.host_services else "",
            firewall=self._firewall,
        )
        return report, times

    def _show_faults(self, problem: str, warning: str) -> None:
        if problem and problem != self._problem:
            log.warning("devices can't be served, trying again", reason=problem)
        self._problem, faults = problem, self._engine.faults
        messages = ((UNSERVED, problem), (FIREWALLED, warning))
        faults.set(_FAULT, *(kind.quoting(message) for kind, message in messages if message))


def parts(driver: Driver) -> Iterator[Part]:
    """Yield the server, unless the switch is on another machine."""
    if driver.has_agent:
        driver.engine.change([Change(ServesDevices, "", ServesDevices())])
        yield DeviceServer(driver)


def _is_recent(handshake: float, now: float) -> bool:
    """Whether a handshake's session may last. One from the future was dated by a wrong clock."""
    return abs(now - handshake) < SESSION_S
