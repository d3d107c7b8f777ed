"""Unattended hosts: their agent is down, but they stay in use because their switches still forward.

    the lease ends --> on purpose? --no--> an echo comes back --> unattended <--> silent
                           |                    | none                 |
                           +--------------------+--------> dead <------+ its time is up

Each host decides by its own echoes, because an agent can't renew another host's lease.

Rule 1: a host that was stopped, shut down, shut out or deleted is not kept. The store has that as a state, so
an agent that was down learns it, too.
Rule 2: this agent's option bounds the time, because the other host's flows grow outdated.
Rule 3: a host that does not answer at first is not probed again.
Rule 4: gossip's verdict on an agent counts like the end of its lease (`outlast`), which nobody sees while the
store is unavailable.
Rule 5: an agent that gossips and starts without the store probes the hosts of its state cache, because gossip
has no verdict on a host that it has never heard.

Limits: the timer is reset when this agent starts. Such a host makes no health checks: its switch notices only
the containers that have ended (`apps/backend_failover.py`).

A member may write only its own records. Because of rule 2, a revoked host can't extend its stay.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import aclosing, suppress
from functools import partial
from itertools import count
from math import ceil

import structlog
from msgspec.structs import replace

from plait.agent.health.echoes import REST_S, ROUND_S, Echoes
from plait.agent.part import Part
from plait.intent.cluster.silent_hosts import has_ended_on_purpose
from plait.model.cluster.reachability import PROBES_HOSTS
from plait.model.entities import LiveHost
from plait.reach.hosts import HostDown, HostEvent, HostsKnown, HostUp
from plait.store.api import Reader, StoreError
from plait.store.follow import Unavailable

log = structlog.get_logger("plait.hosts")

MAX_KEPT = 100
"""The echoes of more hosts could fill the meter that they share with those of the ring."""
RESTS_PER_READ = 10
"""The store is read again after this many pauses, about 5 s."""
READ_TIMEOUT_S = 1.0
ROUNDS_AFTER_GOSSIP = 5
"""Few echoes, because they delay the withdrawal of a dead host, which has missed gossip's pings already."""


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
        has_gossip: bool = False,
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
        self._new: asyncio.Queue[Callable[[], Coroutine[None, None, None]]] = asyncio.Queue()
        self._outlasting = 0
        self._probes_cached = has_gossip
        self._silent_cached: set[str] = set()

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
                    self._new.put_nowait(partial(self._keep_while_answering, self._kept[name]))
                    return
            case Unavailable() if self._probes_cached:
                for host in list(filter(self._may_keep, self._leased.values()))[:MAX_KEPT]:
                    self._new.put_nowait(partial(self._probe_cached, host))
            case HostsKnown():
                self._probes_cached = False
                for name in self._silent_cached & self._leased.keys():
                    self._publish(HostUp(self._leased[name]))
        self._publish(event)

    async def run(self) -> None:
        """Run for ever."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                tasks.create_task((await self._new.get())(), name="unattended host")

    async def outlast(self, host: LiveHost) -> AsyncGenerator[bool, None]:
        """See `Outlast`."""
        if not self._can_probe(host) or self._outlasting >= MAX_KEPT:
            return
        self._outlasting += 1
        try:
            if await self._echoes.answers(host, rounds=ROUNDS_AFTER_GOSSIP):
                async with aclosing(self._liveness_changes(host, lambda: True)) as changes:
                    async for is_up in changes:
                        yield is_up
        finally:
            self._outlasting -= 1

    def _can_probe(self, host: LiveHost) -> bool:
        return self._ttl_s > 0 and host.name != self._echoes.here and PROBES_HOSTS in host.abilities

    def _may_keep(self, host: LiveHost) -> bool:
        return len(self._kept) < MAX_KEPT and self._can_probe(host) and self._is_candidate(host)

    async def _keep_while_answering(self, host: LiveHost) -> None:
        is_up = True
        async for is_up in self._liveness_changes(host, lambda: self._kept.get(host.name) is host):
            self._publish(HostUp(host) if is_up else HostDown(host.name))
        if self._kept.get(host.name) is host:
            del self._kept[host.name]
            if is_up:
                self._publish(HostDown(host.name))

    async def _liveness_changes(
        self, host: LiveHost, is_kept: Callable[[], bool]
    ) -> AsyncGenerator[bool, None]:
        """Yield whether the host's switch answers, at each change, until one of rules 1 to 3 applies."""
        clock = asyncio.get_running_loop().time
        until = clock() + self._ttl_s
        is_up: bool | None = None  # Not known yet.
        for rests in count():
            if clock() >= until or (rests % RESTS_PER_READ == 0 and await self._has_left(host.name)):
                return
            answers = await self._echoes.answers(host, rounds=1 if is_up is False else self._rounds)
            if not is_kept() or (is_up is None and not answers):
                return
            if answers != is_up:
                self._log_liveness(host, answers)
                yield answers
            is_up = answers
            await asyncio.sleep(REST_S)

    async def _probe_cached(self, host: LiveHost) -> None:
        while True:
            was_up = host.name not in self._silent_cached
            is_up = await self._echoes.answers(host, rounds=self._rounds if was_up else 1)
            if not self._probes_cached:
                return
            if is_up != was_up:
                self._silent_cached ^= {host.name}
                log.info("host from the state cache was probed", host=host.name, answers=is_up)
                self._publish(HostUp(host) if is_up else HostDown(host.name))
            await asyncio.sleep(REST_S)

    def _log_liveness(self, host: LiveHost, is_up: bool) -> None:
        if is_up:
            log.warning(
                "a host's agent is down, keeping its endpoints while its switch replies to probes",
                host=host.name,
            )
        else:
            log.warning(
                "a host's agent is down and its switch does not reply, withdrawing its endpoints",
                host=host.name,
            )

    async def _has_left(self, name: str) -> bool:
        """Whether the host has left on purpose. False while the store is unavailable."""
        with suppress(StoreError, TimeoutError):
            async with asyncio.timeout(READ_TIMEOUT_S):
                return await has_ended_on_purpose(self._store, name)
        return False
