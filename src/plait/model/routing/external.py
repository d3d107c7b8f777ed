"""External connectivity: addresses on external networks, and what they map to. Computed on every host.

An external network is a `Network` with `physical`: it lies outside of Plait, beyond the hosts' uplinks.

RouterGateway      a router's external gateway: the external network, and the source address of egress there
FloatingAddress    a floating IP: an external address mapped one-to-one to an endpoint, on whichever host
Publication        a published port: DNAT from a port of every host's external address, or of a floating IP,
                   to an endpoint or a service
HostSnatAddresses  a host's SNAT address on an external network: published ports are at this address, and
                   endpoints without an external address of their own send from it
"""

from collections.abc import Collection
from enum import StrEnum
from functools import lru_cache
from ipaddress import ip_address, summarize_address_range
from itertools import pairwise
from typing import ClassVar

import msgspec

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import DEFAULT_PROJECT, Entity, FixedAddress, Network, ProjectObject, Subnet
from plait.model.networks.qos import Qos
from plait.model.routing.host_uplink import Listener, listeners
from plait.model.security.policy import Protocol

AT_FLOATING = "@"
"""No host's name begins with it."""
UPLINK_MTU_BYTES = 1500
"""The largest packet of an external network without an MTU of its own."""
FIRST_SHARED_PORT, LAST_SHARED_PORT = 32768, 60999
"""The source ports of a host's external address that SNAT uses (Linux's ephemeral port range)."""
LAST_PORT = 65535
UNIQUE_LOCAL = "fc00::/7"


def snat_ports(published: Collection[int]) -> tuple[int, int]:
    """Return the first and last source port for SNAT: the longest range without a published port.

    Open vSwitch takes one range, and a reply to a published port would go to that port's endpoint.
    """
    taken = {each for each in published if each >= FIRST_SHARED_PORT}
    bounds = sorted({FIRST_SHARED_PORT - 1, *taken, LAST_SHARED_PORT + 1, LAST_PORT + 1})
    below, above = max(pairwise(bounds), key=lambda pair: pair[1] - pair[0])
    return (below + 1, above - 1) if above - below > 1 else (FIRST_SHARED_PORT, LAST_SHARED_PORT)


def uplink_mtu_bytes(external: Network) -> int:
    """Return the largest packet that a network on a physical network carries."""
    return external.mtu_bytes or UPLINK_MTU_BYTES


@lru_cache(maxsize=1024)
def ours(subnet: Subnet) -> tuple[str, ...]:
    """Return the prefixes of an external subnet that Plait assigns addresses from: its pool, or all of it."""
    if subnet.pool is None:
        return (subnet.prefix,)
    first, last = map(ip_address, subnet.pool)
    return tuple(map(str, summarize_address_range(first, last)))


class V6Egress(StrEnum):
    """The egress mode of IPv6: routed (the endpoint's host answers ND for it), or translated (NAT66).

    Packets to addresses in `ours` are always translated.
    """

    ROUTED = "routed"
    NAT66 = "nat66"


class RouterGateway(msgspec.Struct, frozen=True, gc=False):
    """A router's gateway on the external network `network`.

    IPv4 packets of endpoints without a floating IP get SNAT. If `hosts` is empty, they leave with the address
    of the endpoint's host. Otherwise they leave through the first live host of `hosts`, with the router's own
    `addresses` and `mac`. The same applies to IPv6 with NAT66. `snat` False: only endpoints with a floating
    IP have IPv4 egress, unless `routes_v4`. `v6_local` replaces `v6` for unique local addresses, which the
    outside has no route to; None: they leave like other addresses. Gateway hosts route in what the outside
    sends to `mac` for untranslated addresses.
    """

    network: str
    snat: bool = True
    v6: V6Egress = V6Egress.ROUTED
    hosts: tuple[str, ...] = ()
    addresses: tuple[FixedAddress, ...] = ()
    mac: str | None = None
    v6_local: V6Egress | None = None

    def v6_way(self, source: str) -> V6Egress:
        """Return the egress mode of an IPv6 address or prefix, which is in canonical form."""
        return self.v6_local if self.v6_local is not None and is_unique_local(source) else self.v6

    @property
    def routes_v4(self) -> bool:
        """Whether gateway hosts route IPv4 unchanged. Those that exist for NAT66 do not."""
        return bool(self.hosts) and not self.snat and self.v6 is V6Egress.ROUTED

    def is_routed(self, source: str) -> bool:
        """Whether an inside address or prefix, in canonical form, passes untranslated in both directions."""
        return self.v6_way(source) is V6Egress.ROUTED if ":" in source else self.routes_v4

    def routes_version(self, version: int) -> bool:
        """Whether any address of an IP version is routed."""
        return V6Egress.ROUTED in (self.v6, self.v6_local) if version == 6 else self.routes_v4

    def address(self, version: int) -> str | None:
        """Return the router's own external address of an IP version."""
        own = (each.address for each in self.addresses)
        return next((each for each in own if (":" in each) == (version == 6)), None)


def is_unique_local(source: str) -> bool:
    """Return whether an IPv6 address or prefix, in canonical form, is in fc00::/7 (RFC 4193)."""
    first = source.partition(":")[0]
    return len(first) == 4 and first.startswith(("fc", "fd"))


class FloatingAddress(ProjectObject, frozen=True, kw_only=True, gc=False):
    """A floating IP: an address of an external network, and the endpoint that it maps to (`port`).

    `port` None: it is not assigned yet. `inside` is the port's address that it is translated to,
    `port_network` that port's network. If its port numbers forward to several endpoints (see `Publication`),
    the gateway hosts of `router` hold it instead. `kept_for`: a text by which its owner names the load
    balancer that is to publish its ports there.
    """

    kind: ClassVar[str] = "floating address"

    id: str
    name: str
    network: str
    subnet: str
    address: str
    mac: str
    project: str = DEFAULT_PROJECT
    port: str | None = None
    port_network: str | None = None
    inside: str | None = None
    qos: Qos | None = None
    router: str | None = None
    kept_for: str = ""

    def __post_init__(self) -> None:
        checks.name(self.id, "floating IP id")
        checks.name(self.name, "floating IP")
        version = checks.ip(self.address).version
        checks.canonical_mac(self.mac)
        if len({self.port is None, self.port_network is None, self.inside is None}) != 1:
            raise Invalid(f"floating IP {self.address} needs a port, its network and one of its addresses")
        if self.port is not None and self.router is not None:
            raise Invalid(
                f"floating IP {self.address} maps either to one port or to published ports", "choose one"
            )
        if self.inside is not None and checks.ip(self.inside).version != version:
            raise Invalid(
                f"{self.inside} and {self.address} have different IP versions",
                f"choose IPv{version} for both",
            )


class Publication(ProjectObject, frozen=True, kw_only=True, gc=False):
    """A published port: DNAT from port `number` of the hosts' addresses on the external network `network`.

    It forwards to `target_port` of a port's address `inside`, or to the port of that number of a service.
    `host` None: it is published at every host. With `floating` (an id) it is a port of that floating IP
    instead.

    On the host uplink, clients connect to the host's own addresses: to those in `listen`, or to all. If they
    use another port than the private link does, that is `host_number`: two endpoints can then publish the
    same number, each at different addresses. `is_bound`: the container's engine binds the host's port itself,
    as podman does. With `routed_from`, no host needs to have the addresses in `listen`: each host of the
    service's network translates the packets for them that reach it from these prefixes, and drops the others.

    `is_shared`: `inside` is an address pair of `port`, and packets go to the endpoint that announces it.
    """

    kind: ClassVar[str] = "published port"

    id: str
    name: str
    network: str
    protocol: Protocol
    number: int
    target_port: int
    project: str = DEFAULT_PROJECT
    host: str | None = None
    port: str | None = None
    port_network: str | None = None
    inside: tuple[str, ...] = ()
    service: str | None = None
    floating: str | None = None
    listen: tuple[str, ...] = ()
    host_number: int | None = None
    is_bound: bool = False
    is_shared: bool = False
    routed_from: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        checks.name(self.id, "published port id")
        checks.name(self.name, "published port")
        if self.protocol not in (Protocol.TCP, Protocol.UDP):
            raise Invalid(f"{self.protocol} can't be published", "choose tcp or udp")
        for number in (self.number, self.public_number, self.target_port):
            checks.in_range(number, 1, 65535, "port")
        if (self.port is None) == (self.service is None):
            raise Invalid(f"published port {self.number} must forward to either a port or a service")
        if self.floating is not None and self.host is not None:
            raise Invalid("a port of a floating IP can't be tied to a host", "leave out the host")
        for address in self.inside:
            checks.address(address)
        for address in self.listen:
            checks.ip(address)
        for prefix in self.routed_from:
            checks.prefix(prefix)
        if self.routed_from and not (self.listen and self.service):
            raise Invalid(f"routed port {self.public_number} needs addresses and a service", "name both")
        for each in map(checks.ip, self.listen) if self.routed_from else ():
            if each.is_unspecified or each.is_loopback or each.is_link_local:
                raise Invalid(f"no packet is routed to {each}", "choose a routable address")

    @property
    def public_number(self) -> int:
        """The port that clients connect to."""
        return self.number if self.host_number is None else self.host_number

    @property
    def shown_name(self) -> str:
        """The name that a user gave it, or else its port, like "8080/tcp"."""
        return f"{self.public_number}/{self.protocol}" if self.name == self.id else self.name

    @property
    def listeners(self) -> tuple[Listener, ...]:
        """The ports that it takes on a host, if it is on the host uplink."""
        return listeners(self.protocol, self.public_number, self.listen)

    @property
    def needs_schema(self) -> int:
        """An agent that does not know `floating` would open the port at every host's address."""
        return 1 if self.floating is None else 2

    @property
    def holder(self) -> str | None:
        """The owner of the number: a host, a floating IP, or (None) every host."""
        return self.host if self.floating is None else f"{AT_FLOATING}{self.floating}"


class ReservedPorts(Entity, frozen=True, kw_only=True, gc=False):
    """The ports of the host uplink that only admins may publish: closed `ranges`, and all on `loopback`."""

    kind: ClassVar[str] = "reserved ports"

    ranges: tuple[tuple[int, int], ...] = ()
    loopback: bool = False

    def __post_init__(self) -> None:
        for first, last in self.ranges:
            checks.in_range(first, 1, 65535, "port")
            checks.in_range(last, first, 65535, "last port")

    @property
    def texts(self) -> list[str]:
        return [str(first) if first == last else f"{first}-{last}" for first, last in self.ranges]

    def has_number(self, publication: Publication) -> bool:
        return any(first <= publication.public_number <= last for first, last in self.ranges)

    def has_address(self, publication: Publication) -> bool:
        """A port at every address of a host also takes the connections to its loopback."""
        addresses = (checks.ip(listener.address) for listener in publication.listeners)
        return self.loopback and any(each.is_loopback or each.is_unspecified for each in addresses)


class HostSnatAddresses(Entity, frozen=True, kw_only=True, gc=False):
    """The SNAT addresses of `host` on the external network `network`, at most one for each IP version."""

    kind: ClassVar[str] = "exit"

    host: str
    network: str
    mac: str
    addresses: tuple[FixedAddress, ...] = ()

    def __post_init__(self) -> None:
        checks.name(self.host, "host")
        checks.canonical_mac(self.mac)
        for fixed in self.addresses:
            checks.address(fixed.address)

    @property
    def id(self) -> str:
        """Unique in the cluster."""
        return f"{self.network}/{self.host}"

    def address(self, version: int) -> str | None:
        """Return the address of that IP version (4 or 6)."""
        return next(
            (each.address for each in self.addresses if (":" in each.address) == (version == 6)), None
        )
