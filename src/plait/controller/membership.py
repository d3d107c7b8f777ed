"""This controller's record and claims, and the hosts that have disconnected from all controllers.

    the pool's records or the callers change --> read the pool --> write the own record
                                                               --> claim the own share (assignment.py)
                                                               --> note the running controllers as members
                                                               --> end the targets that all hosts have lost

Rule 1: a claim is taken by compare-and-swap, also from a live controller, and ends with the taker's lease.
Rule 2: a host's live record has no lease, so other hosts keep their flows while controllers come and go. Any
controller removes it once the host has been connected to none of them for the grace period.
Rule 3: while the store is unavailable, claims stay as they are, and no grace period runs.
"""

import asyncio
import time
from collections.abc import Callable, Mapping, Set
from contextlib import aclosing, suppress

import structlog
from msgspec.structs import replace

from plait.agent.report.presence import HostClaim
from plait.controller.assignment import assign_hosts
from plait.controller.listener import HostListener
from plait.controller.targets import Rosters, rosters
from plait.intent.cluster.controllers import admit_running, end_obsolete
from plait.intent.cluster.host_states import Pool, read_pool
from plait.intent.cluster.silent_hosts import note_silence
from plait.model.cluster.pool import AgentlessHost, Controller
from plait.model.codec import encode
from plait.runtime.retry import Retry
from plait.runtime.tasks import wait_at_most
from plait.store import keys
from plait.store.api import (
    MAX_COMMIT_OPS,
    Committed,
    Delete,
    KeyAt,
    LeaseId,
    LeaseLost,
    Put,
    Store,
    StoreError,
    StoreReplaced,
    Write,
)
from plait.store.follow import follow
from plait.store.lease import LeaseKeeper

log = structlog.get_logger("plait.controller")

PARTING_TIMEOUT_S = 3.0
_AT_ONCE = MAX_COMMIT_OPS // 2
"""Claims in one commit; each takes two compares and two writes."""

ClaimedHosts = Mapping[str, tuple[AgentlessHost, HostClaim]]
"""The hosts that a controller has claimed, by name."""


class Membership:
    """This controller's membership in the pool. `on_held` gets all claimed hosts when they may change."""

    def __init__(
        self,
        store: Store,
        record: Controller,
        *,
        lease_ttl_s: float,
        grace_s: float,
        on_held: Callable[[ClaimedHosts], None],
    ) -> None:
        self._wake = asyncio.Event()
        self.listener = HostListener(self._wake.set)
        self.hosts: Mapping[str, AgentlessHost] = {}
        """All hosts of the pool, as last read."""
        self.rosters: Mapping[str, Rosters] = {}
        """Those of the claimed hosts, when `on_held` is called."""
        self._store = store
        self._record = record
        self._grace_s = grace_s
        self._on_held = on_held
        self._lease = LeaseKeeper(store, lease_ttl_s, renewals=3)
        self._written: KeyAt | None = None
        self._rival: Controller | None = None
        self._held: dict[str, tuple[AgentlessHost, HostClaim]] = {}
        self._lacked: dict[str, Set[str]] = {}
        self._dead_at: dict[str, float | None] = {}
        """When each disconnected host counts as dead; None once its record is removed."""

    async def run(self) -> None:
        """Run for ever. Raises StoreReplaced, in a group."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow())
            tasks.create_task(self._renew())
            await self._settle_changes()

    async def part(self) -> None:
        """Give up all claims after `run` has ended, so that others need not wait for the lease."""
        await self._lease.release(PARTING_TIMEOUT_S)

    def note_lacking(self, host: str, targets: Set[str]) -> None:
        """Note the retired targets that the switch of a claimed host does not have."""
        if targets != self._lacked.get(host, set()):
            self._lacked[host] = targets
            self._wake.set()

    async def _follow(self) -> None:
        async with aclosing(follow(self._store, keys.POOL)) as changes:
            async for _ in changes:
                self._wake.set()

    async def _renew(self) -> None:
        while True:
            with suppress(StoreError):
                await self._lease.keep()
            self._wake.set()

    async def _settle_changes(self) -> None:
        while True:
            due_at = min(filter(None, self._dead_at.values()), default=None)
            await wait_at_most(self._wake, due_at and due_at - asyncio.get_running_loop().time())
            async for retry in Retry():
                self._wake.clear()
                try:
                    await self._settle(await read_pool(self._store))
                    break
                except StoreReplaced:
                    raise
                except StoreError as error:
                    log.log(
                        retry.level,
                        "controller pool can't be updated in the store, keeping the hosts' assignments",
                        reason=str(error),
                    )
                    if isinstance(error, LeaseLost):
                        self._lease.forget()
                    self._dead_at.clear()

    async def _settle(self, pool: Pool) -> None:
        """Take one step; each write comes back as a change, which causes the next."""
        self.hosts = pool.hosts
        self.listener.admit(pool.hosts)
        self._held = {
            name: (host, tenure)
            for name, (host, tenure) in self._held.items()
            if pool.as_read(tenure.claim.key) == tenure.claim and pool.hosts.get(name) == host
        }
        self._lacked = {host: targets for host, targets in self._lacked.items() if host in self._held}
        self._announce(pool)
        if self._has_rival(pool):
            return
        lease = await self._lease.ensure()
        if await self._appear(pool, lease):
            wanted = assign_hosts(pool.hosts, pool.controllers.values(), pool.claims)
            own = {host for host, controller in wanted.items() if controller == self._record.name}
            await self._claim(pool, sorted(own - self._held.keys())[:_AT_ONCE], lease)
            await admit_running(self._store, pool)
            await end_obsolete(self._store, pool, self._lacked)
            await self._remove_dead(pool, pool.hosts.keys() - wanted.keys())

    def _has_rival(self, pool: Pool) -> bool:
        """Whether another controller has this name. One at this address was this process's predecessor."""
        found = pool.controllers.get(self._record.name)
        rival = None if found is None or found.ovsdb_target == self._record.ovsdb_target else found
        if rival is not None and self._rival is None:
            log.error("the name of this controller is taken, waiting", by=rival.address, way_out="--name")
        self._rival = rival
        return rival is not None

    async def _appear(self, pool: Pool, lease: LeaseId) -> bool:
        """Write the own record if it differs; return whether `pool` has it already."""
        callers, half_callers = self.listener.callers()
        record = replace(self._record, callers=callers, half_callers=half_callers)
        stored = pool.as_read(keys.controller(record.name))
        if stored == self._written and pool.controllers.get(record.name) == record:
            return True
        outcome = await self._store.commit([stored], [Put(stored.key, encode(record), lease)])
        if isinstance(outcome, Committed):
            self._written = KeyAt(stored.key, outcome.revision)
        return False

    async def _claim(self, pool: Pool, hosts: list[str], lease: LeaseId) -> None:
        if not hosts:
            return
        compares = [pool.as_read(key(host)) for host in hosts for key in (keys.claim, keys.agentless)]
        writes: list[Write] = [Put(keys.claim(host), self._record.name.encode(), lease) for host in hosts]
        # A former driver's health would stay for as long as its controller lives.
        writes += (Delete(keys.health(host)) for host in hosts)
        outcome = await self._store.commit(compares, writes)
        if isinstance(outcome, Committed):
            log.info("hosts claimed", hosts=",".join(hosts), generation=outcome.revision)
            for host in hosts:
                self._held[host] = (
                    pool.hosts[host],
                    HostClaim(KeyAt(keys.claim(host), outcome.revision), lease),
                )
            self._announce(pool)

    def _announce(self, pool: Pool) -> None:
        self.rosters = rosters(pool, self._held)
        self._on_held(self._held)

    async def _remove_dead(self, pool: Pool, silent: set[str]) -> None:
        """Remove the live records of the hosts that have been disconnected for the grace period."""
        now = asyncio.get_running_loop().time()
        self._dead_at = {host: self._dead_at.get(host, now + self._grace_s) for host in silent}
        for host in [host for host, dead_at in self._dead_at.items() if dead_at and dead_at <= now]:
            claim = pool.as_read(keys.claim(host))
            removed = [Delete(key) for key in (claim.key, keys.host(host), keys.health(host))]
            if isinstance(
                await self._store.commit([claim, pool.as_read(keys.agentless(host))], removed), Committed
            ):
                log.warning("host is connected to no controller, marking it as dead", host=host)
                await note_silence(self._store, host, time.time() - self._grace_s)
                self._dead_at[host] = None
