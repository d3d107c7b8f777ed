"""Docker's answers about a swarm, and about managed plugins. Source: moby, api/types/swarm."""

import msgspec

from plait.net.docker.objects import EngineObject


class SwarmObject(EngineObject, frozen=True, kw_only=True):
    id: str = msgspec.field(name="ID")


class AddressPools(EngineObject, frozen=True, kw_only=True):
    """The options `--default-addr-pool` and `--default-addr-pool-mask-length` of `docker swarm init`."""

    default_addr_pool: tuple[str, ...] | None = None
    subnet_size: int = 24

    @property
    def chosen(self) -> tuple[str, ...]:
        """The operator's pools. Docker shows its default in the same fields."""
        is_default = (self.default_addr_pool, self.subnet_size) == (("10.0.0.0/8",), 24)
        return () if is_default else self.default_addr_pool or ()


class _ManagerStatus(EngineObject, frozen=True, kw_only=True):
    leader: bool = False


class ListedNode(SwarmObject, frozen=True, kw_only=True):
    """`manager_status`: None for a worker."""

    manager_status: _ManagerStatus | None = None


class NetworkTarget(EngineObject, frozen=True, kw_only=True):
    """The id of a network, and a service's further names there."""

    target: str
    aliases: tuple[str, ...] | None = None


class _TaskSpec(EngineObject, frozen=True, kw_only=True):
    networks: tuple[NetworkTarget, ...] | None = None


class _EndpointSpec(EngineObject, frozen=True, kw_only=True):
    mode: str = "vip"


class _ServiceSpec(EngineObject, frozen=True, kw_only=True):
    name: str = ""
    labels: dict[str, str] | None = None
    task_template: _TaskSpec = _TaskSpec()
    networks: tuple[NetworkTarget, ...] | None = None
    endpoint_spec: _EndpointSpec = _EndpointSpec()


class _VirtualIp(EngineObject, frozen=True, kw_only=True):
    network: str = msgspec.field(name="NetworkID")
    addr: str = ""


class _Endpoint(EngineObject, frozen=True, kw_only=True):
    virtual_ips: tuple[_VirtualIp, ...] | None = msgspec.field(name="VirtualIPs", default=None)


class ListedService(SwarmObject, frozen=True, kw_only=True):
    spec: _ServiceSpec
    endpoint: _Endpoint = _Endpoint()

    @property
    def networks(self) -> tuple[NetworkTarget, ...]:
        """Older clients name them beside the tasks' template."""
        return self.spec.task_template.networks or self.spec.networks or ()

    @property
    def is_round_robin(self) -> bool:
        return self.spec.endpoint_spec.mode == "dnsrr"

    def address_in(self, network: str) -> str:
        """Return its virtual address in a network (an id); "" if it has none."""
        for virtual in self.endpoint.virtual_ips or ():
            if virtual.network == network:
                return virtual.addr.partition("/")[0]
        return ""


class _TaskStatus(EngineObject, frozen=True, kw_only=True):
    state: str = ""
    err: str = ""


class _TaskAttachment(EngineObject, frozen=True, kw_only=True):
    network: SwarmObject
    addresses: tuple[str, ...] | None = None


class ListedTask(SwarmObject, frozen=True, kw_only=True):
    """A task of a `service`, or else a container's place in an attachable network."""

    service: str = msgspec.field(name="ServiceID", default="")
    slot: int = 0
    spec: _TaskSpec = _TaskSpec()
    status: _TaskStatus = _TaskStatus()
    desired_state: str = ""
    networks_attachments: tuple[_TaskAttachment, ...] | None = None

    @property
    def has_ended(self) -> bool:
        """Whether the swarm has released its addresses, which it still lists."""
        return self.status.state in ("complete", "shutdown", "failed", "rejected", "remove", "orphaned")


class _PluginInterface(EngineObject, frozen=True, kw_only=True):
    socket: str = ""


class _PluginConfig(EngineObject, frozen=True, kw_only=True):
    interface: _PluginInterface = _PluginInterface()


class ListedPlugin(EngineObject, frozen=True, kw_only=True):
    name: str
    enabled: bool = False
    config: _PluginConfig = _PluginConfig()
