"""The settings of a lab, chosen when it is made: every name and address in it follows from them."""

import msgspec

from plait.model import checks
from plait.model.checks import Invalid
from plait.net.ovs.vswitch.types import USERSPACE, PortIo

STORES = ("sqlite", "etcd", "redis", "valkey", "postgresql", "ovsdb", "zookeeper", "nats")
MAX_HOSTS = 250
_MAX_DIRECT_HOSTS = 6
NAT, HIDDEN = "10.1.0.1", "10.1.0.2"
"""The addresses of a NAT and of the host behind it: the same ones behind each, as in many homes."""
HIDDEN_PREFIX_LENGTH = 24


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """`hosts` is their number; `store` one of `STORES`; `store_url` for people, `agents_store_url` for hosts.

    `members`: how many an etcd has.
    `outside`: whether hosts have uplinks. `datapath` is that of all bridges. `port_io` is how hosts read the
    devices of endpoints, `underlay_io` how they read the underlay's link. `fast_path`: whether connections
    may go past the switch. `encryption`: whether hosts encrypt what they send to each other.
    `hidden`: how many hosts, the last ones, are behind a NAT each; `are_nat_ports_random`: it shows them at
    another port to each host. `provider`: whether the fabric is the hosts' gateway (`provider.py`).
    `cluster`: whether hosts are configured as by `plait cluster init`.
    `offload`: whether the switches offload their flows to tc, in software.
    `rack`: whether the last host is a rack, which runs FRR instead of an agent (`rack.py`).
    `direct`: whether hosts have ranges for the direct transport.
    Addresses of the underlay are the same in every lab: each has a fabric of its own.
    """

    name: str
    hosts: int = 3
    store: str = "sqlite"
    members: int = 1
    store_url: str = ""
    agents_store_url: str = ""
    underlay_mtu_bytes: int = 1500
    v6_underlay: bool = False
    outside: bool = False
    datapath: str = USERSPACE
    port_io: PortIo = PortIo.PACKET
    underlay_io: PortIo = PortIo.PACKET
    fast_path: bool = False
    encryption: bool = False
    hidden: int = 0
    are_nat_ports_random: bool = False
    provider: bool = False
    cluster: bool = False
    offload: bool = False
    rack: bool | int = False
    direct: bool = False

    def __post_init__(self) -> None:
        checks.name(self.name, "lab")
        if len(self.name) > 32:
            raise Invalid(f"lab {self.name!r} has {len(self.name)} characters", "use at most 32")
        if not 1 <= self.hosts <= MAX_HOSTS:
            raise Invalid(f"{self.hosts} hosts are out of range", f"choose 1 to {MAX_HOSTS}")
        if self.store not in STORES:
            raise Invalid(f"store {self.store!r} is not one a lab can run", f"choose {' or '.join(STORES)}")
        if self.members not in ((1, 3, 5) if self.store == "etcd" else (1,)):
            raise Invalid(
                f"a lab's {self.store} can't have {self.members} members", "choose 1, or 3 or 5 of etcd"
            )
        if self.provider and (self.outside or self.hidden or self.v6_underlay):
            raise Invalid(
                "hosts of a provider have one NIC with IPv4", "choose no uplinks, NAT or IPv6 underlay"
            )
        if self.direct and self.encryption:
            raise Invalid("the direct transport can't be encrypted", "choose one of them")
        if self.direct and self.hosts > _MAX_DIRECT_HOSTS:
            raise Invalid(
                f"the underlay has no direct ranges for {self.hosts} hosts",
                f"choose 1 to {_MAX_DIRECT_HOSTS}",
            )
        least = 1280 if self.v6_underlay else 576
        if not least <= self.underlay_mtu_bytes <= 65535:
            raise Invalid(
                f"underlay MTU {self.underlay_mtu_bytes} is out of range", f"choose {least} to 65535 bytes"
            )

    @property
    def fast_path_mode(self) -> str:
        """The agents' option."""
        if not self.fast_path:
            return "off"
        return "auto" if self.datapath == USERSPACE else "on"

    def namespace(self, of: str) -> str:
        return f"{self.name}-{of}"

    def without_offload(self, *devices: str) -> tuple[str, ...]:
        """Return the devices that must compute checksums themselves: all for the userspace datapath, which
        takes frames as they are, and none for the kernel's, as on a real host.
        """
        return devices if self.datapath == USERSPACE else ()

    def without_offload_unless_fast(self, *devices: str) -> tuple[str, ...]:
        """Return the same for devices whose large packets never reach the switch if there is a fast path."""
        return () if self.fast_path else self.without_offload(*devices)

    @property
    def has_underlay_bridge(self) -> bool:
        """Whether hosts have their address on a bridge, as the userspace datapath needs for plain tunnels."""
        return not self.encryption or (bool(self.rack) and self.datapath == USERSPACE)

    @property
    def fabric(self) -> str:
        """The namespace whose bridge joins the hosts."""
        return self.namespace("fabric")

    def underlay_address(self, index: int) -> str:
        """Underlay address of host `index` (1 ...); 0 is the fabric itself, where the store may listen."""
        if index and self.nat_address(index):
            return HIDDEN
        if self.v6_underlay:
            return f"fd00:16::{index:x}" if index else "fd00:16::fffe"
        # Rented servers have public addresses. Plait treats those for examples (RFC 5737) as public.
        prefix = "203.0.113" if self.cluster and self.provider else "172.16.0"
        return f"{prefix}.{index or 254}"

    def direct_ranges(self, index: int) -> tuple[str, ...]:
        """Return the addresses of host `index` for the direct transport."""
        return (f"172.16.0.{32 * index}/27", f"fd00:16::{index}:0/112") if self.direct else ()

    def public_v6(self, index: int) -> str:
        """Return the IPv6 address that a provider gives host `index`; 0 is the gateway."""
        return f"2001:db8:16::{index or 0xFFFE:x}"

    def nat_address(self, index: int) -> str | None:
        """Return the address on the fabric of the NAT before host `index`; None if there is none."""
        return f"172.16.0.{100 + index}" if index > self.hosts - self.hidden else None

    @property
    def underlay_prefix_length(self) -> int:
        return 64 if self.v6_underlay else 24
