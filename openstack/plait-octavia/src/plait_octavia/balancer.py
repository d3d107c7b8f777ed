"""A load balancer as Octavia's database has it. Fields have the names of its columns."""

from collections.abc import Iterator

import msgspec


class Part(msgspec.Struct, frozen=True, kw_only=True):
    """The columns that all objects of Octavia have."""

    id: str
    enabled: bool = True
    provisioning_status: str = "ACTIVE"
    operating_status: str = "OFFLINE"

    @property
    def is_deleted(self) -> bool:
        return self.provisioning_status in ("PENDING_DELETE", "DELETED")

    @property
    def is_pending(self) -> bool:
        return self.provisioning_status.startswith("PENDING_")

    @property
    def is_on(self) -> bool:
        """Whether it should carry traffic."""
        return self.enabled and not self.is_deleted


class Member(Part, frozen=True, kw_only=True):
    """A member of a pool. `weight` is 0 to 256."""

    ip_address: str
    protocol_port: int
    weight: int = 1
    backup: bool = False
    monitor_port: int | None = None


class Monitor(Part, frozen=True, kw_only=True):
    """A health monitor. Times are in seconds."""

    type: str
    delay: int
    timeout: int
    rise_threshold: int = 1
    fall_threshold: int = 3
    url_path: str | None = None
    expected_codes: str | None = None


class Pool(Part, frozen=True, kw_only=True):
    """A pool. `is_sticky`: its algorithm or its session persistence is SOURCE_IP."""

    is_sticky: bool = False
    members: tuple[Member, ...] = ()
    health_monitor: Monitor | None = None

    @property
    def monitor(self) -> Monitor | None:
        """The health monitor, if it is in force."""
        return self.health_monitor if self.health_monitor is not None and self.health_monitor.is_on else None


class Listener(Part, frozen=True, kw_only=True):
    """A listener. A `connection_limit` of -1 is none."""

    protocol: str
    protocol_port: int
    default_pool_id: str | None = None
    connection_limit: int | None = None


class Balancer(Part, frozen=True, kw_only=True):
    """A load balancer. `network` and `port` are Neutron's ids for its virtual `addresses`."""

    network: str
    port: str
    addresses: tuple[str, ...]
    listeners: tuple[Listener, ...] = ()
    pools: tuple[Pool, ...] = ()

    def serving(self, pool: Pool | None = None) -> Iterator[Listener]:
        """Yield the listeners that take connections; with `pool`, those that send them there."""
        is_on = self.is_on and (pool is None or pool.is_on)
        for each in self.listeners if is_on else ():
            if each.is_on and (pool is None or each.default_pool_id == pool.id):
                yield each
