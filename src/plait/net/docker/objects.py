"""Docker's answers about itself, its images and its events."""

import msgspec


class EngineObject(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Fields as Docker writes them; others are passed over.

    Fields that list live endpoints have no default, because a missing one would make them all leftovers.
    """


class _AddressRange(EngineObject, frozen=True, kw_only=True):
    base: str


class _Swarm(EngineObject, frozen=True, kw_only=True):
    data_path_port: int = 0


class SwarmState(EngineObject, frozen=True, kw_only=True):
    id: str = msgspec.field(name="NodeID", default="")
    local_node_state: str = "inactive"
    control_available: bool = False
    cluster: _Swarm | None = None


class Installation(EngineObject, frozen=True, kw_only=True):
    """Docker as `docker info` shows it. `containers_running` None: the answer does not say."""

    server_version: str = ""
    docker_root_dir: str = ""
    containers_running: int | None = None
    containers_paused: int = 0
    live_restore_enabled: bool = False
    default_address_pools: list[_AddressRange] | None = None
    swarm: SwarmState = SwarmState()

    @property
    def version(self) -> tuple[int, int]:
        """The major and the minor one; 0 for a build without a number."""
        major, minor, *_ = (int(n) if n.isdecimal() else 0 for n in f"{self.server_version}.".split("."))
        return major, minor


class _ImageConfig(EngineObject, frozen=True, kw_only=True):
    exposed_ports: dict[str, object] | None = None
    volumes: dict[str, object] | None = None
    labels: dict[str, str] | None = None
    env: list[str] | None = None
    entrypoint: list[str] | None = None
    cmd: list[str] | None = None
    user: str = ""
    working_dir: str = ""
    stop_signal: str = ""
    healthcheck: dict[str, object] | None = None


class _RootFs(EngineObject, frozen=True, kw_only=True):
    layers: list[str] | None = None


class _ManifestUse(EngineObject, frozen=True, kw_only=True):
    containers: list[str] | None = None


class _Manifest(EngineObject, frozen=True, kw_only=True):
    image_data: _ManifestUse | None = None


class Image(EngineObject, frozen=True, kw_only=True):
    """`manifests`: only containerd's store shows them, from API 1.48, and on request."""

    id: str
    config: _ImageConfig | None = None
    root_fs: _RootFs = msgspec.field(name="RootFS", default=_RootFs())
    manifests: list[_Manifest] | None = None

    def is_used_by(self, container: str) -> bool:
        """Whether a container (an id) was created from one of its manifests."""
        uses = filter(None, (manifest.image_data for manifest in self.manifests or ()))
        return any(container in (use.containers or ()) for use in uses)

    @property
    def content_digest(self) -> str:
        """A digest of its layers and settings. Its id depends on the image store, and on the build's time."""
        import hashlib  # Most commands start faster without it.

        settings = [value or None for value in msgspec.structs.astuple(self.config or _ImageConfig())]
        content = msgspec.json.encode((self.root_fs.layers or None, settings), order="sorted")
        return hashlib.sha256(content).hexdigest()[:12]

    @property
    def exposed_ports(self) -> list[str]:
        """Its ports, like `80/tcp`."""
        return list(self.config.exposed_ports or ()) if self.config else []

    @property
    def volumes(self) -> list[str]:
        """The paths of its `VOLUME` instructions."""
        return list(self.config.volumes or ()) if self.config else []

    @property
    def labels(self) -> dict[str, str]:
        return (self.config and self.config.labels) or {}


class Volume(EngineObject, frozen=True, kw_only=True):
    driver: str = ""
    mountpoint: str = ""
    options: dict[str, str] | None = None


class EventActor(msgspec.Struct, frozen=True, kw_only=True):
    id: str = msgspec.field(name="ID", default="")
    attributes: dict[str, str] = msgspec.field(name="Attributes", default_factory=dict)


class DockerEvent(msgspec.Struct, frozen=True, kw_only=True):
    """Something that happened to a container, a network, a plugin or, at managers, in the `scope` swarm."""

    kind: str = msgspec.field(name="Type", default="")
    action: str = msgspec.field(name="Action", default="")
    actor: EventActor = msgspec.field(name="Actor", default_factory=EventActor)
    scope: str = ""
    time_ns: int = msgspec.field(name="timeNano", default=0)

    @property
    def signal(self) -> int | None:
        """The signal that Docker has sent to the container. Source: moby, daemon/kill.go."""
        number = self.actor.attributes.get("signal", "")
        return int(number) if self.action == "kill" and number.isdecimal() else None
