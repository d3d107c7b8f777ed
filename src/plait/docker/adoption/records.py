"""The records of a host's adopted networks."""

import asyncio
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import msgspec

from plait.model.engines.docker import DRIVER, MovedProject, NetworkDefinition

if TYPE_CHECKING:
    from plait.agent.replica.records import ReplicaRecords
    from plait.net.docker.containers import Container

RESERVATION = "plait-reserved"
"""The Docker network that holds the adopted subnets in Docker's own allocator."""
SEEN_NOTES = "seen in adopted network"
"""The notes of `conditions.py`, which may outlast the adoptions."""
_NOTES = "adopted network"


class Member(msgspec.Struct, frozen=True, kw_only=True):
    """A container in a network. `settings`: those of `docker network connect`, as Docker's API has them.

    `first_network`: the name or id in its `--network`, which Docker looks up at every start. `is_held`: it
    was waiting for its restart, and is stopped until it is connected.
    """

    id: str
    name: str
    settings: dict[str, Any] = {}
    addresses: tuple[str, ...] = ()
    is_running: bool = False
    started_at: str = ""
    first_network: str = ""
    is_held: bool = False

    @property
    def fixed(self) -> list[str]:
        """The addresses of its `--ip` and `--ip6`."""
        config = self.settings.get("IPAMConfig", {})
        return [config[key] for key in ("IPv4Address", "IPv6Address") if config.get(key)]


class Swap(msgspec.Struct, frozen=True, kw_only=True):
    """A replacement that is under way.

    A failure leads back to `former` (None: no network), unless it `is_final`: then it is repeated.
    `keeps_addresses`: no other host's container can have those of the `members`. `may_share`: it joins any
    network that has its name in Plait; `takes_any_subnet`: even with other subnets.
    """

    former: "Adoption | None" = None
    members: tuple[Member, ...] = ()
    is_final: bool = False
    keeps_addresses: bool = True
    may_share: bool = False
    takes_any_subnet: bool = False
    outdated: str = ""
    """The id of a Docker network that is to be replaced, however much it resembles the wanted one."""


class Adoption(msgspec.Struct, frozen=True, kw_only=True):
    """The network that Docker is to have in the place of `bridge`. A record that wants a bridge ends with its
    `swap`. `network`: the id in Plait, once it is known. `is_made`: see `DockerNetwork`.
    """

    bridge: NetworkDefinition
    wanted: NetworkDefinition
    network: str = ""
    is_made: bool = False
    swap: Swap | None = None
    of_files: tuple[str, ...] = ()
    """The settings that this host's files have given. Only these end when the files lack them."""
    restored_for: str = ""
    """The use for which the agent has restored it after a removal, until a container runs in it."""

    @property
    def name(self) -> str:
        return self.wanted.name

    @property
    def is_on_plait(self) -> bool:
        return self.wanted.driver == DRIVER


class ProjectSource(msgspec.Struct, frozen=True, kw_only=True):
    """The files from which Compose has created a container, at `created_at` (seconds since 1970).

    `fingerprint`: that of a network in the files that were last adopted or read by a command.
    `unused_overrides`: the override files that were there at the first look, and that Compose was not given.
    `is_in_force`: without it, the first fingerprint may include an unapplied edit.
    """

    project: str
    folder: str
    files: tuple[str, ...]
    env_files: tuple[str, ...] = ()
    created_at: float = 0
    fingerprint: str = ""
    unused_overrides: tuple[str, ...] | None = None
    is_in_force: bool = False


class LocatedSource(msgspec.Struct, frozen=True):
    """The answer to the call `adopted-source`. The files are below `root`."""

    root: str
    source: ProjectSource


class FilesRead(msgspec.Struct, frozen=True):
    """The call `adopted-files-read`: a command has compared a network with these files."""

    network: str
    source: ProjectSource


class HostState(msgspec.Struct, frozen=True):
    """The agent's answer to the call `adopted`. `engine`: Docker's socket.

    `filtered`, `shared`: the networks (ids) with ports in security groups, and with other hosts' endpoints.
    """

    host: str
    engine: str
    adoptions: dict[str, Adoption]
    filtered: frozenset[str] = frozenset()
    shared: frozenset[str] = frozenset()
    moved: dict[str, MovedProject] = {}
    image_labels: str = ""
    """The agent's option."""
    images: dict[str, dict[str, str]] = {}
    """By id, the labels of the images that the agent has read. Docker may have removed them since."""


class Adoptions:
    """The records by Docker's names. They are notes of the replica."""

    def __init__(self, records: "ReplicaRecords") -> None:
        self._records = records
        self.by_name = records.notes(_NOTES, Adoption)

    def put(self, name: str, adoption: Adoption | None) -> None:
        self._records.note(_NOTES, name, adoption)
        self.by_name = self._records.notes(_NOTES, Adoption)

    def of_network(self, id: str) -> Adoption | None:
        return next((adoption for adoption in self.by_name.values() if adoption.network == id), None)


class Inspections:
    """The last inspection of each container of the host. `changed` is set with each new one."""

    def __init__(self) -> None:
        self.by_id: dict[str, Container] = {}
        self.changed = asyncio.Event()

    def put(self, id: str, container: "Container | None") -> None:
        if container is None:
            self.by_id.pop(id, None)
        else:
            self.by_id[id] = container
        self.changed.set()


class ExpectedAddresses:
    """The addresses for Docker's next requests, which name only a pool."""

    def __init__(self) -> None:
        self._by_pool: dict[str, str] = {}
        self._are_taken = asyncio.Event()

    def offer(self, by_pool: Mapping[str, str]) -> asyncio.Event:
        """Replace the addresses, and return an event that is set when Docker has requested them all."""
        self._by_pool, self._are_taken = dict(by_pool), asyncio.Event()
        if not by_pool:
            self._are_taken.set()
        return self._are_taken

    def take(self, pool: str) -> str:
        """Return the address that is expected in a pool (an id); "" if any will do."""
        address = self._by_pool.pop(pool, "")
        if not self._by_pool:
            self._are_taken.set()
        return address
