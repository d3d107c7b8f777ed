"""Routes <-> GoBGP's `Path` messages. A malformed path raises `MalformedMessage`, and nothing else.

GoBGP has decoded BGP's own bytes before, but the values may still be anything that a neighbour sent.
"""

import ipaddress
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec
from google.protobuf.message import DecodeError, Message

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import Transport
from plait.model.recent import memo
from plait.reach.evpn.gobgp_pb import gobgp_pb2 as pb
from plait.reach.evpn.routes import (
    ENCAPSULATIONS,
    FLOOD_ROUTE,
    MAC_ROUTE,
    PREFIX_ROUTE,
    FloodRoute,
    Key,
    MacRoute,
    PrefixRoute,
    Route,
    Targets,
)
from plait.reach.evpn.wrapping import Wrapping
from plait.wire.errors import MalformedMessage

EVPN = pb.Family(afi=25, safi=70)
_MEMBERSHIP = pb.Family(afi=1, safi=132)

_RECORD = 255
"""Reserved for development (IANA, "BGP Path Attributes"): no router has a meaning of its own for it."""
_OPTIONAL_TRANSITIVE = 0xC0
"""RFC 4271, 4.3: a router that does not know the attribute passes it on."""
_LAST_SEQUENCE = 0xFFFFFFFF
"""A neighbour may send it, and no route can then outrank its own (RFC 7432, 7.7)."""
_ROUTE_TARGET = 2
"""RFC 4360, 4."""
_INGRESS_REPLICATION = 6
"""RFC 6514, 5."""
_MAX_TWO_OCTETS = 0xFFFF

_REMEMBERED = 4096
"""Decoded values to cache: thousands of routes share them."""

_ROUTES: Mapping[str, Any] = {
    "EVPNMACIPAdvertisementRoute": pb.EVPNMACIPAdvertisementRoute,
    "EVPNInclusiveMulticastEthernetTagRoute": pb.EVPNInclusiveMulticastEthernetTagRoute,
    "EVPNIPPrefixRoute": pb.EVPNIPPrefixRoute,
}
_DISTINGUISHERS: Mapping[str, Any] = {
    "RouteDistinguisherTwoOctetASN": pb.RouteDistinguisherASN,
    "RouteDistinguisherIPAddress": pb.RouteDistinguisherIPAddress,
    "RouteDistinguisherFourOctetASN": pb.RouteDistinguisherASN,
}
_ATTRIBUTES: Mapping[str, Any] = {
    "MpReachNLRIAttribute": pb.MpReachNLRIAttribute,
    "NextHopAttribute": pb.NextHopAttribute,
    "ExtendedCommunitiesAttribute": pb.ExtendedCommunitiesAttribute,
    "UnknownAttribute": pb.UnknownAttribute,
    "PmsiTunnelAttribute": pb.PmsiTunnelAttribute,
}
_PROVENANCE: Mapping[str, Any] = {
    "AsPathAttribute": pb.AsPathAttribute,
    "OriginatorIdAttribute": pb.OriginatorIdAttribute,
}
_COMMUNITIES: Mapping[str, Any] = {
    "TwoOctetAsSpecificExtended": pb.ASSpecificExtended,
    "FourOctetAsSpecificExtended": pb.ASSpecificExtended,
    "IPv4AddressSpecificExtended": pb.IPv4AddressSpecificExtended,
    "EncapExtended": pb.EncapExtended,
    "MacMobilityExtended": pb.MacMobilityExtended,
    "RouterMacExtended": pb.RouterMacExtended,
}


_Nlri = pb.EVPNMACIPAdvertisementRoute | pb.EVPNInclusiveMulticastEthernetTagRoute | pb.EVPNIPPrefixRoute
_ONE_WAY = pb.EthernetSegmentIdentifier(type=0, value=bytes(9))
"""All zero: the endpoint is single-homed (RFC 7432, 5)."""


class Withdrawal(msgspec.Struct, frozen=True):
    """The route with this key was withdrawn."""

    key: Key


def encode(route: Route, wrapping: Wrapping, *, withdraw: bool = False) -> pb.Path:
    """Return `route` as a path for GoBGP to announce, or to withdraw."""
    wrap = wrapping.wrap
    rd = _encode_distinguisher(route.rd, wrapping)
    communities = [wrap(*_target(target)) for target in sorted(route.targets)]
    communities.append(wrap("EncapExtended", pb.EncapExtended(tunnel_type=route.encapsulation)))
    attributes = [wrap("OriginAttribute", pb.OriginAttribute(origin=0))]
    if isinstance(route, MacRoute):
        nlri = wrap(
            "EVPNMACIPAdvertisementRoute",
            pb.EVPNMACIPAdvertisementRoute(
                rd=rd,
                esi=_ONE_WAY,
                ethernet_tag=route.tag,
                mac_address=route.mac,
                ip_address=route.ip,
                labels=[route.vni, *((route.router_vni,) if route.router_vni else ())],
            ),
        )
        if route.sequence or route.is_sticky:
            sequence = min(route.sequence, _LAST_SEQUENCE)
            mobility = pb.MacMobilityExtended(is_sticky=route.is_sticky, sequence_num=sequence)
            communities.append(wrap("MacMobilityExtended", mobility))
        if route.router_mac:
            communities.append(wrap("RouterMacExtended", pb.RouterMacExtended(mac=route.router_mac)))
        if route.record:
            record = pb.UnknownAttribute(flags=_OPTIONAL_TRANSITIVE, type=_RECORD, value=route.record)
            attributes.append(wrap("UnknownAttribute", record))
    elif isinstance(route, PrefixRoute):
        address, _, bits = route.prefix.partition("/")
        nlri = wrap(
            "EVPNIPPrefixRoute",
            pb.EVPNIPPrefixRoute(
                rd=rd,
                esi=_ONE_WAY,
                ethernet_tag=route.tag,
                ip_prefix=address,
                ip_prefix_len=int(bits),
                gw_address="::" if ":" in address else "0.0.0.0",
                label=route.vni,
            ),
        )
        communities.append(wrap("RouterMacExtended", pb.RouterMacExtended(mac=route.mac)))
    else:
        nlri = wrap(
            "EVPNInclusiveMulticastEthernetTagRoute",
            pb.EVPNInclusiveMulticastEthernetTagRoute(rd=rd, ethernet_tag=route.tag, ip_address=route.vtep),
        )
        vtep = ipaddress.ip_address(route.vtep).packed
        tunnel = pb.PmsiTunnelAttribute(type=_INGRESS_REPLICATION, label=route.vni, id=vtep)
        attributes.append(wrap("PmsiTunnelAttribute", tunnel))
    reach = pb.MpReachNLRIAttribute(family=EVPN, next_hops=[route.vtep], nlris=[nlri])
    attributes.append(wrap("MpReachNLRIAttribute", reach))
    extended = pb.ExtendedCommunitiesAttribute(communities=communities)
    attributes.append(wrap("ExtendedCommunitiesAttribute", extended))
    return pb.Path(nlri=nlri, pattrs=attributes, family=EVPN, is_withdraw=withdraw)


def encode_membership(target: str, asn: int, wrapping: Wrapping, *, withdraw: bool = False) -> pb.Path:
    """Return the path that asks neighbours with this address family (RFC 4684) for routes with `target`."""
    wanted = pb.RouteTargetMembershipNLRI(asn=asn, rt=wrapping.wrap_wanted(*_target(target)))
    nlri = wrapping.wrap("RouteTargetMembershipNLRI", wanted)
    reach = pb.MpReachNLRIAttribute(family=_MEMBERSHIP, next_hops=["0.0.0.0"], nlris=[nlri])
    attributes = [
        wrapping.wrap("OriginAttribute", pb.OriginAttribute(origin=0)),
        wrapping.wrap("MpReachNLRIAttribute", reach),
    ]
    return pb.Path(nlri=nlri, pattrs=attributes, family=_MEMBERSHIP, is_withdraw=withdraw)


def decode(path: pb.Path, wrapping: Wrapping) -> Route | Withdrawal | None:
    """Return a path's route or withdrawal; None for families and types that are of no use here."""
    if path.family != EVPN:
        return None
    try:
        kind, data = wrapping.unwrap(path.nlri, _ROUTES)
        if not kind:
            return None
        nlri = _ROUTES[kind].FromString(data)
        if path.is_withdraw:
            return Withdrawal(_key(nlri, wrapping))
        return _route(nlri, _Attributes(path.pattrs, wrapping), wrapping)
    except (DecodeError, ValueError, Invalid) as error:
        raise MalformedMessage("route", 0, str(error)) from None


def withdrawal_of(path: pb.Path, wrapping: Wrapping) -> Withdrawal | None:
    """Treat a malformed route as a withdrawal (RFC 7606, 2): it replaces the route announced before."""
    try:
        withdrawal = decode(pb.Path(nlri=path.nlri, family=path.family, is_withdraw=True), wrapping)
    except MalformedMessage:
        return None
    return withdrawal if isinstance(withdrawal, Withdrawal) else None


class Provenance(msgspec.Struct, frozen=True):
    """The attributes by which BGP detects loops. `defect`: why the route is malformed, if it is."""

    as_path: tuple[int, ...] = ()
    originator: str = ""
    defect: str = ""


def decode_received(path: pb.Path, wrapping: Wrapping) -> tuple[Route, Provenance] | None:
    """Return a path's route, or only the identity of a malformed one; None if it has no known type."""
    try:
        route = decode(path, wrapping)
    except MalformedMessage as error:
        if (withdrawal := withdrawal_of(path, wrapping)) is None:
            return None
        kind, rd, tag, mac, ip = withdrawal.key
        fields: dict[str, Any] = {"rd": rd, "tag": tag, "vni": 0, "vtep": "", "targets": frozenset()}
        routes: dict[int, Route] = {
            MAC_ROUTE: MacRoute(**fields, mac=mac, ip=ip),
            FLOOD_ROUTE: msgspec.structs.replace(FloodRoute(**fields), vtep=ip),
            PREFIX_ROUTE: PrefixRoute(**fields, mac="", prefix=ip),
        }
        return routes[kind], Provenance(defect=error.reason)
    as_path, originator = list[int](), ""
    for name, data in _unwrapped(path.pattrs, _PROVENANCE, wrapping):
        match _PROVENANCE[name].FromString(data):
            case pb.AsPathAttribute(segments=segments):
                as_path += (number for segment in segments for number in segment.numbers)
            case pb.OriginatorIdAttribute(id=id):
                originator = id
    return (route, Provenance(tuple(as_path), originator)) if isinstance(route, Route) else None


class _Communities(msgspec.Struct, frozen=True):
    """The content of extended communities. Without a tunnel type the route means VXLAN, as routers do."""

    targets: Targets = frozenset()
    encapsulation: int = ENCAPSULATIONS[Transport.VXLAN]
    sequence: int = 0
    is_sticky: bool = False
    router_mac: str = ""


class _Attributes:
    """The decoded attributes of a path."""

    def __init__(self, attributes: Iterable[bytes], wrapping: Wrapping) -> None:
        self.vtep = ""
        self.record = b""
        self.tunnel_label = 0
        self.communities = _Communities()
        for kind, data in _unwrapped(attributes, _ATTRIBUTES, wrapping):
            if kind == "ExtendedCommunitiesAttribute":
                self.communities = _decode_communities(data, wrapping)
                continue
            match _ATTRIBUTES[kind].FromString(data):
                case pb.MpReachNLRIAttribute(next_hops=hops) if hops:
                    self.vtep = _address(hops[0])
                case pb.NextHopAttribute(next_hop=hop):
                    self.vtep = self.vtep or _address(hop)
                case pb.PmsiTunnelAttribute(label=label):
                    self.tunnel_label = label
                case pb.UnknownAttribute(type=number, value=value) if number == _RECORD:
                    self.record = value
        if not self.vtep:
            raise ValueError("it has no next hop")


@memo(_REMEMBERED)
def _decode_communities(data: bytes, wrapping: Wrapping) -> _Communities:
    """Decode extended communities; cached, because most routes of a network have the same."""
    values: dict[str, Any] = {}
    targets: set[str] = set()
    communities = pb.ExtendedCommunitiesAttribute.FromString(data).communities
    for kind, community in _unwrapped(communities, _COMMUNITIES, wrapping):
        match _COMMUNITIES[kind].FromString(community):
            case pb.MacMobilityExtended(is_sticky=is_sticky, sequence_num=sequence):
                values |= {"is_sticky": is_sticky, "sequence": sequence}
            case pb.RouterMacExtended(mac=mac):
                values["router_mac"] = checks.mac(mac)
            case pb.EncapExtended(tunnel_type=number):
                values["encapsulation"] = number
            case pb.ASSpecificExtended(sub_type=sub_type, asn=asn, local_admin=number):
                if sub_type == _ROUTE_TARGET:
                    targets.add(f"{asn}:{number}")
            case pb.IPv4AddressSpecificExtended(sub_type=sub_type, address=address, local_admin=number):
                if sub_type == _ROUTE_TARGET:
                    targets.add(f"{address}:{number}")
    return _Communities(targets=frozenset(targets), **values)


def _unwrapped(
    items: Iterable[bytes], kinds: Mapping[str, object], wrapping: Wrapping
) -> Iterator[tuple[str, bytes]]:
    return (found for item in items if (found := wrapping.unwrap(item, kinds))[0])


def _key(nlri: _Nlri, wrapping: Wrapping) -> Key:
    rd = _decode_distinguisher(nlri.rd, wrapping)
    if isinstance(nlri, pb.EVPNMACIPAdvertisementRoute):
        return MAC_ROUTE, rd, nlri.ethernet_tag, checks.mac(nlri.mac_address), _address(nlri.ip_address)
    if isinstance(nlri, pb.EVPNIPPrefixRoute):
        prefix = str(checks.prefix(f"{nlri.ip_prefix}/{nlri.ip_prefix_len}"))
        return PREFIX_ROUTE, rd, nlri.ethernet_tag, "", prefix
    return FLOOD_ROUTE, rd, nlri.ethernet_tag, "", _address(nlri.ip_address)


def _route(nlri: _Nlri, attributes: _Attributes, wrapping: Wrapping) -> Route:
    _, rd, tag, mac, ip = _key(nlri, wrapping)
    if isinstance(nlri, pb.EVPNInclusiveMulticastEthernetTagRoute):
        return FloodRoute(
            rd=rd,
            tag=tag,
            vni=attributes.tunnel_label,
            vtep=ip or attributes.vtep,
            next_hop="" if ip in ("", attributes.vtep) else attributes.vtep,
            targets=attributes.communities.targets,
            encapsulation=attributes.communities.encapsulation,
        )
    if isinstance(nlri, pb.EVPNIPPrefixRoute):
        return PrefixRoute(
            rd=rd,
            prefix=ip,
            tag=tag,
            vni=nlri.label,
            vtep=attributes.vtep,
            mac=attributes.communities.router_mac,
            targets=attributes.communities.targets,
            encapsulation=attributes.communities.encapsulation,
        )
    if not nlri.labels:
        raise ValueError("it has no VNI")
    return MacRoute(
        rd=rd,
        mac=mac,
        ip=ip,
        tag=tag,
        vni=nlri.labels[0],
        vtep=attributes.vtep,
        targets=attributes.communities.targets,
        encapsulation=attributes.communities.encapsulation,
        sequence=attributes.communities.sequence,
        is_sticky=attributes.communities.is_sticky,
        record=attributes.record,
        router_vni=nlri.labels[1] if len(nlri.labels) > 1 else 0,
        router_mac=attributes.communities.router_mac,
    )


@memo(_REMEMBERED)
def _address(text: str) -> str:
    """Return the address in canonical form; "" if there is none. Refuses unspecified and multicast ones."""
    if text in ("", "<nil>"):
        return ""
    address = checks.ip(text)
    if address.is_unspecified or address.is_multicast:
        raise ValueError(f"{address} is not a unicast address")
    return str(address)


def _encode_distinguisher(rd: str, wrapping: Wrapping) -> bytes:
    admin, _, assigned = rd.rpartition(":")
    if "." in admin:
        by_address = pb.RouteDistinguisherIPAddress(admin=admin, assigned=int(assigned))
        return wrapping.wrap("RouteDistinguisherIPAddress", by_address)
    kind = "TwoOctet" if int(admin) <= _MAX_TWO_OCTETS else "FourOctet"
    by_asn = pb.RouteDistinguisherASN(admin=int(admin), assigned=int(assigned))
    return wrapping.wrap(f"RouteDistinguisher{kind}ASN", by_asn)


@memo(_REMEMBERED)
def _decode_distinguisher(data: bytes, wrapping: Wrapping) -> str:
    kind, value = wrapping.unwrap(data, _DISTINGUISHERS)
    if not kind:
        raise ValueError("its distinguisher is of no known kind")
    found = _DISTINGUISHERS[kind].FromString(value)
    return f"{found.admin}:{found.assigned}"


def _target(target: str) -> tuple[str, Message]:
    """Return a route target as an extended community, and the community's kind."""
    admin, _, number = target.rpartition(":")
    if "." in admin:
        return "IPv4AddressSpecificExtended", pb.IPv4AddressSpecificExtended(
            is_transitive=True, sub_type=_ROUTE_TARGET, address=admin, local_admin=int(number)
        )
    kind = "TwoOctet" if int(admin) <= _MAX_TWO_OCTETS else "FourOctet"
    return f"{kind}AsSpecificExtended", pb.ASSpecificExtended(
        is_transitive=True, sub_type=_ROUTE_TARGET, asn=int(admin), local_admin=int(number)
    )
