"""EVPN routes as values, and the networks and routers that they belong to.

Route targets and distinguishers are text as in router configurations: `65000:5000`, `172.16.0.1:5000`.
"""

from collections.abc import Iterable, Iterator

import msgspec
from msgspec.structs import replace

from plait.model.entities import Transport
from plait.model.recent import memo
from plait.model.routing.route_targets import has_private_target, public_targets
from plait.model.routing.topology import host_prefix, span

Targets = frozenset[str]

MAC_ROUTE, FLOOD_ROUTE, PREFIX_ROUTE = 2, 3, 5
"""Types of routes (RFC 7432, 7; RFC 9136, 3)."""

Key = tuple[int, str, int, str, str]
"""The identity of a route: type, distinguisher, Ethernet tag, and the type's own fields (MAC, address)."""

ENCAPSULATIONS = {Transport.VXLAN: 8, Transport.GRE: 2, Transport.GENEVE: 19}
"""BGP tunnel types (IANA, "BGP Tunnel Encapsulation Attribute Tunnel Types")."""


class _RouteFields(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The common fields of routes: the sender (`rd`), the receivers (`targets`), and the tunnel."""

    rd: str
    tag: int = 0
    vni: int
    vtep: str
    targets: Targets
    encapsulation: int = ENCAPSULATIONS[Transport.VXLAN]


class MacRoute(_RouteFields, frozen=True, kw_only=True, gc=False):
    """`mac`, and the address `ip` unless that is "", are behind `vtep` (RFC 7432, 7.2).

    `sequence` and `is_sticky` are those of MAC mobility (15). `record`: the endpoint's whole record by a
    Plait host; other routers pass it on unread. `router_vni` and `router_mac`: `ip` is also behind the router
    with this MAC, in that VNI (RFC 9135, 5.1).
    """

    mac: str
    ip: str = ""
    sequence: int = 0
    is_sticky: bool = False
    record: bytes = b""
    router_vni: int = 0
    router_mac: str = ""

    @property
    def key(self) -> Key:
        return MAC_ROUTE, self.rd, self.tag, self.mac, self.ip

    @property
    def place(self) -> str:
        """The common name of all routes of one endpoint; see `LiveHost.gone`."""
        return f"{self.rd} {self.mac}"


class FloodRoute(_RouteFields, frozen=True, kw_only=True, gc=False):
    """`vtep` takes part in a network, and receives its flooded packets (RFC 7432, 7.3).

    `next_hop`: the route's next hop, if that is not `vtep`.
    """

    next_hop: str = ""

    @property
    def key(self) -> Key:
        return FLOOD_ROUTE, self.rd, self.tag, "", self.vtep


class PrefixRoute(_RouteFields, frozen=True, kw_only=True, gc=False):
    """`prefix` is behind the router with `mac` at `vtep`; `vni` is that between routers (RFC 9136, 3).

    `sequence`: that of the `MacRoute` which announced the address, if any.
    """

    prefix: str
    mac: str
    sequence: int = 0

    @property
    def key(self) -> Key:
        return PREFIX_ROUTE, self.rd, self.tag, "", self.prefix


Route = MacRoute | FloodRoute | PrefixRoute


def routed(route: Route) -> PrefixRoute | None:
    """Return the prefix that a route announces to routers, or None."""
    if isinstance(route, PrefixRoute):
        return route
    if not isinstance(route, MacRoute) or not (route.ip and route.router_vni and route.router_mac):
        return None
    return PrefixRoute(
        rd=route.rd,
        prefix=host_prefix(route.ip),
        vni=route.router_vni,
        vtep=route.vtep,
        mac=route.router_mac,
        targets=route.targets,
        encapsulation=route.encapsulation,
        sequence=route.sequence,
    )


class RoutedSubnet(msgspec.Struct, frozen=True, kw_only=True):
    """A subnet whose endpoints a router announces, with `exports`, in its `vni`.

    `gateway`: the router's address there, which it has on every host. `behind`: (next hop, prefix) of the
    router's routes whose next hop is there.
    """

    prefix: str
    gateway: str
    vni: int
    exports: Targets
    behind: tuple[tuple[str, str], ...] = ()

    def has(self, prefix: str) -> bool:
        """Whether a prefix is in this subnet, or behind one of its addresses."""
        return span(self.prefix).covers(span(prefix)) or any(prefix == behind for _, behind in self.behind)

    def prefixes(self, ip: str) -> Iterator[str]:
        """Yield the prefixes to announce because this host has an endpoint with `ip`."""
        if span(self.prefix).covers(span(ip)):
            yield from (host_prefix(ip), host_prefix(self.gateway))
            yield from (prefix for next_hop, prefix in self.behind if next_hop == ip)


class Learner(msgspec.Struct, frozen=True, kw_only=True):
    """A router as BGP sees it: it learns the prefixes that have one of `imports`."""

    vni: int
    imports: Targets


@memo(4096)
def with_wildcards(targets: Targets) -> Targets:
    """Return all targets that import a route with these. No wildcard matches a private target."""
    return targets | {f"*:{target.rpartition(':')[2]}" for target in public_targets(targets)}


def _in_as(targets: Targets, asn: int) -> Targets:
    """Put the AS number's lower half in place of each `*`, as routers do for their automatic targets."""
    return frozenset(target.replace("*", str(asn & 0xFFFF)) for target in targets)


def is_of_plait(route: Route) -> bool:
    """Whether a host of any cluster has announced a route, and not a rack."""
    has_record = isinstance(route, MacRoute) and bool(route.record)
    return has_record or has_private_target(route.targets)


class Segment(msgspec.Struct, frozen=True, kw_only=True):
    """A network in BGP: it announces routes with `exports`, and accepts routes with one of `imports`.

    `private`: see `private_target`. `derives`: it has the derived target even if its owner has named none.
    `named`: the targets that its owner has named, which `completed` sets.
    """

    vni: int
    transport: Transport = Transport.VXLAN
    exports: Targets = frozenset()
    imports: Targets = frozenset()
    routed: tuple[RoutedSubnet, ...] = ()
    private: str = ""
    derives: bool = True
    named: Targets = frozenset()

    @property
    def is_open(self) -> bool:
        """Whether a completed segment exchanges routes with others than its own cluster."""
        return bool(self.imports - {self.private})

    @property
    def needs_derived_target(self) -> bool:
        """Whether `completed` opens it by a target that its owner has not named."""
        return not (self.exports or f"*:{self.vni}" in self.imports) if self.imports else self.derives

    def completed(self, asn: int) -> "Segment":
        """Add the private target, and the one that routers derive: the AS number's lower half, the VNI.

        Import the exported targets, too, because other hosts of the network announce with the same. An
        exported `*` is the cluster's AS, and so imports from no other.
        """
        derived = frozenset({f"{asn & 0xFFFF}:{self.vni}"})
        exports, imports = self.exports, self.imports
        if not exports and (imports or self.derives):
            exports = derived
        if not imports and self.derives:
            imports = derived
        if self.private:
            exports |= {self.private}
        named = _in_as(self.exports, asn) | self.imports
        sent = _in_as(exports, asn)
        routed = tuple(replace(subnet, exports=_in_as(subnet.exports, asn)) for subnet in self.routed)
        return replace(self, exports=sent, imports=sent | imports, named=named, routed=routed)


_LAST_NUMBER = 0xFFFF


class Distinguishers:
    """A number for each network of this host, so that its routes differ from other networks' and hosts'.

    It has 16 bits beside an address (RFC 4364, 4.2), a VNI has 24: most get their own lower half, the others
    the next one that is free.
    """

    def __init__(self, address: str) -> None:
        self._address = address
        self._numbers: dict[int, int] = {}
        self._taken: set[int] = set()

    def of(self, vni: int) -> str:
        if vni not in self._numbers:
            number = vni & _LAST_NUMBER
            while number in self._taken:
                number = (number + 1) & _LAST_NUMBER
            self._numbers[vni] = number
            self._taken.add(number)
        return f"{self._address}:{self._numbers[vni]}"

    def keep(self, vnis: Iterable[int]) -> None:
        """Keep the numbers of these VNIs. Once half of all numbers are taken, release the others."""
        if len(self._numbers) > _LAST_NUMBER // 2:
            used = set(vnis)
            self._numbers = {vni: number for vni, number in self._numbers.items() if vni in used}
            self._taken = set(self._numbers.values())
