"""The machine's half of the host uplink: keep the last order in force, whatever other programs change.

    an order, notices of the kernel --> link --> held ports --> nftables, forwarding, other firewalls
                                    --> a report

It needs no view and no store, so it runs in an agent, and in the relay of a host without one.

Rule 1: nothing is changed before the first order, or when the process stops.
Rule 2: a firewall that can't be opened delays a container, but does not stop it: at boot, Docker tries once.
Rule 3: only a change of published ports, of bridges or of a firewall starts a process.
Rule 4: only the status needs the verdicts on the firewall, so they follow changes, in a task of their own.
"""

import asyncio
import dataclasses
import socket
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Any

import structlog
from msgspec.structs import replace

from plait.agent.host_uplink.closed_ports import closed_ports
from plait.agent.host_uplink.desired import DesiredUplink, HostPort
from plait.agent.host_uplink.firewall import HostFirewall
from plait.agent.host_uplink.hidden_targets import HiddenTargets
from plait.agent.host_uplink.kernel import KernelUplink, remove_from_kernel
from plait.agent.host_uplink.orders import Order, Report
from plait.agent.host_uplink.ports import HeldPorts, Refusal
from plait.agent.options.config import Config
from plait.model.health.faults import Fault
from plait.model.messages import Message
from plait.model.routing.host_uplink import Listener
from plait.model.underlay.mesh import Encryption
from plait.net.devices.host_services import digest_of
from plait.net.devices.link_notices import LinkNames, ignoring
from plait.net.devices.links import LinkUnusable
from plait.net.devices.namespaces import NamespaceUnusable
from plait.net.firewall import listing
from plait.net.host_uplink import forwarding, link
from plait.net.host_uplink.ruleset import TABLE
from plait.net.netfilter import nftables
from plait.net.processes.watchdog import Watchdog
from plait.runtime.tasks import notices, until_one_ends, until_tick_s, wait_at_most
from plait.runtime.threads import to_its_end

log = structlog.get_logger("plait.uplink")

CHECK_S = 2.0
"""The polling interval for iptables-legacy, forwarding, the process that holds ports, and refused ports."""
QUIET_S = 0.2
"""The shortest time between two passes that notices cause: a busy engine changes links all the time."""
VERDICT_AFTER_S = 0.5
"""The changes of one container's start share a verdict on the firewall."""
UNUSABLE = (LinkUnusable, NamespaceUnusable, OSError)
"""The exceptions that are raised if the host refuses a part."""

_MESH_REMEDY = "move the mesh to another port with option mesh_port, or choose another port"
_ALL = frozenset({"link", "table", "firewalls"})
"""The parts that another program may change."""
_OF_BRIDGED = ("PREROUTING", "POSTROUTING", "DOCKER")
"""The chains that Docker changes for each container on a bridge."""


def owner_of(config: Config) -> str:
    """Return the text that marks the link as this agent's."""
    return f"host uplink {digest_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host)}"


def machine_of(config: Config, ignored: Sequence[LinkNames] = ()) -> "UplinkMachine":
    """Return the machine's half for the agent with these options."""
    is_plain = config.encryption is Encryption.OFF
    control = config.socket.with_name(f"{config.socket.stem}.ports.sock")
    return UplinkMachine(
        HeldPorts(control, config.state_dir, {} if is_plain else {config.mesh_port: _MESH_REMEDY}),
        KernelUplink(
            owner_of(config),
            None if is_plain else str(config.mesh),
            has_resolver=config.docker and config.dns and config.host_services and not config.dns_upstreams,
        ),
        HostFirewall(),
        ignored,
    )


class UplinkMachine:
    """The `Machine` of this process's own host. `ignored`: the links of endpoints; it is read at `run`."""

    def __init__(
        self,
        ports: HeldPorts,
        kernel: KernelUplink,
        firewall: HostFirewall,
        ignored: Sequence[LinkNames] = (),
    ) -> None:
        self._subscribe = partial(ignoring, ignored, link.subscribe)
        self.report = Report(versions=link.versions())
        self.on_report: Callable[[], None] = lambda: None
        self._ports = ports
        self._kernel = kernel
        self._firewall = firewall
        self._hidden = HiddenTargets(ports.state_dir)
        self._order: Order | None = None
        self._applied: DesiredUplink | None = None
        self._earlier: list[HostPort] = []
        self._closed: dict[HostPort, Fault] = {}
        self._suspects = set(_ALL)
        self._forwarding: dict[int, str] = {}
        self._foreign = nftables.ForeignChanges()
        self._wake = asyncio.Event()
        self._needs_verdict = asyncio.Event()
        self._hangs: tuple[Fault, ...] = ()
        self.watchdog = Watchdog(lambda: [ports.helper], self._note_hangs)

    def obey(self, order: Order) -> None:
        if order != self._order:
            self._order = order
            self._wake.set()
            self._needs_verdict.set()

    async def reached_otherwise(self) -> list[str]:
        return await to_its_end(link.reached_otherwise)

    async def port_refusal(self, listeners: Sequence[Listener], engines: Collection[str]) -> Refusal | None:
        return await to_its_end(partial(self._ports.refusal, listeners, engines))

    def leave(self) -> None:
        """Remove all that a stopped process has left of the host uplink. Blocks; raises `UNUSABLE`."""
        self._ports.release(monotonic())
        self._hidden.forget()
        remove_from_kernel(self._kernel.owner)

    async def run(self) -> None:
        """Run for ever."""
        await until_one_ends(self._follow_orders(), self.watchdog.run())

    def _note_hangs(self, *faults: Fault) -> None:
        self._hangs = faults
        self._needs_verdict.set()

    async def _follow_orders(self) -> None:
        while True:
            self._wake.clear()
            if self._order is not None and self._order.desired is not None:
                of_links, of_rules = partial(self._read_notices, "link"), partial(self._read_notices, "rules")
                with notices({self._subscribe: of_links, nftables.subscribe: of_rules}):
                    await until_one_ends(self._reconcile(), self._judge_firewall())
                continue
            if self._order is not None and self.report.is_linked is not False:
                await self._remove()
            await self._wake.wait()

    async def _reconcile(self) -> None:
        """Keep the desired state, for as long as the order has one."""
        self._suspects = set(_ALL)
        while (order := self._order) is not None and (wanted := order.desired) is not None:
            suspects, self._suspects = self._suspects, set()
            if "link" in suspects:
                self._update(links_changed_at=monotonic())
            try:
                wanted = await self._without_closed_ports(wanted, suspects)
                await self._apply(order, wanted, suspects)
                self._applied = wanted
                self._update(applied=_publications(wanted), fault="")
            except UNUSABLE as error:
                self._applied = None
                self._update(applied=None, fault=" ".join(str(error).split()))
                self._suspects |= _ALL
            await self._wait_for_change(order, after_notices=bool(suspects))

    async def _without_closed_ports(self, wanted: DesiredUplink, suspects: set[str]) -> DesiredUplink:
        earlier = [port for port in wanted.ports if port.is_earlier and port.is_translated]
        if not earlier:
            self._closed = {}
        elif earlier != self._earlier or "firewalls" in suspects or self._firewall.has_legacy_changed():
            self._closed = await to_its_end(
                lambda: closed_ports(earlier, listing.read(), link.internet_devices())
            )
        self._earlier = earlier
        if not self._closed:
            return wanted
        return dataclasses.replace(
            wanted, ports=tuple(port for port in wanted.ports if port not in self._closed)
        )

    async def _apply(self, order: Order, wanted: DesiredUplink, suspects: set[str]) -> None:
        before, kernel, ports = self._applied, self._kernel, self._ports
        if before is None or "link" in suspects or _link_settings(before) != _link_settings(wanted):
            await to_its_end(partial(kernel.ensure_link, wanted, is_userspace=order.is_userspace))
            self._update(is_linked=True, addresses=kernel.addresses, link_local=kernel.link_local)
        held, closed = ports.held, self._hidden.closed
        is_reread = "firewalls" in suspects or self._firewall.has_legacy_changed()
        if before is None or before.ports != wanted.ports or is_reread:
            await to_its_end(partial(self._hidden.judge, wanted.ports, is_suspect=is_reread))
        if before is None or before.ports != wanted.ports or ports.refused or not ports.is_alive():
            await to_its_end(partial(ports.hold, wanted.ports, monotonic()))
            self._update(held=frozenset(port.publication for port in ports.held), refused=ports.refused)
        # Docker's switching forwarding on for IPv6 causes no notice.
        settings = forwarding.settings()
        is_changed = bool(suspects) or (before, held, self._forwarding) != (wanted, ports.held, settings)
        if is_changed or closed != self._hidden.closed:
            ensure = partial(kernel.ensure_rules, wanted, ports.held, closed=self._hidden.closed)
            await to_its_end(partial(ensure, is_suspect="table" in suspects))
            self._forwarding = settings
        self._update(translated=_publications(wanted), routing=order.routing)
        if is_reread:
            await to_its_end(self._firewall.open)
            if self._firewall.bridges != kernel.named_bridges:
                kernel.named_bridges = self._firewall.bridges
                self._suspects.add("table")
        if is_changed or is_reread:
            self._needs_verdict.set()

    async def _judge_firewall(self) -> None:
        """Report what the operator's rules block or miss, after each change."""
        while True:
            await self._needs_verdict.wait()
            await asyncio.sleep(VERDICT_AFTER_S)
            self._needs_verdict.clear()
            subnets = self._order.container_subnets if self._order else ()
            with suppress(*UNUSABLE):  # The link is gone. `_reconcile` restores it, and asks again.
                await to_its_end(partial(self._firewall.judge, self._ports.held, subnets))
            of_ports = *self._hidden.faults, *dict.fromkeys(self._closed.values())
            self._update(warnings=(*self._firewall.faults, *of_ports, *self._hangs))

    async def _wait_for_change(self, applied: Order, *, after_notices: bool) -> None:
        """Return when the order has changed, when a notice has come, or within `CHECK_S`."""
        began, check_s = monotonic(), until_tick_s(CHECK_S)
        pause_s = CHECK_S if self.report.fault else QUIET_S if after_notices else 0
        while (order := self._order) and (order.desired, order.routing) == (applied.desired, applied.routing):
            self._wake.clear()
            await wait_at_most(self._wake, began + (pause_s if self._suspects else check_s) - monotonic())
            if not self._wake.is_set() or began + (pause_s if self._suspects else check_s) <= monotonic():
                return

    async def _remove(self) -> None:
        self._applied, report = None, Report(versions=self.report.versions)
        try:
            await to_its_end(self.leave)
            self.report = replace(report, is_linked=False)
        except UNUSABLE as error:
            fault = f"can't be removed: {' '.join(str(error).split())}: restart the agent or the relay"
            self.report = replace(report, fault=fault)
        self.on_report()

    def _update(self, **fields: Any) -> None:
        before, self.report = self.report, replace(self.report, **fields)
        if self.report == before:
            return
        problems = self.report.fault, *(Message(*why) for why in self.report.refused.values())
        if any(problems) and (self.report.fault, self.report.refused) != (before.fault, before.refused):
            reason = Message.joined(dict.fromkeys(filter(None, problems)))
            log.warning("host uplink can't be configured, trying again", reason=reason)
        self.on_report()

    def _read_notices(self, part: str, changes: socket.socket) -> None:
        """Note another program's change of links or rules."""
        try:
            notice = changes.recv(1 << 16)
            while part == "link" and not link.matters(notice):
                notice = changes.recv(1 << 16)
        except BlockingIOError:
            return
        except OSError:  # ENOBUFS: notices were lost.
            notice = b""
        if part == "link" or not notice:
            self._suspects |= {part} if part == "link" else _ALL
        else:
            tables = (table for table, chain in self._foreign.chains(notice) if chain not in _OF_BRIDGED)
            self._suspects.update("table" if f"inet {table}" == TABLE else "firewalls" for table in tables)
        if self._suspects:
            self._wake.set()


def _link_settings(state: DesiredUplink) -> object:
    return state.exits, state.mtu_bytes, state.routed


def _publications(state: DesiredUplink) -> frozenset[str]:
    return frozenset(port.publication for port in state.ports)
