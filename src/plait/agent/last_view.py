"""The state cache (the last view): the records that are saved to disk, and their encoding.

It has intent and reach, the identity of their store, this host's numbers, and the records learned from its
endpoints. It lacks the state of the switch, which is always read again.
"""

from collections.abc import Iterable, Iterator, Mapping

import msgspec
import structlog

from plait.model import codec
from plait.model.checks import Invalid
from plait.model.entities import Entity, Network, Port
from plait.model.view.kinds import view_kinds
from plait.model.view.records import (
    Change,
    ViewRecord,
)
from plait.model.view.view import View
from plait.store import keys
from plait.store.identity import Known

log = structlog.get_logger("plait.lastview")

_KINDS = {kind.cached_as: type for type, kind in view_kinds().items() if kind.cached_as}
_KNOWN_STORE = "known-store/"


def to_disk(changes: Iterable[Change]) -> Iterator[tuple[str, bytes | None]]:
    """The records of those changes that are kept."""
    for change in changes:
        if prefix := view_kinds()[change.type].cached_as:
            yield f"{prefix}/{change.id}", None if change.value is None else _encode(change.value)


def from_disk(records: Mapping[str, bytes]) -> Iterator[Change]:
    """Yield the changes that restore a view. Unreadable records are logged and left out."""
    for key, value in records.items():
        if key == _KNOWN_STORE:
            continue
        prefix, _, id = key.partition("/")
        try:
            if prefix not in _KINDS:
                raise Invalid(f"unknown record {prefix!r}")
            yield Change(_KINDS[prefix], id, _decode(_KINDS[prefix], value))
        except (Invalid, msgspec.DecodeError) as error:
            log.warning("record of the last view is unreadable and left out", record=key, reason=str(error))


def is_own(key: str) -> bool:
    """Whether only this host has the record, so that it can't be read from the store again."""
    type = _KINDS.get(key.partition("/")[0])
    return key == _KNOWN_STORE or (type is not None and view_kinds()[type].is_own)


def known_to_disk(known: Known | None) -> Iterator[tuple[str, bytes | None]]:
    """The record of the store that the view comes from."""
    if known is not None:
        yield _KNOWN_STORE, msgspec.json.encode(known)


def known_from_disk(records: Mapping[str, bytes]) -> Known | None:
    """The store that the view came from; None if an older version saved it, or nothing was saved."""
    value = records.get(_KNOWN_STORE)
    try:
        return None if value is None else msgspec.json.decode(value, type=Known)
    except msgspec.DecodeError as error:
        log.warning("the store of the last view is unreadable", reason=str(error))
        return None


def records_of(view: View) -> list[str]:
    """Keys of the records that the view came from: those of its networks, and of this host's ports."""
    networks = [keys.network(network.id) for network in view.all(Network)]
    return networks + [keys.port(port.network, port.id) for port in view.all(Port)]


def _encode(record: ViewRecord) -> bytes:
    return codec.encode(record) if isinstance(record, Entity) else msgspec.json.encode(record)


def _decode(kind: type[ViewRecord], data: bytes) -> ViewRecord:
    if issubclass(kind, Entity):
        return codec.decode(kind, data)
    return msgspec.json.decode(data, type=kind)
