"""Expectations: connections that must pass, or must not, once the files are applied."""

import re
from dataclasses import dataclass
from typing import NamedTuple

from plait.fields.table import REQUIRED, option
from plait.manifest.kinds.objects import ManifestObject
from plait.model import spelling
from plait.model.checks import Invalid
from plait.model.security.policy import Protocol
from plait.model.security.verdict import MAX_NUMBER

_END = re.compile(
    r"(?:(?P<kind>group|container|port|service):(?![0-9]+(?:[-/][0-9a-z]+)*\Z))?"
    r"(?:\[(?P<bracketed>[^]\s]+)\]|(?P<v6>[0-9a-fA-F]*:[0-9a-fA-F]*:[0-9a-fA-F:.]*(?:/[0-9]+)?)|(?P<name>[^:\s]+))"
    r"(?::(?P<packets>[^:\s]+))?"
)


class ExpectedEnd(NamedTuple):
    """A name or an address, with its `kind` if that is stated. `ports`: a closed range; None: all."""

    kind: str
    name: str
    protocol: Protocol = Protocol.ANY
    ports: tuple[int, int] | None = None


def parse_end(text: str) -> ExpectedEnd:
    """Parse `[KIND:]NAME[:PORTS[/PROTOCOL]]` or `NAME:PROTOCOL`. Raises Invalid."""
    found = _END.fullmatch(text.strip())
    if found is None:
        raise Invalid(
            f"{text!r} can't be read", "write it like db:5432, db:53/udp, db:icmp or [2001:db8::1]:443"
        )
    end = ExpectedEnd(found["kind"] or "", found["bracketed"] or found["v6"] or found["name"])
    if (packets := found["packets"]) is None:
        return end
    if not packets[0].isdigit():
        return end._replace(protocol=spelling.protocol(packets).protocol)
    known, ports = (listed := spelling.packets(None, packets))[0]
    if listed[1:] or ports is None or not 1 <= ports[0] <= ports[1] <= MAX_NUMBER:
        raise Invalid(
            f"{packets!r} is not one port or range", f"choose from 1 to {MAX_NUMBER}, like 80 or 80-90"
        )
    return end._replace(
        protocol=Protocol.TCP if known.protocol is Protocol.ANY else known.protocol, ports=ports
    )


def _source(text: str) -> str:
    if (end := parse_end(text)).protocol is not Protocol.ANY:
        raise Invalid(f"{text!r} has a port or protocol, which only destinations have", f"write {end.name}")
    return text.strip()


def _reached(text: str) -> str:
    if parse_end(text).protocol is Protocol.ANY:
        raise Invalid(f"{text!r} has no port", "write it like db:5432, db:53/udp or db:icmp")
    return text.strip()


def _unreached(text: str) -> str:
    parse_end(text)
    return text.strip()


@dataclass(frozen=True, kw_only=True)
class ExpectationObject(ManifestObject):
    """Connections that must pass, or must not. If one is wrong, the files are not applied."""

    kind, section = "expectation", "expect"

    from_: tuple[str, ...] = option(
        REQUIRED, "Groups, containers, ports, services, addresses, or internet.", _source
    )
    reaches: tuple[str, ...] = option(
        (), "Destinations like db:5432, db:53/udp or example.com:443.", _reached
    )
    never: tuple[str, ...] = option(
        (), "Destinations; one without a port stands for all packets.", _unreached
    )
