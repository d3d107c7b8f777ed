"""Labels and DNS servers of podman's containers, read in its files, because it passes them to no plugin.

    podman 4.8 and newer             STORAGE/db.sql, in SQLite
    older, and what it has made      STORAGE/libpod/bolt_state.db, in bolt

podman itself can't be asked: it holds the container's lock while it waits for the plugin.
Source: github.com/containers/podman, libpod: sqlite_state.go, boltdb_state.go, container_config.go.
"""

import fcntl
import json
import mmap
import re
import tomllib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

import msgspec
import structlog

from plait.agent.frontend import Site
from plait.agent.options.services import ImageLabels
from plait.frontends.engines import identity, labels
from plait.frontends.engines.identity import Identity, Shown
from plait.frontends.engines.labels import ContainerSettings
from plait.frontends.podman import bolt
from plait.model.checks import Invalid
from plait.runtime.threads import to_its_end

log = structlog.get_logger("plait.podman")

_COMPONENT = "podman"
_SQLITE, _BOLT = "db.sql", "libpod/bolt_state.db"
_CONFIGURATIONS = (Path("/etc/containers/storage.conf"), Path("/usr/share/containers/storage.conf"))
"""podman reads the first that exists."""
_CONTAINERS_CONF = (Path("/usr/share/containers"), Path("/etc/containers"))
_OF_BUILDS = "buildah-"
"""Begins the id of the container of a `RUN`, which is in no database. Source: buildah, run_linux.go."""
_CONFIGURATION_FILES = "=c2hhMjU2O*"
"""Their names are "sha256:..." in base64. Source: containers/storage, store.go (`makeBigDataBaseName`)."""
_SURROGATE = re.compile("[\ud800-\udfff]")
_WAY_OUT = "Set the agent's option podman_storage to the graphRoot of 'podman info'"


class _Spec(msgspec.Struct):
    annotations: dict[str, str] | None = None


class StoredContainer(msgspec.Struct):
    """A container's configuration in the database. `owner`: the container whose network namespace it uses."""

    labels: dict[str, str] | None = None
    name: str = ""
    owner: str = msgspec.field(name="netNsCtr", default="")
    image_id: str = msgspec.field(name="rootfsImageID", default="")
    image: str = msgspec.field(name="rootfsImageName", default="")
    dns_servers: tuple[str, ...] | None = msgspec.field(name="dnsServer", default=None)
    spec: _Spec | None = None

    @property
    def volumes_of(self) -> str:
        """The last container of its `--volumes-from`; "" if it has none."""
        annotations = (self.spec and self.spec.annotations) or {}
        return re.split("[;,]", annotations.get("io.podman.annotations.volumes-from", ""))[-1]


class Described(NamedTuple):
    """`dns_servers`: the container's own. A hook is to have none of its aliases."""

    settings: ContainerSettings
    dns_servers: tuple[str, ...] = ()
    is_hook: bool = False


class PodmanLabels:
    """Reads the settings of this host's containers."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._problem: str | None = None

    async def read(self, container: str, namespace: str, aliases: Collection[str] = ()) -> Described:
        """Return the settings of a container (an id) of podman's.

        Groups filter it in all of its networks. Its service and its published ports are in the first that it
        comes to. Raises Invalid for labels that can't be read or followed: they may ask for a filter.
        """
        if container.startswith(_OF_BUILDS):
            return Described(ContainerSettings())
        config = self._site.config
        folders = storage_folders(config.podman_storage)
        found, problem = None, f"podman's database in {' or '.join(map(str, folders))} does not have it"
        try:
            found = await to_its_end(lambda: _identify(folders, container, aliases, config.image_labels))
            # Another root of podman's may have this one container, while all others start.
            has_database = any((folder / name).exists() for folder in folders for name in (_SQLITE, _BOLT))
        except (OSError, bolt.CorruptDatabase, msgspec.DecodeError) as error:
            problem, has_database = str(error), False
        self._report_problem(None if has_database else problem)
        if found is None:
            raise Invalid(f"the labels of container {container[:12]} can't be read: {problem}. {_WAY_OUT}")
        who, servers, stored = found
        if who.is_refused:
            reason = identity.refusal(who.of_image)
            raise Invalid(reason.problem, reason.remedy)
        if who.of_image:  # It may end before any status has shown its notices.
            log.info("image has labels for Plait", image=who.of_image[0].image, container=container[:12])
        settings = labels.read_without_docker(who.labels)
        if self._site.engine.view.members("ports of namespace", namespace):
            settings = ContainerSettings(groups=settings.groups, domains=settings.domains)
        settings = msgspec.structs.replace(
            settings,
            workload=labels.workload_of(who.labels),
            podman_id=container,
            image=stored.image,
            image_id=stored.image_id,
            of_image=who.of_image,
        )
        return Described(settings, servers, who.is_hook)

    def _report_problem(self, problem: str | None) -> None:
        """Show in the host's status that labels can't be read."""
        if problem == self._problem:
            return
        self._problem = problem
        if problem is not None:
            log.warning("labels of podman can't be read", reason=problem)
            problem = f"containers are refused, because their labels can't be read: {problem}. {_WAY_OUT}"
        self._site.engine.faults.set_state(_COMPONENT, problem or "ok")


def _storage_options(configurations: Sequence[Path]) -> dict[str, Any]:
    for path in configurations:
        with suppress(OSError, ValueError):
            storage = tomllib.loads(path.read_text()).get("storage")
            return storage if isinstance(storage, dict) else {}
    return {}


def storage_folders(option: Path, configurations: Sequence[Path] = _CONFIGURATIONS) -> tuple[Path, ...]:
    """Return the folders where podman may have its database: the option's, and the one that podman's own
    configuration names."""
    folder = _storage_options(configurations).get("graphroot")
    return (
        (option, Path(folder)) if folder and isinstance(folder, str) and Path(folder) != option else (option,)
    )


def _image_folders(configurations: Sequence[Path] = _CONFIGURATIONS) -> list[Path]:
    """Return the folders that have images besides those of the database."""
    storage = _storage_options(configurations)
    folders = [storage.get("imagestore")]
    match storage:
        case {"options": {"additionalimagestores": list() as more}}:
            folders += more
    return [Path(folder) for folder in folders if folder and isinstance(folder, str)]


def _identify(
    folders: Sequence[Path], container: str, aliases: Collection[str], policy: ImageLabels
) -> tuple[Identity, tuple[str, ...], StoredContainer] | None:
    """Return a container's identity, DNS servers and record. Raises Invalid, and as `stored_container`."""

    def find(id: str) -> StoredContainer | None:
        return next(filter(None, (stored_container(folder, id) for folder in folders)), None)

    def shown(stored: StoredContainer) -> Shown:
        given = stored.labels or {}
        of_image: Mapping[str, str] | None = {}
        if stored.image_id and identity.relevant(given):  # Without an image, it runs from a folder.
            of_image = image_labels([*folders, *_image_folders()], stored.image_id, given)
        image = stored.image or stored.image_id[:12]
        return Shown(
            name=stored.name,
            labels=given,
            image=image,
            of_image=of_image,
            is_image_gone=of_image is None,
            aliases=aliases,
        )

    if (stored := find(container)) is None:
        return None
    own = shown(stored)
    other = find(stored.volumes_of) if stored.volumes_of and own.may_be_hook else None
    volumes_of = None if other is None else identity.identify(shown(other), policy)
    servers = (*configured_servers(), *(stored.dns_servers or ()))
    return identity.identify(own, policy, volumes_of=volumes_of), tuple(dict.fromkeys(servers)), stored


def image_labels(folders: Iterable[Path], id: str, given: Mapping[str, str]) -> Mapping[str, str] | None:
    """Return those of a container's labels that its image has; None if it can't be read. Raises Invalid.

    An image that podman has pulled in parts has another id than the digest of its configuration. One of
    schema 1 has its configurations in its manifest. Source: containers/image, storage/storage_dest.go.
    """
    if not re.fullmatch("[0-9a-f]{64}", id):
        return None
    for image in (image for folder in folders for image in folder.glob(f"*-images/{id}")):
        try:
            configurations = [path.read_bytes() for path in image.glob(_CONFIGURATION_FILES)] or [
                text.encode()
                for key, text in _text_pairs((image / "manifest").read_bytes())
                if key.lower() == "v1compatibility"
            ]
            pairs = {pair for configuration in configurations for pair in _text_pairs(configuration)}
        except OSError:
            continue
        except (ValueError, RecursionError):
            raise Invalid(f"the configuration of image {id[:12]} is malformed", "build it again") from None
        if configurations:
            return {name: value for name, value in given.items() if (name, value) in pairs}
    return None


def _text_pairs(configuration: bytes) -> set[tuple[str, str]]:
    """Return each key with a text in an image's JSON, at any depth. Raises ValueError, RecursionError.

    The image's author has written these bytes, and podman reads them by Go's rules: keys match in any case,
    repeated objects are merged, `null` is an empty text, and broken UTF-8 is replaced (encoding/json).
    """
    pairs = set()

    def note(members: list[tuple[str, object]]) -> bool:
        for key, value in members:
            if isinstance(value, str | None):
                pairs.add((_SURROGATE.sub("\ufffd", key), _SURROGATE.sub("\ufffd", value or "")))
        return True

    json.loads(configuration.decode(errors="surrogateescape"), object_pairs_hook=note, parse_int=float)
    return pairs


def configured_servers(folders: Sequence[Path] = _CONTAINERS_CONF) -> list[str]:
    """Return the `dns_servers` of containers.conf(5). A later file replaces them, unless it appends."""
    files = [folder / "containers.conf" for folder in folders]
    files += sorted((folders[-1] / "containers.conf.d").glob("*.conf"))
    entries: list[object] = []
    appends = False
    for file in files:
        with suppress(OSError, ValueError):
            match tomllib.loads(file.read_text()):
                case {"containers": {"dns_servers": list() as listed}}:
                    appends = (
                        next((one.get("append") for one in listed if isinstance(one, dict)), appends) is True
                    )
                    entries = [*entries, *listed] if appends else listed
    servers = []
    for entry in entries:
        with suppress(ValueError):  # Such as "none".
            servers.append(str(ip_address(str(entry))))
    return servers


def stored_container(storage: Path, container: str) -> StoredContainer | None:
    """Return a container (an id); None if podman has no such container.

    Raises OSError, CorruptDatabase, DecodeError.
    """
    stored: str | bytes | None = None
    if (path := storage / _SQLITE).exists():
        stored = next(iter(_query(path, "SELECT JSON FROM ContainerConfig WHERE ID = ?", container)), None)
    if stored is None and (path := storage / _BOLT).exists():
        with _mapped(path) as data:
            stored = bolt.read(data, b"ctr", container.encode(), b"config")
    return None if stored is None else msgspec.json.decode(stored, type=StoredContainer)


def is_removed(folders: Sequence[Path], container: str) -> bool:
    """Whether podman has a database, and that lacks a container (an id). Raises as `stored_container`."""
    has_database = any((folder / name).exists() for folder in folders for name in (_SQLITE, _BOLT))
    return has_database and not any(stored_container(folder, container) for folder in folders)


def guests_of(folders: Iterable[Path], container: str) -> dict[str, Mapping[str, str]]:
    """Return the labels of the containers in the network namespace of one (an id), by name.

    A pod's containers are the guests of its infra container. Raises as `stored_container`.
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
    configs = (msgspec.json.decode(text, type=StoredContainer) for text in stored if text is not None)
    return {config.name: config.labels or {} for config in configs if config.owner == container}


def _query(path: Path, statement: str, container: str) -> list[str | bytes]:
    import sqlite3  # Here, because hosts without podman don't need it.

    try:
        with closing(sqlite3.connect(f"file:{quote(str(path))}?mode=ro", uri=True)) as database:
            return [row[0] for row in database.execute(statement, (container,))]
    except sqlite3.Error as error:
        raise OSError(str(error)) from None


@contextmanager
def _mapped(path: Path) -> Iterator[mmap.mmap]:
    with path.open("rb") as file:
        # podman opens the file for moments only, and locks it meanwhile.
        fcntl.flock(file, fcntl.LOCK_SH)
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
            yield data
