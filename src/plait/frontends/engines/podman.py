"""Labels of podman's containers, read in its database, because podman passes them to no plugin.

    podman 4.8 and newer             STORAGE/db.sql, in SQLite
    older, and what it has made      STORAGE/libpod/bolt_state.db, in bolt

podman itself can't be asked: it holds the container's lock while it waits for the plugin.
Source: github.com/containers/podman, libpod: sqlite_state.go, boltdb_state.go, container_config.go.
"""

import fcntl
import mmap
import tomllib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from urllib.parse import quote

import msgspec
import structlog

from plait.agent.frontend import Site
from plait.frontends.engines import bolt, labels
from plait.frontends.engines.labels import ContainerSettings
from plait.model.checks import Invalid
from plait.net.threads import to_its_end

log = structlog.get_logger("plait.podman")

_COMPONENT = "podman"
_SQLITE, _BOLT = "db.sql", "libpod/bolt_state.db"
_CONFIGURATIONS = (Path("/etc/containers/storage.conf"), Path("/usr/share/containers/storage.conf"))
"""podman reads the first that exists."""
_WAY_OUT = "Set the agent's option podman_storage to the graphRoot of 'podman info'"


class _Config(msgspec.Struct):
    """A container's configuration in the database. `owner`: the container whose network namespace it uses."""

    labels: dict[str, str] | None = None
    name: str = ""
    owner: str = msgspec.field(name="netNsCtr", default="")


class PodmanLabels:
    """Reads the settings in the labels of this host's containers."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._problem: str | None = None

    async def read(self, container: str, namespace: str) -> ContainerSettings:
        """Return the settings in the labels of a container (an id) of podman's.

        Groups filter it in all of its networks. Its service and its published ports are in the first that it
        comes to. Raises Invalid for labels that can't be read or followed: they may ask for a filter.
        """
        folders = storage_folders(self._site.config.podman_storage)
        problem = None
        stored: Mapping[str, str] | None = None
        try:
            stored = await to_its_end(lambda: _find_labels(folders, container))
            if stored is None:
                problem = f"podman's database in {' or '.join(map(str, folders))} does not have it"
        except (OSError, bolt.CorruptDatabase, msgspec.DecodeError) as error:
            problem = str(error)
        self._report_problem(problem)
        if stored is None:
            raise Invalid(f"the labels of container {container[:12]} can't be read: {problem}. {_WAY_OUT}")
        settings = labels.read_without_docker(stored)
        if self._site.engine.view.members("ports of namespace", namespace):
            settings = ContainerSettings(groups=settings.groups, domains=settings.domains)
        return msgspec.structs.replace(settings, workload=labels.workload_of(stored), podman_id=container)

    def _report_problem(self, problem: str | None) -> None:
        """Show in the host's status that labels can't be read."""
        if problem == self._problem:
            return
        self._problem = problem
        if problem is not None:
            log.warning("labels of podman can't be read", reason=problem)
            problem = f"containers are refused, because their labels can't be read: {problem}. {_WAY_OUT}"
        self._site.engine.faults.set_state(_COMPONENT, problem or "ok")


def storage_folders(option: Path, configurations: Sequence[Path] = _CONFIGURATIONS) -> tuple[Path, ...]:
    """Return the folders where podman may have its database: the option's, and the one that podman's own
    configuration names."""
    for path in configurations:
        try:
            configured = tomllib.loads(path.read_text())
        except (OSError, ValueError):
            continue
        match configured:
            case {"storage": {"graphroot": str() as folder}} if folder and Path(folder) != option:
                return option, Path(folder)
        break
    return (option,)


def _find_labels(folders: Iterable[Path], container: str) -> Mapping[str, str] | None:
    """Raises as `labels_of`."""
    by_folder = (labels_of(folder, container) for folder in folders)
    return next((stored for stored in by_folder if stored is not None), None)


def labels_of(storage: Path, container: str) -> Mapping[str, str] | None:
    """Return the labels of a container (id); None if podman has no such container.

    Raises OSError, Damaged, DecodeError.
    """
    for name, read in ((_SQLITE, _in_sqlite), (_BOLT, _in_bolt)):
        if (path := storage / name).exists() and (stored := read(path, container)) is not None:
            return msgspec.json.decode(stored, type=_Config).labels or {}
    return None


def guests_of(folders: Iterable[Path], container: str) -> dict[str, Mapping[str, str]]:
    """Return the labels of the containers in the network namespace of one (an id), by name.

    A pod's containers are the guests of its infra container. Raises as `labels_of`.
    """
    stored: list[str | bytes | None] = []
    for folder in folders:
        if (path := folder / _SQLITE).exists():
            dependants = "SELECT ID FROM ContainerDependency WHERE DependencyID = ?"
            stored += _query(path, f"SELECT JSON FROM ContainerConfig WHERE ID IN ({dependants})", container)
        if (path := folder / _BOLT).exists():
            with _mapped(path) as data:
                ids = bolt.keys(data, b"ctr", container.encode(), b"dependencies")
                stored += (bolt.read(data, b"ctr", id, b"config") for id in ids)
    configs = (msgspec.json.decode(text, type=_Config) for text in stored if text is not None)
    return {config.name: config.labels or {} for config in configs if config.owner == container}


def _in_sqlite(path: Path, container: str) -> str | bytes | None:
    return next(iter(_query(path, "SELECT JSON FROM ContainerConfig WHERE ID = ?", container)), None)


def _query(path: Path, statement: str, container: str) -> list[str | bytes]:
    import sqlite3  # Here, because hosts without podman don't need it.

    try:
        with closing(sqlite3.connect(f"file:{quote(str(path))}?mode=ro", uri=True)) as database:
            return [row[0] for row in database.execute(statement, (container,))]
    except sqlite3.Error as error:
        raise OSError(str(error)) from None


def _in_bolt(path: Path, container: str) -> str | bytes | None:
    with _mapped(path) as data:
        return bolt.read(data, b"ctr", container.encode(), b"config")


@contextmanager
def _mapped(path: Path) -> Iterator[mmap.mmap]:
    with path.open("rb") as file:
        # podman opens the file for moments only, and locks it meanwhile.
        fcntl.flock(file, fcntl.LOCK_SH)
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
            yield data
