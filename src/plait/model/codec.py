"""Versioned JSON of entities.

A field that this version does not know is kept and written back as it came; a `schema` newer than ours means
that known fields changed their meaning, and is refused with a clear error. Nothing is dropped silently.

A port's record has its further aliases in a field of their own, and `MORE_ALIASES` in their place. So
version 0.5.0 derives the same keys from it as this one (`dns_names.indexed_names`).
"""

from functools import cache
from typing import TypeVar

import msgspec

from plait.migrations.engine_texts import unquoted_journal
from plait.model.checks import Invalid
from plait.model.entities import INDEXED_ALIASES, MORE_ALIASES, Entity, Port

SCHEMA = 6
"""The newest schema that this version understands. A record names the oldest that is enough for it."""

E = TypeVar("E", bound=Entity)

_encoder = msgspec.json.Encoder()
_FURTHER = "more_aliases"
_MIGRATIONS = {"journal of problems": unquoted_journal}
"""By `Entity.kind`, the pure functions that give a decoded record today's format."""


class SchemaTooNew(Invalid):
    """The record was written by a newer Plait in a schema that this version can't read."""


@cache
def _decoder(kind: type[E]) -> msgspec.json.Decoder[E]:
    return msgspec.json.Decoder(kind)


def encode(entity: Entity) -> bytes:
    """Return one JSON object with `schema` first and unknown fields last; defaults are left out."""
    if isinstance(entity, Port) and len(entity.aliases) > INDEXED_ALIASES:
        entity = _split_aliases(entity)
    extra = entity.extra
    body = _encoder.encode(msgspec.structs.replace(entity, extra=()) if extra else entity)
    parts = [b'{"schema":%d' % entity.needs_schema]
    if body != b"{}":
        parts.append(body[1:-1])
    for name, raw in extra:
        parts.append(b"%s:%s" % (_encoder.encode(name), raw.encode()))
    return b",".join(parts) + b"}"


def decode(kind: type[E], data: bytes) -> E:
    """Raises `SchemaTooNew`, or `Invalid` with the field that is wrong."""
    try:
        entity: E = _decoder(kind).decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        return _decode_newer(kind, data, error)
    if entity.schema > SCHEMA or entity.extra:
        return _decode_newer(kind, data, Invalid("'extra' is not a stored field"))
    return _plain(entity)


def _decode_newer(kind: type[E], data: bytes, why: Exception) -> E:
    """Decode slowly: keep fields of a newer version apart, or raise Invalid with the reason."""
    try:
        fields = msgspec.json.decode(data, type=dict[str, msgspec.Raw])
        schema = msgspec.json.decode(fields.get("schema", b"1"), type=int)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        raise Invalid(f"{kind.kind} is not a valid Plait record: {why}") from None
    if schema > SCHEMA:
        problem = f"{kind.kind} has schema {schema}, this version of Plait knows up to {SCHEMA}"
        raise SchemaTooNew(problem, "upgrade this host")
    known = {field.encode_name for field in msgspec.structs.fields(kind)} - {"extra"}
    unknown = tuple((name, bytes(raw).decode()) for name, raw in fields.items() if name not in known)
    if not unknown:
        raise Invalid(f"{kind.kind}: {why}") from None
    try:
        known_part = {name: raw for name, raw in fields.items() if name in known}
        if kind is Port and _FURTHER in fields:
            known_part["aliases"] = _joined_aliases(fields)
            unknown = tuple(field for field in unknown if field[0] != _FURTHER)
        entity: E = _decoder(kind).decode(_encoder.encode(known_part))
    except msgspec.DecodeError as error:
        raise Invalid(f"{kind.kind}: {error}") from None
    return msgspec.structs.replace(_plain(entity), extra=unknown)


def _split_aliases(port: Port) -> Port:
    further = _FURTHER, _encoder.encode(port.aliases[INDEXED_ALIASES:]).decode()
    aliases = *port.aliases[:INDEXED_ALIASES], MORE_ALIASES
    return msgspec.structs.replace(port, aliases=aliases, extra=(*port.extra, further))


def _joined_aliases(fields: dict[str, msgspec.Raw]) -> msgspec.Raw:
    """If version 0.5.0 has replaced the aliases, it has kept the further ones, which no longer count."""
    aliases, further = (
        msgspec.json.decode(fields.get(name, b"[]"), type=list[str]) for name in ("aliases", _FURTHER)
    )
    if aliases[INDEXED_ALIASES:] == [MORE_ALIASES]:
        aliases[INDEXED_ALIASES:] = further
    return msgspec.Raw(_encoder.encode(aliases))


def _plain(entity: E) -> E:
    """Return an entity in today's format, without the schema of its record, which follows from its fields."""
    if entity.kind in _MIGRATIONS:
        entity = _MIGRATIONS[entity.kind](entity)
    return entity if entity.schema == 1 else msgspec.structs.replace(entity, schema=1)
