"""Declarations of the fields that files can have."""

import dataclasses
from collections.abc import Callable, Mapping
from functools import cache
from types import NoneType, UnionType
from typing import Any, NamedTuple, get_args, get_origin

REQUIRED: Any = dataclasses.MISSING


class Field(NamedTuple):
    """A field of a class. `type` is that of the value, or of each value if it `is_list`; see `option`."""

    attribute: str
    type: type
    is_list: bool
    default: Any
    help: str
    parse: Callable[[str], Any] | None
    refers_to: str
    is_chosen: bool
    is_pruned: bool
    follows: tuple[str, ...]
    is_joined: bool


def option(
    default: Any,
    help: str,
    parse: Callable[[str], Any] | None = None,
    *,
    refers_to: str = "",
    is_chosen: bool = False,
    is_pruned: bool = True,
    follows: tuple[str, ...] = (),
    is_joined: bool = False,
) -> Any:
    """Declare a field, named like the option of the commands.

    `parse` returns the canonical value of a text, or raises Invalid. `refers_to`: the kind of object that the
    value names. `is_chosen`: Plait chooses a value that is left out. `is_pruned`: pruning resets a value that
    is left out, unless it was chosen. `follows`: such a value is not kept if one of these fields changes.
    `is_joined`: files may have a list, which is joined by commas until `Object.identified` takes it apart.
    """
    declared = {
        "help": help,
        "parse": parse,
        "refers_to": refers_to,
        "is_chosen": is_chosen,
        "is_pruned": is_pruned and not is_chosen,
        "follows": follows,
        "is_joined": is_joined,
    }
    return dataclasses.field(default=default, metadata=declared)


@cache
def _declared(of: Any) -> Mapping[str, Field]:
    found = {}
    for each in dataclasses.fields(of):
        if not each.metadata:
            continue
        hint: Any = each.type
        if isinstance(hint, UnionType):
            (hint,) = set(get_args(hint)) - {NoneType}
        is_list = get_origin(hint) is tuple
        value = get_args(hint)[0] if is_list else hint
        name = each.name.removesuffix("_").replace("_", "-")
        found[name] = Field(each.name, value, is_list, each.default, **each.metadata)
    return found


def fields_of(of: type) -> Mapping[str, Field]:
    """Return the fields of a class that `option` declares, by their names in files."""
    return _declared(of)


def stated(thing: object) -> dict[str, Any]:
    """Return the fields that differ from their defaults, as JSON has them."""
    return {
        name: plain(value)
        for name, field in fields_of(type(thing)).items()
        if (value := getattr(thing, field.attribute)) != field.default
    }


def plain(value: object) -> Any:
    """Return the value of a field as JSON has it."""
    if isinstance(value, tuple):
        return [plain(each) for each in value]
    if isinstance(value, str):
        return str(value)
    return stated(value) if dataclasses.is_dataclass(value) else value
