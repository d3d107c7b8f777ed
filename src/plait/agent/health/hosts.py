"""Probes of other hosts' switches, so that an unreachable host is withdrawn before its lease expires.

`echoes.py` sends them, `protocols/host_probes.py` chooses the hosts and counts their silence, and
`model/cluster/reachability.py` has the verdict. Nothing is written while all answer.

This host objects whenever another host reports it unreachable, so its lease decides as long as its agent
reaches the store.
"""

from collections.abc import Callable, Set
from functools import partial
from math import ceil
from typing import TYPE_CHECKING

import structlog

from plait.agent.health.echoes import REST_S, ROUND_S, Echoes
from plait.agent.health.unattended import UnattendedHosts
from plait.agent.part import Part, Task
from plait.model.cluster.grants import Confinement
from plait.model.cluster.reachability import PROBES_HOSTS, HostReachability
from plait.model.entities import LiveHost
from plait.protocols.host_probes import Silences, candidates, next_on_ring
from plait.reach.hosts import Outlast, SharedHosts, living_hosts, never_outlasts
from plait.reach.opening import Plane
from plait.runtime.tasks import next_tick

if TYPE_CHECKING:
    from plait.agent.driver import Driver

log = structlog.get_logger("plait.hosts")

Testify = Callable[[tuple[str, ...], tuple[str, ...]], None]
"""Gets `misses` and `denies` for this host's record."""


class FollowedHosts(Part):
    """The other hosts, followed by their leases and by echoes. `living` begins with those of the last view.

    A controller may not probe, because it would pay for each of its hosts.

    the store --> living_hosts --> UnattendedHosts --> SharedHosts --> reach planes, the view
                      |                  |
                      +--> HostProbes ---+--> Echoes --> the switch
    """

    def __init__(self, driver: "Driver", *, may_probe: bool) -> None:
        config, store, view, reaches = driver.config, driver.store, driver.engine.view, driver.vtep.reaches
        refusals, testify = driver.engine.faults.refusals("hosts"), driver.presence.testify
        echoes = Echoes(view, driver.switch)
        self.living = SharedHosts(
            partial(
                living_hosts,
                store,
                grace_s=config.reach_grace_s,
                assumed_alive=tuple(view.all(LiveHost)),
                refusals=refusals,
                on_losses=self._note_losses,
                confined=view.ids(Confinement),
            )
        )
        self.subparts = Task(self.living.run, is_vital=True), echoes
        self._losses = HostReachability()
        self._probes: HostProbes | None = None
        self.outlast: Outlast = never_outlasts
        if not may_probe or not config.host_silence_s:
            return
        self._probes = HostProbes(echoes, silence_s=config.host_silence_s, reaches=reaches, testify=testify)
        unattended = UnattendedHosts(
            store,
            echoes,
            silence_s=config.host_silence_s,
            ttl_s=config.unattended_ttl_s,
            is_candidate=lambda host: host.name not in self._losses.records and reaches(host),
            publish=self.living.publish,
            has_gossip=Plane.GOSSIP in config.reach,
        )
        self.outlast = lambda host: (unattended.outlast if reaches(host) else never_outlasts)(host)
        self.living.on_event = unattended.take
        self.subparts += self._probes, unattended
        self.abilities = (PROBES_HOSTS,)

    def leased(self) -> list[LiveHost]:
        """Return the hosts that have a record in the store, and are not unreachable."""
        return [record for name, record in self._losses.records.items() if not self._losses.lost_by(name)]

    def _note_losses(self, losses: HostReachability, touched: Set[str]) -> None:
        self._losses = losses
        if self._probes is not None:
            self._probes.note_losses(losses, touched)


class HostProbes(Part):
    """Probes other hosts and reports unreachable ones. `reaches` returns whether a host may get tunnels."""

    def __init__(
        self, echoes: Echoes, *, silence_s: float, reaches: Callable[[LiveHost], bool], testify: Testify
    ) -> None:
        self._echoes = echoes
        self._reaches = reaches
        self._testify = testify
        self._silences = Silences(echoes.here, rounds=ceil(silence_s / ROUND_S))
        self._losses = HostReachability()
        self._is_ring_stale = False
        self._changed: set[str] = set()
        self._testimony: tuple[tuple[str, ...], tuple[str, ...]] = (), ()
        self._lost: set[str] = set()

    def note_losses(self, losses: HostReachability, touched: Set[str]) -> None:
        """Take the hosts' records (`OnLosses`), because the view lacks unreachable hosts and reports."""
        self._losses = losses
        self._is_ring_stale = True
        self._changed |= touched
        self._log_verdicts(touched)
        self._report_silent_hosts()

    async def run(self) -> None:
        """Run for ever."""
        while True:
            if self._is_ring_stale:
                hosts = candidates(self._silences.probed, self._losses.records, self._changed)
                self._is_ring_stale, self._changed = False, set()
                self._silences.probe(next_on_ring(self._echoes.here, filter(self._reaches, hosts)))
            probed = self._silences.probed.values()
            answered = await self._echoes.round(probed) if probed else None
            is_urgent = answered is not None and self._silences.end_round(answered)
            self._report_silent_hosts()
            if not is_urgent:
                await next_tick(ROUND_S + REST_S)

    def _report_silent_hosts(self) -> None:
        misses, denies = self._silences.missed, self._losses.missed_by(self._echoes.here)
        if (misses, denies) == self._testimony:
            return
        for host in sorted({*misses} - {*self._testimony[0]}):
            log.warning("a host's switch does not reply to probes, reporting it as unreachable", host=host)
        if new := sorted({*denies} - {*self._testimony[1]}):
            log.warning("other hosts report this host as unreachable, objecting to their reports", hosts=new)
        self._testimony = misses, denies
        self._testify(misses, denies)

    def _log_verdicts(self, hosts: Set[str]) -> None:
        for host in sorted(hosts - {self._echoes.here}):
            witnesses = self._losses.lost_by(host)
            if witnesses and host not in self._lost:
                self._lost.add(host)
                log.warning(
                    "host is unreachable, withdrawing its endpoints unless its agent objects",
                    host=host,
                    missed_by=witnesses,
                )
            elif not witnesses and host in self._lost:
                self._lost.remove(host)
                if host in self._losses.records:
                    log.info("lost host is back", host=host)
