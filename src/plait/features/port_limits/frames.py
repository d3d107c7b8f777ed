"""Rate limits of ports' frames, by the fast path's programs or else by a guard; see fastpath/bpf/guard.py.

    the switch has a port's device --> the device gets the guard, and the port its limits
    the device is recreated        --> the same, because the kernel's datapath takes it without a notification
    its filters are removed        --> the same, when the lease is next renewed
    the switch has it no more      --> both are removed

Rule 1: no port waits for its guard, and one that can't have it works without; `state` has the reason.
Rule 2: with a rate of 0 no guard is loaded, and an earlier agent's is removed.
Rule 3: the frames of subports count against their parent, whose device they share.
Rule 4: a port that forwards the frames of others for a feature has no limit.
Rule 5: by default, new flows are free while all ports are of one project, as they are on a bridge.
Rule 6: offload counts as a rate of 0, because Open vSwitch then owns the qdisc of each device.
"""

import asyncio
import socket
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Any, NamedTuple

import structlog
from msgspec.structs import replace

from plait.agent.driver import Driver
from plait.agent.engine import Engine
from plait.agent.part import Addition, DevicePart, Turn, UnderlayPart
from plait.agent.switch.datapath import SwitchSockets
from plait.features.fastpath.bpf import guard, removals, veth
from plait.features.fastpath.bpf.guard import LEASE_S, Guard, RateLimitMaps, Rates
from plait.features.fastpath.links import FastPathLinks
from plait.features.port_limits.drops import RecentDrops
from plait.features.port_limits.fairness import have_several_owners
from plait.model.entities import LiveHost, Port
from plait.model.health.faults import FaultKind
from plait.model.view.hooks import FEATURE_VIEW
from plait.model.view.records import Key, ResolvedEndpoint
from plait.net.devices import link_notices, links
from plait.net.ovs.vswitch.types import Underlay
from plait.runtime.tasks import wait_at_most
from plait.runtime.threads import to_its_end

log = structlog.get_logger("plait.shares")

_ANY_SOURCE, _LINK_LOCAL = "::/0", "fe80::/64"
_FORWARDING = [kind for each in FEATURE_VIEW for kind in each.forwarding_sets]
_OF_PORTS = "station", "port", "subports", *_FORWARDING

UNLIMITED = FaultKind(
    "frames-unlimited",
    "port {port!r} has no limit for floods ({error})",
    "restart the agent",
    is_warning=True,
)


class FrameLimits:
    """Keeps the limits in step with the view: each port's project and allowed source addresses.

    They are inactive until `shares` is set. Devices are indexes.
    """

    def __init__(self, engine: Engine) -> None:
        self.shares: RateLimitMaps | None = None
        self._view = engine.view
        self._faults = engine.faults
        self._devices: dict[str, int] = {}
        self._running: set[str] = set()
        self._recent = RecentDrops()
        self._totals: dict[str, int] = {}
        engine.on_dirty(self._on_dirty)

    def expect_running(self, port: str) -> None:
        """Note a port that was plugged in before this agent started, and may have flows."""
        self._running.add(port)

    def use_device(self, port: str, device: int | None) -> None:
        """Limit the frames that come from a port's own device; None: it has left its device."""
        if self._devices.get(port) == device:
            return
        former = self._devices.pop(port, None)
        if self.shares is not None and former is not None and former not in self._devices.values():
            self.shares.release(former)
        if device is not None:
            self._devices[port] = device
            self._follow(port)

    async def add_drops(self, request: dict[str, Any], answer: dict[str, Any]) -> None:
        """Add a port's frames that exceeded its limits, for each reason that has any."""
        if self.shares is not None and answer["dropped"] is not None and request["port"] in self._devices:
            dropped = self.shares.dropped(self._devices[request["port"]])
            answer["dropped"] |= {reason: count for reason, count in dropped.items() if count}

    def dropped_of_all(self) -> dict[str, int]:
        """Return the frames of all ports that exceeded their limits, by reason."""
        return {} if self.shares is None else self.shares.dropped_of_all()

    def report_drops(self, now: float) -> None:
        """Warn of the ports that have lost frames. Their counters are read only if the total has grown."""
        if self.shares is not None and (totals := self.dropped_of_all()) != self._totals:
            self._totals = totals
            self._recent.count({port: self.shares.dropped(at) for port, at in self._devices.items()}, now)
        self._faults.set("dropped frames", *self._recent.faults(self._view, now))

    def _on_dirty(self, dirty: set[Key]) -> None:
        ports = (self._view.get(Port, id) for kind, id in dirty if kind in _OF_PORTS) if self._devices else ()
        for id in {port.parent or port.id for port in ports if port is not None} & self._devices.keys():
            self._follow(id)

    def _follow(self, id: str) -> None:
        view, device = self._view, self._devices[id]
        port = view.get(Port, id)
        if self.shares is None or port is None or view.endpoint(id) is None:
            return
        senders = id, *view.members("subports", id)
        if any(view.members(kind, each) for kind in _FORWARDING for each in senders):
            self.shares.release(device)
            return
        endpoints = (endpoint for endpoint in map(view.endpoint, senders) if endpoint is not None)
        prefixes = (prefix for endpoint in endpoints for prefix in _sources(endpoint))
        try:
            self.shares.bound(device, prefixes, port.limited_as, is_running=id in self._running)
            self._faults.clear("budgets")
        except OSError as error:
            log.warning("a port's packet rate limits can't be applied", port=id, reason=str(error))
            self._faults.set("budgets", UNLIMITED(port=port.name, error=error))
            self.shares.release(device)
        self._running.discard(id)


def _sources(endpoint: ResolvedEndpoint) -> Iterator[str]:
    """Yield the prefixes that port security lets a port send from."""
    if endpoint.security:
        yield from (*endpoint.ips, *(prefix for prefix, _ in endpoint.pairs), _LINK_LOCAL)
    else:
        yield _ANY_SOURCE


class _Guarded(NamedTuple):
    device: str
    ifindex: int


class FrameGuards(DevicePart, UnderlayPart):
    """The guards of the ports without a fast path link, and the `limits` of all ports."""

    turn = Turn.DATAPATH

    def __init__(self, driver: Driver, fast_path: FastPathLinks, sockets: SwitchSockets) -> None:
        self._driver = driver
        self._engine = driver.engine
        self.limits = FrameLimits(driver.engine)
        self._rates = Rates(*driver.config.first_packets_per_s)
        self._fast_path = fast_path
        fast_path.on_device = self.limits.use_device
        self._sockets = sockets
        self._sockets.filters.append(self._filters)
        self._guard: Guard | None = None
        self._is_kernel = False
        self._frees_flows = False
        self._state = ""
        self._changed: dict[str, str | None] = {}
        self._guarded: dict[str, _Guarded] = {}
        self._problems: dict[str, tuple[str, str]] = {}
        """By port: the device that has refused the guard, and the reason."""
        self._notices: socket.socket | None = None
        self._removals: socket.socket | None = None
        self._woken = asyncio.Event()

    def use_datapath(self, underlay: Underlay, *, is_userspace: bool) -> None:
        """Start with the fast path's guard, which has the same limits, or else with a guard alone."""
        if self._state:
            return
        programs, is_kernel = self._fast_path.programs, not is_userspace
        self._state, self._is_kernel = "off", is_kernel
        if not self._rates.port_per_s or (is_kernel and self._driver.config.offload):
            return
        try:
            loaded = Guard.alone(is_kernel=is_kernel) if programs is None else programs.guard
            loaded.shares.set_rates(self._rates, is_kernel=is_kernel)
        except OSError as error:
            self._state = f"off: eBPF can't be loaded ({error.strerror or error})"
            log.warning(
                "per-port packet rate limits are off, so a flood can slow other ports", reason=self._state
            )
            return
        self._state, self._guard, self.limits.shares = "on", loaded, loaded.shares

    def use_ports(self, devices: Mapping[str, str | None]) -> None:
        for port in () if self._engine.gate.is_open else devices:
            self.limits.expect_running(port)
        self._changed |= devices
        self._woken.set()

    @property
    def state(self) -> str:
        """Whether frames are rate-limited, and the reason if they are not, or not everywhere."""
        if not self._problems:
            return self._state
        device, reason = min(self._problems.values())
        return f"on, but not at device {device}: {reason}"

    def describe(self, here: LiveHost) -> LiveHost:
        if self._sockets.problem and self._filters():
            problem = f"on, but not at ports without the fast path: {self._sockets.problem}"
            return replace(here, budgets=problem)
        return replace(here, budgets=self.state)

    def additions(self) -> Mapping[str, Addition]:
        return {"drop_counters": self.limits.add_drops}

    def _filters(self) -> dict[str, int]:
        """Return the program that the userspace datapath's socket of each device needs."""
        if self._guard is None or self._is_kernel:
            return {}
        return dict.fromkeys((each.device for each in self._guarded.values()), self._guard.for_socket)

    async def run(self) -> None:
        """Run for ever: follow the devices, and renew the lease."""
        await self._engine.gate.opened()
        await to_its_end(partial(guard.stop_left, [each for each in self._changed.values() if each]))
        try:
            while True:
                if self._guard is not None:
                    self._guard.renew()
                    self._follow_projects(self._guard)
                    self.limits.report_drops(monotonic())
                self._read_removals()
                self._woken.clear()
                await self._carry_out()
                await wait_at_most(self._woken, LEASE_S / 3)
        finally:
            if self._notices is not None:
                asyncio.get_running_loop().remove_reader(self._notices)
                self._notices.close()
            if self._removals is not None:
                self._removals.close()

    def _follow_projects(self, loaded: Guard) -> None:
        """Keep rule 5."""
        is_alone = not have_several_owners(self._engine.view.all(Port))
        frees_flows = self._driver.config.port_first_packets_per_s is None and is_alone
        if frees_flows != self._frees_flows:
            self._frees_flows = frees_flows
            loaded.shares.set_rates(self._rates, is_kernel=self._is_kernel, frees_flows=frees_flows)

    def _watch_links(self) -> None:
        """Follow the kernel's notices about devices, from the first guard on. Raises OSError."""
        if self._notices is None and self._guard is not None:
            self._removals = self._removals or removals.subscribe()
            self._notices = links.subscribe()
            with suppress(OSError):  # A device that replaces a guarded one is noticed at its first carrier.
                link_notices.hide(self._notices, self._driver.parts.link_names)
            asyncio.get_running_loop().add_reader(self._notices, self._read, self._notices)

    def _read(self, notices: socket.socket) -> None:
        try:
            made = {name: state.index for name, state in links.changed(notices).items() if state is not None}
        except OSError:  # The kernel has dropped notices, so any device may be new.
            made = {each.device: 0 for each in self._guarded.values()}
        for port, (device, ifindex) in self._guarded.items():
            if made.get(device, ifindex) != ifindex:
                self._changed.setdefault(port, device)
                self._woken.set()

    def _read_removals(self) -> None:
        if self._removals is None:
            return
        refusing = {device: port for port, (device, _) in self._problems.items()}
        try:
            affected = removals.affected_devices(self._removals, refusing.__contains__)
        except OSError:  # The kernel has dropped notices.
            affected = {*refusing, *(each.device for each in self._guarded.values())}
        if affected:
            ports = {each.device: port for port, each in self._guarded.items()} | refusing
            self._changed = {ports[device]: device for device in affected & ports.keys()} | self._changed

    async def _carry_out(self) -> None:
        changed, self._changed, before = self._changed, {}, self.state
        # All leave first: another port may have the same device now.
        for port in changed:
            self._problems.pop(port, None)
            known = self._guarded.get(port)
            if known is not None and known.device != changed[port]:
                self.limits.use_device(port, None)
                await to_its_end(partial(_remove, self._guarded.pop(port).ifindex))
        for port, device in changed.items():
            if device is not None and not veth.is_end(device):
                await self._attach(port, device)
        if changed:
            self._sockets.check()
        if self.state != before:
            self._driver.appear_again()

    async def _attach(self, port: str, device: str) -> None:
        try:
            self._watch_links()
            index = await to_its_end(partial(self._set_up, device))
        except OSError as error:
            if links.exists(device):
                reason = error.strerror or str(error)
                self._problems[port] = device, reason
                log.warning(
                    "a port's packet rate limits can't be applied", port=port, device=device, reason=reason
                )
            return
        if index is not None:
            self._guarded[port] = _Guarded(device, index)
            self.limits.use_device(port, index)

    def _set_up(self, device: str) -> int | None:
        """Return the index of a device that has the guard now. Blocks; raises OSError."""
        state = links.state(device)
        if state is None or state.kind not in veth.KINDS:
            return None
        if self._guard is None:
            _remove(state.index)
            return None
        self._guard.attach(state.index, is_kernel=self._is_kernel)
        return state.index


def _remove(index: int) -> None:
    with suppress(OSError):  # The device is gone, or this machine has no libbpf.
        guard.remove(index)
