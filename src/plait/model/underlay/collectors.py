"""Collectors: machines on the underlay that receive copies of packets in a tunnel, and send nothing back."""

import re
from enum import StrEnum
from typing import NamedTuple

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import MAX_UDP_PORT, Transport

MAX_SESSION = 1023

_COLLECTOR = re.compile(r"(\w+)://(?:\[([^\]]+)\]|([^:/\[\]]+))(?::([0-9]{1,9}))?(?:/([0-9]{1,9}))?")
_FORMS = "gre://ADDRESS, erspan://ADDRESS/SESSION or vxlan://ADDRESS:PORT, with IPv6 in brackets"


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
        """The canonical text, which has the key only for ERSPAN: the others have the VNI of their copies."""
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
    """Return the collector that a text names, for copies with that VNI. Raises Invalid."""
    found = _COLLECTOR.fullmatch(url)
    if found is None or found[1] not in tuple(Encapsulation):
        raise Invalid(f"collector {url!r} can't be read", f"write {_FORMS}")
    kind, ip = Encapsulation(found[1]), checks.ip(found[2] or found[3], "collector")
    port, session = found[4], found[5]
    if ip.is_multicast or ip.is_unspecified or ip.is_loopback or ip.is_link_local or ip.is_reserved:
        raise Invalid(
            f"collector {ip} is not the address of another machine", "choose one that the hosts can reach"
        )
    if (port and kind is not Encapsulation.VXLAN) or (session and kind is not Encapsulation.ERSPAN):
        raise Invalid(f"collector {url!r} has a number that {kind} does not take", f"write {_FORMS}")
    if port and not 1 <= int(port) <= MAX_UDP_PORT:
        raise Invalid(f"UDP port {port} is out of range", f"choose 1 to {MAX_UDP_PORT}")
    if session and int(session) > MAX_SESSION:
        raise Invalid(f"ERSPAN session {session} is out of range", f"choose 0 to {MAX_SESSION}")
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
