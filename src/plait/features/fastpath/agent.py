"""The fast path beside the userspace datapath: what its programs may repeat, and when; see bpf/.

    flows were confirmed           --> what was learned is forgotten
    the switch's cache was flushed --> the programs learn again

Rule 1: nothing is learned while cached flows of the switch may be behind (see `datapath.py`), or while
its connection tracker checks sequence numbers: it does not see the packets that go past it.
Rule 2: where the kernel has no such programs, all packets pass the switch, and `state` has the reason.

This part also starts the fast path of the kernel's datapath (kernel/), and reports for both.
"""

import asyncio
import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec
import structlog
from msgspec.structs import replace

from plait.agent.api.calls import Handler
from plait.agent.driver import Driver
from plait.agent.options.switch import FastPathMode
from plait.agent.part import Addition, CachePart, ConnectionPart, Turn, UnderlayPart
from plait.agent.switch.datapath import SwitchSockets
from plait.features.fastpath.bpf import veth
from plait.features.fastpath.links import FastPathLinks
from plait.features.fastpath.openings import Openings
from plait.features.fastpath.packet_sizes import PacketSizes
from plait.features.fastpath.wires import Wires
from plait.model.entities import KERNEL_FORWARDS, LiveHost
from plait.net.ovs.appctl import AppctlError, appctl
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.vswitch.types import PortIo, Underlay
from plait.net.transport.stream import Unreachable

if TYPE_CHECKING:
    from plait.features.fastpath.kernel.agent import KernelFastPath

log = structlog.get_logger("plait.fastpath")

GRACE_MS = 10.0
"""How long flows keep forwarding while they are revalidated, after changes that removed nothing."""

_IGNORE_SEQUENCES = "dpctl/ct-disable-tcp-seq-chk"


class FastPath(CachePart, ConnectionPart, UnderlayPart):
    """The fast path of this host."""

    turn = Turn.DATAPATH

    def __init__(self, driver: Driver, sockets: SwitchSockets) -> None:
        engine, config = driver.engine, driver.config
        self._engine = engine
        self._place = f"{config.ovsdb} {config.bridge} {config.host}"
        self._is_wanted = config.fast_path is not FastPathMode.OFF and config.port_io is PortIo.PACKET
        self._rundir = config.ovs_rundir
        self._switch = driver.switch
        self.wires = Wires(engine, sockets, on_changed=self._forget)
        self.links = FastPathLinks(
            engine,
            self._place,
            driver.parts.switch_only,
            on_gone=self._forget,
            on_links=self.wires.links_changed,
        )
        self.openings = Openings(engine)
        self.sizes = PacketSizes()
        self._kernel = _kernel_part(driver)
        self.subparts = self.links, self.openings, self.sizes, *filter(None, [self._kernel])
        self._forwarder: FastPathLinks | KernelFastPath = self.links
        self._state = "off"
        self._confirmed = (0, 0)
        self._is_behind = True
        self._ignores_sequences = False

    # -- the switch

    def use_datapath(self, underlay: Underlay, *, is_userspace: bool) -> None:
        """Load the programs if the switch is the userspace datapath, and repeat tunnels of this underlay."""
        if self.links.programs is None:
            self._stop_left()
            self._state = "off" if is_userspace else KERNEL_FORWARDS
            if not is_userspace:
                if self._kernel is not None and self._forwarder is self.links:
                    self._forwarder = self._kernel
                    self._kernel.start()
                return
            try:
                if not self._is_wanted:
                    veth.remove_cutter(self._rundir)
                    if not veth.existing(self._place):
                        return
                from plait.features.fastpath.bpf.programs import Programs

                self.links.use(Programs(), is_on=self._is_wanted)
            except OSError as error:
                self._state = f"off: {error.strerror or error}"
                log.warning("no fast path, all packets pass the switch", reason=self._state)
                return
        self._state = "on" if self._is_wanted else "off"
        if self._is_wanted and self.links.programs is not None:
            self.takes_offloads = True
            self.wires.use(self.links.programs, underlay)
            self.openings.use(self.links.programs)
            self.sizes.use(self.links.programs)

    def use_uplinks(self, devices: Mapping[str, int]) -> None:
        self.wires.use_uplinks(devices)

    def switch_commands(self) -> list[tuple[str, ...]]:
        return [(_IGNORE_SEQUENCES,)] if self.takes_offloads else []

    def _stop_left(self) -> None:
        """Stop an earlier agent's programs: they know nothing of flows that change from now on."""
        for device in veth.existing(self._place):
            from plait.features.fastpath.bpf.programs import stop_left

            with suppress(OSError, KeyError):
                stop_left(socket.if_nametoindex(device))
                return

    async def prepare(self, connection: OpenFlowConnection) -> None:
        """Have a switch that was just started accept connections of which it does not see all packets."""
        self._ignores_sequences = False
        self._forget()
        if not self._is_wanted:
            return
        try:
            await appctl(self._rundir, _IGNORE_SEQUENCES)
            self._ignores_sequences = True
            self._forget()
        except (AppctlError, Unreachable) as error:
            if self.links.programs is not None:
                self._state = f"off: the switch checks sequence numbers ({error})"
                log.warning("no fast path, all packets pass the switch", reason=str(error))

    @property
    def state(self) -> str:
        """Whether it is on, and why not, or not everywhere."""
        if self._kernel is not None and self._kernel.state:
            return self._kernel.state
        if self._state == "on" and self.wires.problem:
            return f"on, within this host only: {self.wires.problem}"
        return self._state

    # -- learning

    def confirmed(self) -> None:
        """Invalidate the entries learned from former flows, so that no later packet uses an outdated one.

        If flows were only added, connections continue for `GRACE_MS` while they are revalidated.
        """
        sent, replacements = self._switch.sent, self._engine.replacements
        if sent == self._confirmed[0]:
            return  # The switch got nothing, and will flush nothing.
        self._is_behind |= replacements != self._confirmed[1]
        self._forget()
        self._confirmed = sent, self._confirmed[1] if self._engine.switch.pending else replacements

    def cache_flushed(self) -> None:
        """Learn again: the switch decides by its present flows now."""
        self._is_behind = False
        self._forget()
        if not self._engine.behind and not self._engine.switch.pending:
            self.links.flows_settled()

    def connections_deleted(self) -> None:
        """Forget the connections that were deleted from conntrack."""
        self._forget(grace_ms=0)

    def _forget(self, *, grace_ms: float = GRACE_MS) -> None:
        if self.links.programs is not None:
            learns = self._ignores_sequences and not self._is_behind
            try:
                self.links.programs.forget(learns=learns, grace_ms=grace_ms if learns else 0)
                self.openings.flows_changed()
            except OSError as error:  # The kernel is out of memory. Entries expire with their lease anyway.
                log.error(
                    "fast path's entries can't be invalidated, so they stay until they expire",
                    reason=str(error),
                )

    # -- reporting

    def describe(self, here: LiveHost) -> LiveHost:
        return replace(here, fast_path=self.state)

    def handlers(self) -> Mapping[str, Handler]:
        return {"fast_path": self._list_flows}

    def additions(self) -> Mapping[str, Addition]:
        return {"status": self._add_state, "rule_counters": self._add_rules, "drop_counters": self._add_port}

    async def _add_state(self, request: dict[str, Any], answer: dict[str, Any]) -> None:
        """Add the state, and the packet counts by outcome."""
        programs = self._forwarder.programs
        answer["fast_path"] = {"state": self.state, **({} if programs is None else programs.counts)}

    async def _add_rules(self, request: dict[str, Any], answer: dict[str, Any]) -> None:
        """Add the packets that went past the switch to the rules that decided on them."""
        if (programs := self._forwarder.programs) is not None:
            from plait.features.fastpath.rule_counters import count_decisions

            kinds = await asyncio.to_thread(lambda: list(programs.kinds()))
            await count_decisions(self._engine, kinds, self._forwarder.ports, answer["rules"])

    async def _add_port(self, request: dict[str, Any], answer: dict[str, Any]) -> None:
        """Add the packets that a port of this host has sent and received past the switch."""
        if answer["dropped"] is not None:
            answer["past_switch"] = self._forwarder.counters(request["port"])

    async def _list_flows(self, request: dict[str, Any]) -> dict[str, Any]:
        """Answer a call: the flows that go past the switch, and the ports (ids) that they join.

        `packet_bytes`: the most that their sender may put into one packet, if it is here.
        """
        programs, ports = self._forwarder.programs, self._forwarder.ports
        ways = [
            msgspec.to_builtins(way)
            | {
                "ports": [ports[each] for each in way.devices if each in ports],
                "packet_bytes": None if way.sender is None else self.sizes.limit(way.sender),
            }
            for way in ([] if programs is None else await asyncio.to_thread(lambda: list(programs.ways())))
        ]
        return {"host": self._engine.view.host, "state": self.state, "ways": ways}


def _kernel_part(driver: Driver) -> "KernelFastPath | None":
    """Return the part if the options ask for it, or if a killed agent has left its programs."""
    marker = driver.config.socket.with_name(f"{driver.config.bridge}.fast-path")
    if not driver.config.has_kernel_fast_path and not os.path.exists(marker):
        return None
    from plait.features.fastpath.kernel.agent import KernelFastPath

    return KernelFastPath(driver, marker)
