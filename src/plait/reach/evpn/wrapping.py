"""How GoBGP wraps fields of several kinds: version 3 in `google.protobuf.Any`, version 4 in a `oneof`.

A kind is called by its message's name in version 3. Names and numbers: osrg/gobgp, api/nlri.proto,
attribute.proto, extcom.proto and common.proto of both versions.
"""

from collections.abc import Hashable, Mapping
from typing import Protocol

from google.protobuf.message import Message

from plait.reach.evpn.gobgp_pb import gobgp_pb2 as pb

_URL = "type.googleapis.com/apipb."

_ONEOFS: Mapping[str, type[Message]] = {
    kind: oneof
    for oneof in (pb.NLRIOneof, pb.AttributeOneof, pb.ExtendedCommunityOneof, pb.RouteDistinguisherOneof)
    for kind in oneof.DESCRIPTOR.fields_by_name
}
"""The message of version 4 that has each kind among its fields."""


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
        wrapped: bytes = pb.Any(type_url=_URL + kind, value=message.SerializeToString()).SerializeToString()
        return wrapped

    wrap_wanted = wrap

    def unwrap(self, data: bytes, kinds: Mapping[str, object]) -> tuple[str, bytes]:
        found = pb.Any.FromString(data)
        kind = found.type_url.removeprefix(_URL)
        return (kind if kind in kinds else ""), found.value


class InOneof:
    """Version 4."""

    def wrap(self, kind: str, message: Message) -> bytes:
        return _in_oneof(_ONEOFS[kind], kind, message)

    def wrap_wanted(self, kind: str, message: Message) -> bytes:
        return _in_oneof(pb.RouteTargetOneof, kind, message)

    def unwrap(self, data: bytes, kinds: Mapping[str, object]) -> tuple[str, bytes]:
        found = _ONEOFS[next(iter(kinds))].FromString(data)
        kind = found.WhichOneof("kind")
        return (kind, getattr(found, kind)) if kind in kinds else ("", b"")


def _in_oneof(oneof: type[Message], kind: str, message: Message) -> bytes:
    wrapped: bytes = oneof(**{kind: message.SerializeToString()}).SerializeToString()
    return wrapped
