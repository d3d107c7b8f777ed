"""How GoBGP wraps fields of several kinds: version 3 in `google.protobuf.Any`, version 4 in a `oneof`.

A kind is called by its message's name in version 3. Names and numbers: osrg/gobgp, api/nlri.proto,
attribute.proto, extcom.proto and common.proto of both versions.
"""

from collections.abc import Hashable, Mapping
from typing import Protocol

from google.protobuf.message import Message

from plait.reach.evpn.gobgp_pb.gobgp_pb2 import Any

_URL = "type.googleapis.com/apipb."

_NUMBERS: Mapping[str, int] = {
    # message NLRI
    "EVPNMACIPAdvertisementRoute": 6,
    "EVPNInclusiveMulticastEthernetTagRoute": 7,
    "EVPNIPPrefixRoute": 9,
    "RouteTargetMembershipNLRI": 12,
    # message Attribute
    "UnknownAttribute": 1,
    "OriginAttribute": 2,
    "NextHopAttribute": 4,
    "MpReachNLRIAttribute": 12,
    "ExtendedCommunitiesAttribute": 14,
    "PmsiTunnelAttribute": 17,
    # message ExtendedCommunity
    "TwoOctetAsSpecificExtended": 2,
    "IPv4AddressSpecificExtended": 3,
    "FourOctetAsSpecificExtended": 4,
    "EncapExtended": 8,
    "MacMobilityExtended": 13,
    "RouterMacExtended": 14,
    # message RouteDistinguisher
    "RouteDistinguisherTwoOctetASN": 1,
    "RouteDistinguisherIPAddress": 2,
    "RouteDistinguisherFourOctetASN": 3,
}
"""The fields of version 4's `oneof`s."""

_WANTED_NUMBERS: Mapping[str, int] = {
    "TwoOctetAsSpecificExtended": 1,
    "IPv4AddressSpecificExtended": 2,
    "FourOctetAsSpecificExtended": 3,
}
"""The fields of message RouteTarget, which is a community only in membership routes (RFC 4684)."""

_LENGTH_DELIMITED = 2
"""The wire type of an embedded message (protobuf.dev, "Encoding")."""


class Wrapping(Hashable, Protocol):
    """Wraps and unwraps; `unwrap` raises ValueError or DecodeError, and "" is a kind that is not known here.

    `wrap_wanted` is for the route target of a membership route.
    """

    def wrap(self, kind: str, message: Message) -> bytes: ...

    def wrap_wanted(self, kind: str, message: Message) -> bytes: ...

    def unwrap(self, data: bytes, kinds: Mapping[str, object]) -> tuple[str, bytes]: ...


class InAny:
    """Version 3."""

    def wrap(self, kind: str, message: Message) -> bytes:
        wrapped: bytes = Any(type_url=_URL + kind, value=message.SerializeToString()).SerializeToString()
        return wrapped

    wrap_wanted = wrap

    def unwrap(self, data: bytes, kinds: Mapping[str, object]) -> tuple[str, bytes]:
        found = Any.FromString(data)
        kind = found.type_url.removeprefix(_URL)
        return (kind if kind in kinds else ""), found.value


class InOneof:
    """Version 4."""

    def wrap(self, kind: str, message: Message) -> bytes:
        return _field(_NUMBERS[kind], message)

    def wrap_wanted(self, kind: str, message: Message) -> bytes:
        return _field(_WANTED_NUMBERS[kind], message)

    def unwrap(self, data: bytes, kinds: Mapping[str, object]) -> tuple[str, bytes]:
        tag, start = _read_varint(data, 0)
        size, start = _read_varint(data, start)
        if tag & 7 != _LENGTH_DELIMITED or start + size != len(data):
            raise ValueError("it is not one message")
        return next((kind for kind in kinds if _NUMBERS[kind] == tag >> 3), ""), data[start:]


def _field(number: int, message: Message) -> bytes:
    data: bytes = message.SerializeToString()
    return _varint(number << 3 | _LENGTH_DELIMITED) + _varint(len(data)) + data


def _varint(number: int) -> bytes:
    out = bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes((*out, number))


def _read_varint(data: bytes, start: int) -> tuple[int, int]:
    """Return the number, and the offset at which it ends."""
    number = 0
    for index, byte in enumerate(data[start : start + 10]):
        number |= (byte & 0x7F) << 7 * index
        if byte <= 0x7F:
            return number, start + index + 1
    raise ValueError("a number does not end")
