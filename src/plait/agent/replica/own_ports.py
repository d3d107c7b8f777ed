"""The ports of a host's containers: created, changed and removed in the replica, and stored afterwards.

Rule 1: the path is the same with and without the store. The store is asked only for what the host lacks: an
address that it does not hold, or an object that it does not know.
Rule 2: the replica's refusal is final only once its records are current, or the store is unavailable.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from typing import TypeVar

import structlog
from msgspec.structs import replace

from plait.agent.faults import Faults
from plait.agent.part import Part
from plait.agent.replica.addresses import HeldAddresses
from plait.agent.replica.burst import Burst
from plait.agent.replica.pending import followed_key
from plait.agent.replica.replica import Replica
from plait.agent.replica.writer import Writer
from plait.agent.report.containers import ContainerRecords
from plait.agent.state_cache_journal import DiskView
from plait.intent import Full, Intent, IntentError, PortSpec
from plait.intent.commit import spares
from plait.intent.lookup.network_view import NetworkView, load
from plait.intent.ports.creation import PortCreation
from plait.intent.ports.draft import candidate_subnets, subnet_around
from plait.model import spelling
from plait.model.checks import Invalid
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import FixedAddress, Network, Port, Subnet
from plait.model.health import fault_kinds
from plait.model.routing.external import Publication
from plait.model.services import Service
from plait.runtime.retry import Retry
from plait.runtime.tasks import until_one_ends, wait_at_most
from plait.store import keys, relations
from plait.store.api import Store, StoreError, StoreUnavailable

log = structlog.get_logger("plait.replica")

R = TypeVar("R")
STORED_WITHIN_S = 5.0
_REMEMBERED_LOSSES = 1024


class OwnPorts(Part):
    """`records` is the local store, and `replica` the real one. `lost`: why ports were taken away, by id.

    `disk` None: the replica does not outlast the process. `has_gossip`: other hosts learn of endpoints
    without the store. `on_stored` gets the ids of the ports that are no longer `is_unstored`.
    """

    is_vital = True

    def __init__(
        self,
        store: Store,
        host: str,
        faults: Faults,
        disk: DiskView | None = None,
        *,
        has_gossip: bool = False,
    ) -> None:
        self.replica = Replica(store, host, disk)
        self.records = self.replica.records
        self.addresses = HeldAddresses(self.replica, shares_addresses=has_gossip)
        self.writer = Writer(self.replica, self.lose)
        self.burst = Burst(self.records)
        self.containers = ContainerRecords(self.replica, faults)
        self.subparts = [self.containers]
        self.on_stored: Callable[[Collection[str]], None] = lambda ports: None
        self.has_gossip = has_gossip
        self.lost: dict[str, str] = {}
        self._faults = faults
        self._disk = disk
        self._choosing, self._writing = asyncio.Lock(), asyncio.Lock()
        self._is_due, self._is_unsynced = asyncio.Event(), asyncio.Event()
        self._has_unsynced_intent = asyncio.Event()
        self._unstored: set[str] = set()
        self._note_unstored(self.records.pending)
        self._begun = self._finished = 0
        """The numbers of the last pass of `write` that has begun, and of the last that has succeeded."""
        self._may_write = True
        self._is_late = False
        self.records.watchers.append(self._records_changed)

    def intent(self, project: str) -> Intent:
        """Return a project in the local store."""
        return Intent(self.records, project=project)

    async def loaded(self) -> None:
        """Wait for the objects that have just entered the scope. Raises StoreError if there is no replica."""
        if not self.replica.is_active:
            await self.replica.complete()
        elif not self.replica.is_complete:
            await self._if_store_answers(self.replica.complete)

    async def _locally(self, project: str, work: Callable[[Intent], Awaitable[R]]) -> R:
        """Return the result of `work` in the local store. Raises what it raises, and StoreError."""
        await self.loaded()
        try:
            return await work(self.intent(project))
        except (IntentError, Invalid):
            if not await self.refresh():
                raise
        return await work(self.intent(project))

    async def refresh(self) -> bool:
        """Make the replica current, and return whether the store has answered."""
        return await self._if_store_answers(self.replica.refresh)

    async def use_network(self, project: str, ref: str) -> Network:
        """Return a network, in which the host holds addresses from now on. Raises NotFound, StoreError."""
        with suppress(IntentError):
            if (network := await self.intent(project).networks.get(ref)).id in self.addresses.networks:
                return network
        network = await Intent(self.replica, project=project).networks.get(ref)
        self.addresses.add_network(network)
        await self.replica.complete()
        await self.stored()
        return network

    # -- ports

    async def create(self, project: str, spec: PortSpec) -> Port:
        """Create a port of this host. Raises IntentError, Invalid, StoreError."""
        promised = self.addresses.promised_to(spec.mac, spec.network)
        if (
            promised
            and not spec.subnets
            and {fixed.address for fixed in promised} == {*(spec.addresses or ())}
        ):
            self._note_promise(promised)
            return await self._locally(project, lambda intent: intent.ports.create(spec))
        return await self._with_addresses(project, spec, lambda intent, held: intent.ports.create(held))

    async def promise(self, project: str, spec: PortSpec) -> Port | None:
        """Return the port that `create` would make now, and keep its addresses until `end_promise`.

        `spec` has a MAC, asks for `subnets`, and names only addresses that were promised to that MAC. None:
        the host holds no such address, or `create` might refuse. This waits for no commit.
        """
        with suppress(IntentError, Invalid):
            async with self._choosing:
                view = await load(self.records, project, spec.network)
                if (held := self._with_held_addresses(replace(spec, addresses=None), view)) is None:
                    return None
                held = replace(held, addresses=(*(spec.addresses or ()), *(held.addresses or ())))
                plan = await PortCreation(self.records, project, {}, {}, {}, on_progress=None).plan(held)
                if self.records.satisfies(plan.compares):
                    (port,) = plan.result
                    self.addresses.promise(port.addresses, port.mac)
                    self._note_promise(port.addresses)
                    self.addresses.note_use(port)
                    return port
        return None

    def _note_promise(self, promised: Collection[FixedAddress]) -> None:
        if self.has_gossip:
            self.burst.note_promise(promised)

    def end_promise(self, promised: Collection[FixedAddress]) -> None:
        """Free promised addresses, unless a port has them by now. A recalled one is returned then."""
        self.addresses.end_promise(promised)
        self.burst.end_promise(promised)
        self._is_due.set()

    async def prepare_starts(self, network: str, count: int) -> None:
        """Claim addresses for so many starts in a network (an id), if it lacks them. Raises StoreError."""
        if self._may_write and not self.replica.outage and self.addresses.lacks_for(network, count):
            async with self._writing:
                await self.addresses.refill_for(network, count)

    async def create_assigned(self, project: str, spec: PortSpec) -> Port:
        """As `create`, with addresses that a swarm has assigned, so that the host need not hold them."""
        view = await load(self.records, project, spec.network)
        asked = map(spelling.address, spec.addresses or ())
        if await self.is_claimed([keys.address(subnet_around(ip, view).id, str(ip)) for ip in asked]):
            return await self.create(project, spec)  # It recalls a spare address, or names the owner.
        return await self._locally(project, lambda intent: intent.ports.create(spec))

    async def is_claimed(self, claims: Sequence[str]) -> bool:
        """Whether the replica has one of these keys, or a store that answers. An ended service's is free."""
        present = [key for key in claims if key in self.records.items]

        async def ask_store() -> None:
            stored = (await self.replica.get(claims)).items
            present.extend(key for key, claim in stored.items() if claim.value != spares.ENDED_OWNER)

        if claims and not present:
            await self._if_store_answers(ask_store)
        return bool(present)

    async def add_address(self, port: Port, spec: PortSpec) -> Port:
        """Give a port the one further address that `spec` asks for. Raises as `create`."""

        async def add(intent: Intent, held: PortSpec) -> Port:
            address, subnet = next(iter(held.addresses or ()), None), next(iter(held.subnets), None)
            return await intent.secondary_addresses.add(
                port.id, address=address, subnet=subnet, preferred=held.preferred, avoided=held.avoided
            )

        return await self._with_addresses(port.project, spec, add)

    def remove(self, port: Port) -> None:
        """Remove a port with its published ports and backends. The host keeps its addresses."""
        records = self.records
        self.addresses.note_use(port)
        services = records.values(keys.used.prefix(port.id, Service.kind))
        published = records.values(keys.used.prefix(port.id, relations.PUBLICATION))
        publications = filter(None, (records.find(Publication, keys.publication(id)) for id in published))
        backends = (keys.backend(service, port.id) for service in services)
        records.change(dict.fromkeys((*map(followed_key, (port, *publications)), *backends)))

    async def _with_addresses(
        self, project: str, spec: PortSpec, make: Callable[[Intent, PortSpec], Awaitable[Port]]
    ) -> Port:
        async def from_held(intent: Intent) -> Port | None:
            async with self._choosing:
                self.addresses.refuse_promised(spec, view := await load(self.records, project, spec.network))
                held = self._with_held_addresses(spec, view)
                return None if held is None else await make(intent, held)

        async def from_store(intent: Intent) -> Port:
            if withheld := tuple(self.addresses.withheld):
                with suppress(Full):  # Their containers may be gone, or in other networks.
                    return await make(intent, replace(spec, avoided=withheld))
            return await make(intent, spec)

        if (port := await self._locally(project, from_held)) is None:
            try:
                while port is None and await self._claim_addresses(project, spec):
                    port = await from_held(self.intent(project))
                if port is None:
                    await self.write()
                    port = await from_held(self.intent(project))
                port = port or await from_store(Intent(self.replica, project=project))
                await self.replica.complete()
            except StoreUnavailable as error:
                lacking = f"address {spec.addresses[0]}" if spec.addresses else "a free address"
                raise StoreUnavailable(f"this host does not hold {lacking}, and {error}") from None
        self.addresses.note_use(port, spec.addresses or ())
        return port

    async def _claim_addresses(self, project: str, spec: PortSpec) -> bool:
        """Refill the spare addresses without ending a burst. Return whether they suffice for `spec` now."""
        if self.replica.outage or not self._may_write:
            return False
        async with self._writing:
            view = await load(self.records, project, spec.network)
            if self._with_held_addresses(spec, view) is None:
                await self.addresses.refill()
        return self._with_held_addresses(spec, await load(self.records, project, spec.network)) is not None

    def _with_held_addresses(self, spec: PortSpec, view: NetworkView) -> PortSpec | None:
        """Return `spec` with addresses that the host holds; None if it lacks one."""
        chosen, autonomous = [], []
        for address in map(spelling.address, spec.addresses or ()):
            if str(address) not in self.addresses.free(subnet_around(address, view).id):
                return None
            chosen.append(str(address))
        for subnets in candidate_subnets(spec, view):
            if subnets[0].is_autonomous:
                autonomous.append(subnets[0].id)
            elif (held := self._choose_address(spec, subnets, view.foreign)) is None:
                return None
            else:
                chosen.append(held)
        return replace(spec, addresses=tuple(chosen), subnets=tuple(autonomous))

    def _choose_address(
        self, spec: PortSpec, subnets: Sequence[Subnet], foreign: Collection[str]
    ) -> str | None:
        choices = (self.addresses.choose(subnet, spec.preferred, foreign) for subnet in subnets)
        held = next(filter(None, choices), None)
        # An auxiliary port leaves the spare addresses to containers, unless it can't get another.
        return None if spec.is_auxiliary and held not in spec.preferred and not self.replica.outage else held

    def lose(self, port: Port, reason: str) -> None:
        """Take a port from a container that still runs."""
        log.info("container loses its port", port=port.name, reason=reason)
        self.note_loss(port, reason)
        self.remove(port)

    def note_loss(self, port: Port, reason: str) -> None:
        self.lost = dict([*self.lost.items(), (port.id, reason)][-_REMEMBERED_LOSSES:])

    # -- the store catches up

    async def write(self) -> None:
        """Write all pending changes, and adjust the spare addresses. Raises StoreError."""
        if self.replica.outage:
            await self.replica.get([keys.host(self.records.host)])
        if not self._may_write:
            raise StoreUnavailable("another agent has this host's name", "see 'plait status'")
        earlier = self._begun
        async with self._writing:
            if self._finished > earlier:
                return
            self._begun += 1
            await self.replica.complete()
            await self._write_changes()
            await self.replica.complete()
            async with self._choosing:
                self.addresses.mark_surplus()
            surplus = {key: mark for key, mark in self.records.pending.items() if key.startswith(keys.SPARES)}
            if surplus and await self.sync():
                await spares.release(self.replica, surplus)
                for key in filter(self.records.stored_value, surplus):
                    await self.replica.verify([key])
                self.records.settle(surplus)
            await self.addresses.refill()
            self._is_late, self._finished = False, self._begun
            self._faults.set(
                "replica", *map(fault_kinds.CHANGE_REFUSED.quoting, dict.fromkeys(self.writer.problems))
            )

    async def _write_changes(self) -> None:
        self._note_unstored(self.records.pending)
        await self.writer.write()
        if stored := {port for port in self._unstored if not self.is_unstored(port)}:
            self._unstored -= stored
            self.on_stored(stored)

    def _note_unstored(self, changed: Collection[str]) -> None:
        ports = (key.rpartition("/")[2] for key in changed if key.startswith(keys.BOUND))
        self._unstored.update(filter(self.is_unstored, ports))

    def is_unstored(self, port: str) -> bool:
        """Whether a port (an id) exists, and the store lacks it or a further step of its start."""
        change = self.records.pending.get(keys.bound(self.records.host, port))
        if change is None or change.value is None:
            return False
        return change.is_new or not change.fields.isdisjoint(("namespace", "aliases"))

    async def stored(self) -> bool:
        """Wait until a store that answers has all changes, so that a user's next command finds them."""
        return await self._if_store_answers(self.write)

    async def shared(self) -> bool:
        """As `stored`, if other hosts learn of changes only from the store. With gossip, return False."""
        return not self.has_gossip and await self.stored()

    async def _if_store_answers(self, work: Callable[[], Awaitable[None]]) -> bool:
        """Return whether `work` has succeeded in time. It is not cancelled, because it may be half done."""
        if self.replica.outage or self._is_late:
            return False
        task = asyncio.ensure_future(work())
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        try:
            async with asyncio.timeout(STORED_WITHIN_S):
                await asyncio.shield(task)
        except (StoreError, TimeoutError):
            self._is_late = True
            self._is_due.set()
        return not self._is_late

    async def sync(self) -> bool:
        """Return whether the records would outlast a power failure now."""
        if self._disk is None:
            return True
        await self._disk.sync()
        fault = fault_kinds.REPLICA_UNSAVED(reason=self._disk.problem, path=self._disk.path)
        self._faults.replace("replica's disk", [self._faults.problem(fault)] if self._disk.problem else ())
        return self._disk.problem is None

    def tidy_later(self, docker: DockerNetwork) -> None:
        self.writer.tidy_later(docker)
        self._is_due.set()

    def allow_writes(self, is_allowed: bool) -> None:
        self._may_write = is_allowed
        self._is_due.set()

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.replica.run(), name="replica")
            tasks.create_task(self._keep_synced(), name="replica synced")
            await self.replica.ready.wait()
            retry = Retry()
            while True:
                self._is_due.clear()
                try:
                    await self.write()
                    is_done = not self.writer.problems
                except StoreError as error:
                    log.debug("containers can't be stored yet", reason=str(error))
                    is_done = False
                if is_done:
                    retry.succeeded()
                is_idle = is_done or not self._may_write
                await wait_at_most(self._is_due, None if is_idle else retry.next_delay_s())
                await self.burst.over()

    async def _keep_synced(self) -> None:
        """Sync intent at once: after a power failure, older rules would open what is closed by now.

        The ports of a burst can wait, because they end with the power.
        """
        while await self._is_unsynced.wait():
            await until_one_ends(self.burst.over(), wait_at_most(self._has_unsynced_intent, None))
            self._is_unsynced.clear()
            self._has_unsynced_intent.clear()
            retry = Retry()
            while not await self.sync():
                await retry.pause()
                self._is_due.set()
            await retry.pause()

    def _records_changed(self, changed: Collection[str]) -> None:
        self._note_unstored(changed)
        self._is_unsynced.set()
        if any(key not in self.records.pending for key in changed):
            self._has_unsynced_intent.set()
        if self.has_gossip:  # Otherwise each start waits for the store.
            self.burst.note(changed)
        if self.records.pending or any(
            key.startswith((keys.SPARES, keys.DOCKER, keys.NETWORKS)) for key in changed
        ):
            self._is_due.set()
