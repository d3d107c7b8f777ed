"""Address groups, groups with their rules, and pairs that are connected or disconnected."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import product
from math import prod
from typing import Any, Self

from plait.fields import table
from plait.fields.policy import AddressGroupFields, GroupFields
from plait.fields.table import REQUIRED, option, settings_of, stated
from plait.intent import Intent
from plait.intent.policy.connections import GROUP, PORT, PairPolicy, pair_policy
from plait.intent.policy.isolation import MEMBERS_RULE, joins_members
from plait.intent.policy.labels import effect_text, range_text
from plait.intent.policy.rules import RuleSettings, first_name, make_rule, numbered_name, rule_name
from plait.intent.restrictions import NamedRestrictions
from plait.manifest.kinds.endpoints import PortObject
from plait.manifest.kinds.objects import (
    Entities,
    ManifestObject,
    NamedObject,
    ObjectIndex,
    ObjectKey,
    differing,
)
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.engines.containers import CONTAINER
from plait.model.entities import Port
from plait.model.security import domains
from plait.model.security.policy import (
    BY_COMMAND,
    PERSONAL,
    Action,
    AddressEntry,
    AddressGroup,
    Direction,
    Group,
    Protocol,
    Rule,
)
from plait.model.security.restrictions import Selector

MAX_TWINS = 100
"""Equal rules without a name in one group: commands may have made some, and an export has them all."""
MAX_COMBINATIONS = 1000
"""Rules that the lists of one rule in a file may expand to."""


@dataclass(frozen=True, kw_only=True)
class AddressGroupObject(AddressGroupFields, NamedObject):
    """A named set of prefixes that rules can refer to."""

    kind, section, shorthand = "address group", "addresses", "prefixes"
    entity, collection = AddressGroup, "address_groups"


@dataclass(frozen=True, kw_only=True)
class PrefixObject(ManifestObject):
    """A prefix of an address group."""

    kind, section, part_of, shorthand = "prefix", "prefixes", "address group", "prefix"
    entity = AddressEntry

    prefix: str = option(REQUIRED, "Prefix or address.", table.prefix)

    def identified(self, world: ObjectIndex) -> Iterable[Self]:
        """Lists that are put together from several sources repeat prefixes."""
        return () if self.key in world.stated else (self,)

    async def create(self, intent: Intent) -> None:
        await intent.address_groups.add(self.owner, [self.prefix])

    async def delete(self, intent: Intent) -> None:
        await intent.address_groups.remove(self.owner, [self.prefix])


@dataclass(frozen=True, kw_only=True)
class GroupObject(GroupFields, NamedObject):
    """A security group: a set of ports with the same rules."""

    kind, section = "group", "groups"
    entity, collection = Group, "groups"
    unordered = ("containers", "lookups")

    is_ingress_interim: bool = field(default=False, compare=False)

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        joining = {rule.group for rule in entities.all(Rule) if joins_members(rule)}
        for each in entities.own(Group):
            if not each.is_implicit:
                yield cls.of(
                    each,
                    entities,
                    isolated=each.id not in joining,
                    is_ingress_interim=each.is_ingress_interim,
                )

    def opened(self) -> Self:
        """Return a new group as it is while unfiltered ports enter it."""
        return replace(
            self, ingress=Action.ALLOW, egress=Action.ALLOW, is_ingress_interim=self.ingress is Action.DENY
        )

    def settled(self) -> Self:
        return (
            replace(self, ingress=Action.DENY, is_ingress_interim=False) if self.is_ingress_interim else self
        )

    @property
    def may_restrict_dns(self) -> bool:
        """Whether it restricts DNS, apart from its rules. A stored group may not do so yet."""
        return self.egress is Action.DENY if self.restrict_dns is None else self.restrict_dns

    async def create(self, intent: Intent) -> None:
        await intent.groups.create(
            self.name, isolated=self.isolated, is_ingress_interim=self.is_ingress_interim, **settings_of(self)
        )

    async def update(self, intent: Intent, before: Self) -> None:
        if changes := differing(settings_of(self), settings_of(before)):
            await intent.groups.set(self.name, **changes)
        if self.isolated != before.isolated:
            await intent.groups.set_isolated(self.name, isolated=self.isolated)


def _family(text: str) -> int:
    version = text.lower().removeprefix("ip").removeprefix("v")
    if version not in ("4", "6"):
        raise Invalid(f"family {text!r} does not exist", "choose 4 or 6, or leave it out for both")
    return int(version)


def _ports(text: str) -> str:
    spelling.rule_ports(text)
    return text


@dataclass(frozen=True, kw_only=True)
class RuleObject(ManifestObject):
    """A rule. Without cidr, group, addresses and domain it matches any address. Lists make several rules."""

    kind, section, part_of = "rule", "rules", "group"
    entity = Rule
    is_whole = True

    name: str | None = option(None, "Name within the group [the id].", rule_name)
    direction: Direction = option(Direction.INGRESS, "Direction of the packets, as the port sees it.")
    action: Action = option(Action.ALLOW, "Action for matching packets.")
    priority: int = option(0, "0 to 1000: the highest matching rule decides; at equal priority deny wins.")
    family: int | None = option(None, "IP version, 4 or 6 [both].", _family)
    protocol: str | None = option(
        None, "tcp, udp, sctp, icmp, any, or another by name or number [any].", is_joined=True
    )
    port: str | None = option(None, "Destination PORT[-LAST][/PROTOCOL].", _ports, is_joined=True)
    icmp_type: str | None = option(None, "A name like echo-request, or with a family a number.")
    icmp_code: int | None = option(None, "Code of that ICMP type.")
    cidr: str | None = option(None, "Prefix that contains the other side.", table.prefix, is_joined=True)
    group: str | None = option(
        None,
        "Security group that contains the other side.",
        table.name,
        refers_to="group",
        stored="remote_group",
        is_joined=True,
    )
    addresses: str | None = option(
        None,
        "Address group that contains the other side.",
        table.name,
        refers_to="address group",
        stored="address_group",
        is_joined=True,
    )
    domain: str | None = option(
        None,
        "DNS name that egress may go to, like api.example.com or '*.example.com'; ports default to tcp.",
        domains.domain,
        is_joined=True,
    )
    log: bool = option(False, "Whether first packets and denied packets are logged.")
    twins: int = 0
    """The number of equal rules without a name before this one."""
    sources: tuple[str, ...] = field(default=(), compare=False)

    @property
    def label(self) -> str:
        if self.name is not None:
            return self.name
        fields = stated(self)
        words = [fields.pop(name, getattr(self, name)) for name in ("direction", "action", "protocol")]
        words += [name if value is True else f"{name}={value}" for name, value in fields.items()]
        return f"({' '.join(words)})" + (f" #{self.twins + 1}" if self.twins else "")

    @property
    def leader(self) -> ObjectKey | None:
        first = first_name(self.name or "")
        return ObjectKey(self.kind, first, self.owner) if first and first != self.name else None

    @property
    def other_side(self) -> str | None:
        """The prefix, group, address group or domain; None is any address."""
        return self.cidr or self.group or self.addresses or self.domain

    @cached_property
    def record(self) -> Rule:
        """The rule as the store will have it, but without ids. Raises Invalid."""
        others = RuleSettings(remote_group=self.group and "other", address_group=self.addresses and "other")
        return make_rule(self._settings() | others, id="id", name="id", group="id", direction=self.direction)

    @property
    def effect(self) -> str:
        """Like "allows tcp 5432 from group web". Raises Invalid."""
        return effect_text(self.record, {"other": self.other_side or ""})

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        seen: Counter[Self] = Counter()
        # Of equal rules, a file means the one that a file wrote.
        for group, each in sorted(
            cls._records(entities), key=lambda pair: pair[1].sources in ((), (BY_COMMAND,))
        ):
            if pair_policy(each) is not None or joins_members(each):
                continue
            rule = cls.of(
                each,
                entities,
                owner=group,
                id=each.id,
                sources=each.sources,
                name=None if each.name == each.id else each.name,
                protocol=str(each.exact_protocol),
                port=range_text(each.ports),
                icmp_type=None,
            )
            if each.icmp_type is not None:
                rule = rule._of_icmp(spelling.IcmpType(each.icmp_type, each.families[0], each.icmpv6_type))
            yield replace(rule, twins=seen[rule]) if seen[rule] else rule
            seen[rule] += 1

    def identified(self, world: ObjectIndex) -> Iterable[Self]:
        sides = (self.cidr, self.group, self.addresses, self.domain)
        lists: list[Sequence[Any]] = [spelling.packets(self.protocol, self.port, of_domain=bool(self.domain))]
        lists += ([None] if each is None else list(dict.fromkeys(each.split(","))) for each in sides)
        if (count := prod(map(len, lists))) > MAX_COMBINATIONS:
            raise Invalid(f"the lists expand to {count:,} rules", "use ranges of ports, or an address group")
        for index, (packets, cidr, group, addresses, domain) in enumerate(product(*lists)):
            name = self.name and rule_name(numbered_name(self.name, index))
            rule = replace(self, name=name, cidr=cidr, group=group, addresses=addresses, domain=domain)
            yield rule._of_packets(packets, world)

    def shortened(self, world: ObjectIndex) -> Self:
        return replace(self, protocol=None) if self.protocol == Protocol.ANY and not self.allows_all else self

    @property
    def allows_all(self) -> bool:
        return self.action is Action.ALLOW and not (self.other_side or self.port or self.icmp_type)

    def _of_packets(self, packets: spelling.Packets, world: ObjectIndex) -> Self:
        """Return one of the rules of a statement, with its final key. Raises Invalid."""
        known = packets.known
        family = self.family or known.family
        if known.family not in (None, family):
            raise Invalid(f"protocol {self.protocol} is of IPv{known.family}", "leave out the family")
        rule = replace(self, protocol=str(known.protocol), port=range_text(packets.ports), family=family)
        if self.icmp_type is not None:
            of_prefix = None if self.cidr is None else checks.prefix(self.cidr).version
            rule = rule._of_icmp(spelling.icmp(self.icmp_type, family or of_prefix))
        if rule == RuleObject(owner=self.owner, name=MEMBERS_RULE, protocol=Protocol.ANY, group=self.owner):
            raise Invalid(
                f"a group has the rule {MEMBERS_RULE!r} unless it is isolated", "write 'isolated: false'"
            )
        while rule.name is None and rule.key in world.stated:
            if rule.twins == MAX_TWINS:
                raise Invalid(f"the group has this rule more than {MAX_TWINS} times", "once is enough")
            rule = replace(rule, twins=rule.twins + 1)
        return rule

    def _of_icmp(self, icmp: spelling.IcmpType) -> Self:
        family = icmp.family if icmp.v6_number is None else None
        return replace(self, icmp_type=spelling.icmp_text(icmp), family=family)

    async def create(self, intent: Intent) -> str:
        return (await intent.rules.add(self.owner, self.direction, name=self.name, **self._settings())).id

    def _settings(self) -> RuleSettings:
        icmp = None if self.icmp_type is None else spelling.icmp(self.icmp_type, self.family)
        return RuleSettings(
            action=self.action,
            priority=self.priority,
            family=self.family if icmp is None else icmp.family,
            protocol=Protocol(self.protocol or Protocol.ANY),
            ports=None if self.port is None else spelling.port_range(self.port),
            icmp_type=None if icmp is None else icmp.number,
            icmp_code=self.icmp_code,
            icmpv6_type=None if icmp is None else icmp.v6_number,
            cidr=self.cidr,
            remote_group=self.group,
            address_group=self.addresses,
            domain=self.domain,
            log=self.log,
            sources=self.sources,
        )

    async def delete(self, intent: Intent) -> None:
        await intent.rules.remove(self.owner, self.id)


@dataclass(frozen=True, kw_only=True)
class ConnectionObject(ManifestObject):
    """Two groups or ports that reach each other, or are cut off from each other."""

    kind, section = "connection", "connections"
    is_whole = True

    connect: tuple[str, ...] = option(
        (), "Two groups, containers or ports to connect: NAME, or like group:NAME."
    )
    disconnect: tuple[str, ...] = option((), "Two groups or ports to disconnect.")
    egress: tuple[str, ...] | None = option(
        None, "The connected ends that get an egress rule [those that deny egress by default]."
    )

    @property
    def ends(self) -> tuple[str, ...]:
        return self.connect + self.disconnect

    @property
    def label(self) -> str:
        return " and ".join(self.ends)

    def _references(self) -> Iterator[tuple[ObjectKey, str]]:
        ends = (end for end in self.ends if not end.startswith(CONTAINER))
        return ((_key(end), "connect" if self.connect else "disconnect") for end in ends)

    @property
    def names_container(self) -> bool:
        return any(end.startswith(CONTAINER) for end in self.ends)

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        ends = {id: GROUP + name for id, name in entities.names(Group).items()}
        ends |= {PERSONAL + id: PORT + name for id, name in entities.names(Port).items()}
        ends |= {group.id: CONTAINER + group.selector for group in entities.own(Group) if group.selector}
        pairs: dict[tuple[PairPolicy, tuple[str, ...]], list[str]] = {}
        for rule in entities.all(Rule):
            if rule.group in ends and rule.remote_group in ends and (policy := pair_policy(rule)) is not None:
                both = tuple(sorted((ends[rule.group], ends[rule.remote_group])))
                leaving = pairs.setdefault((policy, both), [])
                if rule.direction is Direction.EGRESS:
                    leaving.append(ends[rule.group])
        for (policy, both), leaving in pairs.items():
            yield (
                cls(connect=both, egress=tuple(sorted(leaving)))
                if policy is PairPolicy.CONNECT
                else cls(disconnect=both)
            )

    def identified(self, world: ObjectIndex) -> Iterable[Self]:
        if sorted((len(self.connect), len(self.disconnect))) != [0, 2]:
            raise Invalid("a connection has two ends", "write 'connect: [A, B]' or 'disconnect: [A, B]'")
        near, far = (_ends(ref, world) for ref in self.ends)
        egress = {end for ref in self.egress or () for end in _ends(ref, world)}
        if not egress <= ({*near, *far} if self.connect else set()):
            raise Invalid("egress names a group or port that is not connected here", "leave it out")
        pairs = sorted({tuple(sorted(each)) for each in product(near, far)})
        pairs = [each for each in pairs if each[0] != each[1]] or pairs
        if self.disconnect:
            return [replace(self, disconnect=each, egress=None) for each in pairs]
        leaving = set(_silent((*near, *far), world)) if self.egress is None else egress
        leaving.update(end for end in (*near, *far) if end.startswith(CONTAINER))
        return [
            replace(self, connect=each, egress=tuple(sorted(leaving.intersection(each)))) for each in pairs
        ]

    def shortened(self, world: ObjectIndex) -> Self:
        return replace(self, egress=None) if self.egress == _silent(self.connect, world) else self

    async def create(self, intent: Intent) -> None:
        one, other = self.ends
        if self.names_container:
            restrictions = NamedRestrictions(intent)
            near, far = await restrictions.stated_end(one), await restrictions.stated_end(other)
            policy = PairPolicy.CONNECT if self.connect else PairPolicy.DISCONNECT
            await restrictions.set_pair(
                near, far, policy, has_egress=set(self.ends) <= set(self.egress or ())
            )
        elif self.connect:
            await intent.connections.connect(one, other, egress=self.egress)
        else:
            await intent.connections.disconnect(one, other)

    async def delete(self, intent: Intent) -> None:
        if self.names_container:
            await NamedRestrictions(intent).forget_exactly(*self.ends)
        else:
            await intent.connections.forget(*self.ends)


def _key(end: str) -> ObjectKey:
    kind, _, name = end.partition(":")
    return ObjectKey(kind, name)


def _ends(ref: str, world: ObjectIndex) -> list[str]:
    """Return group:NAME, container:SELECTOR, or port:NAME for each port that `ref` means. Raises Invalid."""
    meant = [ref] if ref.startswith((GROUP, PORT)) else [GROUP + ref, PORT + ref]
    found = [end for end in meant if _key(end) in world]
    found = [end for end in found if _key(end) in world.stated] or found
    of_containers = [PORT + each.name for each in world.running.ports(ref)]
    is_container = PORT + ref in of_containers
    if len(found) > 1:
        kind = "container" if is_container else "port"
        raise Invalid(f"{ref!r} is a group and a {kind}", f"write {GROUP}{ref} or {kind}:{ref}")
    if not found or (is_container and found == [PORT + ref]):
        found = [CONTAINER + selector] if (selector := _selector(ref, world)) else of_containers
    if not found:
        raise Invalid(f"there is no group and no port {ref!r}", "describe it, or correct the name")
    return found


def _selector(ref: str, world: ObjectIndex) -> str:
    """Return the selector of the containers `ref`; "" if there is none, or if the name may be misspelt."""
    named = Selector.parse(ref.removeprefix(CONTAINER))
    if ports := world.running.ports(ref):
        has_name = any(named.name in (port.workload, port.container_name) for port in ports)
        name = named.name if has_name else ports[0].container_name
        return str(named._replace(name=name)) if name and ports[0].workload else ""
    is_stored = any(CONTAINER + ref in pair.ends for pair in world.section(ConnectionObject).values())
    return str(named) if checks.is_workload(named.name) and (is_stored or ref.startswith(CONTAINER)) else ""


def _silent(ends: Iterable[str], world: ObjectIndex) -> tuple[str, ...]:
    """Return the ends that deny outgoing packets by default, as a container may at a later start."""
    groups, ports = world.section(GroupObject), world.section(PortObject)

    def is_silent(end: ObjectKey) -> bool:
        is_port = end.kind == PortObject.kind
        names = (world.own_ports.get(end) or ports[end.name]).groups if is_port else (end.name,)
        return any(groups[name].egress is Action.DENY for name in names)

    return tuple(end for end in dict.fromkeys(ends) if end.startswith(CONTAINER) or is_silent(_key(end)))
