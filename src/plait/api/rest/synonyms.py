"""Fields that a request takes as answers and files write them, where the command's option differs.

A client can send back what it has read. Each synonym is translated into the fields of the options.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Literal, NotRequired, TypedDict

import msgspec

from plait.api.problems import Malformed
from plait.api.rest.fields import converted
from plait.fields.services import HEALTH_PARTS
from plait.model import spelling

Values = Mapping[str, Any]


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
