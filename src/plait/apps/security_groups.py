"""Security groups: the flows that decide on packets of filtered ports, and count them by rule.

A rule about a security group or an address group is a conjunction of addresses and traffic:

    member, address_group_prefix   the first half: this address is in these sets
    rule_slot                      the second half: for this traffic there are rules about these sets
    rule                           decides where both halves match
    defaults                       decides where no rule does

So a member's change changes only its own flows, however many rules name the set and however large it is.
The flow of a rule matches the traffic once more, so that each rule has its own counters. Rules with exactly
the same effect share one flow: the first of them has it, one that logs before all others.

An address of a group's member counts within the domains of the ports that are filtered here, so that tenants
with the same addresses never meet; a prefix of an address group counts everywhere. On a physical network it
also counts for the other networks of its VRF (`model/vrfs.py`).

VRRP, OSPF and RIP use link-local addresses over IPv6. So the link-local addresses of a member that joined
such a protocol's group count, too, in its network: any of its own MAC, because systems choose them freely.

An allowed connection has its first packet logged; a stateless group knows no first packet, so each
one is. What is denied is always logged. Each project that logs has a meter, so none silences another.

A rule has matches in the table of its direction and, reversed, in the other one.

A packet in its connection's original direction meets the rules of its own direction. One that comes back
meets, reversed, those that the connection came in by: so each packet is judged by the rules as they stand
now.

    egress rule    EGRESS_RULES, ct -rpl: to the other side, to its port     --> EGRESS_ADMIT
                   INGRESS_RULES, ct +rpl: from the other side, from its port --> INGRESS_ADMIT
    ingress rule   the same with the tables exchanged

A packet without a connection (`Group.stateful`) meets the rules of its own direction alone.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache

import msgspec

from plait.flows.address_numbers import ipv4_number, ipv6_number, mac_number, prefix_match
from plait.flows.clauses import apart, in_parts
from plait.flows.connection import State
from plait.flows.flow import Flow, Meter
from plait.flows.matches import CT_REPLY, ETH_TYPES, IP_TYPES, Fields
from plait.flows.pipeline import Table
from plait.flows.punt import Punt, meter_of_logs, punt
from plait.flows.registers import DOMAIN, NETWORK, POLICY
from plait.flows.tables.egress_rules import EgressRulesTable, EgressTable
from plait.flows.tables.ingress_rules import IngressRulesTable
from plait.model.entities import Network
from plait.model.policy import Action, Direction, Group, Protocol, Rule
from plait.model.slots import Slot, other_side, slots_of
from plait.model.verdict import default_of
from plait.model.view.lens import Lens, Policy
from plait.model.vrfs import home_in_vrf
from plait.wire.internet import PROTO_ICMP, PROTO_ICMPV6
from plait.wire.openflow.actions import apply, conjunction, ct_clear, goto, instructions
from plait.wire.openflow.oxm import match, match_by

_ANSWERS = {4: {8: 0, 13: 14, 15: 16, 17: 18}, 6: {128: 129, 139: 140}}
"""The ICMP type that answers each type of request (RFC 792, RFC 950, RFC 4443, RFC 4620)."""

ONWARD: Fields = {"ct_state": (0, State.REPLY)}
"""Matches packets in their connection's original direction, and those that have none."""
FIRST: Fields = {"ct_state": (State.TRACKED | State.NEW, State.TRACKED | State.REPLY | State.NEW)}
NOT_FIRST: Fields = {"ct_state": (State.TRACKED, State.TRACKED | State.REPLY | State.NEW)}
"""Match the first packet of a connection, and the later ones in the same direction."""

RulesTable = type[EgressRulesTable] | type[IngressRulesTable]
_TABLES: dict[Table, RulesTable] = {
    Table.EGRESS_RULES: EgressRulesTable,
    Table.INGRESS_RULES: IngressRulesTable,
}
ADMIT = {Table.EGRESS_RULES: goto(Table.EGRESS_ADMIT), Table.INGRESS_RULES: goto(Table.INGRESS_ADMIT)}
"""The instructions that admit a packet, by the table that decides."""
_Sets = tuple[tuple[int, tuple[bytes, ...]], ...]
_CACHED = 1024
"""Thousands of members have the same groups and domain, and differ only in their address."""
_LINK_LOCAL = "fe80::/64"
_GROUPS_OF_THE_LINK = "ff02:"
LOGGED_BYTES = 128
"""Bytes of a logged packet that the agent gets: all headers that a log line shows."""


class RuleSide(msgspec.Struct, frozen=True):
    """Where a rule is looked up: a table, and a direction of a connection."""

    table: Table
    is_onward: bool

    @property
    def way(self) -> Fields:
        return ONWARD if self.is_onward else CT_REPLY


_SIDES = {
    Direction.EGRESS: (RuleSide(Table.EGRESS_RULES, True), RuleSide(Table.INGRESS_RULES, False)),
    Direction.INGRESS: (RuleSide(Table.INGRESS_RULES, True), RuleSide(Table.EGRESS_RULES, False)),
}
"""The two places where the rules of a direction are looked up: onward and back."""


def traffic(slot: Slot, side: RuleSide) -> Fields | None:
    """Return a piece of traffic as `side` sees it; None for the reply to ICMP that has none."""
    fields: Fields = {"eth_type": ETH_TYPES[slot.family]}
    match slot.protocol:
        case Protocol.ANY:
            return fields
        case Protocol.ICMP:
            return _icmp(slot, side, fields)
    fields["ip_proto"] = slot.protocol.number
    if slot.ports is not None:
        fields[f"{slot.protocol}_{'dst' if side.is_onward else 'src'}"] = slot.ports
    return fields


def _icmp(slot: Slot, side: RuleSide, fields: Fields) -> Fields | None:
    name = "icmpv4" if slot.family == 4 else "icmpv6"
    fields["ip_proto"] = PROTO_ICMP if slot.family == 4 else PROTO_ICMPV6
    if slot.icmp_type is None:
        return fields
    if not side.is_onward:
        answer = _ANSWERS[slot.family].get(slot.icmp_type)
        if answer is None or slot.icmp_code not in (None, 0):
            return None
        fields[f"{name}_type"] = answer
    else:
        fields[f"{name}_type"] = slot.icmp_type
    if slot.icmp_code is not None:
        fields[f"{name}_code"] = slot.icmp_code
    return fields


def from_or_to(table: Table, prefix: str) -> Fields:
    """Packets whose other side, seen from the port that `table` judges for, is in a prefix or an address."""
    return {**prefix_match(prefix, "dst" if table is Table.EGRESS_RULES else "src")}


def rule_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of one rule, for every policy of this host that includes its group."""
    rule = lens.rule(id)
    if rule is None:
        return
    policies = lens.policies_of(rule.group)
    for slot in slots_of(rule) if policies else ():
        twins = sorted(lens.twins(slot.id, rule), key=lambda twin: (not twin.log, twin.id))
        for policy in policies:
            if next(twin for twin in twins if twin.group in policy.groups) == rule:
                for side in _SIDES[rule.direction]:
                    yield from _decide(lens, rule, slot, side, policy)


def _decide(lens: Lens, rule: Rule, slot: Slot, side: RuleSide, policy: Policy) -> Iterator[Flow]:
    what = traffic(slot, side)
    if what is None:
        return
    who: Fields = {}
    if rule.address_set is not None:
        number = lens.conjunction(rule.address_set, rule.rank)
        if number is None:
            return
        who = {"conj_id": number}
    elif (prefix := other_side(rule)) is not None:
        who = from_or_to(side.table, prefix)
    is_logged = rule.log or logs(lens, policy.groups, rule.action)
    to_agent = to_log(lens, (rule.group, *policy.groups), rule.id) if is_logged else b""
    knows_first = is_stateful(lens, policy.groups)
    for way, verdict in verdicts(side, rule.action, to_agent=to_agent, knows_first=knows_first):
        fields = {**POLICY.is_(policy.number), **way, **what, **who}
        yield _TABLES[side.table].RULE.at(rule.rank).flow(match(**fields), verdict)


def rule_slot_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Send one kind of traffic to the address sets that its rules name.

    Rules of equal rank about the same traffic share one flow for each policy. Where one of them has no other
    side, this flow is not needed: that rule decides for all.
    """
    rules = lens.slot(id)
    if not any(rule.address_set for rule in rules):
        return
    slot = next(slot for slot in slots_of(rules[0]) if slot.id == id)
    about: dict[int, set[int]] = {}
    decided: set[int] = set()
    for rule in rules:
        for policy in lens.policies_of(rule.group):
            if other_side(rule) is None:
                decided.add(policy.number)
            elif rule.address_set is not None:
                number = lens.conjunction(rule.address_set, rule.rank)
                if number is not None:
                    about.setdefault(policy.number, set()).add(number)
    for side in _SIDES[slot.direction]:
        what = traffic(slot, side)
        if what is None:
            continue
        for policy_number in sorted(about.keys() - decided):
            fields = {**POLICY.is_(policy_number), **side.way, **what}
            clauses = [conjunction(number, 2, 2) for number in sorted(about[policy_number])]
            for more, part in apart(in_parts(clauses), DOMAIN):
                yield _TABLES[side.table].RULE.at(slot.rank).flow(match(**fields, **more), part)


def member_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """The groups that an endpoint's addresses are in."""
    endpoint = lens.endpoint(id)
    if endpoint is None or not endpoint.groups:
        return
    sets = _sets(lens, endpoint.groups)
    if not sets:
        return
    for domain in lens.scopes(endpoint.network):
        for address in endpoint.ips:
            is_v6 = ":" in address
            number = ipv6_number(address) if is_v6 else ipv4_number(address)
            for place, match_of, clauses in _clauses_by_address(sets, domain, is_v6=is_v6):
                yield Flow(place + match_of(number), clauses)
    network = lens.network(endpoint.network)
    if network is not None and network.vrf is not None:
        for other, address in _seen_in_vrf(lens, lens.vrf(network.vrf), network.id, endpoint.ips):
            yield from _clauses(sets, address, {**NETWORK.is_(other.vni)})
    if network is not None and any(group.startswith(_GROUPS_OF_THE_LINK) for group in endpoint.multicast):
        mac = mac_number(endpoint.mac)
        yield from _clauses(sets, _LINK_LOCAL, {**NETWORK.is_(network.vni)}, mac=mac)


def _seen_in_vrf(
    lens: Lens, vrf: Sequence[Network], home: str, addresses: Sequence[str]
) -> Iterator[tuple[Network, str]]:
    """Yield each network with filtered ports here, with each of the addresses that mean `home` there."""
    for other in vrf:
        if other.id != home and lens.is_filtered(other.id):
            near = lens.joined(other.id)
            subnets = [each for id in {*near, *(each.id for each in vrf)} for each in lens.subnets(id)]
            yield from ((other, each) for each in addresses if home_in_vrf(each, subnets, near) == home)


def address_group_prefix_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """The address groups that a prefix is in."""
    return prefix_clauses(lens, lens.address_groups_with(id), id)


def prefix_clauses(
    lens: Lens, sets: Iterable[str], prefix: str, *, tcp_port: int | None = None
) -> Iterator[Flow]:
    """Yield the flows that put a prefix or an address, or one port of it, into these sets in all networks."""
    return _clauses(_sets(lens, sets), prefix, {}, tcp_port=tcp_port)


def _sets(lens: Lens, sets: Iterable[str]) -> _Sets:
    """(rank, instructions): the conjunctions that rules make of these sets, by the rank of the rules."""
    return _conjunctions(tuple([use for one in sets for use in lens.uses(one)]))


@lru_cache(maxsize=_CACHED)
def _conjunctions(uses: tuple[tuple[int, int], ...]) -> _Sets:
    by_rank: dict[int, list[int]] = {}
    for rank, number in uses:
        by_rank.setdefault(rank, []).append(number)
    return tuple(
        (rank, in_parts([conjunction(number, 1, 2) for number in sorted(numbers)]))
        for rank, numbers in sorted(by_rank.items())
    )


@lru_cache(maxsize=_CACHED)
def _clauses_by_address(
    sets: _Sets, domain: int, *, is_v6: bool
) -> list[tuple[bytes, Callable[[int], bytes], bytes]]:
    """As `_clauses`, for any one address: the beginning of each key, its match, and its instructions."""
    version = 6 if is_v6 else 4
    scope: Fields = {**DOMAIN.is_(domain), "eth_type": ETH_TYPES[version]}
    return [
        (_TABLES[table].RULE.at(rank).key(b""), match_by(f"ipv{version}_{end}", **scope, **more), clauses)
        for table, end in ((Table.EGRESS_RULES, "dst"), (Table.INGRESS_RULES, "src"))
        for rank, parts in sets
        for more, clauses in apart(parts, POLICY)
    ]


def _clauses(
    sets: _Sets, prefix: str, scope: Fields, *, mac: int | None = None, tcp_port: int | None = None
) -> Iterator[Flow]:
    for table, end in ((Table.EGRESS_RULES, "dst"), (Table.INGRESS_RULES, "src")):
        fields = {**scope, **from_or_to(table, prefix), **({} if mac is None else {f"eth_{end}": mac})}
        if tcp_port is not None:
            fields |= {"ip_proto": Protocol.TCP.number, f"tcp_{end}": tcp_port}
        matched = match(**fields)
        for rank, parts in sets:
            for more, clauses in apart(parts, POLICY):
                yield _TABLES[table].RULE.at(rank).flow(match(**fields, **more) if more else matched, clauses)


def default_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """The defaults of one policy, in both directions; what is denied has flows too, to be counted.

    One group that denies is enough. One group that is not stateful is enough, too, for packets to come from
    EGRESS to their rules without a connection. The agent gets samples of the drops at Compose's containers.
    """
    number = lens.policy_number(id) if lens.is_policy(id) else None
    ids = id.split(",")
    groups = [lens.group(group) for group in ids]
    if number is None:
        return
    knows_first = is_stateful(lens, ids)
    if not knows_first:
        alone = instructions(apply(ct_clear()), goto(Table.EGRESS_RULES))
        for eth_type in IP_TYPES:
            yield EgressTable.STATELESS.flow(match(**POLICY.is_(number), eth_type=eth_type), alone)
    for direction in Direction:
        action, decider = decision(groups, direction)
        to_agent = to_log(lens, ids, f"{decider}/{action}") if logs(lens, ids, action) else b""
        for side in _SIDES[direction]:
            is_reported = (
                action is Action.DENY and side.is_onward and lens.members("ports of applications", id)
            )
            copies = to_agent + (punt(Punt.DROPPED, LOGGED_BYTES) if is_reported else b"")
            for way, verdict in verdicts(side, action, to_agent=copies, knows_first=knows_first):
                yield _TABLES[side.table].DEFAULT.flow(match(**POLICY.is_(number), **way), verdict)


def decision(groups: Sequence[Group | None], direction: Direction) -> tuple[Action, str]:
    """Return the default of a port in these groups (None: not known yet), and the id of one that has it."""
    defaults = {None if group is None else default_of(group, direction) for group in groups}
    action = Action.ALLOW if defaults == {Action.ALLOW} else Action.DENY
    return action, next((each.id for each in groups if each and default_of(each, direction) is action), "")


def is_stateful(lens: Lens, groups: Iterable[str]) -> bool:
    """Whether rules let answers pass to a port in all of these groups: none of them is stateless."""
    return all(group is None or group.stateful for group in map(lens.group, groups))


def logs(lens: Lens, groups: Iterable[str], action: Action) -> bool:
    """Whether packets of ports in these groups are logged that meet this action, whichever rule decides."""
    logged = (group.log for group in map(lens.group, groups) if group is not None)
    return any(each is not None and each.covers(action) for each in logged)


def log_meters(lens: Lens, id: str) -> Iterator[Meter]:
    """The meters of the projects that log."""
    return map(meter_of_logs, lens.log_numbers())


def to_log(lens: Lens, groups: Iterable[str], note: str) -> bytes:
    """The action that logs a packet of a port in these security groups; `note` identifies what decided.

    It passes the meter of the first of their projects that has one, or else one that the host has for all.
    """
    numbers = (lens.log_number(group.project) for group in map(lens.group, groups) if group is not None)
    meter = next((meter_of_logs(number) for number in numbers if number is not None), None)
    return punt(Punt.LOG, LOGGED_BYTES, note=note.encode(), meter=meter)


def verdicts(
    side: RuleSide, action: Action, *, to_agent: bytes, knows_first: bool
) -> Iterator[tuple[Fields, bytes]]:
    """Yield matches and their instructions.

    `to_agent`: see `to_log`; empty: nothing is logged. `knows_first`: whether packets have a
    connection, of which the first one is logged.
    """
    if action is Action.DENY:
        yield side.way, apply(to_agent) if to_agent else b""
    elif not to_agent or not side.is_onward:
        yield side.way, ADMIT[side.table]
    elif knows_first:
        yield FIRST, instructions(apply(to_agent), ADMIT[side.table])
        yield NOT_FIRST, ADMIT[side.table]
    else:
        yield side.way, instructions(apply(to_agent), ADMIT[side.table])
