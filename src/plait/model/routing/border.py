"""The machines and prefixes beyond the cluster's border, as BGP announces them (docs/design/border.md).

A *segment* is a shared network or router, by its id. `targets` are the route targets by which it was learned.
"""

from typing import ClassVar

import msgspec

from plait.model.entities import Entity

BGP_PORT = 179


class ForeignVtep(msgspec.Struct, frozen=True, gc=False):
    """A VTEP that takes part in a segment. `floods`: it has a type 3 route."""

    segment: str
    vtep: str
    floods: bool = False
    targets: tuple[str, ...] = ()

    @property
    def id(self) -> str:
        return f"{self.segment}/{self.vtep}"


class ForeignMac(msgspec.Struct, frozen=True, gc=False):
    """A machine in a shared network. `is_withdrawn`: `vtep` is only its last known place.

    `sequence`: that of MAC mobility, which also decides between two machines with one address.
    """

    segment: str
    mac: str
    vtep: str
    ips: tuple[str, ...] = ()
    targets: tuple[str, ...] = ()
    is_withdrawn: bool = False
    sequence: int = 0

    @property
    def id(self) -> str:
        return f"{self.segment}/{self.mac}"


class ForeignPrefix(msgspec.Struct, frozen=True, gc=False):
    """A prefix that a shared router has learned. `via`: the VTEP and the MAC of each foreign router."""

    segment: str
    prefix: str
    via: tuple[tuple[str, str], ...]
    targets: tuple[str, ...] = ()

    @property
    def id(self) -> str:
        return f"{self.segment}/{self.prefix}"


Foreign = ForeignVtep | ForeignMac | ForeignPrefix


class BorderReport(Entity, frozen=True, kw_only=True, gc=False):
    """All that one host has learned for one segment, in the store under a lease.

    `owners`: each address that several machines have, with the MAC to which the host's flows send it.
    Agents with the reach plane `evpn` report none.
    """

    kind: ClassVar[str] = "border report"

    segment: str
    host: str
    vteps: tuple[str, ...] = ()
    macs: tuple[ForeignMac, ...] = ()
    prefixes: tuple[ForeignPrefix, ...] = ()
    owners: tuple[tuple[str, str], ...] = ()
