"""The declaration of a field, the conversions that follow from it, and the fields that tables share.

A value has three forms. A user writes *text*. A table's instance holds *canonical* text, numbers and truth
values, so that two spellings of one value are equal. An entity, and a setting of `Intent`, hold the *stored*
form. A field's `Notation` converts between them; most fields need none.
"""

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from functools import cache
from operator import attrgetter
from types import NoneType, UnionType
from typing import Any, Literal, NamedTuple, Self, TypedDict, TypeVar, cast, get_args, get_origin

import msgspec

from plait.model import checks, spelling
from plait.model.networks.qos import Qos, TrafficDirection

R = TypeVar("R", bound=Mapping[str, Any])

REQUIRED: Any = dataclasses.MISSING
BY_EMPTY_VALUE = ("", "")
"""As `Flag.clear`: the flag itself removes the setting when its value is ''."""


class Notation(NamedTuple):
    """`read` turns a text into the stored form, or raises Invalid. `write` is its inverse."""

    read: Callable[[Any], Any]
    write: Callable[[Any], Any]

    def __call__(self, text: str) -> Any:
        """Return the canonical form of a text. Raises Invalid."""
        return self.write(self.read(text))


class Flag(NamedTuple):
    """The option for a field in `create` and `set`. The field's type decides about its values."""

    spelling: str
    """Like "--mtu BYTES" or "--enabled/--disabled"."""
    help: str | None = None
    """The help in both commands. Without it, only a command with its own help has the option."""
    create: str | None = None
    set: str | None = None
    clear: tuple[str, str] | None = None
    """The flag that removes the setting, and its help: in `set`, unless only `create` has this option."""
    conflict: str = ""
    """The error if both flags are given, where it is not the usual one."""
    completes: str = ""
    """The kind of objects whose names a shell completes, if the field refers to none."""
    is_required: bool = False
    shows_default: bool = False
    """Whether the help of `create` ends with the field's default."""
    is_time: bool = False
    """Whether the value is a time, which a request may give as a number of seconds."""
    is_unread: bool = False
    """Whether the operation gets the text, because its meaning depends on other fields."""
    takes_commas: bool = False
    """Whether one value of a repeatable option may be several, as in A,B."""


class Field(NamedTuple):
    """A field of a table. `type` is that of the value, or of each value if it `is_list`.

    `parse` returns the canonical value of a text, or raises Invalid. `stored`: the entity's attribute, if it
    has another name or a dotted path; None if it has none. `setting`: the keyword of `Intent`, if it is
    not that name. `refers_to`: the kind of object that the value names; the entity has its id.

    For manifests only: `is_chosen`: Plait chooses a value that is left out. `is_pruned`: pruning resets a
    value that is left out, unless it was chosen. `follows`: such a value is not kept if one of these fields
    changes. `is_joined`: files may have a list, which is joined by commas until `ManifestObject.identified`
    takes it apart. `colon`: the meaning of a colon between two port numbers.
    """

    default: Any
    help: str
    parse: Callable[[str], Any] | None
    flags: Sequence[Flag]
    attribute: str = ""
    type: type = str
    is_list: bool = False
    notation: Notation | None = None
    stored: str | None = ""
    setting: str = ""
    refers_to: str = ""
    is_chosen: bool = False
    is_pruned: bool = True
    follows: tuple[str, ...] = ()
    is_joined: bool = False
    colon: Literal["range", "mapping"] | None = None

    def read(self, value: Any) -> Any:
        """Return the stored form of a value. Raises Invalid."""
        return value if self.notation is None else self.map(self.notation.read, value)

    def of(self, entity: object) -> Any:
        """Return the canonical form of an entity's value."""
        value = attrgetter(self.stored or "")(entity)
        return value if self.notation is None else self.map(self.notation.write, value)

    def map(self, convert: Callable[[Any], Any], value: Any) -> Any:
        """Convert a value of the field, or each of its items."""
        if value is None:
            return None
        return tuple(map(convert, value)) if self.is_list else convert(value)


def option(default: Any, help: str, *about: Callable[[str], Any] | Notation | Flag, **properties: Any) -> Any:
    """Declare a field by its default and its help in manifests, and `about` it a parser and its flags.

    `properties` are those of `Field`. A `Notation` as the parser is also the `notation`.
    """
    parse: Any = next((each for each in about if not isinstance(each, Flag)), None)
    if isinstance(parse, Notation):
        properties["notation"] = parse
    field = Field(default, help, parse, [each for each in about if isinstance(each, Flag)], **properties)
    return dataclasses.field(default=default, metadata={Field: field})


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
        field: Field = each.metadata[Field]
        stored = each.name if field.stored == "" else field.stored
        found[each.name.removesuffix("_").replace("_", "-")] = field._replace(
            attribute=each.name,
            type=get_args(hint)[0] if is_list else hint,
            is_list=is_list,
            stored=stored,
            setting=field.setting or (stored or each.name).rpartition(".")[2],
            is_pruned=field.is_pruned and not field.is_chosen,
        )
    return found


def fields_of(of: type) -> Mapping[str, Field]:
    """Return the fields of a class that `option` declares, by their names in files."""
    return _declared(of)


def settings_of(thing: object, *, but: Sequence[str] = ()) -> dict[str, Any]:
    """Return an instance's stored fields, except `but`, as keywords of `Intent`. Raises Invalid."""
    return {
        field.setting: field.read(getattr(thing, field.attribute))
        for field in fields_of(type(thing)).values()
        if field.stored is not None and field.attribute not in but
    }


def row_of(row: type[R], table: type, entity: object) -> R:
    """Return a row with an entity's plain values. The caller replaces the others, which are None here.

    A field of the row is plain if the table has it and it refers to nothing, or if only the entity has it.
    """
    kinds: tuple[Any, ...] = (row, table, type(entity))
    return cast(R, {name: get(entity) for name, get in _getters(*kinds)})


@cache
def _getters(row: Any, table: Any, kind: Any) -> list[tuple[str, Callable[[Any], Any]]]:
    fields = {field.attribute.removesuffix("_"): field for field in fields_of(table).values()}

    def getter(name: str) -> Callable[[Any], Any]:
        field = fields.get(name)
        if field is None and name in kind.__struct_fields__:
            return attrgetter(name)
        if field is None or field.stored is None or field.refers_to:
            return lambda entity: None
        get = attrgetter(field.stored or "") if field.notation is None else field.of
        if field.is_list:
            return lambda entity: list(get(entity))
        if issubclass(field.type, StrEnum) or field.default == "":
            return lambda entity: str(get(entity) or "") or None
        return get

    return [(name, getter(name)) for name in row.__annotations__]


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


# -- values and fields that several objects have

EXTERNAL = "External network: NAME or PROJECT/NAME."
TRUTHS = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}


def address(text: str) -> str:
    return str(spelling.address(text))


def prefix(text: str) -> str:
    return str(checks.prefix(text.strip()))


def name(text: str) -> str:
    return checks.name(text, "name")


def port_mapping(number: int, target: int, protocol: str) -> str:
    return f"{number}/{protocol}" if target == number else f"{number}:{target}/{protocol}"


def milliseconds(text: str) -> int:
    return round(spelling.seconds(text) * 1000)


DURATION = Notation(milliseconds, spelling.duration_text)


def title() -> Any:
    """Declare an object's title, which can replace the name if only one object has it."""
    flag = Flag(
        "--title TEXT", "A display name, which need not be unique; '' removes it.", clear=BY_EMPTY_VALUE
    )
    return option("", "Display title, which need not be unique.", checks.title, flag)


def vni(of: str) -> Any:
    """Declare the VNI of a network or a router."""
    help = f"The {of}'s VNI, which identifies it in tunnels [default: the next free one]."
    about = "VNI in tunnels, which can't be changed [a free one]."
    return option(None, about, Flag("--vni VNI", create=help), is_chosen=True)


def route_targets(verb: str, help: str) -> Any:
    """Declare the BGP route targets to import or to export. `help` is that of the flag."""
    flag = Flag(f"--{verb}-target TARGET", set=help, clear=BY_EMPTY_VALUE)
    return option((), f"BGP route targets to {verb}.", checks.route_target, flag)


def addresses(*flags: Flag) -> Any:
    """Declare the addresses of a port or a service."""
    about = "Addresses [a free one of each IP version]."
    return option(
        None,
        about,
        address,
        *flags,
        stored="ips",
        setting="addresses",
        is_chosen=True,
        follows=("network", "subnets"),
    )


def subnets(help: str) -> Any:
    """Declare the subnets from which a new port or service gets addresses. `help` is that of the flag."""
    about, flag = (
        "Subnets, by name or prefix, that each give one more address.",
        Flag("--subnet SUBNET", create=help),
    )
    return option((), about, flag, stored=None, is_chosen=True, follows=("network", "addresses"))


def limits(help: str) -> Any:
    """Declare an object's rate limits, which have their own operations."""
    return option(NO_LIMITS, help, stored=None)


def _rate(text: str) -> str | None:
    return _rate_text(spelling.rate(text))


def _rate_text(limit: tuple[int, int | None] | None) -> str | None:
    return None if limit is None else "/".join(spelling.rate_text(kbit) for kbit in limit if kbit is not None)


@dataclasses.dataclass(frozen=True, kw_only=True)
class Limits:
    """Rate limits and the DSCP mark."""

    ingress: str | None = option(None, "RATE[/BURST] at which the endpoint receives, like 100mbit.", _rate)
    egress: str | None = option(None, "RATE[/BURST] at which the endpoint sends, like 10mbit/2mbit.", _rate)
    dscp: int | None = option(None, "DSCP of sent packets: 0 to 63, or a name like af41.", spelling.dscp)

    @classmethod
    def of(cls, qos: Qos | None) -> Self:
        if qos is None:
            return cls()
        ingress, egress = (
            _rate_text(qos.limit(way)) for way in (TrafficDirection.INGRESS, TrafficDirection.EGRESS)
        )
        return cls(ingress=ingress, egress=egress, dscp=qos.dscp)


NO_LIMITS = Limits()


class NamedRow(TypedDict):
    """An object by its name and id."""

    name: str
    id: str


class QosRow(TypedDict, total=False):
    """Rates in kbit/s and bursts in kbit; only those that are set."""

    ingress_kbit_s: int
    ingress_burst_kbit: int
    egress_kbit_s: int
    egress_burst_kbit: int
    dscp: int


def qos_row(qos: Qos | None) -> QosRow | None:
    """Return the limits that are set."""
    return None if qos is None else msgspec.to_builtins(qos)
