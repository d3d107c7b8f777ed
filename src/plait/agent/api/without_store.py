"""The call by which commands read this agent's view while the store is unreachable (`cli/without_store.py`).

Rule 1: the agent answers only for the store that it follows, and only while it can't reach it either.
Rule 2: the times of an outage are kept on disk, because a reboot must not make the view look younger. So are
the cluster's members, which a view lacks.
"""

import asyncio
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from random import random
from typing import TYPE_CHECKING, Any

import msgspec
import structlog
from msgspec.structs import replace

from plait.agent.api.calls import Handler, NotNow
from plait.agent.api.view_records import intent_in, other_agents, other_ports
from plait.agent.engine import PORTION
from plait.agent.faults import STARTING
from plait.agent.part import Part
from plait.diagnose.agent_view import CALL, REFUSAL_CALL, AgentView
from plait.model import formats
from plait.model.cluster import copy_age
from plait.model.cluster.membership import Admission
from plait.model.codec import encode
from plait.model.entities import Endpoint, Host, LiveHost, Port
from plait.model.messages import Message
from plait.model.view.records import Key
from plait.net.disk.files import read_secret, write_secret
from plait.reach.opening import Plane
from plait.runtime.tasks import wait_at_most
from plait.store import keys
from plait.store.api import StoreError
from plait.store.kinds import Records, records_of_all
from plait.store.reads import readable
from plait.store.url import is_same_store

if TYPE_CHECKING:
    from plait.agent.driver import Driver

log = structlog.get_logger("plait.outage")

PROBE_S = 1.0
_MEMBERS_S = 3600.0
"""The members are read this often, and when a host appears or falls silent."""
_PAUSE_PER_HOST_S = 0.2
"""All hosts see the same change, so they spread these reads: the store gets about five a second."""


class _Notes(msgspec.Struct):
    """See rule 2 and `AgentView`."""

    since: float | None = None
    is_since_exact: bool = True
    hosts: dict[str, Host] = {}
    members: list[Admission] = []


def read_notes(file: Path) -> _Notes:
    """Return the notes of the last agent; none if they can't be read."""
    try:
        return formats.decode(_Notes, read_secret(file) or b"{}", file)
    except (ValueError, msgspec.DecodeError) as error:
        log.info("saved state of a store outage can't be read, ignoring it", reason=str(error))
        return _Notes()


class WithoutStore(Part):
    """Notes when the store and other hosts fell silent, and answers `CALL`."""

    def __init__(self, driver: "Driver") -> None:
        self._driver = driver
        self._engine, self._view = driver.engine, driver.engine.view
        self._has_gossip = Plane.GOSSIP in driver.config.reach
        self._file = driver.config.state_dir / "outage"
        self._notes = read_notes(self._file)
        self._started_at, self._had_store = time.monotonic(), False
        self._lost_at: float | None = None
        """When this agent's outage began, by the monotonic clock: the wall clock may be set meanwhile."""
        self._have_hosts_changed, self._is_unsaved = asyncio.Event(), asyncio.Event()
        self._engine.faults.on_component(self._note_store)
        self._engine.on_dirty(self._note_hosts, "host")
        self._note_hosts({Key("host", name) for name in self._view.ids(LiveHost)})

    def handlers(self) -> Mapping[str, Handler]:
        return {CALL: self._answer, REFUSAL_CALL: self._refusal}

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keep_notes_saved(), name="outage noted")
            if self._has_gossip:
                tasks.create_task(self._read_members(), name="members read")

    def _record_sources(self) -> Iterator[Records]:
        """Yield all records of the answer. A later source replaces the keys of an earlier one."""
        yield {key: item.value for key, item in self._driver.own.records.items.items()}
        yield from other_ports(self._view)
        yield intent_in(self._view)
        yield other_agents(self._view)
        yield records_of_all(self._notes.hosts.values())
        yield {keys.admitted(member.host): encode(member) for member in self._notes.members}
        yield self._own_reports()

    def _own_reports(self) -> Records:
        # The answer itself reports the store.
        health = replace(self._engine.faults.health(without="store"), contacts=self._driver.presence.contacts)
        statuses = map(self._driver.reporting.statuses.last, self._view.ids(Port))
        return records_of_all([health, *filter(None, statuses)])

    async def _refusal(self, request: dict[str, Any]) -> tuple[str, str]:
        """Return why this agent refuses the caller's `store`, and the remedy; both empty if it does not."""
        is_same = is_same_store(str(request.get("store")), self._driver.config.store)
        refusal = self._driver.store.refusal_message if is_same else Message("")
        return refusal.problem, refusal.remedy

    async def _answer(self, request: dict[str, Any]) -> AgentView:
        """`store`: the caller's URL. `probe`: it has failed to reach the store. `records`: it wants them."""
        if self._driver.store.refusal or not is_same_store(
            str(request.get("store")), self._driver.config.store
        ):
            raise NotNow("this agent follows another store")
        reason = self._outage_reason() or (await self._probe_store() if request.get("probe") else "")
        if not reason:
            raise NotNow("this agent reaches the store", "ask the store")
        if not self._view.count(LiveHost):
            raise NotNow("this agent has never read the store")
        records: Records = {}
        for number, source in enumerate(self._record_sources() if request.get("records") else ()):
            records |= source
            if number % PORTION == 0:
                await asyncio.sleep(0)
        groups = {group for endpoint in self._view.all(Endpoint) for group in endpoint.groups}
        since, is_exact = self._outage_start()
        return AgentView(
            host=self._view.host,
            reason=reason,
            since=since,
            is_since_exact=is_exact and self._notes.since is not None,
            has_gossip=self._has_gossip,
            is_cluster=bool(self._notes.members),
            silent=self.silent_hosts(),
            records=records,
            unknown_groups=tuple(id for id in groups if keys.group(id) not in records),
            newest_copy=self._host_with_newest_copy(),
        )

    def _host_with_newest_copy(self) -> str:
        """Return "" if all copies have the same policy. A confined host's word does not count."""
        gossip = self._driver.planes.gossip
        ages = copy_age.ages_in(gossip.shared(copy_age.CARD) if gossip else {})
        for member in self._notes.members:
            if member.is_confined:
                ages.pop(member.host, None)
        if len({age.policy for age in ages.values()}) < 2:
            return ""
        return copy_age.newest_host(ages) or ""

    def silent_hosts(self) -> dict[str, float | None]:
        """Return the hosts without a sign of life, and since when. Without gossip, none is known."""
        return {name: host.silent_since for name, host in self._notes.hosts.items() if self._is_silent(name)}

    def managers(self) -> list[str]:
        """Return the cluster's managers. Without gossip, none is known."""
        return [member.host for member in self._notes.members if member.is_manager]

    def _outage_reason(self) -> str:
        state = self._engine.faults.state("store", STARTING)
        return "" if state in ("ok", STARTING) else state.problem

    async def _probe_store(self) -> str:
        """Return why the store does not answer, because its watches notice that only after some seconds."""
        try:
            async with asyncio.timeout(PROBE_S):
                await self._driver.store.get([keys.ROOT])
        except (StoreError, TimeoutError) as error:
            return Message.quoting(error).problem or "it gives no answer"
        return ""

    # -- the notes

    def _outage_start(self) -> tuple[float, bool]:
        if self._notes.since is not None and self._lost_at is None:
            return self._notes.since, self._notes.is_since_exact
        return time.time() - (time.monotonic() - self._monotonic_start()), self._had_store

    def _monotonic_start(self) -> float:
        return self._lost_at or (time.monotonic() if self._had_store else self._started_at)

    def _note_store(self, component: str) -> None:
        if component != "store":
            return
        if self._outage_reason():
            if self._notes.since is None:
                self._lost_at = self._monotonic_start()
            self._notes.since, self._notes.is_since_exact = self._outage_start()
        elif self._engine.faults.state(component) == "ok":
            self._notes.since, self._lost_at, self._had_store = None, None, True
            self._have_hosts_changed.set()
        self._is_unsaved.set()

    def _is_silent(self, name: str) -> bool:
        live = self._view.get(LiveHost, name)
        return name != self._view.host and (live is None or live.is_unattended)

    def _as_seen(self, host: Host, since: float | None) -> Host:
        is_silent = self._is_silent(host.name)
        is_unattended = is_silent and self._view.get(LiveHost, host.name) is not None
        return replace(host, silent_since=since if is_silent else None, is_unattended=is_unattended)

    def _note_hosts(self, dirty: set[Key]) -> None:
        """Without gossip, no host is seen to fall silent during an outage."""
        for name in (key.id for key in dirty if key.kind == "host" and self._has_gossip):
            before = self._notes.hosts.get(name)
            host = before or Host(name=name)
            if (after := self._as_seen(host, host.silent_since or time.time())) != before:
                self._notes.hosts[name] = after
                self._have_hosts_changed.set()
                self._is_unsaved.set()

    async def _read_members(self) -> None:
        await self._engine.gate.opened()
        while True:
            self._have_hosts_changed.clear()
            with suppress(StoreError):
                known, admitted = await self._driver.store.snapshots([keys.INVENTORY, keys.ADMITTED])
                noted = self._notes.hosts
                self._notes.hosts = {
                    host.name: self._as_seen(
                        host, host.silent_since or noted.get(host.name, host).silent_since
                    )
                    for host in readable(Host, known.items)
                }
                self._notes.members = list(readable(Admission, admitted.items))
                self._is_unsaved.set()
            await wait_at_most(self._have_hosts_changed, _MEMBERS_S)
            await asyncio.sleep(_PAUSE_PER_HOST_S * len(self._notes.hosts) * random())

    async def _keep_notes_saved(self) -> None:
        """Write the notes when they change. The component `disk` reports a disk that refuses them."""
        saved = read_secret(self._file) or formats.encode(_Notes())
        while await self._is_unsaved.wait():
            self._is_unsaved.clear()
            if (content := formats.encode(self._notes)) != saved:
                with suppress(OSError):
                    await asyncio.to_thread(write_secret, self._file, content)
                    saved = content
