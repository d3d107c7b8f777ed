"""A member compares its clock with another host's, because hosts that differ refuse new certificates.

Open connections outlast such a difference, so nothing else shows it until a host connects again.

Rule 1: a host asks only the next one on the ring, with the probe of `plait doctor`.
Rule 2: a difference is reported when two answers in a row have it, because clocks are set one after another.
Rule 3: the report stays as it is while the difference does, so hosts at rest write nothing.
"""

import secrets
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.agent.switch.access import SwitchLink
from plait.apps.transport import control_tunnel_actions
from plait.cluster.pki.certificates import TOLERANCE_S
from plait.doctor.faults import CLOCK_WRONG
from plait.doctor.probes import clock_ahead_s
from plait.flows.punt import Punt
from plait.model.entities import LiveHost
from plait.model.spelling import rounded_time_text
from plait.model.view.lens import Lens
from plait.net.ovs.openflow_link import SwitchRefused, SwitchUnavailable
from plait.protocols.host_probes import next_on_ring
from plait.runtime.tasks import next_tick
from plait.wire.tunnel_probe import MIN_BYTES, TunnelProbe, decode_probe, encode_probe

REST_S = 10.0
_SAME_WITHIN_S = 60.0
_SOURCE = "clocks"


class _Question(NamedTuple):
    number: int
    sent_at: float


class ClockProbes(Part):
    """Reports a clock that differs by more than certificates tolerate, as a fault between two hosts."""

    only_observes = True

    def __init__(self, engine: Engine, switch: SwitchLink) -> None:
        self._engine = engine
        self._switch = switch
        self._peer = ""
        self._question: _Question | None = None
        self._ahead_s = 0.0
        """How far the peer's clock was ahead at its last answer."""
        self._reported_s = 0.0

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.TUNNEL_PROBE: self._receive}

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        while True:
            await next_tick(REST_S)
            await self.ask()

    async def ask(self) -> None:
        """Send a probe to the next host whose agent runs."""
        view, switch = self._engine.view, self._switch.connection
        ring = next_on_ring(view.host, (host for host in view.all(LiveHost) if not host.is_unattended))
        if (name := next(iter(ring), "")) != self._peer:
            self._peer, self._question, self._ahead_s = name, None, 0.0
            self._report(0.0)
        if not name or switch is None:
            return
        for transport in ring[name].transports:
            if (tunnel := Lens(view).tunnel_to(ring[name], transport)) is not None:
                self._question = _Question(secrets.randbits(62) + 1, time.time())
                probe = TunnelProbe(number=self._question.number, host=view.host, answer_by=transport)
                actions = control_tunnel_actions(ring[name].vtep, tunnel)
                with suppress(SwitchUnavailable, SwitchRefused):
                    await switch.packet_out(encode_probe(probe, MIN_BYTES), actions)
                return

    def _receive(self, punted: Punted) -> None:
        if self._question is None:
            return
        answer = decode_probe(punted.frame)
        if not answer.is_answer or answer.number != self._question.number:
            return
        before_s = self._ahead_s
        self._ahead_s = clock_ahead_s(answer.clock_us / 1e6, self._question.sent_at, time.time())
        self._question = None
        if abs(self._ahead_s - self._reported_s) <= _SAME_WITHIN_S:
            return
        if abs(self._ahead_s) <= TOLERANCE_S:
            self._report(0.0)
        elif abs(self._ahead_s - before_s) <= _SAME_WITHIN_S:
            self._report(self._ahead_s)

    def _report(self, ahead_s: float) -> None:
        """Both hosts use the same words, so the verdict has them once."""
        self._reported_s, faults, here = ahead_s, self._engine.faults, self._engine.view.host
        if not ahead_s:
            faults.clear(_SOURCE)
            return
        ahead, behind = (self._peer, here) if ahead_s > 0 else (here, self._peer)
        fault = CLOCK_WRONG(
            hosts=ahead,
            time=rounded_time_text(abs(ahead_s)),
            side="ahead of",
            other=f"{behind}'s",
            host="both hosts",
        )
        faults.replace(_SOURCE, [faults.problem(fault, peer=self._peer)])
