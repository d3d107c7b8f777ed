"""Policy for people: names of groups and address groups instead of their ids, and parts of rules as text."""

from collections.abc import Iterable, Mapping

from plait.model.codec import decode
from plait.model.entities import Port, ProjectObject
from plait.model.security.policy import (
    PERSONAL,
    Action,
    AddressGroup,
    Direction,
    Group,
    Protocol,
    Rule,
    kind_of_group,
)
from plait.store import keys
from plait.store.api import Reader
from plait.store.reads import read_all


async def labels(store: Reader, ids: Iterable[str]) -> dict[str, str]:
    """Return names by id. A port's own group has the port's name, and a deleted group has its id."""
    wanted = {id: _records(id) for id in sorted(set(ids))}
    found = await read_all(store, [key for records in wanted.values() for key in records])
    return {
        id: next(
            (_label(decode(kind, found[key].value)) for key, kind in records.items() if key in found), id
        )
        for id, records in wanted.items()
    }


def _label(thing: ProjectObject) -> str:
    return thing.label if isinstance(thing, Group) else thing.name


def _records(id: str) -> dict[str, type[ProjectObject]]:
    """Return the keys and types of the records that may have the name for an id."""
    if id.startswith(PERSONAL):
        from plait.intent.lookup.names import own_group_port_key  # Listings start faster without it.

        return {own_group_port_key(id): Port}
    return {keys.group(id): Group, keys.address_group(id): AddressGroup}


def ports_text(rule: Rule) -> str | None:
    """Like "443", "80-90", or "type 8" of ICMP."""
    if rule.icmp_type is not None:
        of_v6 = "" if rule.icmpv6_type is None else f", IPv6 {rule.icmpv6_type}"
        code = "" if rule.icmp_code is None else f" code {rule.icmp_code}"
        return f"type {rule.icmp_type}{of_v6}{code}"
    return range_text(rule.ports)


def range_text(ports: tuple[int, int] | None) -> str | None:
    if ports is None:
        return None
    first, last = ports
    return str(first) if first == last else f"{first}-{last}"


def other_side_text(rule: Rule, names: Mapping[str, str]) -> str:
    """Like "group web" or "10.0.0.0/8"; `names` are `labels`."""
    if rule.remote_group is not None:
        return f"{kind_of_group(rule.remote_group)} {names[rule.remote_group]}"
    if rule.address_group is not None:
        return f"addresses {names[rule.address_group]}"
    if rule.domain is not None:
        return f"domain {rule.domain}" + ("" if rule.cidr is None else f" in {rule.cidr}")
    return rule.cidr or "everybody"


def effect_text(rule: Rule, names: Mapping[str, str]) -> str:
    """Like "allows tcp 5432 from group web"; `names` are `labels`."""
    protocol, ports = rule.exact_protocol, ports_text(rule)
    words = [
        "allows" if rule.action is Action.ALLOW else "denies",
        "every protocol" if protocol is Protocol.ANY else protocol,
        ports or ("on every port" if protocol.has_ports else ""),
        "from" if rule.direction is Direction.INGRESS else "to",
        other_side_text(rule, names),
        f"by IPv{rule.family}" if len(rule.families) == 1 and rule.cidr is None else "",
        f"at priority {rule.priority}" if rule.priority else "",
    ]
    return " ".join(filter(None, words))
