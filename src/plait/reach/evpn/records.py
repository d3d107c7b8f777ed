"""An endpoint's record as an attribute of its routes, which has to fit into one BGP message. Pure.

Many names are compressed into a field of their own. Version 0.5.0 ignores that field, so the record also has
the shortest names as they are.
"""

import base64
import zlib
from bisect import bisect_left
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from plait.model import codec
from plait.model.checks import Invalid
from plait.model.entities import Endpoint

_ROOM_BYTES = 3700
"""For the record and the route targets. A BGP message has 4,096 bytes for everything (RFC 4271, 4)."""
_TARGET_BYTES = 8
_PLAIN_NAMES = 17
"""As many as a container has in version 0.5.0."""
_PACKED, _MAX_UNPACKED_BYTES = "packed_names", 1 << 18
_DISPENSABLE: dict[str, Any] = {"multicast": (), "learned": (), "claimed": (), "macs": (), "backends": ""}
"""The fields left out of a record that is too large. Addresses at the port's own MAC stay reachable."""


class Attribute(NamedTuple):
    """`value` is empty if no record fits. `lacks`: the fields that it lacks, besides the `lost_names`."""

    value: bytes
    lacks: tuple[str, ...] = ()
    lost_names: tuple[str, ...] = ()


def encode_record(endpoint: Endpoint, targets: int) -> Attribute:
    """Encode as much of a record as fits beside this many route targets. The longest names go first."""
    room_bytes = _ROOM_BYTES - _TARGET_BYTES * targets
    if len(whole := codec.encode(endpoint)) <= room_bytes:
        return Attribute(whole)
    ranked = (*endpoint.names[:1], *sorted(endpoint.names[1:], key=len))
    lacks: tuple[str, ...] = ()

    def is_too_large(count: int) -> bool:
        return len(_with_names(endpoint, ranked[:count])) > room_bytes

    if is_too_large(1):
        lacks = tuple(field for field in _DISPENSABLE if getattr(endpoint, field))
        endpoint = replace(endpoint, **_DISPENSABLE)
    if is_too_large(1):
        return Attribute(b"", (*lacks, "groups"), ranked)
    kept = bisect_left(range(1, len(ranked) + 1), True, key=is_too_large)
    return Attribute(_with_names(endpoint, ranked[:kept]), lacks, ranked[kept:])


def _with_names(endpoint: Endpoint, ranked: tuple[str, ...]) -> bytes:
    def in_order(names: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(filter(set(names).__contains__, endpoint.names))

    record = replace(endpoint, names=in_order(ranked[:_PLAIN_NAMES]))
    if len(ranked) > _PLAIN_NAMES:
        packed = base64.b85encode(zlib.compress(" ".join(in_order(ranked)).encode(), 9))
        record = replace(record, extra=(*record.extra, (_PACKED, f'"{packed.decode()}"')))
    return codec.encode(record)


def decode_record(value: bytes) -> Endpoint:
    """Raises Invalid."""
    record = codec.decode(Endpoint, value)
    extra = dict(record.extra)
    if (packed := extra.pop(_PACKED, None)) is None:
        return record
    stream = zlib.decompressobj()
    try:
        compressed = base64.b85decode(msgspec.json.decode(packed, type=str))
        names = stream.decompress(compressed, _MAX_UNPACKED_BYTES).decode().split()
    except (ValueError, zlib.error, msgspec.DecodeError) as error:
        raise Invalid(f"its names can't be read ({error})") from None
    if not stream.eof:
        raise Invalid("its names are too long or incomplete")
    return replace(record, names=tuple(names), extra=tuple(extra.items()))
