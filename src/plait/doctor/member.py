"""The agent's precautions on a member of a `plait cluster`: standby copies, renewals, splits and clones."""

import asyncio
import time
from collections.abc import Iterator, Mapping
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING, Any

import msgspec
import structlog

from plait.agent.api.calls import Handler
from plait.agent.driver import Driver
from plait.agent.faults import STARTING
from plait.agent.feeds.store_acceptance import StoreAcceptance
from plait.agent.options.config import Config
from plait.agent.part import Part
from plait.agent.planes import ReachPlanes
from plait.cluster import membership, services
from plait.cluster.files import FOLDER, Files, of_store
from plait.cluster.machine import local_faults, machine
from plait.cluster.pki import inventory
from plait.cluster.recovery import evidence, rivals, standby, terms
from plait.cluster.recovery.standby import Copies
from plait.cluster.recovery.standby_keeper import Keeper
from plait.doctor.clock_probes import ClockProbes
from plait.intent.errors import some
from plait.model.cluster import copy_age
from plait.model.cluster.copy_age import CopyAge
from plait.model.cluster.grants import Confinement
from plait.model.codec import encode
from plait.model.entities import LiveHost, ProblemReport
from plait.model.health import fault_kinds
from plait.model.messages import Message
from plait.net.processes.notify import Notifier
from plait.runtime.retry import Retry
from plait.runtime.tasks import closed_after, until_one_ends
from plait.store import keys
from plait.store.api import Delete, Put, Store, StoreDenied, StoreError
from plait.store.follow import Changes, Full, follow
from plait.store.open import open_store

if TYPE_CHECKING:
    from plait.reach.gossip.plane import GossipReach

log = structlog.get_logger("plait.member")

KEEPERS = 5
CHECK_EVERY_S = 5.0


def parts(driver: Driver) -> Iterator[Part]:
    if (files := of_store(driver.config.store)) is not None:
        driver.parts.get(ReachPlanes).is_leaving = lambda: membership.read(files.folder).unfinished == "leave"
        yield StandbyCopies(driver, files)
        if driver.config.self_checks:
            yield ClockProbes(driver.engine, driver.switch)
        if files.folder == FOLDER:
            yield EarlyRenewals(driver, files)
            yield OtherManagers(driver)
        if driver.planes.gossip is not None:
            _name_store_in_gossip(driver, driver.planes.gossip)


def _name_store_in_gossip(driver: Driver, gossip: "GossipReach") -> None:
    engine = driver.engine

    def update(component: str) -> None:
        if component == "store" and (known := driver.store.known) is not None:
            state = engine.faults.state("store", STARTING)
            gossip.follow_store(known.id, is_reached=None if state == STARTING else state == "ok")

    def report(hosts: frozenset[str]) -> None:
        faults = [fault_kinds.FOREIGN_HOSTS(hosts=some("host", list(hosts)))] if hosts else []
        engine.faults.set("foreign hosts", *faults)

    gossip.on_foreign = report
    engine.faults.on_component(update)
    update("store")


class StandbyCopies(Part):
    """Keeps a copy of the store on each manager, and on the first `KEEPERS` unconfined live hosts by name."""

    def __init__(self, driver: Driver, files: Files) -> None:
        self._engine = driver.engine
        self._store = driver.store
        self._host = driver.config.host
        self._files = files
        self._copies = Copies(driver.config.state_dir)
        self._gossip = driver.planes.gossip
        self._current: tuple[standby.Origin, CopyAge] | None = None
        driver.parts.get(StoreAcceptance).copy_age = self._age_beside

    def handlers(self) -> Mapping[str, Handler]:
        return {evidence.CALL: self._evidence}

    async def run(self) -> None:
        self._note_copy(await asyncio.to_thread(self._copies.read_current))
        await self._engine.gate.opened()
        keeper = Keeper(self._store, self._host, self._copies, self._report)
        keeper.on_copy = self._note_copy
        while True:
            if self._is_keeper():
                await until_one_ends(keeper.run(), self._while_keeper())
            elif self._copies.current.exists():
                self._report("")
                with suppress(StoreError, OSError):
                    await self._store.commit([], [Delete(keys.standby(self._host))])
                    with suppress(StoreDenied):  # A confined host can't compare its copy with another store.
                        await keeper.protect_former()
                    self._copies.set_aside()
                    self._note_copy(None)
            await self._pause()

    def _note_copy(self, copy: standby.Copy | None) -> None:
        self._current = (copy.origin, copy.age) if copy else None
        if self._gossip is not None:
            self._gossip.share(copy_age.CARD, msgspec.json.encode(copy.age) if copy else b"")

    async def _age_beside(self, store: Store) -> CopyAge | None:
        if self._current is None:
            return None
        return await standby.age_beside(store, *self._current)

    async def _evidence(self, request: dict[str, Any]) -> evidence.Evidence:
        cards = self._gossip.shared(copy_age.CARD) if self._gossip else {}
        return evidence.Evidence(frozenset(cards), copy_age.ages_in(cards))

    def _is_keeper(self) -> bool:
        view = self._engine.view
        confined = view.ids(Confinement)
        earlier = sum(
            bool(each.version) and each.name < self._host and each.name not in confined
            for each in view.all(LiveHost)
        )
        return (earlier < KEEPERS and self._host not in confined) or self._files.is_manager

    async def _while_keeper(self) -> None:
        while self._is_keeper():
            await self._pause()

    async def _pause(self) -> None:
        if (newer := self._copies.newer).exists():
            self._engine.faults.set("newer copy", fault_kinds.NEWER_COPY(file=newer))
        else:
            self._engine.faults.clear("newer copy")
        await asyncio.sleep(CHECK_EVERY_S)

    def _report(self, reason: str) -> None:
        if reason:
            fault = fault_kinds.STANDBY_UNSAVED(reason=reason, folder=self._copies.folder)
            self._engine.faults.set("standby copy", fault)
        else:
            self._engine.faults.clear("standby copy")


class EarlyRenewals(Part):
    """Starts the renewal while the store fails or is split, which fixes certificates and chooses managers."""

    def __init__(self, driver: Driver, files: Files) -> None:
        self._files = files
        self._faults = driver.engine.faults
        self._store = driver.store
        self._is_split = False

    async def run(self) -> None:
        await until_one_ends(self._renew(), self._follow_splits())

    async def _follow_splits(self) -> None:
        """Managers write the report again after each contact."""
        async with aclosing(follow(self._store, keys.SPLITS)) as events:
            async for event in events:
                if isinstance(event, Changes) or (isinstance(event, Full) and event.items):
                    self._is_split = True

    def _has_invalid_certificate(self) -> bool:
        """An open connection outlasts its certificate, as after a clock was set right."""
        return bool(inventory.invalid_now(inventory.of_member(self._files, ""), time.time()))

    async def _renew(self) -> None:
        async for retry in Retry(first_s=2 * CHECK_EVERY_S, last_s=20.0):
            was_split, self._is_split = self._is_split, False
            if (
                self._faults.state("store", "ok") == "ok"
                and not was_split
                and not self._has_invalid_certificate()
            ):
                retry.succeeded()
            else:
                with suppress(services.MachineError, OSError):  # The timer starts it later.
                    await asyncio.to_thread(services.begin, services.RENEWAL_RUN)


class OtherManagers(Part):
    """Looks for a manager of another term while the store fails, among the hosts of the standby copy."""

    only_observes = True

    def __init__(self, driver: Driver) -> None:
        self._engine = driver.engine
        self._host = driver.config.host
        self._copies = Copies(driver.config.state_dir)

    async def run(self) -> None:
        while True:
            await asyncio.sleep(rivals.EVERY_S)
            known = await asyncio.to_thread(self._read_copy) if self._lacks_store() else None
            while known is not None and self._lacks_store():
                faults = await rivals.faults_without_store(*known, rivals.fetch_terms)
                self._engine.faults.set("other managers", *faults)
                await asyncio.sleep(rivals.EVERY_S)
            self._engine.faults.clear("other managers")

    def _lacks_store(self) -> bool:
        return self._engine.faults.state("store", "ok") != "ok"

    def _read_copy(self) -> tuple[terms.Term, dict[str, str]] | None:
        if (copy := self._copies.read_current()) is None:
            return None
        records = {**copy.records, **copy.membership}
        return terms.term_in(records), rivals.missing_hosts(records, self._host, time.time())


async def wait_while_cloned(config: Config, address: str) -> None:
    """Return once this machine may use its host's keys. A clone only reports itself to the store."""
    if (files := of_store(config.store)) is None:
        return
    notifier, retry = Notifier(), Retry(first_s=CHECK_EVERY_S, last_s=CHECK_EVERY_S)
    while fault := local_faults.clone_fault(files.folder):
        if retry.is_new(text := ": ".join(fault)):
            log.error("this machine is a clone, waiting", reason=text)
            notifier.ready(text)
        notifier.waiting(text)
        problem = fault_kinds.CLONE.quoting(Message(*fault)).of("clone", f"of {config.host} at {address}")
        report = encode(ProblemReport(reporter="clone", problems=(problem,)))
        with suppress(StoreError):
            async with closed_after(open_store(config.store)) as store:
                lease = await store.grant(2 * CHECK_EVERY_S)
                await store.commit([], [Put(keys.problems(f"clone/{address}"), report, lease)])
        await retry.pause()
    with suppress(OSError):  # The self-checks report a full disk.
        machine.record(files.folder, address)
