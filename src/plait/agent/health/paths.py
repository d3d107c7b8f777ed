"""Probes of paths and gossip, for the verdict of health. They withdraw no host, as `hosts.py` does.

Each transport that this host's networks use carries a small echo, and one as large as their largest packet.

Rule 1: a host probes the next three on the ring, and one more in turn, so its cost does not grow with the
cluster. A host that encrypts probes only the ring, because each probe would begin a handshake.
Rule 2: only rounds that this host's switch has confirmed count.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from contextlib import suppress
from typing import NamedTuple

from plait.agent.engine import Engine
from plait.agent.health.echoes import echo_in
from plait.agent.part import Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.agent.switch.access import SwitchLink
from plait.apps.transport import control_tunnel_actions
from plait.flows.punt import Punt
from plait.model.entities import LiveHost, Network, Port, Problem, Transport
from plait.model.health import fault_kinds
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.net.ovs.openflow_link import SwitchRefused, SwitchUnavailable
from plait.protocols.host_probes import next_among
from plait.protocols.unanswered_probes import UnansweredProbes
from plait.reach.api import members_among
from plait.runtime.tasks import next_tick, wait_at_most
from plait.wire.tunnel_probe import MAX_BYTES, MIN_BYTES, encode_echo

REST_S = 2.0
ROUND_S = 0.4
ROUNDS = 10
"""A path is reported 4 to 6 s after it has failed."""
MAX_SUSPECTS = 8
"""The echoes of more hosts could fill the meter that they share with those of `hosts.py`."""

GOSSIP_ROUND_S = 1.0
GOSSIP_ROUNDS = 3
"""A host that starts is in the store a moment before gossip knows it."""


class _Echo(NamedTuple):
    host: str
    transport: str
    size_bytes: int


class PathProbes(Part):
    """Probes the paths to other hosts."""

    only_observes = True

    def __init__(self, engine: Engine, switch: SwitchLink) -> None:
        self._engine = engine
        self._switch = switch
        self._probes = UnansweredProbes[_Echo](ROUNDS)
        self._have_all_answered = asyncio.Event()
        self._turn = 0
        self._plan: tuple[list[str], list[str], dict[Transport, int]] | None = None
        engine.on_dirty(self._on_dirty, "host", "network", "room", "tunnels")

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.TUNNEL_PROBE: self._receive}

    def _receive(self, punted: Punted) -> None:
        if (echo := echo_in(punted.frame)) is not None and echo.answer_by:
            self._probes.answered(_Echo(echo.host, echo.answer_by, echo.answer_bytes))
            if not self._probes.suspects:
                self._have_all_answered.set()

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        while True:
            await self._round()
            self._engine.faults.replace("paths", self._problems())
            if not self._probes.suspects or self._probes.suspects == self._probes.silent:
                await next_tick(REST_S)

    def _on_dirty(self, dirty: set[Key]) -> None:
        self._plan = None

    async def _round(self) -> None:
        """Send echoes and wait. A missing one counts only if this host's switch confirms the round."""
        switch, frames = self._switch.connection, dict(self._echo_frames())
        if switch is not None and frames:
            self._probes.sent(frames)
            self._have_all_answered.clear()
            with suppress(SwitchUnavailable, SwitchRefused):
                for echo, actions in frames.items():
                    frame = encode_echo(echo.host, by=echo.transport, size_bytes=echo.size_bytes)
                    await switch.packet_out(frame, actions)
                await wait_at_most(self._have_all_answered, ROUND_S)
                if self._probes.suspects:
                    await switch.barrier()
                return
        self._probes.sent(())

    def _echo_frames(self) -> Iterator[tuple[_Echo, bytes]]:
        """Yield the echoes of this round, each with the actions that send it."""
        view = self._engine.view
        ring, others, sizes = self._plan = self._plan or self._plan_rounds()
        suspects = list(dict.fromkeys(echo.host for echo in self._probes.suspects))[:MAX_SUSPECTS]
        self._turn += 1
        in_turn = [others[self._turn % len(others)]] if others else []
        for host in filter(None, (view.get(LiveHost, name) for name in {*ring, *suspects, *in_turn})):
            for transport in (transport for transport in sizes if transport in host.transports):
                if (tunnel := Lens(view).tunnel_to(host, transport)) is not None:
                    for size_bytes in (MIN_BYTES, sizes[transport]):
                        yield (
                            _Echo(host.name, transport, size_bytes),
                            control_tunnel_actions(host.vtep, tunnel),
                        )

    def _plan_rounds(self) -> tuple[list[str], list[str], dict[Transport, int]]:
        """Return the hosts of the ring, those that take turns, and the largest packet of each transport."""
        view = self._engine.view
        here = view.get(LiveHost, view.host)
        if here is None:
            return [], [], {}
        hosts = members_among(view.all(LiveHost))
        ring = next_among(view.host, hosts)
        others = [] if here.encryption else sorted({host.name for host in hosts} - {*ring, view.host})
        sizes: dict[Transport, int] = {}
        for network in (network for network in view.all(Network) if network.physical is None):
            size_bytes = min(view.tunnel_mtu_bytes(network) or MIN_BYTES, MAX_BYTES)
            sizes[network.transport] = max(size_bytes, sizes.get(network.transport, MIN_BYTES))
        if not sizes and not view.count(Port):
            # A new host shows a closed firewall before its first endpoint does.
            sizes = dict.fromkeys(here.transports[:1], MIN_BYTES)
        return list(ring), others, sizes

    def _problems(self) -> Iterator[Problem]:
        silent, problem = self._probes.silent, self._engine.faults.problem
        for host, transport, size_bytes in sorted(silent):
            if size_bytes == MIN_BYTES:
                yield problem(fault_kinds.TUNNELS_SILENT(transport=transport), peer=host)
            elif _Echo(host, transport, MIN_BYTES) not in self._probes.suspects:
                yield problem(fault_kinds.TUNNELS_TOO_SMALL(transport=transport, size=size_bytes), peer=host)


class UnheardHosts(Part):
    """Reports the live hosts that gossip can't reach. `heard` returns its living members, if it has any.

    `leased` returns the hosts that are alive according to the store: the view may lack one that gossip has
    declared dead.
    """

    only_observes = True

    def __init__(
        self,
        engine: Engine,
        heard: Callable[[], Set[str]],
        *,
        leased: Callable[[], Iterable[LiveHost]],
        port: int,
    ) -> None:
        self._leased = leased
        self._engine = engine
        self._heard = heard
        self._fault = fault_kinds.GOSSIP_BLOCKED(port=port)
        self._unheard = UnansweredProbes[str](GOSSIP_ROUNDS)

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        view, faults = self._engine.view, self._engine.faults
        while True:
            known, heard = {host.name for host in self._leased() if host.public_key}, self._heard()
            self._unheard.sent(known - heard - {view.host} if heard else ())
            silent = sorted(self._unheard.silent)
            faults.replace("gossip", (faults.problem(self._fault, peer=host) for host in silent))
            await next_tick(GOSSIP_ROUND_S)
