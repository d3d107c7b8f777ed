"""The fields and the rows of security groups and address groups, and the row of a rule."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NotRequired, TypedDict

from plait.fields import table
from plait.fields.table import Flag, option, row_of
from plait.intent import Intent
from plait.intent.policy.dns_restriction import rules_by_group
from plait.intent.policy.isolation import isolated_among
from plait.intent.policy.labels import labels, other_side_text, ports_text
from plait.model import checks, spelling
from plait.model.security.policy import Action, AddressGroup, Group, Logged, Rule
from plait.model.security.verdict import dns_restricted_by


def _logged(text: str) -> Logged | None:
    truth = table.TRUTHS.get(text.strip().lower())
    return spelling.choice(Logged, text, "value") if truth is None else Logged.ALL if truth else None


def _domain(text: str) -> str:
    from plait.model.security.domains import domain  # Listings start faster without it.

    return domain(text)


@dataclass(frozen=True, kw_only=True)
class GroupFields:
    title: str = table.title()
    isolated: bool = option(
        False,
        "Whether its members need a rule to reach each other.",
        Flag("--isolated", create="Leave out the rule that lets members reach each other."),
        Flag("--isolated/--no-isolated", set="Remove or add the rule that lets members reach each other."),
        stored=None,
    )
    containers: tuple[str, ...] = option(
        (),
        "Containers that are its members whenever they run: NAME, or PROJECT/SERVICE of Compose.",
        checks.workload,
        Flag(
            "--container NAME",
            "A container, or PROJECT/SERVICE of Compose, that is a member whenever it runs; repeatable.",
            clear=("--no-containers", "Name no containers."),
        ),
    )
    ingress: Action = option(
        Action.DENY,
        "Action for ingress packets that no rule matches.",
        Flag("--ingress", "Action for incoming packets that no rule matches.", shows_default=True),
    )
    egress: Action = option(
        Action.ALLOW,
        "Action for egress packets that no rule matches.",
        Flag("--egress", "Action for outgoing packets that no rule matches.", shows_default=True),
    )
    stateful: bool = option(
        True,
        "Whether replies pass without rules of their own.",
        Flag(
            "--stateful/--stateless",
            create="Allow the replies of allowed connections, or filter each packet on its own [default: "
            "stateful].",
            set="Allow the replies of allowed connections, or filter each packet on its own; only while the "
            "group has no members.",
        ),
    )
    log: Logged | None = option(
        None,
        "Packets of its ports that are logged.",
        _logged,
        Flag(
            "--log",
            "Log the members' packets that get this verdict, whichever rule decides.",
            clear=("--no-log", "Log only the packets that match a rule with --log."),
        ),
    )
    restrict_dns: bool | None = option(
        None,
        "Whether its ports resolve only Plait's names, their lookups and the domains of their rules [if it "
        "denies egress, and no rule allows egress to all addresses].",
        Flag(
            "--restrict-dns/--no-restrict-dns",
            "Let the members resolve only Plait's names and the domains that their rules allow. A rule with "
            "--domain implies this. So does --egress deny, unless a rule allows egress to all addresses.",
        ),
        stored="dns_choice",
        setting="restrict_dns",
    )
    lookups: tuple[str, ...] = option(
        (),
        "Further domains that its ports resolve, without opening their addresses.",
        _domain,
        Flag(
            "--lookup DOMAIN",
            "Let restricted members resolve this domain, as for SRV or MX, without opening it; repeatable.",
            clear=("--no-lookups", "Allow no such lookups."),
        ),
    )


class GroupRow(TypedDict):
    """A security group. `ingress` and `egress` are its defaults."""

    name: str
    title: str | None
    id: str
    project: str
    isolated: bool
    containers: list[str]
    ingress: str
    egress: str
    stateful: bool
    log: str | None
    restrict_dns: bool
    lookups: list[str]


async def group_rows(intent: Intent, groups: Sequence[Group]) -> list[GroupRow]:
    isolated = await isolated_among(intent.store, groups)
    following = [group for group in groups if group.may_restrict_dns]
    rules = await rules_by_group(intent.store, following)
    restricting = {group.id for group in following if dns_restricted_by([group], rules[group.id])}
    return [
        row_of(GroupRow, GroupFields, each)
        | {"isolated": each.id in isolated, "restrict_dns": each.restrict_dns or each.id in restricting}
        for each in groups
    ]


@dataclass(frozen=True, kw_only=True)
class AddressGroupFields:
    title: str = table.title()


class AddressGroupRow(TypedDict):
    """A named set of prefixes."""

    name: str
    title: str | None
    id: str
    project: str


async def address_group_rows(intent: Intent, groups: Sequence[AddressGroup]) -> list[AddressGroupRow]:
    return [row_of(AddressGroupRow, AddressGroupFields, each) for each in groups]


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
    domain: str | None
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
        "domain": rule.domain,
        "log": rule.log,
    }
