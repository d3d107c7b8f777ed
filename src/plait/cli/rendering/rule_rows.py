"""Rules as rows, with the names of the groups that they refer to."""

from collections.abc import Mapping, Sequence
from typing import NotRequired, TypedDict

from plait.cli.rendering.output import Columns
from plait.intent import Intent
from plait.intent.policy.labels import labels, other_side_text, ports_text
from plait.model.policy import Rule

RULE_COLUMNS = Columns(
    ("name", "direction", "action", "priority", "family", "protocol", "ports", "other_side", "log"),
    wide=("id",),
    spare=("log", "priority"),
)


class RuleRow(TypedDict):
    """A rule of a security group. `packets` and `bytes` are one host's counters, if they were asked for."""

    name: str
    id: str
    project: str
    group: str
    direction: str
    action: str
    priority: int
    family: int | None
    protocol: str
    ports: str | None
    icmp_type: int | None
    icmp_code: int | None
    icmpv6_type: int | None
    other_side: str
    cidr: str | None
    remote_group: str | None
    address_group: str | None
    log: bool
    packets: NotRequired[int | None]
    bytes: NotRequired[int | None]


async def rule_rows(intent: Intent, rules: Sequence[Rule]) -> list[RuleRow]:
    """Rules with the names of the groups that they refer to, in one read or two."""
    ids = {id for rule in rules for id in (rule.group, rule.remote_set) if id is not None}
    names = await labels(intent.store, ids)
    return [_rule_row(rule, names, intent.project) for rule in rules]


def _rule_row(rule: Rule, names: Mapping[str, str], project: str) -> RuleRow:
    return {
        "name": rule.name,
        "id": rule.id,
        "project": project,
        "group": names[rule.group],
        "direction": str(rule.direction),
        "action": str(rule.action),
        "priority": rule.priority,
        "family": None if len(rule.families) > 1 else rule.family,
        "protocol": str(rule.exact_protocol),
        "ports": ports_text(rule),
        "icmp_type": rule.icmp_type,
        "icmp_code": rule.icmp_code,
        "icmpv6_type": rule.icmpv6_type,
        "other_side": other_side_text(rule, names),
        "cidr": rule.cidr,
        "remote_group": None if rule.remote_group is None else names[rule.remote_group],
        "address_group": None if rule.address_group is None else names[rule.address_group],
        "log": rule.log,
    }
