"""The fields of a request, derived from the options and arguments of an operation.

--lease 1h                     "lease": "1h"
--subnet A --subnet B          "subnets": ["A", "B"] in a body, ?subnet=A&subnet=B in a query
--enabled/--disabled           "enabled": true or false
--ingress, --egress            "direction": "ingress" or "egress"
--host H, --no-host            "host": "H" or null, as in a merge patch (RFC 7396)
--user-data FILE               "user_data": the file's text

In a body, a repeatable option has the name that its declaration gives to its parameter.

A synonym is a field as answers and files write it, where the command's option differs. So a client can send
back what it has read. Each synonym is translated into the fields of the options.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict

import click
import msgspec

from plait.api.problems import Malformed
from plait.fields.services import HEALTH_PARTS
from plait.model import spelling
from plait.operations.parameters import Clearable, CommaList, File, FileContent, OneOf, ProtocolName, Written

_SIMPLE_TYPES = {
    int: "a whole number",
    float: "a number",
    bool: "true or false",
    str: "a text",
    list: "a list",
}
_ALSO_NUMBERS = ("as", "dscp", "family", "icmp_type", "local_as", "number", "ports")
"""Fields that are text on the command line, and may be numbers in answers or files."""
Values = Mapping[str, Any]


class ParameterValue(NamedTuple):
    """A value that a request gives to a parameter, and the word that would give it on a command line."""

    param: click.Parameter
    value: str | bool | File
    word: str


@dataclass(frozen=True, slots=True)
class RequestField:
    """`clearing`: the meaning of null or an empty list, if the field can be cleared."""

    name: str
    param: click.Parameter
    is_list: bool
    is_required: bool
    clearing: ParameterValue | None = None

    @property
    def item_type(self) -> Any:
        match self.param.type:
            case _ if _is_flag(self.param):
                return bool
            case click.types.IntParamType():
                return int
            case click.types.FloatParamType():
                return float
            case Written() | ProtocolName():
                return str | int | float
            case FileContent(takes_json=True):
                return str | dict[str, Any]
        return str | int if self.name in _ALSO_NUMBERS else str

    @property
    def is_switch(self) -> bool:
        """Whether the field is a flag without an opposite, such as `force` or `dry_run`."""
        return _is_flag(self.param) and not self.param.secondary_opts

    def spellings(self) -> dict[str, str]:
        """Return how a message names this field, for each of its options."""
        named = {each: repr(self.name) for each in self.param.opts if each.startswith("--")}
        named |= dict.fromkeys(self.param.secondary_opts, f"'{self.name}' = false")
        if self.clearing is not None and self.clearing.param is not self.param:
            named[self.clearing.word] = f"'{self.name}' = null"
        return named

    def schema(self) -> dict[str, Any]:
        """Return the JSON schema. It only states limits: the operation checks them, with a better message."""
        schema, kind = msgspec.json.schema(self.item_type), self.param.type
        if isinstance(kind, click.Choice) and self.item_type is str:
            schema["enum"] = list(kind.choices)
        if isinstance(kind, click.Choice) and self.name in _ALSO_NUMBERS:
            # Generators of clients refuse an enum of mixed types.
            texts, numbers = list(kind.choices), [int(each) for each in kind.choices]
            schema = {"anyOf": [{"type": "string", "enum": texts}, {"type": "integer", "enum": numbers}]}
        if isinstance(kind, click.IntRange | click.FloatRange):
            schema |= {
                name: limit
                for name, limit in (("minimum", kind.min), ("maximum", kind.max))
                if limit is not None
            }
        if isinstance(self.param, CommaList):
            several = {"type": "array", "items": schema, "minItems": 1}
            schema = {"anyOf": [*schema.get("anyOf", [schema]), several]}
        if self.is_list:
            schema = {"type": "array", "items": schema}
        if self.clearing is not None:
            schema = {"anyOf": [schema, {"type": "null"}]}
        text = getattr(self.param, "help", None) or f"{self.name.upper()} of the command."
        return schema | {
            "description": f"{text} Give the content." if isinstance(kind, FileContent) else text
        }

    def from_query(self, texts: Sequence[str]) -> Any:
        """Return the value that a query's texts stand for. Raises Malformed."""
        if not self.is_list and len(set(texts)) > 1:
            raise Malformed(f"field {self.name!r} is given twice", "give it once")
        values = [_from_text(text) if self.item_type in (bool, int, float) else text for text in texts]
        return values if self.is_list else values[0]

    def given(self, value: Any) -> Iterator[ParameterValue]:
        """Yield the values of the parameter for a value of the field. Raises Malformed."""
        if self.clearing is not None and value in (None, []):
            yield self.clearing
            return
        for number, item in enumerate(self._items(value)):
            if isinstance(item, bool):
                flags = self.param.opts if item else self.param.secondary_opts
                yield from (ParameterValue(self.param, item, flag) for flag in flags[:1])
                continue
            text, file = str(item), None
            if isinstance(self.param.type, FileContent):
                text = f"{self.name}[{number}]" if self.is_list else self.name
                content = (
                    item.encode() if isinstance(item, str) else msgspec.json.format(msgspec.json.encode(item))
                )
                file = File(text, content)
            word = text if isinstance(self.param, click.Argument) else f"{_long(self.param)}={text}"
            yield ParameterValue(self.param, file or text, word)

    def _items(self, value: Any) -> list[Any]:
        # An empty list is refused here: without the option, a rule would match every port.
        is_repeated = isinstance(self.param, CommaList) and isinstance(value, list) and bool(value)
        items = converted(self.name, value, list) if self.is_list or is_repeated else [value]
        return [converted(self.name, each, self.item_type) for each in items]


class _OneOfFlags(RequestField):
    """Several flags that set one value."""

    def given(self, value: Any) -> Iterator[ParameterValue]:
        choice = self.param.type.convert(self._items(value)[0], self.param, None)
        yield ParameterValue(self.param, choice, f"--{choice}")


def converted(name: str, value: Any, kind: Any) -> Any:
    """Return the value of the field `name` as that type. Raises Malformed."""
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError as error:
        shown = msgspec.json.encode(value).decode()[:60]
        remedy = f"give {_SIMPLE_TYPES[kind]}" if kind in _SIMPLE_TYPES else str(error).lower()
        raise Malformed(f"field {name!r} can't be {shown}", remedy) from None


def of_argument(argument: click.Parameter) -> RequestField:
    word = argument.metavar if argument.metavar and argument.metavar.isalpha() else argument.name
    return RequestField(word.lower(), argument, argument.nargs != 1, argument.required)


def of_query(options: Sequence[click.Parameter]) -> list[RequestField]:
    fields: list[RequestField] = []
    for name, group in groupby(options, lambda each: each.name):
        first, *others = group
        if others:
            choices = OneOf(_long(each)[2:] for each in (first, *others))
            fields.append(_OneOfFlags(name, click.Option([f"--{name}"], type=choices), False, False))
        else:
            fields.append(
                RequestField(_long(first)[2:].replace("-", "_"), first, first.multiple, first.required)
            )
    return fields


def of_body(options: Sequence[click.Parameter]) -> list[RequestField]:
    """Return the fields of a body. A flag that clears a setting is the value null of that setting's field."""
    clearing: dict[click.Parameter, ParameterValue] = {
        each: _clearing(each) for each in options if isinstance(each, Clearable)
    }
    flags = {each.cleared_by for each in options if isinstance(each, Clearable)}
    return [
        replace(
            field, name=field.param.name if field.is_list else field.name, clearing=clearing.get(field.param)
        )
        for field in of_query([each for each in options if each not in flags])
    ]


def _clearing(option: Clearable) -> ParameterValue:
    flag = option.cleared_by
    return (
        ParameterValue(option, "", f"{_long(option)}=")
        if flag is None
        else ParameterValue(flag, True, _long(flag))
    )


def _is_flag(param: click.Parameter) -> bool:
    return isinstance(param, click.Option) and param.is_flag


def _long(option: click.Parameter) -> str:
    return next(each for each in option.opts if each.startswith("--"))


def _from_text(text: str) -> Any:
    """Return the number or truth value that `text` spells, or else the text."""
    try:
        return msgspec.json.decode(text.lower(), type=bool | int | float)
    except msgspec.DecodeError:
        return text


@dataclass(frozen=True, slots=True)
class Synonym:
    """The field `name` stands for the field `of`.

    Without a `kind` both take the same values. Otherwise `translate` returns the fields for a value of
    that type. If `name` is `of`, the field takes this type besides its own.
    """

    name: str
    of: str
    kind: Any = None
    translate: Callable[[Any], Values] | None = None


class HealthCheck(TypedDict):
    """A health check, as a service's answer has it."""

    check: str
    path: NotRequired[str | None]
    port: NotRequired[int | None]
    interval_s: NotRequired[float]
    timeout_s: NotRequired[float]
    rise: NotRequired[int]
    fall: NotRequired[int]


class MemberPorts(TypedDict):
    """The ports of a function's member, as a function's answer has them."""

    ingress: str
    egress: str


def _health(health: Values) -> Values:
    settings = {field: health[part] for part, field in HEALTH_PARTS.items() if health.get(part) is not None}
    return {"health": ":".join(filter(None, (health["check"], health.get("path")))), **settings}


def _members(members: list[MemberPorts]) -> Values:
    return {"members": [f"{each['ingress']}:{each['egress']}" for each in members]}


def _labels(labels: Mapping[str, str]) -> Values:
    return {"labels": [f"{key}={value}" for key, value in labels.items()]}


_LABELS = Synonym("labels", "labels", dict[Annotated[str, msgspec.Meta(pattern="^[^=]+$")], str], _labels)
_SYNONYMS: Mapping[str, tuple[Synonym, ...]] = {
    "network create": (Synonym("external", "physical"),),
    "subnet": (Synonym("lease_s", "lease"),),
    "rule add": (
        Synonym("action", "allow", Literal["allow", "deny"], lambda action: {"allow": action == "allow"}),
        Synonym("ports", "port"),
        Synonym("remote_group", "group"),
        Synonym("address_group", "addresses"),
        Synonym("icmpv6_type", "icmp_type", int),
    ),
    "router route add": (Synonym("destination", "prefix"),),
    "router set-gateway": (
        Synonym("snat", "no_snat", bool, lambda snat: {"no_snat": not snat}),
        Synonym("hosts", "via_hosts"),
    ),
    "publish": (Synonym("listen", "listens"),),
    "service": (Synonym("health", "health", HealthCheck, _health),),
    "function": (Synonym("probe_s", "probe"), Synonym("members", "members", list[MemberPorts], _members)),
    "host": (_LABELS,),
}
"""By command; a noun stands for its `create` and `set`."""


def synonyms_of(command: str) -> tuple[Synonym, ...]:
    """Return the synonyms in the body of a command's request."""
    noun, _, verb = command.partition(" ")
    return _SYNONYMS.get(command) or (_SYNONYMS.get(noun, ()) if verb in ("create", "set") else ())


def translated(command: str, values: Values, path: Mapping[str, str]) -> dict[str, Any]:
    """Return `values` with the fields of the options alone. Raises Malformed."""
    result = _of_rule(values, path["group"]) if command == "rule add" else dict(values)
    for synonym in synonyms_of(command):
        if synonym.name not in result or (
            synonym.name == synonym.of and not _has_object(result[synonym.name])
        ):
            continue
        value = result.pop(synonym.name)
        meant: Values = {synonym.of: value}
        if synonym.translate is not None and value is not None:
            meant = synonym.translate(_whole(synonym, value))
        for name, each in meant.items():
            if result.setdefault(name, each) != each:
                raise Malformed(f"the fields {synonym.name!r} and {name!r} differ", "send only one of them")
    return result


def _has_object(value: Any) -> bool:
    return any(isinstance(each, dict) for each in (value if isinstance(value, list) else [value]))


def _whole(synonym: Synonym, value: Any) -> Any:
    """Return the value if it is of the synonym's type. msgspec alone would drop unknown keys."""
    checked = converted(synonym.name, value, synonym.kind)
    for given, kept in zip(value, checked, strict=True) if isinstance(value, list) else [(value, checked)]:
        for key in given.keys() - kept.keys() if isinstance(given, dict) else ():
            raise Malformed(f"field {synonym.name!r} can't have {key[:60]!r}", f"send only {', '.join(kept)}")
    return checked


def _of_rule(values: Values, group: str) -> dict[str, Any]:
    """Return a rule's fields without those whose meaning depends on others. Raises Malformed."""
    result = dict(values)
    # In an answer `group` has the rule, and `remote_group` is the other side.
    if "remote_group" in result and result.pop("group", group) != group:
        raise Malformed(
            f"beside 'remote_group', field 'group' names the group of the rule, which is {group!r}",
            "send only 'remote_group'",
        )
    # An answer repeats the type and code of ICMP in `ports`.
    if result.get("icmp_type") is not None and str(result.get("ports")).startswith(
        f"type {result['icmp_type']}"
    ):
        del result["ports"]
    if (v6_number := result.pop("icmpv6_type", None)) is not None:
        numbers = (
            converted("icmp_type", result.get("icmp_type"), int),
            converted("icmpv6_type", v6_number, int),
        )
        name = spelling.icmp_text(spelling.IcmpType(numbers[0], 4, numbers[1]))
        if name.lstrip("-").isdigit():
            raise Malformed(
                f"ICMP type {numbers[0]} and ICMPv6 type {numbers[1]} are different messages",
                "add a rule for each 'family'",
            )
        result["icmp_type"] = name
    return result
