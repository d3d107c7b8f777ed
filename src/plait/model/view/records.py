"""The records that a view consists of: single facts about single objects, as they arrive.

The store and the reach planes deliver entities (`entities.py`, `routers.py`, `policy.py`); the host itself
reports the records in this module.
"""

from typing import Literal, NamedTuple

import msgspec

from plait.features import FeatureKey
from plait.model.entities import LiveHost, Network, Port, Transport
from plait.model.health.observation import Cause, Observation
from plait.model.networks.segments import DirectLink
from plait.model.underlay.collectors import Collector

_CoreKey = Literal[
    # Single things.
    "address entry",
    "address group",
    "arrival",
    "asking",
    "attachment",
    "backend",
    "backend health",
    "direct connection",
    "direct here",
    "collector ports",
    "confinement",
    "exit",
    "floating",
    "group",
    "host",
    "host services",
    "interface",
    "neighbour",
    "network",
    "number",
    "observed",
    "peer ports",
    "peer states",
    "peering",
    "port",
    "publication",
    "question",
    "restraint",
    "remote prefix",
    "routed subnet",
    "earlier addresses",
    "earlier publications",
    "spared ports",
    "router",
    "rule",
    "service",
    "station",  # A `ResolvedEndpoint`.
    "subnet",
    "switch",
    "tunnel senders",
    "tunnels",
    "uplinks",
    "withheld",
    # Sets of things: see `indexes.py`.
    "annexes",
    "arrivals",
    "asked networks",
    "backends",
    "backends at address",
    "backends of port",
    "confinements",
    "direct macs",
    "domain rules",
    "endpoints",
    "entries",
    "external networks",
    "filtered",
    "floating at",
    "floating of network",
    "gateways to",
    "healths",
    "holders",
    "interfaces",
    "interfaces of network",
    "lead in",
    "limited",
    "limited floating of router",
    "logging",
    "logging rules",
    "numbers",
    "ofport",
    "peerings",
    "plugged in",
    "policy",
    "ports by name",
    "ports of applications",
    "ports of group",
    "ports of machine",
    "ports of namespace",
    "container",
    "containers of namespace",
    "ports of network",
    "prefix",
    "publications",
    "published by number",
    "published high",
    "published shared",
    "reach",
    "rules",
    "rules by address group",
    "services",
    "services of version",
    "shared routers",
    "slot",
    "subnets",
    "subports",
    "subscribers",
    "twins",
    "uses",
    "vrf",
    # Facts that the view derives from them: see `view.py`.
    "asks",
    "direct link",
    "domain",
    "endpoints at",
    "gained",
    "is filtered",
    "joined",
    "lost",
    "next hop",
    "part of network",
    "policies",
    "publishes",
    "ranks",
    "room",
    "routes",
    "served",
    "routed out",
    "scopes",
    "serves",
]
KeyKind = _CoreKey | FeatureKey
"""All kinds of keys. Cookies of flows and numbers on disk depend on these texts: add, never rename."""


class Key(NamedTuple):
    """The key of an object that apps read, or that owns flows: its kind and its id."""

    kind: KeyKind
    id: str


LAST_OFPORT = 0x3FFF
"""The largest OpenFlow port number that an endpoint may have: see `flows/zones.py`."""


class Attachment(msgspec.Struct, frozen=True, gc=False):
    """The OpenFlow port number of a local port on this host's switch: 1 to LAST_OFPORT.

    `machine`: the id that a hypervisor has written beside all taps of one virtual machine.
    """

    port: str
    ofport: int
    machine: str | None = None


class Arrival(msgspec.Struct, frozen=True, gc=False):
    """A port whose machine is expected on this host. The host reads what the port will need."""

    port: Port


class Subscription(msgspec.Struct, frozen=True, gc=False):
    """The multicast groups that the endpoint at a local port has joined (IGMP, MLD), sorted."""

    port: str
    groups: tuple[str, ...]


class Claim(msgspec.Struct, frozen=True, gc=False):
    """The addresses of its pairs that the endpoint at a local port announced by ARP or ND, sorted."""

    port: str
    ips: tuple[str, ...]


class LearnedAddresses(msgspec.Struct, frozen=True, gc=False):
    """Addresses that the endpoint at a local port uses besides the port's, learned from its packets.

    (address, MAC), the oldest first.
    """

    port: str
    addresses: tuple[tuple[str, str], ...]

    @property
    def ips(self) -> tuple[str, ...]:
        """The addresses alone."""
        return tuple(address for address, _ in self.addresses)


class Tunnels(msgspec.Struct, frozen=True):
    """The switch's tunnel ports, sorted.

    `ofports`: (transport, OpenFlow port number) at this host's own UDP ports. `others`: (transport, UDP port,
    OpenFlow port number) for hosts that have other ones; 0 where another program of this host has that port.
    """

    ofports: tuple[tuple[Transport, int], ...] = ()
    others: tuple[tuple[Transport, int, int], ...] = ()

    def all_of(self, transport: Transport) -> tuple[int, ...]:
        """Return the OpenFlow port numbers on which tunnels of a transport arrive."""
        own = (ofport for each, ofport in self.ofports if each is transport)
        others = (ofport for each, _, ofport in self.others if each is transport and ofport)
        return *own, *others


class TranslatedVtep(NamedTuple):
    """The tunnels of one transport of `host`, whose underlay address is `vtep`, arrive from `address`."""

    host: str
    vtep: str
    transport: Transport
    address: str


class TunnelSenders(msgspec.Struct, frozen=True):
    """The senders of this host's unencrypted tunnels, which have the IP `version`.

    `is_checked`: the switch drops the tunnels of all others. `declared`: the option `unannounced_vteps`.
    """

    version: int
    is_checked: bool = True
    translated: tuple[TranslatedVtep, ...] = ()
    declared: tuple[str, ...] = ()

    def translated_of(self, host: LiveHost) -> list[str]:
        """Return the addresses besides its own from which a host's tunnels arrive."""
        return [
            each.address for each in self.translated if each.host == host.name and each.vtep in host.vteps
        ]


class CollectorPorts(msgspec.Struct, frozen=True):
    """The switch's tunnel ports to collectors: (collector, OpenFlow port number), sorted."""

    ofports: tuple[tuple[Collector, int], ...] = ()


class Uplinks(msgspec.Struct, frozen=True):
    """The switch's uplink ports: (segment of a physical network, OpenFlow port number), sorted.

    `physicals`: the physical networks that this host is to reach, also while it has no port to one.
    """

    ofports: tuple[tuple[str, int], ...] = ()
    physicals: tuple[str, ...] = ()

    def segment(self, network: Network) -> str | None:
        """The segment of a network that this host uses."""
        return network.segment_at(self.physicals)

    def to(self, network: Network) -> int | None:
        """Return the uplink port to a network."""
        segment = self.segment(network)
        return None if segment is None else dict(self.ofports).get(segment)


class RoutedSubnet(msgspec.Struct, frozen=True, gc=False):
    """A subnet that this host's kernel routes into the switch, and whose `gateway` address it has.

    `uplink`: the id of the host uplink. `router_mac` None: the network is internal, so it only answers.
    """

    id: str
    network: str
    prefix: str
    gateway: str
    uplink: str
    router_mac: str | None


class RouteClaim(msgspec.Struct, frozen=True, gc=False):
    """A subnet that this host has routed. No overlapping one is routed, also while this one has no port."""

    id: str
    network: str
    prefix: str


class EarlierAddresses(msgspec.Struct, frozen=True):
    """The (network, address) that a port may learn and serve although it is another port's, as in 0.5.0.

    The record's id is empty. See `migrations/virtual_ips.py`.
    """

    places: frozenset[tuple[str, str]] = frozenset()


class SparedPorts(msgspec.Struct, frozen=True):
    """The ports whose containers keep their images' labels, `since` the upgrade (seconds since 1970).

    The record's id is empty. See `frontends/engines/spared.py`.
    """

    ids: frozenset[str] = frozenset()
    since: float = 0


class EarlierPublications(msgspec.Struct, frozen=True):
    """The published ports that are older than this host's host uplink. The record's id is empty.

    A host without an agent that lacks the record has been driven without the host uplink so far.
    """

    ids: frozenset[str] = frozenset()
    is_new_host: bool = False
    """The host has had the host uplink from its beginning. Only version 0.5.0 reads this."""


class PeerPorts(msgspec.Struct, frozen=True):
    """The switch's ports that watch other hosts by BFD, sorted: the host, and two port numbers.

    The first port is monitored, and the second carries the BFD packets (`apps/transport.py`).
    """

    ofports: tuple[tuple[str, int, int], ...] = ()


class PeerStates(msgspec.Struct, frozen=True):
    """The state of the BFD ports: the live hosts, sorted, and whether this host's uplinks have a carrier."""

    up: tuple[str, ...] = ()
    leads_out: bool = True
    down: tuple[str, ...] | None = None
    """The hosts that count as dead, sorted. None: all that are not up."""

    def is_down(self, host: str) -> bool:
        """Whether a host counts as dead. One whose session is still starting is neither up nor down."""
        return host not in self.up if self.down is None else host in self.down


class HostServices(msgspec.Struct, frozen=True, gc=False):
    """The switch's port to the host's own services (names, health checks), and their MAC.

    `has_names`: whether the host answers DNS queries there, and endpoints receive that address. `ofport` 0:
    the host has no agent, and no such port; the switch hands queries to its controller. `zone`: its domain.
    """

    ofport: int
    mac: str
    has_names: bool = True
    zone: str | None = None


class Neighbour(msgspec.Struct, frozen=True, gc=False):
    """The MAC of an address on an external network, learned by ARP or ND."""

    network: str
    address: str
    mac: str

    @property
    def id(self) -> str:
        return f"{self.network}/{self.address}"


class WithheldAddress(msgspec.Struct, frozen=True, gc=False):
    """An address of this host on an external network that it must not answer for.

    `holder`: the MAC of the machine that has the address; None while the first probes are under way.
    """

    network: str
    address: str
    holder: str | None = None

    @property
    def id(self) -> str:
        return f"{self.network}/{self.address}"


class DirectHere(msgspec.Struct, frozen=True):
    """This host's link for the transport `direct`, and (address, MAC) of the gateways that answered there.

    `silent`: (host, IP version) of the ranges that answer no probes, and so get their packets by the tunnel.
    """

    link: DirectLink
    gateway_macs: tuple[tuple[str, str], ...] = ()
    silent: tuple[tuple[str, int], ...] = ()

    def next_mac(self, far: DirectLink, version: int) -> str | None:
        """Return the MAC of the next hop towards another host's range."""
        own, theirs = self.link.range(version), far.range(version)
        if own is None or theirs is None:
            return None
        return far.mac if own.is_on_link_of(theirs) else dict(self.gateway_macs).get(own.gateway)


class RemoteRouter(msgspec.Struct, frozen=True, gc=False):
    """An external router: it has `mac` at the VTEP `vtep`."""

    vtep: str
    mac: str


class RemotePrefix(msgspec.Struct, frozen=True, gc=False):
    """A prefix that a router learned by BGP: `prefix` is behind each of the routers `via`."""

    router: str
    prefix: str
    via: tuple[RemoteRouter, ...]

    @property
    def id(self) -> str:
        return f"{self.router}/{self.prefix}"


class Number(msgspec.Struct, frozen=True, gc=False):
    """A number that this host assigned to a local object. The core's spaces of numbers are:

    multicast     OpenFlow group id of "network/address"
    policy        of the security groups that a port is in: their ids, sorted, joined by commas
    conjunction   id of "security group or address group@rank of a rule"
    zone          conntrack zone, by the port whose connections are in it
    shared zone   conntrack zone, by the owner of its connections: "exit/network",
                  "published/network" (those of services), "router/id", "border/network"
    service       of a port of a service: "service/protocol/number"
    mapping       (no number) a NAT mapping that exists, or is not flushed yet: see `apps/mappings.py`
    meter         OpenFlow meter id, by the owner and direction of the rate limit: "port/id/ingress", …
    log           of a project whose security groups or rules log
    direct        index in this host's direct ranges, by port
    """

    space: str
    owner: str
    number: int

    @property
    def id(self) -> str:
        return f"{self.space}/{self.owner}"


class Observed(msgspec.Struct, frozen=True, gc=False):
    """An observation that this host takes part in, and the causes of drops that it has counters for."""

    observation: Observation
    counted: tuple[Cause, ...] = ()


class OwnMeter(msgspec.Struct, frozen=True, gc=False):
    """The meter of a port that floods its host with packets of one `reason` (`flows/punt.py`)."""

    reason: int
    id: int
    packets_per_s: int
    burst: int


class Throttle(msgspec.Struct, frozen=True, gc=False):
    """A local port that exceeds its per-port limits. A crowded port holds too many connections."""

    port: str
    is_crowded: bool = False
    meters: tuple[OwnMeter, ...] = ()


ViewRecord = msgspec.Struct
"""A record of one of the types in `kinds.py`."""


class Change(msgspec.Struct, frozen=True, gc=False):
    """One record of one object: its new value, or None when it is gone.

    `id` is a port's (Port, Attachment, Subscription, Claim, LearnedAddresses, Endpoint, PortAnnex), a host's
    name, "" (Tunnels, CollectorPorts, Uplinks, PeerPorts, PeerStates, HostServices), or the id of any other
    object.
    """

    type: type[ViewRecord]
    id: str
    value: ViewRecord | None


class ResolvedEndpoint(msgspec.Struct, frozen=True, gc=False):
    """An endpoint as this host sees it: at `ofport` if it is plugged in here, else on `host`.

    `learned` are those of `ips` that its host learned from its packets, `claimed` those of its address pairs.
    `macs`: (address, MAC) of those that are at another MAC than the port's, such as that of a machine behind
    a bridge in the endpoint. `policy` is the owner of the number of its policy; "": it is not filtered, or
    not here.
    """

    id: str
    network: str
    mac: str
    ips: tuple[str, ...]
    multicast: tuple[str, ...]
    ofport: int | None
    host: str | None
    security: bool
    groups: tuple[str, ...] = ()
    pairs: tuple[tuple[str, str], ...] = ()
    names: tuple[str, ...] = ()
    learned: tuple[str, ...] = ()
    macs: tuple[tuple[str, str], ...] = ()
    direct_number: int = 0
    is_bare_metal: bool = False
    claimed: tuple[str, ...] = ()

    @property
    def policy(self) -> str:
        is_filtered = self.ofport is not None and self.security and not self.is_bare_metal
        return ",".join(self.groups) if is_filtered else ""

    def mac_of(self, address: str) -> str:
        """The MAC at which one of its addresses is reached."""
        for other, mac in self.macs:
            if other == address:
                return mac
        return self.mac
