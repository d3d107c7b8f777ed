"""The host in the store: known in `inventory/`, alive in `host/` under a lease, its state in `health/`.

If the lease is lost (the store was unavailable, this process was stopped for long), the host takes a new one
and writes all records under it again. It also restores a record that another client removed or replaced. A
clean stop leaves the host alive for `stopped_ttl_s`, because its switch still forwards; a host that shuts
down leaves at once.

A lease that has outlasted an outage is kept, and so are its records: every host reads each host's record, so
writing them all again would cost the store a message for each pair of hosts.

The report of the host's containers changes with each start, so it waits for the end of a burst of starts.
Any other change, such as a fault, is written at once, with the report as it is then.

A name belongs to one agent. The store shows that it is taken: by a live record with another underlay address,
and a health record, which only a running agent has. A second agent with the name logs this, waits, and writes
nothing.

If the newer agent won, the two would take the name from each other for ever. At SIGTERM the agent puts the
host's record under a lease of `stopped_ttl_s`.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NamedTuple

import structlog
from msgspec.structs import replace

from plait.agent.faults import Faults
from plait.agent.part import Part
from plait.intent.cluster.silent_hosts import note_silence
from plait.model import codec
from plait.model.checks import Invalid
from plait.model.entities import Barriers, Contact, Health, Host, LiveHost
from plait.model.messages import Message, PlaitError
from plait.runtime.retry import Retry
from plait.runtime.tasks import until_one_ends, wait_at_most
from plait.store import keys
from plait.store.api import (
    ABSENT,
    Conflict,
    Item,
    KeyAt,
    LeaseId,
    LeaseLost,
    Put,
    Revision,
    Store,
    StoreError,
)
from plait.store.lease import LeaseKeeper
from plait.store.reads import read_item

log = structlog.get_logger("plait.presence")

PARTING_TIMEOUT_S = 3.0
NAME = "host name"


class HostClaim(NamedTuple):
    """A controller's hold on a host: the `claim` as it wrote it, and the controller's `lease`."""

    claim: KeyAt
    lease: LeaseId


class _NameTaken(PlaitError):
    """Another agent has the name of this host."""


class _Displaced(Exception):
    """The records in the store are not those that were written here."""


class Presence(Part):
    """Keeps the record set by `appear`, and the health of `faults`, in the store.

    `address`: the underlay address, which distinguishes two hosts of one name. `on_name` gets whether the
    name is ours. With a `tenure`, health is under the controller's lease, and the live record under none,
    because the host outlives its controller.
    """

    def __init__(
        self,
        store: Store,
        host: str,
        *,
        address: str,
        ttl_s: float,
        stopped_ttl_s: float,
        faults: Faults | None = None,
        on_name: Callable[[bool], None] = lambda is_ours: None,
        tenure: HostClaim | None = None,
    ) -> None:
        self._store = store
        self._host = host
        self._address = address
        self._ttl_s = ttl_s
        self._stopped_ttl_s = stopped_ttl_s
        self._on_name = on_name
        self._tenure = tenure
        self._live: LiveHost | None = None
        self._misses: tuple[str, ...] = ()
        self._denies: tuple[str, ...] = ()
        self.faults = faults or Faults(host)
        self.contacts: tuple[Contact, ...] = ()
        """This host's contacts with other hosts in the mesh, if it encrypts."""
        self._barriers: Barriers = ()
        self._lease = LeaseKeeper(store, ttl_s)
        self._wake = asyncio.Event()
        self._written: dict[str, bytes] = {}
        self._revisions: dict[str, Revision] = {}
        self._is_check_due = False
        self.faults.on_component(lambda name: self._wake.set())
        self.faults.on_change = lambda problems: self._wake.set()
        self._containers_changed = asyncio.Event()
        self.faults.on_containers = self._containers_changed.set
        self.burst_over: Callable[[], Awaitable[None]] = lambda: asyncio.sleep(0)

    def appear(self, live: LiveHost) -> None:
        """Set the host's record, which other hosts need to reach it."""
        self._live = live
        self._wake.set()

    def testify(self, misses: tuple[str, ...], denies: tuple[str, ...]) -> None:
        """Set these fields of the host's record; one that outlives the agent has neither."""
        self._misses, self._denies = misses, denies
        self._wake.set()

    def report_contacts(self, contacts: tuple[Contact, ...]) -> None:
        """Set this host's contacts with other hosts in the mesh."""
        self.contacts = contacts
        self._wake.set()

    def confirm(self, barriers: Barriers) -> None:
        """Set the barriers of security groups whose rules are in force here."""
        self._barriers = barriers
        self._wake.set()

    def check_again(self) -> None:
        """Check this host's record in the store again, because it may have changed."""
        self._is_check_due = True
        self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        await until_one_ends(self._stay_registered(), self._wake_after_bursts())

    async def _wake_after_bursts(self) -> None:
        while await self._containers_changed.wait():
            await self.burst_over()
            self._containers_changed.clear()
            self._wake.set()

    async def _stay_registered(self) -> None:
        clock = asyncio.get_running_loop().time
        async for retry in Retry():
            entered_at = clock()
            try:
                await self._keep_registered(await self._register_host())
            except LeaseLost:
                log.warning("lease of this host was lost, taking a new one")
            except _Displaced:
                log.warning(
                    "somebody else wrote or removed the records of this host, writing them anew",
                    host=self._host,
                    way_out="if this repeats, stop the other agent with this name",
                )
            except _NameTaken as error:
                self._report_taken(Message.quoting(error))
            except StoreError as error:
                log.log(
                    retry.level,
                    "this host's registration in the store can't be renewed, trying again",
                    reason=str(error),
                )
            if clock() - entered_at > self._ttl_s:
                retry.succeeded()

    async def leave(self, *, for_good: bool) -> None:
        """Revoke the host's lease after `run` has ended, within a few seconds; without a store it expires."""
        if not self._lease.is_held:
            return
        with suppress(StoreError, TimeoutError):
            async with asyncio.timeout(PARTING_TIMEOUT_S):
                if self._live is not None and not for_good:
                    await self._leave_unattended(self._live)
                await note_silence(self._store, self._host, time.time(), on_purpose=True)
                await self._lease.release()

    async def _leave_unattended(self, live: LiveHost) -> None:
        """Leave the host alive without its agent.

        The end may have cut off a write that the store had already, so read the record again.
        """
        key = keys.host(self._host)
        item = await read_item(self._store, key)
        if item is not None and self._address in _vteps(item):
            lease = await self._store.grant(self._stopped_ttl_s)
            await self._store.commit([KeyAt(key, item.revision)], [Put(key, codec.encode(live), lease)])

    async def _register_host(self) -> LeaseId:
        """Register the host in the inventory, check that its name is unique, and return its lease."""
        items = (await self._store.get(self._keys)).items
        live, health = items.get(keys.host(self._host)), items.get(keys.health(self._host))
        if keys.agentless(self._host) in items and self._tenure is None:
            remedy = "'plait host delete' it first, or choose another name (option host)"
            raise _NameTaken(f"controllers drive host {self._host!r}", remedy)
        if live is not None and health is not None:
            self._refuse_rival(live)
        if keys.inventory(self._host) not in items:
            record = Put(keys.inventory(self._host), codec.encode(Host(name=self._host)))
            await self._store.commit([KeyAt(keys.inventory(self._host), ABSENT)], [record])
        else:
            await note_silence(self._store, self._host, None)
        self.faults.set_state(NAME, "ok")
        self._on_name(True)
        lease = await self._renewed_lease() if self._tenure is None else self._tenure.lease
        self._written = {
            key: value
            for key, value in self._written.items()
            if items.get(key) == Item(value, self._revisions[key])
        }
        self._revisions = {key: item.revision for key, item in items.items()}
        self._is_check_due = False
        self._wake.set()
        return lease

    async def _renewed_lease(self) -> LeaseId:
        """Return the former lease if it still lasts, or else a new one, which has no records yet."""
        if self._lease.is_held:
            with suppress(LeaseLost):
                await self._lease.renew()
                return self._lease.id
        self._written.clear()
        return await self._lease.grant()

    @property
    def _keys(self) -> tuple[str, ...]:
        return tuple(key(self._host) for key in (keys.inventory, keys.host, keys.health, keys.agentless))

    def _refuse_rival(self, item: Item) -> None:
        vteps = _vteps(item)
        if vteps and self._address not in vteps:
            raise _NameTaken(
                f"another agent runs as {self._host!r}, at {vteps[0]}",
                "give every agent a name of its own (option host)",
            )

    def _report_taken(self, reason: str) -> None:
        if self.faults.state(NAME) != reason:
            log.error("the name of this host is taken, waiting", reason=reason)
        self.faults.set_state(NAME, reason)
        self._on_name(False)

    async def _keep_registered(self, lease: LeaseId) -> None:
        while True:
            await wait_at_most(self._wake, self._lease.due_in_s if self._lease.is_held else None)
            if self._wake.is_set():
                self._wake.clear()
                try:
                    if self._is_check_due:
                        await self._verify_records()
                    await self._write_records(lease)
                except _Displaced:
                    await self._lease.renew()  # Raises LeaseLost if the records have only expired.
                    raise
            await self._lease.renew_if_due()

    async def _verify_records(self) -> None:
        self._is_check_due = False
        items = (await self._store.get(self._keys)).items
        if keys.inventory(self._host) not in items:
            raise _Displaced
        for key in self._written:
            if key not in items or items[key].revision != self._revisions[key]:
                raise _Displaced

    async def _write_records(self, lease: LeaseId) -> None:
        health = replace(self.faults.health(), contacts=self.contacts, barriers=self._barriers)
        live = self._live and replace(self._live, misses=self._misses, denies=self._denies)
        records: list[tuple[str, LiveHost | Health | None]] = [
            (keys.host(self._host), live),
            (keys.health(self._host), health),
        ]
        fresh = {key: codec.encode(record) for key, record in records if record is not None}
        lasting = None if self._tenure is None else keys.host(self._host)
        puts = [
            Put(key, value, None if key == lasting else lease)
            for key, value in fresh.items()
            if self._written.get(key) != value
        ]
        if not puts:
            return
        unchanged = [KeyAt(put.key, self._revisions.get(put.key, ABSENT)) for put in puts]
        outcome = await self._store.commit(unchanged, puts)
        if isinstance(outcome, Conflict):
            raise _Displaced
        self._written = fresh
        self._revisions.update((put.key, outcome.revision) for put in puts)


def _vteps(item: Item) -> tuple[str, ...]:
    """The underlay addresses in a host's record; none if that can't be read."""
    try:
        return codec.decode(LiveHost, item.value).vteps
    except Invalid:
        return ()
