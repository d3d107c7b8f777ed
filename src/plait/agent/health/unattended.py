"""Unattended hosts: their agent is down, but they stay in use because their switches still forward.

    the lease ends --> on purpose? --no--> an echo comes back --> unattended <--> silent
                           |                    | none                 |
                           +--------------------+--------> dead <------+ its time is up

Each host decides by its own echoes, because an agent can't renew another host's lease.

Rule 1: a host that was stopped, shut down, shut out or deleted is not kept. The store has that as a state, so
an agent that was down learns it, too.
Rule 2: this agent's option bounds the time, because the other host's flows grow outdated.
Rule 3: a host that does not answer at first is not probed again.

Limits: the timer is reset when this agent starts. Dead backends of such a host go unnoticed, because its
agent made the health checks. While the store is unavailable, gossip gives a killed agent only the time of a
lease.

A member may write only its own records. Because of rule 2, a revoked host can't extend its stay.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from math import ceil

import structlog
from msgspec.structs import replace

from plait.agent.health.echoes import REST_S, ROUND_S, Echoes
from plait.agent.part import Part
from plait.intent.cluster.silent_hosts import has_ended_on_purpose
from plait.model.entities import LiveHost
from plait.model.reachability import PROBES_HOSTS
from plait.reach.hosts import HostDown, HostEvent, HostUp
from plait.store.api import Reader, StoreError

log = structlog.get_logger("plait.hosts")

MAX_KEPT = 100
"""The echoes of more hosts could fill the meter that they share with those of the ring."""
RESTS_PER_READ = 10
"""The store is read again after this many pauses, about 5 s."""
READ_TIMEOUT_S = 1.0


class UnattendedHosts(Part):
    """Filters the lease events before their readers get them through `publish`.

    `is_candidate` returns whether a dead host may get tunnels, and its lease has expired.
    """

    def __init__(
        self,
        store: Reader,
        echoes: Echoes,
        *,
        silence_s: float,
        ttl_s: float,
        is_candidate: Callable[[LiveHost], bool],
        publish: Callable[[HostEvent], None],
    ) -> None:
        self._store = store
        self._echoes = echoes
        self._rounds = ceil(silence_s / ROUND_S)
        self._ttl_s = ttl_s
        self._is_candidate = is_candidate
        self._publish = publish
        self._leased: dict[str, LiveHost] = {}
        self._kept: dict[str, LiveHost] = {}
        """A host is kept as long as its entry here is the very record with which that began."""
        self._new: asyncio.Queue[LiveHost] = asyncio.Queue()

    def take(self, event: HostEvent) -> None:
        """Publish an event, unless it is the end of a lease that a host may outlive."""
        match event:
            case HostUp(record):
                self._leased[record.name] = record
                self._kept.pop(record.name, None)
            case HostDown(name):
                last = self._leased.pop(name, None)
                if last is not None and self._may_keep(last):
                    self._kept[name] = replace(last, is_unattended=True)
                    self._new.put_nowait(self._kept[name])
                    return
        self._publish(event)

    async def run(self) -> None:
        """Run for ever."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                tasks.create_task(self._keep(await self._new.get()), name="unattended host")

    def _may_keep(self, host: LiveHost) -> bool:
        has_room = self._ttl_s > 0 and len(self._kept) < MAX_KEPT
        is_probed = host.name != self._echoes.here and PROBES_HOSTS in host.abilities
        return has_room and is_probed and self._is_candidate(host)

    async def _keep(self, host: LiveHost) -> None:
        clock = asyncio.get_running_loop().time
        until = clock() + self._ttl_s
        is_up: bool | None = None  # Not known yet.
        for rests in count():
            if clock() >= until or (rests % RESTS_PER_READ == 0 and await self._is_dismissed(host.name)):
                break
            answers = await self._echoes.answers(host, rounds=1 if is_up is False else self._rounds)
            if self._kept.get(host.name) is not host or (is_up is None and not answers):
                break
            if answers != is_up:
                self._report(host, answers)
            is_up = answers
            await asyncio.sleep(REST_S)
        if self._kept.get(host.name) is host:
            del self._kept[host.name]
            if is_up is not False:
                self._publish(HostDown(host.name))

    def _report(self, host: LiveHost, is_up: bool) -> None:
        if is_up:
            log.warning("the lease of a host has ended, keeping it while its switch answers", host=host.name)
        else:
            log.warning("the switch of an unattended host is silent, withdrawing it", host=host.name)
        self._publish(HostUp(host) if is_up else HostDown(host.name))

    async def _is_dismissed(self, name: str) -> bool:
        """Whether the host has left on purpose. False while the store is unavailable."""
        with suppress(StoreError, TimeoutError):
            async with asyncio.timeout(READ_TIMEOUT_S):
                return await has_ended_on_purpose(self._store, name)
        return False
