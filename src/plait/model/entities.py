"""The entities. Each is frozen, validated on creation, and independent of its storage.

An id identifies an entity and never changes; names are for people and belong to a project. Addresses are
canonical text.
"""

import re
from collections.abc import Container
from enum import StrEnum
from typing import TYPE_CHECKING, ClassVar, Self

import msgspec

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.networks.qos import Qos
from plait.model.networks.segments import (
    LAST_NUMBER,
    MAX_VLAN,
    DirectLink,
    check_vlan,
    physical_of,
    place_of,
    segment_of,
)

DEFAULT_PROJECT = "default"
MIN_MTU_BYTES = 576
MAX_MTU_BYTES = 65535
MAX_VNI = 0xFFFFFF
MAX_UDP_PORT = 0xFFFF
MIN_LEASE_S = 60
MAX_LEASE_S = 0x7FFFFFFF

INDEXED_ALIASES = 16
MORE_ALIASES = "more-aliases.invalid"
"""Stands for a port's further aliases in the store, whose commits have no room for a key each."""

SAFE_DEFAULTS = "safe-defaults"
"""Among the abilities of a host with 0.6.0 or newer."""
ASKS = "asks"
"""The ability of an agent to join networks with `ReachMode.ASK`: it announces endpoints in the store."""
ATTACHED_DEVICE = re.compile(r"p[0-9a-f]{4}-[0-9a-f]{9}|plait[a-z]-[0-9a-f]{8}")
"""The devices that agents create: for Docker, podman, CNI, `plait port plug` and hosts
(`frontends/attachments.py`), and for the endpoints of features."""


class Transport(StrEnum):
    """The protocol of tunnels between hosts."""

    VXLAN = "vxlan"
    GENEVE = "geneve"
    GRE = "gre"

    def overhead_bytes(self, *, underlay_v6: bool) -> int:
        """Bytes that a tunnel takes from the underlay's MTU: outer IP, tunnel headers, inner Ethernet.

        VXLAN (RFC 7348 section 5) and Geneve without options (RFC 8926 section 3): UDP 8 + 8.
        GRE with a key (RFC 2890): 4 + 4.
        """
        tunnel = 8 if self is Transport.GRE else 16
        return (40 if underlay_v6 else 20) + tunnel + 14

    @property
    def standard_port(self) -> int:
        """The UDP port that IANA assigned (RFC 7348 section 5, RFC 8926 section 3.3); 0: GRE has none."""
        return {Transport.VXLAN: 4789, Transport.GENEVE: 6081, Transport.GRE: 0}[self]


class TransportChoice(StrEnum):
    """The transports that users choose from. `direct` avoids tunnels where it can, and else uses VXLAN."""

    VXLAN = "vxlan"
    GENEVE = "geneve"
    GRE = "gre"
    DIRECT = "direct"

    @property
    def tunnel(self) -> Transport:
        return Transport.VXLAN if self is TransportChoice.DIRECT else Transport(self)


class ReachMode(StrEnum):
    """The endpoints of a network that its hosts know: `all`, or only those looked up on demand (`ask`)."""

    ALL = "all"
    ASK = "ask"


class Entity(
    msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True, forbid_unknown_fields=True
):
    """Fields of all stored entities: the version of their JSON, and unknown fields of newer versions."""

    kind: ClassVar[str] = "entity"

    schema: int = 1
    extra: tuple[tuple[str, str], ...] = ()

    @property
    def needs_schema(self) -> int:
        """The oldest schema that can express this record: versions that know only older ones refuse it."""
        return 1


class ProjectObject(Entity, frozen=True, kw_only=True, gc=False):
    """An object with an id, and a name that is unique among those of its kind in its project."""

    if TYPE_CHECKING:  # Each type declares these fields itself, because their order shows in its records.
        id: str
        name: str
        project: str


class Titled(ProjectObject, frozen=True, kw_only=True, gc=False):
    """An object that may have a title for people beside its name. Titles need not be unique."""

    title: str = ""

    def __post_init__(self) -> None:
        checks.name(self.id, f"{self.kind} id")
        checks.name(self.name, self.kind)
        checks.title(self.title)
        checks.name(self.project, "project")

    @property
    def title_aside(self) -> str:
        """The title as text to print after the name; "" if there is none."""
        return f' "{self.title}"' if self.title else ""


class EngineSettings(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """The `options` (names) and `routers` (ids) that an engine has given a network, unlike an operator.

    `is_kept`: the engine has removed the network, and it has stayed for the operator's settings.
    """

    options: tuple[str, ...] = ()
    routers: tuple[str, ...] = ()
    is_kept: bool = False


class Network(Titled, frozen=True, kw_only=True, gc=False):
    """One layer-2 segment of a project. `mtu_bytes` None: as large as all hosts' underlays allow.

    A network with `physical` is a physical network: hosts reach it through their uplink of that name
    (`bridge_mappings`), in the VLAN `vlan`, or untagged if that is None. Hosts without that uplink reach it
    by the first of `other_segments` that they have an uplink to; equipment outside of Plait joins the
    segments. `qos` applies to its ports that have none of their own. `import_targets` and `export_targets`:
    its route targets in BGP, such as `65000:5000`, by which it is shared with racks and other clusters.
    `derives_target`: the reach plane `evpn` opens it to racks as AS:VNI. No new network has that.

    `is_internal`: no traffic leaves it, neither through a router nor as DNS queries for other names. While it
    is not `enabled`, neither is any of its ports. `is_direct`: `transport` carries only the packets that
    can't cross the underlay as they are (`features/direct/flows.py`). `vrf`: see `vrfs.py`.

    On the host uplink, hosts see its endpoints' own addresses if it `is_host_routed`; the uplink's own value
    is the default for engines' new networks. `reaches_metadata`: the cloud's metadata service is not blocked.
    `is_unfinished`: an engine has created it, and has yet to give it its egress and settings.
    """

    kind: ClassVar[str] = "network"

    id: str
    name: str
    vni: int
    project: str = DEFAULT_PROJECT
    transport: Transport = Transport.VXLAN
    mtu_bytes: int | None = None
    physical: str | None = None
    vlan: int | None = None
    other_segments: tuple[str, ...] = ()
    is_internal: bool = False
    qos: Qos | None = None
    import_targets: tuple[str, ...] = ()
    export_targets: tuple[str, ...] = ()
    enabled: bool = True
    is_direct: bool = False
    reach: ReachMode = ReachMode.ALL
    vrf: str | None = None
    is_host_routed: bool = False
    reaches_metadata: bool = False
    is_unfinished: bool = False
    derives_target: bool = True
    of_engine: EngineSettings | None = None

    @property
    def is_kept(self) -> bool:
        return self.of_engine is not None and self.of_engine.is_kept

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.physical is not None:
            checks.name(self.physical, "physical network")
            if self.is_internal:
                raise Invalid("an external network can't be internal", "choose one of the two")
            if self.is_direct:
                raise Invalid(f"a network on {self.physical!r} has no tunnels", "leave out transport direct")
            if self.reach is ReachMode.ASK:
                raise Invalid(
                    "endpoints of a physical network are found by ARP and ND", "leave out reach ask"
                )
        if self.is_direct and self.reach is ReachMode.ASK:
            raise Invalid(
                "transport direct requires that hosts know all senders",
                "choose reach all, or another transport",
            )
        if self.vlan is not None:
            if self.physical is None:
                raise Invalid(f"VLAN {self.vlan} is on no physical network", "name one (--physical)")
            check_vlan(self.vlan)
        if self.vrf is not None:
            checks.name(self.vrf, "VRF")
            if self.physical is None:
                raise Invalid(f"VRF {self.vrf!r} is for physical networks", "join this one by a router")
        if self.other_segments:
            self._check_segments()
        checks.in_range(self.vni, 1, MAX_VNI, "VNI", ", or leave it out")
        check_mtu(self.mtu_bytes)
        for target in (*self.import_targets, *self.export_targets):
            checks.route_target(target)

    @property
    def is_shared(self) -> bool:
        """Whether its owner lets it cross the cluster's border."""
        return bool(self.import_targets or self.export_targets)

    @property
    def transport_choice(self) -> TransportChoice:
        """The transport as its user chose it."""
        return TransportChoice.DIRECT if self.is_direct else TransportChoice(self.transport)

    @property
    def segments(self) -> tuple[str, ...]:
        """The segments of physical networks that it is on, best first; an overlay network is on none."""
        return () if self.physical is None else (segment_of(self.physical, self.vlan), *self.other_segments)

    def segment_at(self, uplinks: Container[str]) -> str | None:
        """Return the segment that a host uses: the only one, or the first whose physical network is among
        its `uplinks`."""
        if len(self.segments) == 1:
            return self.segments[0]
        return next((each for each in self.segments if physical_of(each) in uplinks), None)

    @property
    def needs_schema(self) -> int:
        """An agent that does not know VLAN tags would send the network's packets untagged.

        An agent that knows only one segment would leave the claims of the others behind, and one that does
        not know VRFs would not count the members of groups there.
        """
        if self.vrf is not None:
            return 5
        return 3 if self.other_segments else 1 if self.vlan is None else 2

    def _check_segments(self) -> None:
        if self.physical is None:
            segment = self.other_segments[0]
            raise Invalid(f"an overlay network can't be on segment {segment}, too", "make a network for each")
        places = [place_of(each)[0] for each in self.segments]
        twice = next((each for each in places if places.count(each) > 1), None)
        if twice is not None:
            raise Invalid(f"a host uses one segment of a network, and {twice!r} has two of them", "name one")


class Ipv6Mode(StrEnum):
    """How endpoints of an IPv6 subnet get their address.

    `stateful`: by DHCPv6. `stateless`: by SLAAC, with other settings by DHCPv6. `slaac`: by SLAAC, with other
    settings in router advertisements. Otherwise they get no address automatically.
    """

    STATEFUL = "stateful"
    STATELESS = "stateless"
    SLAAC = "slaac"
    OFF = "off"

    @property
    def is_autonomous(self) -> bool:
        """Whether an endpoint's address follows from its MAC (RFC 4862)."""
        return self in (Ipv6Mode.STATELESS, Ipv6Mode.SLAAC)


class DhcpOption(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A DHCP (version 4) or DHCPv6 (version 6) option: its code and its data as hex digits.

    `for_ipxe` True: only iPXE gets it; False: only other clients do; None: all do.
    """

    version: int
    code: int
    data: str
    for_ipxe: bool | None = None

    def __post_init__(self) -> None:
        last = 254 if self.version == 4 else 65535
        if self.version not in (4, 6) or not 1 <= self.code <= last:
            raise Invalid(
                f"DHCP option {self.code} of version {self.version} does not exist", f"choose 1 to {last}"
            )
        try:
            size = len(bytes.fromhex(self.data))
        except ValueError:
            raise Invalid(
                f"DHCP option {self.code}: {self.data!r} is not hex", "write it like 0a000001"
            ) from None
        if size > 255:
            raise Invalid(f"DHCP option {self.code} has {size} bytes", "at most 255")


class HostRoute(msgspec.Struct, frozen=True, gc=False):
    """A route that endpoints of a subnet receive, besides their gateway."""

    destination: str
    next_hop: str

    def __post_init__(self) -> None:
        if checks.prefix(self.destination).version != checks.ip(self.next_hop, "next hop").version:
            raise Invalid(f"next hop {self.next_hop} and route {self.destination} have different IP versions")


class FormerRole(StrEnum):
    """The service that endpoints expect at the address of a former server."""

    DNS = "dns"
    """DHCP, DNS and perhaps the metadata, as from dnsmasq."""
    METADATA = "metadata"
    """Only the metadata, while the switch answered for neighbours' names at any DNS server, as with OVN."""


class FormerServer(msgspec.Struct, frozen=True, gc=False):
    """A DHCP, DNS or metadata server that Plait has replaced, and that endpoints' leases still name.

    Each host answers at its `address` with its `mac`, so endpoints' neighbour caches stay valid.
    Plait's own leases also work with that server, so it can return.
    """

    address: str
    mac: str
    role: FormerRole

    def __post_init__(self) -> None:
        checks.address(self.address, "former server")
        checks.mac(self.mac)


class Subnet(Titled, frozen=True, kw_only=True, gc=False):
    """A prefix of a network. `gateway` is reserved, and may lie outside `prefix`.

    With `has_gateway_port` a port may ask for the gateway's address, and the host does not answer there.

    `dhcp` (IPv4) and `ipv6_mode` decide how endpoints get their address; the fields after them are settings
    that endpoints receive with it. `lease_s`: the lifetime of a lease. `resolver`: the address at which the
    host answers DNS queries; None: the gateway's, if there is one. `pool`: the first and last address of the
    range from which ports get free addresses; None: the whole prefix. `physical`: the only physical network
    of several that carries the prefix, so that external routers route between them; None: all. `ipam`:
    another system that assigns its addresses, such as Neutron. Plait then chooses none itself. That system
    also reserves the addresses of `former_servers`.
    """

    kind: ClassVar[str] = "subnet"

    id: str
    name: str
    network: str
    prefix: str
    gateway: str | None = None
    project: str = DEFAULT_PROJECT
    dhcp: bool = True
    ipv6_mode: Ipv6Mode = Ipv6Mode.STATEFUL
    lease_s: int = 86400
    dns: tuple[str, ...] = ()
    ntp: tuple[str, ...] = ()
    domain: str | None = None
    search: tuple[str, ...] = ()
    routes: tuple[HostRoute, ...] = ()
    dhcp_options: tuple[DhcpOption, ...] = ()
    resolver: str | None = None
    pool: tuple[str, str] | None = None
    physical: str | None = None
    ipam: str | None = None
    has_gateway_port: bool = False
    former_servers: tuple[FormerServer, ...] = ()

    def __post_init__(self) -> None:
        super().__post_init__()
        checks.name(self.network, "network id")
        prefix = checks.prefix(self.prefix)
        if prefix.network_address.is_multicast or prefix.is_loopback:
            way_out = "choose unicast addresses, such as 10.0.0.0/24 or fd00::/64"
            raise Invalid(f"prefix {self.prefix} can't be a subnet", way_out)
        if self.gateway is not None:
            checks.next_hop(self.gateway, prefix, "gateway")
        if self.resolver is not None and checks.ip(self.resolver, "resolver") not in prefix:
            way_out = "choose one inside, or leave it out to answer DNS queries at the gateway"
            raise Invalid(f"resolver {self.resolver} lies outside {self.prefix}", way_out)
        if self.has_gateway_port and self.gateway in (None, self.resolver):
            fault = "has no gateway" if self.gateway is None else f"has its resolver at {self.gateway}"
            raise Invalid(
                f"subnet {self.prefix} {fault}, so no port can be its gateway", "change one of them"
            )
        if self.version == 6 and self.ipv6_mode.is_autonomous and prefix.prefixlen != 64:
            way_out = f"choose a /64, or ipv6 mode {Ipv6Mode.STATEFUL}"
            raise Invalid(f"prefix {self.prefix} is not a /64, which SLAAC needs (RFC 4862, 5.5.3)", way_out)
        if not MIN_LEASE_S <= self.lease_s <= MAX_LEASE_S:
            raise Invalid(f"lease {self.lease_s} s is out of range", f"choose {MIN_LEASE_S} to {MAX_LEASE_S}")
        if self.pool is not None:
            checks.pool(*self.pool, within=prefix)
        if self.physical is not None:
            checks.name(self.physical, "physical network")
        for address in (*self.dns, *self.ntp):
            checks.address(address, "server")
        for domain in (*self.search, *((self.domain,) if self.domain is not None else ())):
            checks.domain(domain)

    @property
    def needs_schema(self) -> int:
        """An agent that does not know `has_gateway_port` would answer at that port's address."""
        return 5 if self.has_gateway_port else 1

    def former_addresses(self, role: FormerRole) -> tuple[str, ...]:
        """Return the addresses of the former servers that have this role."""
        return tuple(server.address for server in self.former_servers if server.role is role)

    @property
    def port_gateway(self) -> str | None:
        """The gateway, if a port may have that address."""
        return self.gateway if self.has_gateway_port else None

    @property
    def version(self) -> int:
        """4 or 6."""
        return 6 if ":" in self.prefix else 4

    @property
    def is_autonomous(self) -> bool:
        """Whether an endpoint's address follows from its MAC (RFC 4862)."""
        return self.version == 6 and self.ipv6_mode.is_autonomous


class FixedAddress(msgspec.Struct, frozen=True, gc=False):
    """An address of a port and the subnet that it was claimed from."""

    subnet: str
    address: str


class AddressPair(msgspec.Struct, frozen=True, gc=False):
    """Allowed address pair: addresses that an endpoint may send from besides its own.

    They are those of `prefix`, at `mac` (None: the port's own). Packets to a single address go to the
    endpoint that announces it by ARP or ND. A wider prefix may cover addresses of other ports: packets to
    those still go to their owners.
    """

    prefix: str
    mac: str | None = None

    def __post_init__(self) -> None:
        checks.canonical_prefix(self.prefix)
        if self.mac is not None:
            checks.canonical_mac(self.mac)

    @property
    def address(self) -> str | None:
        """The address, if it is a single one."""
        address, _, bits = self.prefix.partition("/")
        return address if bits == ("128" if ":" in address else "32") else None


class OtherNames(StrEnum):
    """The resolver's handling of an endpoint's queries for names that are not Plait's."""

    FORWARD = "forward"
    REFUSE = "refuse"
    """The endpoint has a DNS server of its own, which it asks next."""
    HOLD = "hold"
    """Wait a moment, because the endpoint's servers are not known yet."""


class PortAnnex(Entity, frozen=True, kw_only=True, gc=False):
    """A feature's record that is created and deleted with a port, and that only the port's host reads.

    It may be large and secret. The port's own record has a flag while it exists.
    """

    port: str = ""

    @property
    def id(self) -> str:
        return self.port

    def digested(self) -> Self:
        """Return the record with digests in place of large or secret values."""
        return self


ANNEX_FLAGS = {"metadata": "has_metadata"}
"""The kinds of annexes, each with its flag in `Port`. `PortSpec` has a field with the kind's name."""


_OF_CNI = re.compile(r"-[0-9a-f]{6}\Z")
"""The suffix behind a container's name in the name of its port."""


DEVICE_LINK_PREFIX = "plaitd-"
"""The beginning of the name of a laptop's or phone's link."""


FormerNames = tuple[tuple[str, str], ...]
"""Ids of security groups, each with a name that it has for a container which was renamed since."""


class Port(Titled, frozen=True, kw_only=True, gc=False):
    """The attachment of one endpoint to a network.

    `host` and `device` are its location; `sequence` rises with every change of `host` and decides between two
    hosts that both claim the port. `security` False lets the endpoint send from any address (a router, a
    bridge). `multicast`: multicast groups whose packets the endpoint receives. `groups`: ids of the security
    groups whose rules filter it, sorted; a port without any is not filtered. The endpoint receives `hostname`
    (None: the port's name) and `dhcp_options`; DNS resolves its addresses under its name, `hostname` and
    `aliases`. `namespace`: the network namespace of the endpoint on its host; ports of one container share
    it. While a port is not `enabled`, its device stays plugged in and no packet passes. A subport has a
    `parent` (an id): both are ports of one endpoint, on one host and behind the parent's device, where the
    subport's frames have the VLAN tag `vlan`. `has_metadata`: the port has that `PortAnnex`. An agent has
    created a port that `is_auxiliary` to reach the network's services, so it keeps no engine's network alive.

    `workload`: the name of the port's container that outlasts the container: PROJECT/SERVICE of Compose, the
    service of a swarm, or else the container's own name. `labelled`: the ids of the groups that the
    container's labels and network ask for. `pod`: NAMESPACE/NAME/UID of the port's pod in Kubernetes, whose
    controller sets the groups and then enables the port. `has_unknown_addresses`: see `flooding.py`.
    `is_bare_metal`: its machine is on the wire, and `host` serves it (`apps/bare_metal.py`).
    `of_device`: the name of its laptop or phone, if that has ports in several networks.
    `foreign_networks`: the names of its container's networks that are not Plait's; `has_foreign_egress`: one
    of them is not internal. `is_secondary`: Docker prefers the default route of another of its ports.
    `lacks_host_uplink`: by `plait.gateway=none`, or from before its host had one (`without_uplink.py`).
    `tap_owner`: its device is a tap that its agent keeps, for this user id; -1: for no particular user.
    `migration`: the source and the target host of its machine's live migration; either may take the port.
    """

    kind: ClassVar[str] = "port"

    id: str
    name: str
    network: str
    mac: str
    project: str = DEFAULT_PROJECT
    addresses: tuple[FixedAddress, ...] = ()
    host: str | None = None
    device: str | None = None
    sequence: int = 0
    security: bool = True
    multicast: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    address_pairs: tuple[AddressPair, ...] = ()
    hostname: str | None = None
    dhcp_options: tuple[DhcpOption, ...] = ()
    aliases: tuple[str, ...] = ()
    qos: Qos | None = None
    namespace: str | None = None
    enabled: bool = True
    parent: str | None = None
    vlan: int | None = None
    has_metadata: bool = False
    other_names: OtherNames = OtherNames.FORWARD
    is_auxiliary: bool = False
    workload: str | None = None
    labelled: tuple[str, ...] = ()
    pod: str | None = None
    has_unknown_addresses: bool = False
    is_bare_metal: bool = False
    of_device: str | None = None
    foreign_networks: tuple[str, ...] = ()
    has_foreign_egress: bool = False
    is_secondary: bool = False
    lacks_host_uplink: bool = False
    tap_owner: int | None = None
    migration: tuple[str, ...] = ()
    tenant: str | None = None
    """The owner of a cloud's guest, whose cloud is one project: see docs/design/tenants.md."""
    former_names: FormerNames = ()

    def __post_init__(self) -> None:
        super().__post_init__()
        checks.name(self.network, "network id")
        checks.canonical_mac(self.mac)
        for fixed in self.addresses:
            checks.address(fixed.address)
        for group in self.multicast:
            checks.multicast(group)
        if self.host is not None:
            checks.name(self.host, "host")
        for host in self.migration:
            checks.name(host, "host")
        if self.device is not None:
            checks.device(self.device)
        if (self.parent is None) != (self.vlan is None):
            raise Invalid("a subport needs a parent and a VLAN tag", "name both, or neither")
        checks.in_range(self.vlan, 1, MAX_VLAN, "VLAN tag")
        if self.is_bare_metal and (
            self.device or self.parent or self.has_unknown_addresses or self.multicast
        ):
            raise Invalid(
                f"bare-metal port {self.name!r} is on the physical network itself",
                "leave out its device, parent, multicast groups and unknown addresses",
            )

    @property
    def container_name(self) -> str | None:
        """The name of its container in Docker or podman; None if it has none, or none yet.

        That is its first alias, unless a load balancer has the name.
        """
        alias = self.aliases[0] if self.aliases else ""
        if self.workload is None:
            return alias if self.is_of_unnamed_container and _OF_CNI.sub("", self.name) == alias else None
        is_replica = "/" in self.workload or alias.startswith(f"{self.workload}.")
        return (alias or self.name) if is_replica else self.workload

    @property
    def is_of_unnamed_container(self) -> bool:
        """Whether a CNI runtime has attached its container without a name that outlasts a restart."""
        return bool(self.namespace and not (self.workload or self.pod) and _OF_CNI.search(self.name))

    @property
    def limited_as(self) -> str:
        """The owner whose ports share the per-project limits: its project, or its tenant in that."""
        return self.project if self.tenant is None else f"{self.project}/{self.tenant}"

    @property
    def application(self) -> str | None:
        """The name of its container's Compose project, if it has one."""
        return (self.workload or "").rpartition("/")[0] or None

    @property
    def shown_name(self) -> str:
        """The name by which users know its endpoint: its container's or device's, or else its own."""
        return self.container_name or self.of_device or self.name

    @property
    def is_of_device(self) -> bool:
        """Whether its endpoint is a laptop or phone, which reaches the internet without Plait."""
        return (self.device or "").startswith(DEVICE_LINK_PREFIX)

    @property
    def stack(self) -> str | None:
        """A value that the ports of one network namespace or device share on their host."""
        return f"device {self.project}/{self.of_device}" if self.of_device else self.namespace

    @property
    def why_closed(self) -> str:
        """The reason for a port in the group `CLOSED`. Neutron's ports without a group are in it, too."""
        if not (self.pod or self.namespace or self.workload):
            return "it has no security group"
        cause = "pod's policies" if self.pod else "container's labels"
        return f"its {cause} can't be followed: 'plait status' says why"

    @property
    def needs_schema(self) -> int:
        """An agent that does not know `has_unknown_addresses` or `is_bare_metal` would drop such frames."""
        return 5 if self.has_unknown_addresses or self.is_bare_metal else 1

    @property
    def may_migrate(self) -> bool:
        """Whether it may belong to a machine of libvirt, which brings its own device, or of a cloud."""
        return self.device is None or self.tenant is not None

    @property
    def has_patch_ports(self) -> bool:
        """Whether its agent plugs in a pair of patch ports in place of a device (`flows/trunk.py`)."""
        return self.parent is not None or self.is_bare_metal

    @property
    def annexes(self) -> list[str]:
        """The kinds of its annexes."""
        return [kind for kind, flag in ANNEX_FLAGS.items() if getattr(self, flag)]

    @property
    def ips(self) -> tuple[str, ...]:
        """The addresses alone, in their order."""
        return tuple([fixed.address for fixed in self.addresses])

    @property
    def shared_ips(self) -> tuple[str, ...]:
        """The single addresses of its pairs. Several ports may have the same one, and one of them uses it."""
        return tuple(pair.address for pair in self.address_pairs if pair.address is not None)

    def is_gateway_of(self, subnet: Subnet) -> bool:
        """Whether it has or shares the address of a subnet's gateway."""
        return subnet.port_gateway in (*self.ips, *self.shared_ips)


class Host(Entity, frozen=True, kw_only=True, gc=False):
    """A host that the cluster knows, alive or not.

    `silent_since`: when its agent ended, in seconds since 1970; None while it runs, or if the end is unknown.
    `ended_on_purpose`: the agent was stopped, or the host was expelled, so the host does not outlive its
    lease. `is_unattended`: another host has found that its agent is down while its switch still forwards.
    """

    kind: ClassVar[str] = "host"

    name: str
    labels: dict[str, str] = {}
    silent_since: float | None = None
    ended_on_purpose: bool = False
    is_unattended: bool = False

    def __post_init__(self) -> None:
        checks.name(self.name, "host")


KERNEL_FORWARDS = "off: the kernel forwards"
"""`LiveHost.fast_path` beside the kernel's datapath, unless the options ask for the fast path."""


class LiveHost(Entity, frozen=True, kw_only=True, gc=False):
    """A live host, as its agent reports it under its lease: the far end of tunnels.

    `vtep` is the underlay address; `underlay_mtu_bytes` the MTU of the interface that has it. `public_key`
    belongs to the key pair that signs the host's gossip (Ed25519, hex digits), if it gossips. `gone`:
    endpoints that left while the host could not withdraw them by BGP, each a route distinguisher and a MAC.

    Tunnels to it arrive at the UDP ports `vxlan_port` and `geneve_port`; agents that know only the standard
    ports write neither. `sends_also_to`: the UDP ports besides its own to which the host still sends tunnels;
    a host that had such a port before keeps listening there. `fast_path`: "on", or "off" and why.
    `abilities`: the features that only some hosts have, by their version or options. `uplinks`: the physical
    networks that it has an uplink to. `encryption`: what encrypts its tunnels, such as "wireguard (kernel)";
    "" if nothing does. `other_vtep`: of a host that migrates into the mesh, first its address there, then its
    former one. `direct`: its addresses for the transport `direct`. `misses`: the hosts whose switches stopped
    answering its probes; `denies`: the hosts that report it as unreachable, although its agent runs
    (`reachability.py`). `budgets`: whether per-port rate limits apply to its ports' frames: "on", "off", or
    either with the reason why they don't apply to all. `addresses`: those at which clients reach its
    published ports, if it has the host uplink. `public_addresses`: those of its devices and of its NAT that
    are not `vteps`, which no rule with a domain opens. `is_unattended`, only in views: its lease has ended,
    and its switch still forwards with its last flows (`agent/health/unattended.py`). `unrouted`: the ids of
    the subnets that it should route and translates instead (`view/routed_subnets.py`).
    `plugins`: its option of that name.
    """

    kind: ClassVar[str] = "live host"

    name: str
    vtep: str
    underlay_mtu_bytes: int = 1500
    transports: tuple[Transport, ...] = tuple(Transport)
    datapath: str = "netdev"
    version: str = ""
    public_key: str = ""
    gone: tuple[str, ...] = ()
    vxlan_port: int = Transport.VXLAN.standard_port
    geneve_port: int = Transport.GENEVE.standard_port
    sends_also_to: tuple[int, ...] = ()
    fast_path: str = ""
    abilities: tuple[str, ...] = ()
    uplinks: tuple[str, ...] = ()
    encryption: str = ""
    other_vtep: str = ""
    direct: DirectLink | None = None
    misses: tuple[str, ...] = ()
    denies: tuple[str, ...] = ()
    budgets: str = ""
    addresses: tuple[str, ...] = ()
    public_addresses: tuple[str, ...] = ()
    site_ports: tuple[int, ...] = ()
    """The TCP ports at which it serves public sites, and which rules with domains may therefore open."""
    plugins: tuple[str, ...] = ()
    is_unattended: bool = False
    unrouted: tuple[str, ...] = ()
    link_local: tuple[str, ...] = ()
    """Its own link-local addresses, which its endpoints reach by the host uplink."""
    commit: str = ""
    """The commit that its agent was built from."""
    border: str = ""
    """Its address for BGP and plain VXLAN, if it has a BGP neighbour."""
    answering_uplinks: tuple[str, ...] = ()
    """The segments whose gateway answers it, of the networks with gateway hosts (`uplinks.py`)."""
    unlearned_vnis: tuple[int, ...] = ()
    """The shared networks that its BGP neighbours don't announce, if hosts differ in their neighbours."""
    yields_services: bool = False
    """It has backends but no BGP session, so another host should serve foreign clients."""

    @property
    def is_userspace(self) -> bool:
        """Whether the host's switch has the userspace datapath."""
        return self.datapath == "netdev"

    @property
    def needs_schema(self) -> int:
        """An agent that does not know `encryption` would send plain tunnels to an address of the mesh."""
        return 3 if self.encryption else 1

    def __post_init__(self) -> None:
        checks.name(self.name, "host")
        for vtep in self.vteps:
            checks.address(vtep, "underlay address")
        checks.hex_digits(self.public_key, "public key")
        for port in (self.vxlan_port, self.geneve_port, *self.sends_also_to):
            checks.in_range(port, 1, MAX_UDP_PORT, "UDP port")

    @property
    def vteps(self) -> tuple[str, ...]:
        """The addresses that its tunnels may come from."""
        return (self.vtep, self.other_vtep) if self.other_vtep else (self.vtep,)

    @property
    def is_upgraded(self) -> bool:
        """Whether it has this release. The release's new problems are reported once all hosts have it."""
        return SAFE_DEFAULTS in self.abilities

    @property
    def vtep_is_v6(self) -> bool:
        return ":" in self.vtep

    def port(self, transport: Transport) -> int:
        """The UDP port at which tunnels of a transport arrive; 0 for GRE."""
        ports = {Transport.VXLAN: self.vxlan_port, Transport.GENEVE: self.geneve_port}
        return ports.get(transport, 0)

    @property
    def ports(self) -> dict[str, int]:
        """Transport -> the UDP port at which its tunnels arrive, for those that have one."""
        return {str(each): port for each in self.transports if (port := self.port(each))}

    def room_bytes(self, transport: Transport) -> int:
        """The largest tenant packet that this host's underlay carries."""
        return self.underlay_mtu_bytes - transport.overhead_bytes(underlay_v6=self.vtep_is_v6)


class Endpoint(Entity, frozen=True, kw_only=True, gc=False):
    """A port's location, announced by its host: (network, MAC, IPs) -> host. The highest `sequence` wins.

    `ips`: the port's own, those of its address pairs that the endpoint uses (`claimed`), and those that its
    host learned (`learned`). `macs`: (address, MAC) of addresses at another MAC than `mac`. `groups`: the
    port's. `names`: all of its DNS names, lower-case and sorted. `direct_number`: its index in its host's
    direct ranges; 0: it has none. `backends`: its place in services, as JSON (`view/announced.py`).
    """

    kind: ClassVar[str] = "endpoint"

    network: str
    port: str
    mac: str
    host: str
    ips: tuple[str, ...] = ()
    sequence: int = 0
    multicast: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    learned: tuple[str, ...] = ()
    macs: tuple[tuple[str, str], ...] = ()
    direct_number: int = 0
    backends: str = ""
    claimed: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        checks.in_range(self.direct_number, 0, LAST_NUMBER, "direct number")
        checks.canonical_mac(self.mac)
        for address in self.ips:
            checks.address(address)
        for _, mac in self.macs:
            checks.mac(mac)
        for group in self.multicast:
            checks.multicast(group)

    @property
    def fixed_ips(self) -> tuple[str, ...]:
        """The port's own addresses."""
        return tuple(each for each in self.ips if each not in self.learned and each not in self.claimed)


class PortState(StrEnum):
    """`up`: packets flow. `down`: something is missing, such as the device. `error`: a human is needed."""

    UP = "up"
    DOWN = "down"
    ERROR = "error"


NO_INTERFACE = "waiting for an interface"
"""The beginning of the reason of a port whose machine is shut off. Other hosts act on it, so it must stay."""


class PortStatus(Entity, frozen=True, kw_only=True, gc=False):
    """The status of a port, as its host's agent reports it.

    `up` is set after the switch's barrier; `took_ms` counts from the moment the agent received the port.
    `sequence` is the port's, so that an old host's status is not taken for the new one's.
    """

    kind: ClassVar[str] = "port status"

    port: str
    host: str
    state: PortState
    sequence: int = 0
    reason: str = ""
    took_ms: float | None = None
    mtu_bytes: int | None = None


class Contact(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """The state of the encrypted connection to another host: whether that host `answers`, and `since` when.

    `since` is in seconds since 1970; `relay` is the host that relays their packets. `address`: where
    this host sends them.
    """

    host: str
    since: int
    answers: bool = True
    relay: str = ""
    address: str = ""


class Problem(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """A declared object that is not in force, or that was seen to fail.

    `kind` and `name` identify the object; `project` is None for the cluster's own objects. `text` has the
    fault and its remedy. `is_warning`: the object still works, at least in part. `peer`: the other host, for
    a path between two. The other fields are as in `faults.py`; an older agent's report has no `code`.
    `seen_by`: for an object of a project, the host whose agent has to run for the problem to show.
    `is_notice`: nobody has to fix it, so it changes no exit code and sends nothing.
    `is_planned`: it is usually a step of an operator's work, so it is sent late. `causes`: see `causes.py`.
    `service`: the id of a load balancer whose backends are its causes. `is_news`: it is a notice that is
    sent once. `spares_host`: its host only sees it, and is not degraded. `alias`: the name that stands for a
    `name` that is only an id.
    """

    kind: str
    name: str
    text: str
    project: str | None = None
    is_warning: bool = False
    peer: str = ""
    check: str = ""
    code: str = ""
    remedy: str = ""
    subject: str = ""
    explained_by: tuple[str, ...] = ()
    seen_by: str = ""
    is_notice: bool = False
    is_planned: bool = False
    causes: tuple[tuple[str, ...], ...] = ()
    service: str = ""
    is_news: bool = False
    spares_host: bool = False
    alias: str = ""


class RunState(StrEnum):
    """The state of a container. A service has the first of these that one of its containers has.

    `ENDED`: by itself, with a failure or without. `STOPPED`: by its owner, who may also have paused it.
    """

    RUNNING = "running"
    STARTING = "starting"
    ENDED = "ended"
    STOPPED = "stopped"


class ServiceReport(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """A Compose service with containers on the host. `idle`: the names of those that have exited.

    One that Compose has only created is not idle, because `docker start` would skip its hooks.
    `was_stopped`: the agent has seen a `docker stop` end one of these.
    """

    project: str
    application: str
    service: str
    state: RunState = RunState.RUNNING
    idle: tuple[str, ...] = ()
    was_stopped: bool = False

    @property
    def workload(self) -> str:
        return f"{self.application}/{self.service}"


class Declarer(msgspec.Struct, frozen=True, gc=False, order=True):
    """A container, running or not, whose labels declare the load balancer with the id `service`."""

    service: str
    container: str
    workload: str


class ContainerReport(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """A host's report of its Docker containers.

    `services`: in the order of their creation; None until Docker has answered about all containers.
    `machine_id`: see `applications.Machine`. `one_offs`: the running containers of `docker compose run`.
    """

    services: tuple[ServiceReport, ...] | None = None
    declarers: tuple[Declarer, ...] = ()
    one_offs: tuple[str, ...] = ()
    machine_id: str = ""


NO_CONTAINERS = ContainerReport()
"""msgspec leaves a default out of a record only if it is the same object."""

Barriers = tuple[tuple[str, int], ...]
"""Ids of security groups and address groups, each with the last `barrier` that a host has confirmed."""


class Health(Entity, frozen=True, kw_only=True, gc=False):
    """The health of an agent, as it reports it: `components` are (name, "ok" or the problem).

    `contacts`: the connections to hosts that it had traffic for, if this host encrypts. `problems`: all
    others that the agent has found; they don't keep it from being `ready`. `details`: the faults that
    have a subject among the components' states. `remedies`: by component, the one that ends its state.
    `deploying`: the services whose new container waits for its start, as APPLICATION/SERVICE. It repeats a
    part of `containers` for older readers.
    `notices` are apart from the `problems`, because an older reader would count them.
    """

    kind: ClassVar[str] = "health"

    host: str
    components: tuple[tuple[str, str], ...] = ()
    contacts: tuple[Contact, ...] = ()
    barriers: Barriers = ()
    problems: tuple[Problem, ...] = ()
    details: tuple[Problem, ...] = ()
    remedies: tuple[tuple[str, str], ...] = ()
    deploying: tuple[str, ...] = ()
    notices: tuple[Problem, ...] = ()
    containers: ContainerReport = NO_CONTAINERS

    @property
    def ready(self) -> bool:
        return all(state == "ok" for _, state in self.components)


def check_mtu(mtu_bytes: int | None) -> None:
    """Raise Invalid for an MTU that no network can have; None means that Plait chooses the MTU."""
    checks.in_range(mtu_bytes, MIN_MTU_BYTES, MAX_MTU_BYTES, "MTU", " bytes, or leave it out")


class ProblemReport(Entity, frozen=True, kw_only=True, gc=False):
    """The problems that a program without a host has found, such as Neutron's driver.

    With `unless_elected` the report outlives its program, and reports that no such program runs. Its problems
    count only while no process is elected for that work, and while their project has networks.
    """

    kind: ClassVar[str] = "problem report"

    reporter: str
    problems: tuple[Problem, ...] = ()
    unless_elected: str | None = None
