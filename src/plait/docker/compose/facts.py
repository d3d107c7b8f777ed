"""All that the planners know of a project, on this host and in the cluster. Pure."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import cached_property

from plait.docker.adoption.records import HostState
from plait.docker.compose.client import Config, Network
from plait.docker.compose.folder import FolderState
from plait.model.applications import Application, Machine
from plait.model.docker import MACHINE_NETWORK
from plait.model.entities import DEFAULT_PROJECT
from plait.model.membership import Admission
from plait.net.docker.containers import Container
from plait.net.docker.networks import PresentNetwork
from plait.net.docker.objects import Image


class Content(Enum):
    """The content of a volume or a bind mount on this host."""

    EMPTY = auto()
    """It may also be missing or unreadable."""
    FILES = auto()
    IN_PROJECT = auto()
    """Files in the project's folder, which may have come with a checkout or an early copy of it."""
    PROVIDED = auto()
    """A single text file, which a deployment brings, or the storage of another machine."""


@dataclass(frozen=True, kw_only=True)
class Project:
    """A Compose project on this host."""

    config: Config
    files: FolderState
    active: frozenset[str]
    """The services without a profile, or in an active one."""
    containers: Sequence[Container]
    """All of Docker's, also those of other projects."""
    networks: Mapping[str, PresentNetwork]
    images: Mapping[str, Image]
    """By service, those that this host has."""
    hashes: Mapping[str, str]
    """By service, Compose's digest of its settings under the present override file."""
    agent: HostState | None
    contents: Mapping[tuple[str, str], Content] = field(default_factory=dict)
    """By service and path, for the services that have run in the cluster."""

    @cached_property
    def own(self) -> list[Container]:
        """The containers of the services in the files."""
        return self.containers_of(self.config.services)

    @property
    def strangers(self) -> list[Container]:
        own = {container.id for container in self.own}
        return [container for container in self.containers if container.id not in own]

    @property
    def running(self) -> set[str]:
        return set(services_of(running(self.own)))

    @property
    def wanted(self) -> set[str]:
        """The services that are to run somewhere, if nobody names further ones."""
        return self.running | self.active

    @property
    def adopted(self) -> Collection[str]:
        return self.agent.adoptions.keys() if self.agent else ()

    @property
    def plait_project(self) -> str:
        """The project in Plait that has its networks and its application."""
        for network in self.config.used_networks.values():
            if named := self.options_of(network).get("plait.project"):
                return named
        return DEFAULT_PROJECT

    def machine(self, host: str) -> Machine:
        network = self.networks.get(MACHINE_NETWORK)
        return Machine(host, network.id if network else "")

    def containers_of(self, services: Collection[str]) -> list[Container]:
        of_project = (
            container for container in self.containers if container.origin.project == self.config.name
        )
        return [container for container in of_project if container.origin.service in services]

    def driver(self, network: str) -> str | None:
        """None: Docker has no such network."""
        return self.networks[network].definition.driver if network in self.networks else None

    def options_of(self, network: Network) -> dict[str, str]:
        present = self.networks.get(network.name)
        return network.driver_opts | (present.definition.options if present else {})

    def in_renamed_networks(self, services: Collection[str]) -> list[Container]:
        """Return the containers in a network whose `name` has changed. An older Compose leaves them there."""
        keys = {
            name: n.definition.labels.get("com.docker.compose.network") for name, n in self.networks.items()
        }
        behind = []
        for container in self.containers_of(services):
            wanted = self.config.services[container.origin.service].networks
            missing = {key for key in wanted if self.config.networks[key].name not in container.networks}
            if missing.intersection(map(keys.get, container.networks)):
                behind.append(container)
        return behind

    def stranded(self, services: Collection[str]) -> list[Container]:
        """Return the stopped containers, if one can't start because its network was removed.

        The others may share its namespace.
        """
        stopped = [container for container in self.containers_of(services) if not container.state.running]
        named = {endpoint.network_id for container in stopped for endpoint in container.networks.values()}
        present = {network.id for network in self.networks.values()}
        return stopped if named - present - {""} else []


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFacts:
    """The store's records of a project, and this `host`'s name there."""

    host: str
    stored: Application
    """A blank one before the first move."""
    runs_on: Mapping[str, list[str]] = field(default_factory=dict)
    """By service, the other hosts that have its containers. A host that is `down` still has their data."""
    down: Collection[str] = ()
    confined: Admission | None = None
    """This host's record, if it is confined."""
    missing_groups: Mapping[str, str] = field(default_factory=dict)
    """The error for each security group that only a label has."""


def is_retired(container: Container) -> bool:
    """Whether a container is as `steps.retire` leaves it."""
    return container.has_anonymous_volumes and not container.state.running and not container.restarts


def running(containers: Iterable[Container]) -> list[Container]:
    return [container for container in containers if container.state.running]


def services_of(containers: Iterable[Container]) -> list[str]:
    return sorted({container.origin.service for container in containers})
