"""A Plait network as it exists in one host's Docker engine."""

import re
from collections.abc import Container
from itertools import chain, count
from typing import ClassVar

import msgspec

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import ATTACHED_DEVICE, DEFAULT_PROJECT, Entity, Port

_ID = re.compile(r"[0-9a-z]{12,64}\Z")
_SANDBOX = re.compile(r".*/netns/[0-9a-f]{12}")

OVERRIDE_FILE = "compose.plait.yaml"
"""The file that moves a Compose project to Plait."""
UNLISTED = ("*",)
"""`DockerNetwork.earlier_containers` until Docker has listed them."""
GATEWAY_BRIDGE = "docker_gwbridge"
"""The network that Docker adds to a container whose other networks have no gateway."""
DRIVER, BRIDGE = "plait", "bridge"
COMPOSE_PROJECT = "com.docker.compose.project"
COMPOSE_HASH = "com.docker.compose.config-hash"
MOVED_NOTES = "moved project"
"""The replica's notes of the type `MovedProject`."""
IMAGE_NOTES = "labels of image"
"""The replica's notes with the labels of each image, by its id."""
INTERFACE_NAME = "com.docker.network.endpoint.ifname"
_LONGEST_STEM = 54
_OF_PODMAN = "podman"


def plait_name(docker_name: str) -> str:
    """Return a network's name in Plait: that in Docker, or else its beginning and a digest of it."""
    if checks.is_name(docker_name):
        return docker_name
    import hashlib  # Listings import this module, and start faster without it.

    stem = re.sub(r"[^A-Za-z0-9_.-]", "-", docker_name).lstrip("_.-")[:_LONGEST_STEM]
    digest = hashlib.sha256(docker_name.encode(errors="backslashreplace")).hexdigest()[:8]
    return f"{stem}-{digest}" if stem else digest


def free_group_name(workload: str, taken: Container[str]) -> str:
    """Return a name for a workload's security group that is not taken. NAME-2 is a replica's name."""
    name = workload.replace("/", "-")
    names = chain([name], (f"{name}-group{number}" for number in count(2)))
    return next(free for free in map(plait_name, names) if free not in taken)


def unfiltered_note(port: Port) -> str:
    """Return the warning for a port whose container has networks that are not Plait's; "" if it has none."""
    if not port.foreign_networks:
        return ""
    networks = ", ".join(map(repr, port.foreign_networks))
    name = port.container_name or port.name
    return f"container {name!r} is also on {networks}, where Plait neither sees nor filters its traffic"


def is_sandbox(namespace: str) -> bool:
    """Whether a path is that of a network namespace of a container of Docker's."""
    return _SANDBOX.fullmatch(namespace) is not None


def is_of_docker(port: Port) -> bool:
    """Whether a port is in a network namespace of Docker's, or still waits for its container."""
    if port.namespace is None:
        return port.name == port.id and ATTACHED_DEVICE.fullmatch(port.device or "") is not None
    return is_sandbox(port.namespace)


def has_lasting_name(port: Port) -> bool:
    """Whether a port has its lasting name: Docker's have a provisional one until they are inspected."""
    is_provisional = port.name.startswith("docker-") or (port.name == port.id and port.device is not None)
    return port.workload is not None or not is_provisional


class DockerPool(msgspec.Struct, frozen=True, gc=False):
    """A pool by Docker's id for it, and the subnet that its addresses really come from, with its prefix."""

    id: str
    subnet: str
    prefix: str


class AddressPool(msgspec.Struct, frozen=True, omit_defaults=True):
    """A subnet in Docker: `--subnet`, `--gateway`, `--ip-range`, and `--aux-address` by name."""

    prefix: str
    gateway: str = ""
    range: str = ""
    reserved: dict[str, str] = {}


class NetworkDefinition(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The arguments of `docker network create`."""

    name: str
    driver: str = BRIDGE
    pools: tuple[AddressPool, ...] = ()
    options: dict[str, str] = {}
    labels: dict[str, str] = {}
    is_internal: bool = False
    is_attachable: bool = False
    has_ipv4: bool = True
    has_ipv6: bool = False

    @property
    def prefixes(self) -> list[str]:
        return sorted(pool.prefix for pool in self.pools)

    @property
    def compose_key(self) -> str:
        """Its key in the files of its Compose project."""
        return self.labels.get("com.docker.compose.network", "")

    @property
    def compose_project(self) -> str:
        return self.labels.get(COMPOSE_PROJECT, "")


class MovedProject(msgspec.Struct, frozen=True, omit_defaults=True):
    """A Compose project that `plait docker move` has moved on this host.

    `placed_in`: the project of its application; "" until `migrations/applications.py` has stored one.
    `services`: those that need that version's override file, without which they return to a bridge.
    `labels`: by service, the labels for Plait and Traefik that its files set. An image may have them too.
    """

    project: str
    folder: str
    services: tuple[str, ...]
    placed_in: str = ""
    labels: dict[str, dict[str, str]] = {}

    @property
    def is_moved(self) -> bool:
        """False after a move back, and while a first move has noted only its labels."""
        return bool(self.services or self.placed_in)


def is_swarm_id(network: str) -> bool:
    """Whether a swarm's managers have created a network. Their ids have 25 characters, and an engine's 64."""
    return len(network) == 25


def podman_id(name: str) -> str:
    """Return the id of the record of a podman network. A new network of the same name replaces it."""
    import hashlib  # As in `plait_name`.

    return _OF_PODMAN + hashlib.sha256(name.encode(errors="backslashreplace")).hexdigest()[:26]


def is_podman_id(network: str) -> bool:
    return network.startswith(_OF_PODMAN) and not is_swarm_id(network)


class DockerNetwork(Entity, frozen=True, kw_only=True, gc=False):
    """The Docker network `id` of `host`, which represents the Plait network `network`.

    Its containers are in the security groups `groups` (ids) and publish ports on the external network
    `external` (None: the one of the router's gateway). `is_made`: the network was created for Docker alone,
    and is deleted with its last Docker network. `router`: the id of the router that its options name.
    `listen`: the host address for ports that are published without one; "": all addresses.
    `has_docker_gateway`: its containers leave by `GATEWAY_BRIDGE`, where Docker publishes their ports.
    `lacks_host_uplink`: its containers get no egress and no `-p` by the host uplink.
    `allows_host_gateway`: its host without an agent once gave containers that bridge.
    `earlier_containers`: the ids of its containers from that time, or `UNLISTED`; None: its host has an
    agent, or no later version has served it yet.
    `bridge`: the bridge that it replaces, if it is adopted.

    A podman network has this record, too, with a `podman_id` and without pools. `given`: its arguments, like
    `--internal` and `plait.mtu=1400`.
    """

    kind: ClassVar[str] = "Docker network"

    host: str
    id: str
    network: str
    project: str = DEFAULT_PROJECT
    pools: tuple[DockerPool, ...] = ()
    groups: tuple[str, ...] = ()
    external: str | None = None
    is_internal: bool = False
    is_made: bool = False
    router: str | None = None
    listen: str = ""
    has_docker_gateway: bool = False
    bridge: NetworkDefinition | None = None
    allows_host_gateway: bool = False
    given: tuple[str, ...] = ()
    earlier_containers: tuple[str, ...] | None = None
    lacks_host_uplink: bool = False

    def had_container(self, id: str) -> bool:
        """Whether a container may be from before its host without an agent had the host uplink."""
        return self.earlier_containers in (None, UNLISTED) or id in (self.earlier_containers or ())

    @property
    def is_of_podman(self) -> bool:
        return is_podman_id(self.id)

    @property
    def is_of_swarm(self) -> bool:
        return is_swarm_id(self.id)

    def __post_init__(self) -> None:
        checks.name(self.host, "host")
        checks.name(self.network, "network id")
        checks.name(self.project, "project")
        if not _ID.match(self.id):
            raise Invalid(f"{self.id!r} is not the id of a Docker network", "it has 64 hex digits")


MACHINE_NETWORK = "none"
"""Docker creates this network once, beside its volumes. So its random id identifies that disk.

Source: moby, daemon/daemon_unix.go, `configureNetworking`.
"""
