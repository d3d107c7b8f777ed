"""The part that keeps the receivers on each host's disk, and runs a watcher on the first few hosts."""

import asyncio
from collections.abc import Iterator
from heapq import nsmallest
from itertools import takewhile

from plait.agent.api.without_store import WithoutStore
from plait.agent.driver import Driver
from plait.agent.part import Part
from plait.cluster.files import of_store
from plait.features.alerts.model import NOTIFIES, Receivers
from plait.features.alerts.records import RECEIVERS
from plait.model.cluster.grants import Confinement
from plait.model.entities import LiveHost
from plait.model.health.fault_kinds import REFUSED_RECORD
from plait.runtime.tasks import until_one_ends
from plait.store import keys
from plait.store.follow import follow_record
from plait.store.open import open_store
from plait.store.reads import reported

WATCHERS = 3
_NOTE = "receivers of notifications"


def parts(driver: Driver) -> Iterator[Part]:
    """A controller's drivers have no disk for the time without a store, and so do not watch."""
    if (without_store := driver.parts.find(WithoutStore)) is not None:
        yield Alerts(driver, without_store)


class Alerts(Part):
    """A `plait cluster` is always watched, for its history. Any other store is watched while it has a URL."""

    only_observes = True
    abilities = (NOTIFIES,)

    def __init__(self, driver: Driver, without_store: WithoutStore) -> None:
        self._driver, self._without_store = driver, without_store
        self._view, self._disk = driver.engine.view, driver.own.records
        self._receivers = self._disk.notes(_NOTE, Receivers).get("", Receivers())
        self._is_cluster = of_store(driver.config.store) is not None
        self._has_watched = False
        self._role_changed = driver.engine.wakes_on("host")
        self._confinement_changed = driver.engine.wakes_on("confinement")
        self._is_round_due = asyncio.Event()
        driver.engine.faults.on_component(self._on_component)

    def _on_component(self, name: str) -> None:
        if name == "store":
            self._is_round_due.set()

    async def run(self) -> None:
        await until_one_ends(self._keep_receivers(), self._watch_when_needed())

    async def _keep_receivers(self) -> None:
        """A confined host may not read the URLs, and forgets those that it has."""
        while True:
            if not self._is_confined():
                following = follow_record(self._driver.store, keys.SECRETS, RECEIVERS, self._use)
                await until_one_ends(following, self._until_confined(is_confined=True))
                if not self._is_confined():
                    return  # The store was closed.
            self._use(None)
            await self._until_confined(is_confined=False)

    def _is_confined(self) -> bool:
        return self._view.host in self._view.ids(Confinement)

    async def _until_confined(self, *, is_confined: bool) -> None:
        while self._is_confined() != is_confined:
            self._confinement_changed.clear()
            await self._confinement_changed.wait()

    def _use(self, value: bytes | None) -> None:
        faults = self._driver.engine.faults
        receivers = Receivers() if value is None else reported(Receivers, RECEIVERS, value)
        if receivers is None:
            # The former URLs stay in use. The decoder's error might quote a new one.
            faults.set(_NOTE, REFUSED_RECORD(name="notifications", reason="it can't be read"))
            return
        faults.clear(_NOTE)
        self._receivers = receivers
        self._disk.note(_NOTE, "", receivers if receivers.has_url else None)
        self._role_changed.set()

    async def _watch_when_needed(self) -> None:
        while True:
            if (receivers := self._wanted()) is None:
                await self._until_other_than(None)
            else:
                self._has_watched = True
                await until_one_ends(self._watch(receivers), self._until_other_than(receivers))

    def _wanted(self) -> Receivers | None:
        """Return the receivers if this host is to watch. It goes on once it has, as it may owe a message."""
        if not (self._is_cluster or self._receivers.has_url):
            return None
        return self._receivers if self._has_watched or self._view.host in self._watchers() else None

    async def _until_other_than(self, receivers: Receivers | None) -> None:
        while self._wanted() == receivers:
            self._role_changed.clear()
            await self._role_changed.wait()

    def _watchers(self) -> list[str]:
        """Return the first hosts with an agent. Confined ones are last, because they can't judge."""
        view = self._view
        if not view.count(LiveHost):
            return []  # A new host has not read the others yet.
        able = {
            host.name for host in view.all(LiveHost) if NOTIFIES in host.abilities and not host.is_unattended
        }
        confined = view.ids(Confinement)
        return nsmallest(WATCHERS, able | {view.host}, key=lambda name: (name in confined, name))

    def _may_judge(self, host: str) -> bool:
        if host in self._view.ids(Confinement):
            return False
        live = self._view.get(LiveHost, host)
        return live is None or NOTIFIES in live.abilities

    def _reports_outages(self) -> bool:
        """Whether no earlier watcher runs. Without gossip that is unknown, and so each watcher reports."""
        gossip = self._driver.planes.gossip
        earlier = takewhile(lambda name: name != self._view.host, self._watchers())
        return gossip is None or gossip.heard().isdisjoint(earlier)

    async def _watch(self, receivers: Receivers) -> None:
        from plait.features.alerts.watcher import Watcher, WatchingHost

        host = WatchingHost(
            name=self._view.host,
            store=self._driver.store,
            disk=self._disk,
            faults=self._driver.engine.faults,
            changed=self._is_round_due,
            is_cluster=self._is_cluster,
            may_judge=self._may_judge,
            reports_outages=self._reports_outages,
            silent_hosts=self._without_store.silent_hosts,
            managers=self._without_store.managers,
            refused_store=lambda: (
                open_store(self._driver.config.store) if self._driver.store.refusal else None
            ),
        )
        await Watcher(host, receivers).run()
