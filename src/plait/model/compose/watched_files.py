"""Whether a service has changed a bind mount. Pure.

Equal files alone prove no checkout, because the copy of an idle database is equal, too. So each host watches
the files and folders that its services mount, and records them with their copies.

Rule 1: at the first look, a file that is newer than its containers counts as written.
Rule 2: later, every change counts, unless the mount has another inode. A container can't replace its mount,
but editors, git and rsync replace a file.
Rule 3: a written mount stays so, also on the next host.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

from msgspec.structs import replace

from plait.model.compose.applications import Application, DataContents, Machine, WatchedFiles
from plait.model.compose.service_data import ServiceData


@dataclass(frozen=True, slots=True)
class Disk:
    """A host's answers about a volume or a path, as in `net/disk/folders.py`."""

    contents: Callable[[str], DataContents | None] = lambda _: None
    is_older: Callable[[str, float], bool] = lambda *_: False
    inode: Callable[[str], int] = lambda _: 0

    def look(
        self, known: WatchedFiles, path: str, *, created_at: float, needs_digest: bool = False
    ) -> WatchedFiles:
        """Return a mount as it is now. `created_at`: when its first container was created.

        A written one is read only if it `needs_digest`, because it may be a large database.
        """
        if not (inode := self.inode(path)):
            return known  # A deployment may be replacing the folder.
        is_written = known.is_written or not (known.inode or self.is_older(path, created_at))
        contents = self.contents(path) if needs_digest or not is_written else None
        digest = (
            ""
            if contents is None or contents.is_empty
            else "remote"
            if contents.is_remote
            else contents.digest
        )
        is_written |= bool(known.inode) and inode == known.inode and digest != known.digest
        shown = digest if needs_digest or not is_written else ""
        return WatchedFiles(source=known.source, inode=inode, digest=shown, is_written=is_written)


def known_on(application: Application, machine: Machine, source: str) -> WatchedFiles:
    """Return a machine's record of a mount under rule 3, or a blank one."""
    copies = (copy for copy in application.data_copies if copy.machine == machine and not copy.is_outdated)
    own = (files for copy in copies for files in copy.watched if files.source == source)
    return replace(next(own, WatchedFiles(source=source)), is_written=is_written(application, source))


def is_written(application: Application, source: str) -> bool:
    return any(f.is_written for c in application.data_copies for f in c.watched if f.source == source)


def digests_on(application: Application, hosts: Collection[str], source: str) -> set[str]:
    """Return the digests that some hosts have recorded for a mount, with "" for a host that has none."""
    copies = (copy for copy in application.data_copies if not copy.is_outdated)
    by_host = {copy.host: f.digest for copy in copies for f in copy.watched if f.source == source}
    return {by_host.get(host, "") for host in hosts}


def unchanged_digests(application: Application, source: str) -> set[str]:
    """Return the digests of a mount's current copies, if all their hosts have seen them unchanged."""
    digests = digests_on(
        application, [holder.host for holder in application.volume_named(source).current], source
    )
    return set() if "" in digests or is_written(application, source) else digests


def with_watched(data: ServiceData, machine: Machine, seen: Iterable[WatchedFiles]) -> ServiceData:
    """Record what a machine has seen in the mounts of its current copy."""
    if (own := data.copy_on(machine)) is None or own.is_outdated:
        return data
    by_source = {files.source: files for files in (*own.watched, *seen)}
    written = {files.source for files in own.watched if files.is_written}
    watched = tuple(
        replace(by_source[source], is_written=by_source[source].is_written or source in written)
        for source in sorted(by_source.keys() & {mount.source for mount in own.mounts})
    )
    copies = (replace(own, watched=watched) if copy is own else copy for copy in data.application.data_copies)
    return ServiceData(replace(data.application, data_copies=tuple(copies)), data.name)
