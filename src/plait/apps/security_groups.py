"""Security groups: the flows that allow or drop a port's packets by its rules, and count them by rule.

A policy is one combination of security groups. All local ports with the same groups share its flows, and its
number in the register POLICY. A rule slot (`Slot`, unrelated to a service's slots) is a piece of a rule's
traffic that one flow can match: an IP version, a protocol, and a port prefix or ICMP type. Of the rules that
match a packet, the one with the highest rank (`Rule.rank`) decides. An address set is a security group or an
address group.

A rule whose remote side is an address set is a conjunctive match of addresses and traffic:

    member_flows, address_group_prefix_flows   clause 1: the remote address is in the set
    rule_slot_flows                            clause 2: the traffic is that of a rule about the set
    rule_flows                                 the verdict where both clauses match
    default_flows                              the verdict where no rule matches

So a change of one member changes only that member's flows, however many rules name the set and however large
the set is. The flow of a rule matches the traffic once more, so that each rule has its own counters. Rules
with exactly the same effect share one flow. It belongs to the first by id of those that log, or to the first
by id if none logs.

A member's address matches only within its routing domain (the networks that routers join), so that tenants
with equal addresses stay apart. A prefix of an address group matches in all networks. The address of a member
on a physical network also matches in the other networks of its VRF (`model/routing/vrfs.py`).

VRRP, OSPF and RIP use link-local addresses over IPv6. So if a member has joined such a protocol's multicast
group, its link-local addresses match, too, in its own network. Operating systems choose these addresses
freely, so the flows match any link-local address with the member's MAC.

Where logging is on, an allowed connection has its first packet logged. A stateless group can't recognize a
first packet, so all its allowed packets are logged, and so are all denied packets. Each project that logs has
a meter, so that no project can crowd out the log of another.

Rules of one rank may overlap, and OpenFlow does not define which of their flows a packet matches. So a rule's
log action is in a table of its own, EGRESS_LOG or INGRESS_LOG, where the most specific rule has the highest
priority. The deciding flows differ only in the conjunction id that they pass to that table: rules about an
address set log only if their own conjunction has decided.

A rule has flows in the table of its direction and, with source and destination reversed, in the other table.
A packet in its connection's original direction matches the rules of its own direction. A reply matches the
reversed rules of the direction in which its connection was opened. So the current rules apply to each packet,
also in open connections.

    egress rule    EGRESS_RULES, ct -rpl: to the remote address and port    --> EGRESS_ADMIT
                   INGRESS_RULES, ct +rpl: from the remote address and port --> INGRESS_ADMIT
    ingress rule   INGRESS_RULES, ct -rpl: from the remote address, to the rule's port --> INGRESS_ADMIT
                   EGRESS_RULES, ct +rpl: to the remote address, from the rule's port  --> EGRESS_ADMIT

A packet without conntrack state (`Group.stateful` is false) matches only the rules of its own direction.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache

import msgspec

from plait.flows.address_numbers import ipv4_number, ipv6_number, mac_number, prefix_match
from plait.flows.clauses import split_clauses, with_distinct_matches
from plait.flows.connection import State
from plait.flows.flow import Flow, Meter
from plait.flows.matches import CT_REPLY, ETH_TYPES, IP_TYPES, Fields
from plait.flows.pipeline import Table
from plait.flows.punt import Punt, meter_of_logs, punt
from plait.flows.registers import DECISION, DOMAIN, NETWORK, POLICY
from plait.flows.tables.egress_rules import EgressLogTable, EgressRulesTable, EgressTable
from plait.flows.tables.ingress_rules import IngressLogTable, IngressRulesTable
from plait.model.entities import Network
from plait.model.routing.topology import span
from plait.model.routing.vrfs import home_in_vrf
from plait.model.security.policy import Action, Direction, Group, Protocol, Rule
from plait.model.security.slots import Slot, other_side, slots_of
from plait.model.security.verdict import default_of
from plait.model.view.indexes import slot_and_policy
from plait.model.view.lens import Lens, Policy
from plait.wire.internet import PROTO_ICMP, PROTO_ICMPV6
from plait.wire.openflow.actions import apply, conjunction, ct_clear, goto, instructions, resubmit
from plait.wire.openflow.oxm import match, match_by

_ICMP_REPLY_TYPES = {4: {8: 0, 13: 14, 15: 16, 17: 18}, 6: {128: 129, 139: 140}}
"""The ICMP reply type for each request type, by IP version, so that a rule for a request matches its reply.

Source: RFC 792, RFC 950, RFC 4443, RFC 4620.
"""

ORIGINAL_DIRECTION: Fields = {"ct_state": (0, State.REPLY)}
"""The match for packets in their connection's original direction, and for packets without conntrack state."""
FIRST_PACKET: Fields = {"ct_state": (State.TRACKED | State.NEW, State.TRACKED | State.REPLY | State.NEW)}
"""The match for the first packet of a connection: conntrack reports it as new, and not as a reply."""
LATER_PACKET: Fields = {"ct_state": (State.TRACKED, State.TRACKED | State.REPLY | State.NEW)}
"""The match for the later packets of a connection in its original direction."""

RulesTable = type[EgressRulesTable] | type[IngressRulesTable]
_TABLES: dict[Table, RulesTable] = {
    Table.EGRESS_RULES: EgressRulesTable,
    Table.INGRESS_RULES: IngressRulesTable,
}
_LOG_TABLES: dict[Table, type[EgressLogTable] | type[IngressLogTable]] = {
    Table.EGRESS_RULES: EgressLogTable,
    Table.INGRESS_RULES: IngressLogTable,
}
_PREFIX_LENGTHS = 129
ADMIT = {Table.EGRESS_RULES: goto(Table.EGRESS_ADMIT), Table.INGRESS_RULES: goto(Table.INGRESS_ADMIT)}
"""For each table of security group rules: the `goto` that sends allowed packets to the conntrack commit."""
_ClausesByRank = tuple[tuple[int, tuple[bytes, ...]], ...]
"""The `conjunction` actions by which one remote address matches security group rules, grouped by rank.

Each pair has a rank (`Rule.rank`) and the encoded instructions of the address's flows for that rank.
"""
_CACHE_SIZE = 1024
"""The number of entries in each LRU cache of encoded `conjunction` actions.

Few suffice, because thousands of ports have the same security groups and differ only in their address.
"""
_LINK_LOCAL = "fe80::/64"
_LINK_LOCAL_MULTICAST = "ff02:"
LOGGED_BYTES = 128
"""The number of bytes of a logged packet that the agent receives: enough for all headers in a log line."""


class RuleSide(msgspec.Struct, frozen=True):
    """The packets of a connection that a security group rule's flow matches, and the table of that flow.

    A rule is installed twice: for the original direction (`is_original`), and reversed for replies. `table`
    is EGRESS_RULES for packets from the port, and INGRESS_RULES for packets to it.
    """

    table: Table
    is_original: bool

    @property
    def ct_match(self) -> Fields:
        """Return the `ct_state` match that selects either original packets or replies."""
        return ORIGINAL_DIRECTION if self.is_original else CT_REPLY


_SIDES = {
    Direction.EGRESS: (RuleSide(Table.EGRESS_RULES, True), RuleSide(Table.INGRESS_RULES, False)),
    Direction.INGRESS: (RuleSide(Table.INGRESS_RULES, True), RuleSide(Table.EGRESS_RULES, False)),
}
"""For egress and ingress rules: the table that matches a connection's original packets, and the table that
matches its replies."""


def traffic_match(slot: Slot, side: RuleSide) -> Fields | None:
    """Return the match for a security group rule's IP version, protocol, and L4 ports or ICMP type.

    `slot` is the part of the rule that one flow can match, such as one masked piece of its port range. If
    `side` is for replies, the rule's port is the source port. Return None if `side` is for replies and the
    rule's ICMP message has no reply.
    """
    fields: Fields = {"eth_type": ETH_TYPES[slot.family]}
    match slot.protocol:
        case Protocol.ANY:
            return fields
        case Protocol.ICMP:
            return _icmp_match(slot, side, fields)
    fields["ip_proto"] = slot.protocol.number
    if slot.ports is not None:
        fields[f"{slot.protocol}_{'dst' if side.is_original else 'src'}"] = slot.ports
    return fields


def _icmp_match(slot: Slot, side: RuleSide, fields: Fields) -> Fields | None:
    """Return `fields`, extended by the match for a security group rule's ICMP type and code (in `slot`).

    If `side` is for replies, match the reply type instead, such as echo reply for echo request. Return None
    if the rule's message has no reply.
    """
    field_prefix = "icmpv4" if slot.family == 4 else "icmpv6"
    fields["ip_proto"] = PROTO_ICMP if slot.family == 4 else PROTO_ICMPV6
    if slot.icmp_type is None:
        return fields
    if not side.is_original:
        reply_type = _ICMP_REPLY_TYPES[slot.family].get(slot.icmp_type)
        if reply_type is None or slot.icmp_code not in (None, 0):
            return None
        fields[f"{field_prefix}_type"] = reply_type
    else:
        fields[f"{field_prefix}_type"] = slot.icmp_type
    if slot.icmp_code is not None:
        fields[f"{field_prefix}_code"] = slot.icmp_code
    return fields


def remote_address_match(table: Table, prefix: str) -> Fields:
    """Return the match for a security group rule's remote prefix, which may be a single address.

    `prefix` is matched as the destination if `table` is EGRESS_RULES, and as the source in INGRESS_RULES.
    """
    return {**prefix_match(prefix, "dst" if table is Table.EGRESS_RULES else "src")}


def rule_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that allow or drop the packets that the security group rule `id` matches.

    The rule gets flows for each policy that includes its group and that a local port has. Rules with the same
    action, rank, traffic and remote side are duplicates, and only one of them yields flows in a policy: the
    first by id of those that log, or the first by id if none logs.
    """
    rule = lens.rule(id)
    if rule is None:
        return
    for policy in lens.policies_of(rule.group):
        for slot in slots_of(rule):
            if min(lens.twins(policy, slot.id, rule), key=lambda twin: (not twin.log, twin.id)) == rule:
                for side in _SIDES[rule.direction]:
                    yield from _verdict_flows(lens, rule, slot, side, policy)


def _verdict_flows(lens: Lens, rule: Rule, slot: Slot, side: RuleSide, policy: Policy) -> Iterator[Flow]:
    """Yield the flow that allows or drops a security group rule's packets, and any flow that logs them.

    The flows apply to the local ports with `policy`. `slot` gives the protocol and L4 ports, and `side` the
    table and whether replies are matched. They match the remote address by `conj_id` if the rule names an
    address set, and otherwise by the rule's prefix, if it has one. Logging is in a separate table, because
    overlapping flows of equal priority must have the same actions.
    """
    traffic_fields = traffic_match(slot, side)
    conj_id = 0 if rule.address_set is None else lens.conjunction(rule.address_set, rule.rank)
    if traffic_fields is None or conj_id is None:
        return
    prefix = None if conj_id else other_side(rule)
    fields = {**POLICY.is_(policy.number), **traffic_fields}
    if prefix is not None:
        fields |= remote_address_match(side.table, prefix)
    verdict = ADMIT[side.table] if rule.action is Action.ALLOW else b""
    if side.is_original or rule.action is Action.DENY:
        log_table, decision = _LOG_TABLES[side.table], rule.rank << 32 | conj_id
        is_logged = rule.log or is_verdict_logged(lens, policy.groups, rule.action)
        if is_logged or any(lens.has_logging_rules(group, rule) for group in policy.groups):
            verdict = instructions(apply(DECISION.set(decision), resubmit(log_table.table)), verdict)
        if is_logged:
            logs_first = rule.action is Action.ALLOW and is_stateful(lens, policy.groups)
            yield log_table.RULE.at(_specificity(slot, prefix)).flow(
                match(**fields, **DECISION.is_(decision), **(FIRST_PACKET if logs_first else side.ct_match)),
                apply(log_action(lens, (rule.group, *policy.groups), rule.id)),
            )
    if conj_id:
        fields["conj_id"] = conj_id
    yield _TABLES[side.table].RULE.at(rule.rank).flow(match(**fields, **side.ct_match), verdict)


def _specificity(slot: Slot, prefix: str | None) -> int:
    """Return a rule's priority offset in the log table, where the most specific of overlapping rules wins.

    A narrower protocol, port range or ICMP type (`slot`) counts first, and then a longer remote `prefix`.
    Port ranges and addresses are both matched as prefixes, so different rules with the same offset match no
    common packet.
    """
    traffic_bits = sum(part is not None for part in (slot.icmp_type, slot.icmp_code))
    traffic_bits += (slot.protocol is not Protocol.ANY) + (slot.ports[1].bit_count() if slot.ports else 0)
    return traffic_bits * _PREFIX_LENGTHS + (0 if prefix is None else span(prefix).bits)


def rule_slot_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the `conjunction` flows that match the protocol and L4 ports of rules that name an address set.

    They are clause 2 of 2; clause 1 matches the set's addresses. `id` names a policy and a rule slot: a
    direction, rank, IP version, protocol, and port prefix or ICMP type. All the policy's rules with this slot
    share the flows. There are none if one of these rules is for all remote addresses, because that rule
    decides for the same packets.
    """
    rules = lens.slot(id)
    address_sets = {rule.address_set for rule in rules if rule.address_set is not None}
    if not address_sets or any(other_side(rule) is None for rule in rules):
        return
    slot_id, policy = slot_and_policy(id)
    slot = next(slot for slot in slots_of(rules[0]) if slot.id == slot_id)
    conj_ids = {lens.conjunction(address_set, slot.rank) for address_set in address_sets}
    clauses = [conjunction(conj_id, 2, 2) for conj_id in sorted(filter(None, conj_ids))]
    if not clauses or (policy_number := lens.policy_number(policy)) is None:
        return
    for side in _SIDES[slot.direction]:
        if (traffic_fields := traffic_match(slot, side)) is not None:
            fields = {**POLICY.is_(policy_number), **side.ct_match, **traffic_fields}
            for spare_match, part in with_distinct_matches(split_clauses(clauses), DOMAIN):
                yield _TABLES[side.table].RULE.at(slot.rank).flow(match(**fields, **spare_match), part)


def member_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the `conjunction` flows that match the endpoint `id` for rules that name its security groups.

    The endpoint may be local or remote. The flows match its IP addresses as the destination in EGRESS_RULES,
    and as the source in INGRESS_RULES. Tenants may use equal addresses, so the flows apply only in the
    routing domains and VRF networks where a local filtered port can reach the endpoint. If the endpoint has
    joined a link-local IPv6 multicast group, as for VRRP or OSPF, any link-local address with its MAC
    matches, too, in its own network.
    """
    endpoint = lens.endpoint(id)
    if endpoint is None or not endpoint.groups:
        return
    clauses_by_rank = _clauses_by_rank(lens, endpoint.groups)
    if not clauses_by_rank:
        return
    for domain in lens.scopes(endpoint.network):
        for address in endpoint.ips:
            is_v6 = ":" in address
            address_number = ipv6_number(address) if is_v6 else ipv4_number(address)
            for key_prefix, address_match, clauses in _clause_templates(clauses_by_rank, domain, is_v6=is_v6):
                yield Flow(key_prefix + address_match(address_number), clauses)
    network = lens.network(endpoint.network)
    if network is not None and network.vrf is not None:
        for vrf_network, address in _addresses_in_vrf(lens, lens.vrf(network.vrf), network.id, endpoint.ips):
            yield from _address_clause_flows(clauses_by_rank, address, {**NETWORK.is_(vrf_network.vni)})
    if network is not None and any(group.startswith(_LINK_LOCAL_MULTICAST) for group in endpoint.multicast):
        mac = mac_number(endpoint.mac)
        yield from _address_clause_flows(clauses_by_rank, _LINK_LOCAL, {**NETWORK.is_(network.vni)}, mac=mac)


def _addresses_in_vrf(
    lens: Lens, vrf: Sequence[Network], home_network: str, addresses: Sequence[str]
) -> Iterator[tuple[Network, str]]:
    """Yield (network, address) for each other network of a VRF in which rules may match a member's address.

    The security group member has `addresses` in `home_network`; `vrf` lists the VRF's networks. A network
    counts only if it has a local filtered port, and no Plait router joins it to `home_network`. An address is
    skipped if it is ambiguous there: a second network, in the VRF or joined to that network by routers, also
    has a subnet that contains it.
    """
    for network in vrf:
        if network.id != home_network and lens.is_filtered(network.id):
            joined_networks = lens.joined(network.id)
            subnets = [
                subnet
                for id in {*joined_networks, *(member.id for member in vrf)}
                for subnet in lens.subnets(id)
            ]
            yield from (
                (network, address)
                for address in addresses
                if home_in_vrf(address, subnets, joined_networks) == home_network
            )


def address_group_prefix_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the `conjunction` flows that match the prefix `id` as the remote address, in all networks.

    They serve the security group rules that name an address group which lists this prefix.
    """
    return prefix_clause_flows(lens, lens.address_groups_with(id), id)


def prefix_clause_flows(
    lens: Lens, set_ids: Iterable[str], prefix: str, *, tcp_port: int | None = None
) -> Iterator[Flow]:
    """Yield the `conjunction` flows that match `prefix` as the remote address of security group rules.

    These are the rules that name one of the address sets `set_ids`, such as address groups. The flows match
    in all networks. With `tcp_port`, they match only that TCP port of the remote address.
    """
    return _address_clause_flows(_clauses_by_rank(lens, set_ids), prefix, {}, tcp_port=tcp_port)


def _clauses_by_rank(lens: Lens, set_ids: Iterable[str]) -> _ClausesByRank:
    """Return the `conjunction` actions by which an address matches the rules that name its address sets.

    `set_ids` are the ids of the security groups or address groups that contain the address. The actions are
    grouped by the rules' rank, because all clauses of a conjunctive match need the same flow priority.
    """
    return _conjunctions(tuple([use for set_id in set_ids for use in lens.uses(set_id)]))


@lru_cache(maxsize=_CACHE_SIZE)
def _conjunctions(uses: tuple[tuple[int, int], ...]) -> _ClausesByRank:
    """Return the encoded `conjunction(conj_id, 1/2)` actions for a remote address, grouped by rank.

    `uses` has a (rank, `conj_id`) pair for each conjunctive match that includes the address.
    """
    by_rank: dict[int, list[int]] = {}
    for rank, conj_id in uses:
        by_rank.setdefault(rank, []).append(conj_id)
    return tuple(
        (rank, split_clauses([conjunction(conj_id, 1, 2) for conj_id in sorted(conj_ids)]))
        for rank, conj_ids in sorted(by_rank.items())
    )


@lru_cache(maxsize=_CACHE_SIZE)
def _clause_templates(
    clauses_by_rank: _ClausesByRank, domain: int, *, is_v6: bool
) -> list[tuple[bytes, Callable[[int], bytes], bytes]]:
    """Return pre-encoded `conjunction` flows for a security group member, which lack only its IP address.

    Members share them, so that large groups compile quickly. The flows match IPv4, or IPv6 with `is_v6`, in
    the routing domain whose VNI is `domain`. `clauses_by_rank` has their actions for each rank. A template
    consists of the encoded table and priority, a function from an address to the encoded match, and the
    instructions.
    """
    version = 6 if is_v6 else 4
    scope: Fields = {**DOMAIN.is_(domain), "eth_type": ETH_TYPES[version]}
    return [
        (
            _TABLES[table].RULE.at(rank).key(b""),
            match_by(f"ipv{version}_{end}", **scope, **spare_match),
            clauses,
        )
        for table, end in ((Table.EGRESS_RULES, "dst"), (Table.INGRESS_RULES, "src"))
        for rank, parts in clauses_by_rank
        for spare_match, clauses in with_distinct_matches(parts, POLICY)
    ]


def _address_clause_flows(
    clauses_by_rank: _ClausesByRank,
    prefix: str,
    scope: Fields,
    *,
    mac: int | None = None,
    tcp_port: int | None = None,
) -> Iterator[Flow]:
    """Yield the `conjunction` flows that match `prefix` as the remote address of egress and ingress rules.

    It is the destination in EGRESS_RULES, and the source in INGRESS_RULES. `clauses_by_rank` has the flows'
    actions for each rank, and `scope` has further match fields, such as the network. If `mac` or `tcp_port`
    is given, the flows also match it at the remote end.
    """
    for table, end in ((Table.EGRESS_RULES, "dst"), (Table.INGRESS_RULES, "src")):
        fields = {
            **scope,
            **remote_address_match(table, prefix),
            **({} if mac is None else {f"eth_{end}": mac}),
        }
        if tcp_port is not None:
            fields |= {"ip_proto": Protocol.TCP.number, f"tcp_{end}": tcp_port}
        encoded_match = match(**fields)
        for rank, parts in clauses_by_rank:
            for spare_match, clauses in with_distinct_matches(parts, POLICY):
                yield (
                    _TABLES[table]
                    .RULE.at(rank)
                    .flow(match(**fields, **spare_match) if spare_match else encoded_match, clauses)
                )


def default_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that allow or drop the packets of a policy's ports if no security group rule matches.

    `id` names the policy: the ids of its security groups, joined by commas. A direction's default is to deny
    if any of the groups denies by default. Drops have explicit flows, so that they are counted. If a Docker
    Compose container has the policy, dropped packets other than replies also go to the agent. If a group is
    stateless, further flows in EGRESS make IP packets from the ports skip conntrack.
    """
    policy_number = lens.policy_number(id) if lens.is_policy(id) else None
    group_ids = id.split(",")
    groups = [lens.group(group) for group in group_ids]
    if policy_number is None:
        return
    is_tracked = is_stateful(lens, group_ids)
    if not is_tracked:
        skip_conntrack = instructions(apply(ct_clear()), goto(Table.EGRESS_RULES))
        for eth_type in IP_TYPES:
            yield EgressTable.STATELESS.flow(
                match(**POLICY.is_(policy_number), eth_type=eth_type), skip_conntrack
            )
    for direction in Direction:
        action, deciding_group = default_verdict(groups, direction)
        log_actions = (
            log_action(lens, group_ids, f"{deciding_group}/{action}")
            if is_verdict_logged(lens, group_ids, action)
            else b""
        )
        for side in _SIDES[direction]:
            is_reported = (
                action is Action.DENY and side.is_original and lens.members("ports of applications", id)
            )
            punt_actions = log_actions + (punt(Punt.DROPPED, LOGGED_BYTES) if is_reported else b"")
            for ct_match, verdict in verdict_branches(
                side, action, punt_actions=punt_actions, is_tracked=is_tracked
            ):
                yield _TABLES[side.table].DEFAULT.flow(
                    match(**POLICY.is_(policy_number), **ct_match), verdict
                )


def default_verdict(groups: Sequence[Group | None], direction: Direction) -> tuple[Action, str]:
    """Return the action for packets that match no security group rule, and the id of the deciding group.

    The action is to allow only if all `groups` allow by default in `direction`. A group that is not known yet
    (None) denies. The deciding group is the first known one whose default is that action; without one, the id
    is empty.
    """
    defaults = {None if group is None else default_of(group, direction) for group in groups}
    action = Action.ALLOW if defaults == {Action.ALLOW} else Action.DENY
    return action, next(
        (group.id for group in groups if group and default_of(group, direction) is action), ""
    )


def is_stateful(lens: Lens, groups: Iterable[str]) -> bool:
    """Return whether none of the security groups is stateless, so that their rules also allow replies."""
    return all(group is None or group.stateful for group in map(lens.group, groups))


def is_verdict_logged(lens: Lens, groups: Iterable[str], action: Action) -> bool:
    """Return whether any of the security groups is set to log all packets with the verdict `action`.

    The setting applies whichever rule or default has decided.
    """
    log_settings = (group.log for group in map(lens.group, groups) if group is not None)
    return any(setting is not None and setting.covers(action) for setting in log_settings)


def log_meters(lens: Lens, id: str) -> Iterator[Meter]:
    """Return the meters that rate-limit security group logging, one for each project that logs.

    The app runs once for the switch, and ignores `id`.
    """
    return map(meter_of_logs, lens.log_numbers())


def log_action(lens: Lens, groups: Iterable[str], note: str) -> bytes:
    """Return the action that sends a copy of a packet to the agent, for the security group log.

    `note` identifies the rule or default that decided. The copy is rate-limited by a project's log meter:
    that of the first security group in `groups` whose project has one. Otherwise the host's shared log meter
    applies.
    """
    numbers = (lens.log_number(group.project) for group in map(lens.group, groups) if group is not None)
    meter = next((meter_of_logs(number) for number in numbers if number is not None), None)
    return punt(Punt.LOG, LOGGED_BYTES, note=note.encode(), meter=meter)


def verdict_branches(
    side: RuleSide, action: Action, *, punt_actions: bytes, is_tracked: bool
) -> Iterator[tuple[Fields, bytes]]:
    """Yield (`ct_state` match, instructions) for each flow that allows or drops packets which match no rule.

    `action` is the verdict, and `side` gives the table and whether replies are matched. `is_tracked` means
    that the policy uses conntrack. `punt_actions` copy a packet to the agent, and may be empty. They run for
    every denied packet, and for no allowed reply. In the original direction, they run for an allowed
    connection's first packet if `is_tracked`, and otherwise for every allowed packet.
    """
    if action is Action.DENY:
        yield side.ct_match, apply(punt_actions) if punt_actions else b""
    elif not punt_actions or not side.is_original:
        yield side.ct_match, ADMIT[side.table]
    elif is_tracked:
        yield FIRST_PACKET, instructions(apply(punt_actions), ADMIT[side.table])
        yield LATER_PACKET, ADMIT[side.table]
    else:
        yield side.ct_match, instructions(apply(punt_actions), ADMIT[side.table])
