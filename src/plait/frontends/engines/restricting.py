"""A host's memory of its containers' restrictions. `model/security/restrictions.py` has the rules.

All notes are in the replica's file, so a start needs no store:

    the restrictions that each port has got   they end with their selectors, and its other settings stay
    the former names of each container        the restrictions of these names still apply
    the last name of podman's containers      podman reports no rename, so the next start shows it
"""

from collections.abc import Collection, Iterable
from contextlib import suppress

from plait.agent.frontend import Site
from plait.agent.replica.records import Notes
from plait.frontends.engines.containers import Container
from plait.frontends.engines.labels import ContainerSettings
from plait.frontends.engines.work_queue import WorkQueue
from plait.intent import IntentError
from plait.intent.lookup.known_hosts import older_agents
from plait.migrations.restrictions import migrate
from plait.model.checks import Invalid
from plait.model.cluster.grants import Confinement
from plait.model.entities import FormerNames, LiveHost
from plait.model.security.policy import Group
from plait.model.security.restrictions import Restrictions, Subject, after_rename, names_in
from plait.reach.api import all_upgraded
from plait.runtime.threads import to_its_end
from plait.store import keys

_GIVEN, _RENAMED, _MIGRATED = "restrictions", "former names", "migrated"
_OF_PODMAN = "names in podman"


class RestrictionNotes:
    def __init__(self, site: Site, queue: WorkQueue) -> None:
        self._site, self._queue = site, queue
        records = self._records = site.own.records
        self._given = records.notes(_GIVEN, Restrictions)
        self._former: Notes[FormerNames] = records.notes(_RENAMED, FormerNames)
        self._in_podman = records.notes(_OF_PODMAN, str)
        records.watchers.append(self._records_changed)
        site.engine.on_dirty(lambda dirty: queue.add("", self.migrate), "host")

    @property
    def is_confined(self) -> bool:
        return self._site.engine.view.get(Confinement, self._records.host) is not None

    async def migrate(self, _: str) -> bool:
        """A step that runs the migration once, when all agents are upgraded. Managers do it if confined."""
        view, records = self._site.engine.view, self._records
        trusted = (host for host in view.all(LiveHost) if view.get(Confinement, host.name) is None)
        if not all_upgraded(trusted):
            records.note(_MIGRATED, _GIVEN, None)
            return True  # A change of the hosts repeats this.
        if self.is_confined or _GIVEN in records.notes(_MIGRATED, bool):
            return True
        if await older_agents(self._site.store):
            return False
        try:
            await migrate(self._site.store, records.host, self._given)
        except (IntentError, Invalid) as error:
            self._queue.report(
                "", self.migrate, [f"a restart would end the restrictions of a container, because {error}"]
            )
            return False
        self._queue.report("", self.migrate, ())
        records.note(_MIGRATED, _GIVEN, True)
        return True

    def given(self, port: str) -> Restrictions:
        return self._given.get(port, Restrictions())

    def note_given(self, port: str, given: Restrictions) -> None:
        is_kept = given != Restrictions() and self._records.port(port) is not None
        self._given.put(port, given if is_kept else None)

    def former_names(self, container: str) -> FormerNames:
        return self._former.get(container, ())

    def note_rename(self, container: str, name: str, workload: str | None, groups: Iterable[Group]) -> None:
        """Note that a container (an id) has lost this name. `groups`: those of its projects."""
        before = Subject(workload=workload, name=name, former_names=self.former_names(container))
        self._former.put(container, after_rename(before, groups) or None)

    def forget(self, container: str) -> None:
        """Drop the former names of a container that was removed."""
        self._former.put(container, None)

    def note_start(self, settings: ContainerSettings, alias: str) -> FormerNames:
        """Return the former names of a container of podman that starts. `alias`: its first."""
        id, workload = settings.podman_id, settings.workload
        if not id or workload is None:
            return ()
        # A name is no alias unless it is valid in the DNS.
        name, last = alias if "/" in workload else workload, self._in_podman.get(id)
        if last is None:
            self._queue.add("", self._forget_removed)
        elif last != name:
            ids = self._records.values(keys.name.prefix(Group.kind)).values()
            groups = (self._records.find(Group, keys.group(group.decode())) for group in ids)
            self.note_rename(id, last, workload, filter(None, groups))
        self._in_podman.put(id, name)
        return self.former_names(id)

    def note_running(self, container: Container) -> None:
        """Note the name of a container that version 0.5.0 may have started."""
        if container.podman_id and container.podman_id not in self._in_podman:
            settings = ContainerSettings(podman_id=container.podman_id, workload=container.workload)
            self.note_start(settings, container.members[0].name)

    async def _forget_removed(self, _: str) -> bool:
        """A step that drops the notes of podman's removed containers, because no event reports a removal."""
        # Most hosts have no podman.
        from plait.frontends.podman.container_config import is_removed, storage_folders

        option, ids = self._site.config.podman_storage, list(self._in_podman)

        def removed() -> list[str]:
            folders = storage_folders(option)
            return [id for id in ids if is_removed(folders, id)]

        with suppress(OSError, ValueError):  # The next new container repeats this.
            for id in await to_its_end(removed):
                self._in_podman.put(id, None)
                self.forget(id)
        return True

    def _records_changed(self, changed: Collection[str]) -> None:
        """Forget removed ports. Forget the names that a group has dropped, which may return for another."""
        for key in changed if self._given or self._former else ():
            match key.removeprefix(keys.ROOT).split("/"):
                case ["bound", _, id] if id in self._given and self._records.port(id) is None:
                    self.note_given(id, Restrictions())
                case ["group", id, "info"] if self._former and (group := self._records.find(Group, key)):
                    names = names_in(group)
                    for container, former in list(self._former.items()):
                        kept = tuple(n for n in former if n[0] != id or n[1] in names)
                        self._former.put(container, kept or None)
