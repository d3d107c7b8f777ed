"""Mirrors: copies of the packets of ports, for another port or for a collector outside of Plait.

Mirror      its sources, the direction, and where copies go
Mirroring   the part of a mirror that concerns one network, for the agents that follow the network
Collector   a machine on the underlay that receives copies in a tunnel
"""

import re
from collections.abc import Iterator
from enum import StrEnum
from typing import ClassVar, NamedTuple

import msgspec

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import (
    DEFAULT_PROJECT,
    MAX_UDP_PORT,
    MAX_VNI,
    Entity,
    Port,
    ProjectObject,
    Transport,
)

MIRRORS = "mirrors"
"""The ability of an agent to copy packets."""

MAX_SOURCES = 24
MAX_NETWORKS = 8
"""The networks that the sources of one mirror may be in. Each has a record, and all are in one commit."""
MAX_SESSION = 1023

_COLLECTOR = re.compile(r"(\w+)://(?:\[([^\]]+)\]|([^:/\[\]]+))(?::([0-9]{1,9}))?(?:/([0-9]{1,9}))?")
_FORMS = "gre://ADDRESS, erspan://ADDRESS/SESSION or vxlan://ADDRESS:PORT, with IPv6 in brackets"


class Copied(StrEnum):
    """The packets that are copied: those that a source receives (`ingress`), sends (`egress`), or both."""

    BOTH = "both"
    INGRESS = "ingress"
    EGRESS = "egress"


class Encapsulation(StrEnum):
    """The protocols of collectors: RFC 2890 around Ethernet, ERSPAN type II, RFC 7348."""

    GRE = "gre"
    ERSPAN = "erspan"
    VXLAN = "vxlan"


class Collector(NamedTuple):
    """A collector. `port`: its UDP port, of VXLAN only. `key`: the VNI, GRE's key or ERSPAN's session."""

    encapsulation: Encapsulation
    address: str
    port: int = 0
    key: int = 0

    @property
    def url(self) -> str:
        """The canonical text, which has the key only for ERSPAN: the others have their mirror's VNI."""
        address = f"[{self.address}]" if ":" in self.address else self.address
        rest = {Encapsulation.VXLAN: f":{self.port}", Encapsulation.ERSPAN: f"/{self.key}"}
        return f"{self.encapsulation}://{address}{rest.get(self.encapsulation, '')}"

    @property
    def id(self) -> str:
        return f"{self.url}#{self.key}"

    @property
    def overhead_bytes(self) -> int:
        """The bytes that its tunnel takes from the underlay's MTU. ERSPAN takes as many as VXLAN."""
        like = Transport.GRE if self.encapsulation is Encapsulation.GRE else Transport.VXLAN
        return like.overhead_bytes(underlay_v6=":" in self.address)


def collector(url: str, vni: int = 0) -> Collector:
    """Return the collector that a text names, for a mirror with that VNI. Raises Invalid."""
    found = _COLLECTOR.fullmatch(url)
    if found is None or found[1] not in tuple(Encapsulation):
        raise Invalid(f"collector {url!r} can't be read: write {_FORMS}")
    kind, ip = Encapsulation(found[1]), checks.ip(found[2] or found[3], "collector")
    port, session = found[4], found[5]
    if ip.is_multicast or ip.is_unspecified or ip.is_loopback or ip.is_link_local or ip.is_reserved:
        raise Invalid(
            f"collector {ip} is not the address of another machine: choose one that the hosts can reach"
        )
    if (port and kind is not Encapsulation.VXLAN) or (session and kind is not Encapsulation.ERSPAN):
        raise Invalid(f"collector {url!r} has a number that {kind} does not take: write {_FORMS}")
    if port and not 1 <= int(port) <= MAX_UDP_PORT:
        raise Invalid(f"UDP port {port} is out of range: choose 1 to {MAX_UDP_PORT}")
    if session and int(session) > MAX_SESSION:
        raise Invalid(f"ERSPAN session {session} is out of range: choose 0 to {MAX_SESSION}")
    if kind is Encapsulation.ERSPAN:
        return Collector(kind, str(ip), key=int(session or 1))
    usual = Transport.VXLAN.standard_port if kind is Encapsulation.VXLAN else 0
    return Collector(kind, str(ip), int(port or usual), vni)


def collector_of(id: str) -> Collector | None:
    """Return the collector that has this `Collector.id`; None if the text is no such id."""
    url, _, key = id.partition("#")
    try:
        return collector(url, int(key))
    except ValueError:
        return None


class Tapped(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, order=True):
    """A source or target of a mirror: one port of a network, or without `port` all of the project's there."""

    network: str
    port: str = ""

    @property
    def id(self) -> str:
        return self.port or self.network


class _Copying(Entity, frozen=True, kw_only=True, gc=False):
    """The fields of a mirror that agents need. `vni` is of the same space as those of networks.

    Copies go to the port `target` or to `collector` (`Collector.url`); with neither, nothing is copied.
    """

    vni: int
    project: str = DEFAULT_PROJECT
    sources: tuple[Tapped, ...] = ()
    direction: Copied = Copied.BOTH
    target: Tapped | None = None
    collector: str | None = None

    def __post_init__(self) -> None:
        checks.name(self.project, "project")
        if not 1 <= self.vni <= MAX_VNI:
            raise Invalid(f"VNI {self.vni} is out of range: choose 1 to {MAX_VNI}, or leave it out")
        if self.target is not None and self.collector is not None:
            raise Invalid(
                "a mirror sends copies to a port or to a collector: choose one, or create two mirrors"
            )
        if self.target in self.sources:
            raise Invalid("the target of a mirror can't be one of its sources: choose another port")
        if self.collector is not None:
            collector(self.collector)


class Mirroring(_Copying, frozen=True, kw_only=True, gc=False):
    """A mirror as agents see it on one network: with the sources there, which may be none."""

    kind: ClassVar[str] = "mirroring"

    network: str
    mirror: str

    @property
    def id(self) -> str:
        return f"{self.network}/{self.mirror}"

    def may_copy(self, port: Port) -> bool:
        """Return whether a source port is copied: ports of other projects and the target are not."""
        return port.project == self.project and self.target != Tapped(port.network, port.id)

    @property
    def tunnel(self) -> Collector | None:
        """The collector, with its key."""
        return None if self.collector is None else collector(self.collector, self.vni)


class Mirror(_Copying, ProjectObject, frozen=True, kw_only=True, gc=False):
    """A mirror of a project. While it is not `enabled`, it copies nothing."""

    kind: ClassVar[str] = "mirror"

    id: str
    name: str
    enabled: bool = True

    def __post_init__(self) -> None:
        checks.name(self.id, "mirror id")
        checks.name(self.name, "mirror")
        if len(self.sources) > MAX_SOURCES:
            way_out = f"at most {MAX_SOURCES}; name their network instead"
            raise Invalid(f"mirror {self.name} has {len(self.sources)} sources: {way_out}")
        if (count := len({each.network for each in self.sources})) > MAX_NETWORKS:
            way_out = f"at most {MAX_NETWORKS}; create another mirror"
            raise Invalid(f"mirror {self.name} has sources in {count} networks: {way_out}")
        super().__post_init__()

    @property
    def tapped(self) -> tuple[Tapped, ...]:
        """The sources, and the target."""
        return self.sources if self.target is None else (*self.sources, self.target)

    def without(self, id: str) -> "Mirror":
        """Return the mirror without a port or network."""
        sources = tuple(each for each in self.sources if each.id != id)
        target = None if self.target is None or self.target.id == id else self.target
        return msgspec.structs.replace(self, sources=sources, target=target)

    def mirrorings(self) -> Iterator[Mirroring]:
        """Yield its parts; none while it copies nothing."""
        if not (self.enabled and self.sources and (self.target or self.collector)):
            return
        for network in sorted({each.network for each in self.tapped}):
            yield Mirroring(
                network=network,
                mirror=self.id,
                vni=self.vni,
                project=self.project,
                sources=tuple(each for each in self.sources if each.network == network),
                direction=self.direction,
                target=self.target,
                collector=self.collector,
            )
