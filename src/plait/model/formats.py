"""The numbers of the formats that Plait writes, and JSON files that have one. `codec.py` has store records.

Rule 1: a reader ignores unknown fields, so a new field needs no new number if the last release may miss it.
Rule 2: a reader looks at the number first, and answers a higher one with "upgrade".
Rule 3: a file without a number has format 1. So has a list, because only an object can have a number.
"""

from contextlib import suppress
from typing import Any, TypeVar

import msgspec
from msgspec import inspect

from plait.model.checks import Invalid

T = TypeVar("T")

_UNREADABLE = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


class NewerFormat(Invalid):
    """A later version of Plait has written a file or a token."""


def check(name: object, found: int, *, known: int = 1) -> None:
    """Raise NewerFormat if the file `name` has a format above the `known` one."""
    if found > known:
        raise NewerFormat(f"{name} has format {found}, and this Plait reads up to {known}", "upgrade Plait")


def check_json(name: object, data: bytes, *, field: str = "format", known: int = 1) -> None:
    """As `check`, for the number in a `field` of a JSON object. Anything else has format 1."""
    with suppress(*_UNREADABLE):
        fields = msgspec.json.decode(data, type=dict[str, msgspec.Raw])
        check(name, msgspec.json.decode(fields.get(field, b"1"), type=int), known=known)


def encode(value: msgspec.Struct, *, number: int = 1) -> bytes:
    """Return the JSON of a file, with its number first."""
    return msgspec.json.encode({"format": number} | msgspec.to_builtins(value))


def decode(kind: type[T], data: bytes, name: object, *, known: int = 1) -> T:
    """Return the content of the JSON file `name`. Raises NewerFormat, or msgspec.DecodeError if damaged."""
    check_json(name, data, known=known)
    try:
        with suppress(msgspec.ValidationError):
            return msgspec.json.decode(data, type=kind)
        # Entities refuse unknown fields, because `codec.py` keeps these for the store.
        known_part = _known_part(msgspec.json.decode(data), inspect.type_info(kind))
        return msgspec.json.decode(msgspec.json.encode(known_part), type=kind)
    except (UnicodeDecodeError, RecursionError) as error:
        raise msgspec.DecodeError(str(error)) from None


def _known_part(value: Any, kind: inspect.Type) -> Any:
    """Return a JSON value without the fields that its type lacks."""
    match kind, value:
        case inspect.StructType(fields=fields), dict():
            types = {field.encode_name: field.type for field in fields}
            return {name: _known_part(each, types[name]) for name, each in value.items() if name in types}
        case inspect.DictType(value_type=of_values), dict():
            return {name: _known_part(each, of_values) for name, each in value.items()}
        case inspect.CollectionType(item_type=of_items), list():
            return [_known_part(each, of_items) for each in value]
        case inspect.UnionType(types=(only, inspect.NoneType())), _:
            return _known_part(value, only)
    return value
