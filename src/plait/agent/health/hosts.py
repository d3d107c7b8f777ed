"""Probes of other hosts' switches, so that an unreachable host is withdrawn before its lease expires.

`echoes.py` sends them, `protocols/host_probes.py` chooses the hosts and counts their silence, and
`model/losses.py` has the verdict. Nothing is written while all answer.

This host objects whenever another host reports it unreachable, so its lease decides as long as its agent
reaches the store.
"""

import asyncio
from collections.abc import Callable, Set
from math import ceil

import structlog

from plait.agent.health.echoes import REST_S, ROUND_S, Echoes
from plait.agent.part import Part
from plait.model.entities import LiveHost
from plait.model.losses import Losses
from plait.protocols.host_probes import Silences, next_on_ring

log = structlog.get_logger("plait.hosts")

Testify = Callable[[tuple[str, ...], tuple[str, ...]], None]
"""Gets `misses` and `denies` for this host's record."""


class HostProbes(Part):
    """Probes other hosts and reports unreachable ones. `reaches` returns whether a host may get tunnels."""

    def __init__(
        self,
        echoes: Echoes,
        *,
        silence_s: float,
        reaches: Callable[[LiveHost], bool],
        testify: Testify,
    ) -> None:
        self._echoes = echoes
        self._reaches = reaches
        self._testify = testify
        self._silences = Silences(echoes.here, rounds=ceil(silence_s / ROUND_S))
        self._losses = Losses()
        self._is_ring_stale = False
        self._testimony: tuple[tuple[str, ...], tuple[str, ...]] = (), ()
        self._lost: set[str] = set()

    def note_losses(self, losses: Losses, touched: Set[str]) -> None:
        """Take the hosts' records (`OnLosses`), because the view lacks unreachable hosts and reports."""
        self._losses = losses
        self._is_ring_stale = True
        self._log_verdicts(touched)
        self._report()

    async def run(self) -> None:
        """Run for ever."""
        while True:
            if self._is_ring_stale:
                self._is_ring_stale = False
                reached = filter(self._reaches, self._losses.records.values())
                self._silences.probe(next_on_ring(self._echoes.here, reached))
            probed = self._silences.probed.values()
            answered = await self._echoes.round(probed) if probed else None
            is_urgent = answered is not None and self._silences.end_round(answered)
            self._report()
            if not is_urgent:
                await asyncio.sleep(REST_S)

    def _report(self) -> None:
        misses, denies = self._silences.missed, self._losses.missed_by(self._echoes.here)
        if (misses, denies) == self._testimony:
            return
        for host in sorted({*misses} - {*self._testimony[0]}):
            log.warning("the switch of a host answers no probes, reporting it", host=host)
        if new := sorted({*denies} - {*self._testimony[1]}):
            log.warning("other hosts get no answers from this switch, denying that it is lost", hosts=new)
        self._testimony = misses, denies
        self._testify(misses, denies)

    def _log_verdicts(self, hosts: Set[str]) -> None:
        for host in sorted(hosts - {self._echoes.here}):
            witnesses = self._losses.lost_by(host)
            if witnesses and host not in self._lost:
                self._lost.add(host)
                log.warning("host is lost, withdrawing it unless it denies", host=host, missed_by=witnesses)
            elif not witnesses and host in self._lost:
                self._lost.remove(host)
                if host in self._losses.records:
                    log.info("lost host is back", host=host)
