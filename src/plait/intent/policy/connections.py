"""Pair policies, as operators write them: `connect A B`, `disconnect A B`. A and B are groups or ports.

A connection is a rule at each end that lets the other end in, and, where an end lets nothing out by default,
one that lets it out to there. A cut is a rule at top priority in both directions at both ends. These rules
have ids that follow from the pair, so that a pair is read and written by their keys alone, in one
transaction. A port takes part by a group of its own (`intent/ports/own_groups.py`). A container takes part
by each of its present ports, with a transaction for each pair. `intent/restrictions.py` makes that last.
"""

import re
from collections.abc import Container, Mapping, Sequence
from enum import StrEnum
from itertools import product

import msgspec

from plait.intent.commit.transactions import Failed, Plan, carry_out, gone
from plait.intent.errors import NotFound, SoughtName
from plait.intent.lookup.containers import PortLookup, is_container_ref
from plait.intent.objects import InProject
from plait.intent.policy.labels import labels
from plait.intent.ports import own_groups
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.engines.containers import container_key, names_container
from plait.model.entities import Port
from plait.model.security.policy import MAX_PRIORITY, Action, Direction, Group, Rule
from plait.store import keys
from plait.store.api import ABSENT, Compare, KeyAt, Put, Revision, Write
from plait.store.kinds import records_of
from plait.store.reads import as_read, decode_all

GROUP, PORT = "group:", "port:"
"""Prefixes that distinguish a group from a port of the same name."""


class PairPolicy(StrEnum):
    """Effect of a pair policy."""

    CONNECT = "connect"
    DISCONNECT = "disconnect"


class Connection(msgspec.Struct, frozen=True, order=True):
    """Two groups or ports, by name, and the latest policy between them."""

    one: str
    other: str
    policy: PairPolicy

    @classmethod
    def between(cls, one: str, other: str, policy: PairPolicy) -> "Connection":
        """Return the connection with its names in alphabetical order."""
        return cls(min(one, other), max(one, other), policy)


class _End(msgspec.Struct, frozen=True):
    """One side of a pair. `port` is set if it is a port; then its own group need not exist yet.

    `defaults` are the groups whose defaults apply where no rule decides: all groups of a port.
    """

    label: str
    group: Group
    group_at: Revision
    defaults: tuple[Group, ...]
    port: Port | None = None
    port_at: Revision = ABSENT

    @property
    def lets_in(self) -> bool:
        """Whether it accepts all traffic by default."""
        return all(group.ingress is Action.ALLOW for group in self.defaults)

    @property
    def lets_out(self) -> bool:
        """Whether it lets everything out by default. A selector's later ports may be in any group."""
        return not self.group.selector and all(group.egress is Action.ALLOW for group in self.defaults)


class Connections(InProject):
    """The pair policies of one project."""

    async def connect(self, one: str, other: str, *, egress: Container[str] | None = None) -> Connection:
        """Let two groups or ports reach each other; a cut between them ends. Raises NotFound, Invalid.

        `egress`: those of the two that get a rule for outgoing packets [those that deny them by default].
        """
        return Connection(*await self.set_policy(one, other, PairPolicy.CONNECT, egress), PairPolicy.CONNECT)

    async def disconnect(self, one: str, other: str) -> Connection:
        """Cut two groups or ports off from each other. Raises NotFound, Invalid.

        The rules that connected them are removed. If there were none, or if an end allows everything by
        default, new rules above all others deny the traffic between them.
        """
        return Connection(*await self.set_policy(one, other, PairPolicy.DISCONNECT), PairPolicy.DISCONNECT)

    async def forget(self, one: str, other: str) -> None:
        """Remove the pair policy of two groups or ports; deny nothing. Raises NotFound, Invalid."""
        await self.set_policy(one, other, None)

    async def list(self) -> list[Connection]:
        """All pair policies of the project."""
        pairs = await self.by_ids()
        called = await labels(self.store, {id for pair in pairs for id in (pair.one, pair.other)})
        return sorted(Connection.between(called[pair.one], called[pair.other], pair.policy) for pair in pairs)

    async def by_ids(self) -> Sequence[Connection]:
        """As `list`, with the ids of the groups in place of names."""
        found = (await self.store.snapshot(keys.GROUPS)).items
        groups = [decode(Group, item.value) for key, item in found.items() if key.endswith("/info")]
        mine = {group.id for group in groups if group.project == self.project}
        pairs: set[tuple[str, str, PairPolicy]] = set()
        for key, item in found.items():
            group = key.removeprefix(keys.GROUPS).split("/", 1)[0]
            if key.endswith("/info") or group not in mine:
                continue
            rule = decode(Rule, item.value)
            policy = pair_policy(rule)
            if policy is not None and rule.remote_group is not None:
                one, other = sorted((rule.group, rule.remote_group))
                pairs.add((one, other, policy))
        return sorted(Connection(*pair) for pair in pairs)

    async def set_all(
        self,
        ones: Sequence[str],
        others: Sequence[str],
        policy: PairPolicy,
        egress: Container[str] | None = None,
    ) -> None:
        """Set the pair policy of each of some groups or ports with each of others."""
        for one, other in product(ones, others):
            if one != other or one.startswith(GROUP):
                await self._set_pair(one, other, policy, egress)

    async def set_policy(
        self, one: str, other: str, policy: PairPolicy | None, egress: Container[str] | None = None
    ) -> tuple[str, str]:
        """Set the pair policy, None to remove it, and return the names of both ends."""
        lookup = PortLookup(self.store, self.project)
        near, far = [await self._ports_of_container(lookup, ref) for ref in (one, other)]
        pairs = list(product(near or [one], far or [other]))
        if near and far and not (pairs := [(a, b) for a, b in pairs if near[a] != far[b]]):
            raise _same_container(one, other)
        for pair in pairs:
            leaving = egress and [end for end, ref in zip(pair, (one, other), strict=True) if ref in egress]
            called = await self._set_pair(*pair, policy, leaving)
        return one if near else called[0], other if far else called[1]

    async def _ports_of_container(self, lookup: PortLookup, ref: str) -> dict[str, object]:
        """Return the container of each port, by its reference; none if `ref` names no container."""
        if ref.startswith((GROUP, PORT)):
            return {}
        try:
            port = (await self._end(ref)).port
            ports = await lookup.of_containers(ref) if port and names_container(ref, port) else []
        except NotFound:
            ports = await lookup.of_containers(ref)
        except Invalid:
            if not is_container_ref(ref):
                raise
            ports = await lookup.ports(ref)
        return {PORT + each.id: container_key(each) for each in ports}

    async def _set_pair(
        self, one: str, other: str, policy: PairPolicy | None, egress: Container[str] | None
    ) -> tuple[str, str]:
        ids_as_names = False

        async def make(failed: Failed) -> Plan[tuple[str, str]]:
            nonlocal ids_as_names
            ids_as_names = ids_as_names or any(key.startswith(keys.NAMES) for key in failed)
            ends = (await self._end(one), await self._end(other))
            if ends[0].group.id == ends[1].group.id and ends[0].port is not None:
                raise Invalid(f"{one} and {other} are the same port", "name another")
            possible = _possible(ends, by_id=ids_as_names)
            found = (await self.store.get(list(possible))).items
            silent = {
                end.group.id
                for ref, end in zip((one, other), ends, strict=True)
                if (not end.lets_out if egress is None else ref in egress)
            }
            wanted = _wanted(policy, possible, ends, found, silent)
            compares: list[Compare] = [as_read(found, key) for key in possible]
            writes: list[Write] = []
            removed: set[str] = set()
            for key, rule in possible.items():
                if key in wanted and key not in found:
                    for each, value in records_of(rule).items():
                        writes.append(Put(each, value))
                        if each.startswith(keys.NAMES):
                            compares.append(KeyAt(each, ABSENT))
                elif key not in wanted and key in found:
                    removed.update(records_of(decode(Rule, found[key].value)))
            writes.extend(gone(removed))
            for end in ends if ends[0].group.id != ends[1].group.id else ends[:1]:
                stays = any(rule.group == end.group.id for key, rule in possible.items() if key in wanted)
                more, puts = await self._settle(end, stays=stays, removed=frozenset(removed))
                compares.extend(more)
                writes.extend(puts)
            return Plan((ends[0].label, ends[1].label), compares, writes)

        return await carry_out(self.store, make, f"{policy or 'forget'} {one} {other}")

    async def _settle(self, end: _End, *, stays: bool, removed: frozenset[str]) -> own_groups.Change:
        """Keep the end's group unchanged; make or remove it if it is a port's own."""
        if end.port is None:
            return [KeyAt(keys.group(end.group.id), end.group_at)], []
        if end.group_at == ABSENT:
            return own_groups.joined(end.port, end.port_at) if stays else ([], [])
        at: list[Compare] = [KeyAt(keys.group(end.group.id), end.group_at)]
        if stays:
            return at, []
        is_empty, unused = await own_groups.unused_but_for(self.store, end.group.id, removed)
        if not is_empty:
            return at, []
        compares, writes = own_groups.left(end.port, end.port_at)
        return [*at, *unused, *compares], writes

    async def _end(self, ref: str) -> _End:
        """A group or a port, by name or id. Raises NotFound, Invalid if it may be both."""
        group = None if ref.startswith(PORT) else await self._group(ref.removeprefix(GROUP))
        port = None if ref.startswith(GROUP) else await self._port(ref.removeprefix(PORT))
        if group is not None and port is not None:
            kind = "container" if port.port and names_container(ref, port.port) else "port"
            raise Invalid(f"{ref!r} is a group and a {kind}", f"write {GROUP}{ref} or {kind}:{ref}")
        if (end := group or port) is not None:
            return end
        raise NotFound(
            f"there is no group and no port {ref!r} in project {self.project!r}",
            "'plait group list' and 'plait port list' show those that exist",
            SoughtName(
                ref, [keys.name.prefix(kind.kind, self.project) for kind in (Group, Port)], self.project
            ),
        )

    async def _group(self, ref: str) -> _End | None:
        try:
            group, revision = await self._resolve(Group, ref)
        except NotFound:
            return None
        return _End(re.sub("[/@]", ".", group.selector)[:80] or group.name, group, revision, (group,))

    async def _port(self, ref: str) -> _End | None:
        try:
            port, revision = await self._resolve(Port, ref)
        except NotFound:
            return None
        group = own_groups.group_of(port)
        found = (await self.store.get([keys.group(id) for id in {group.id, *port.groups}])).items
        at = as_read(found, keys.group(group.id)).revision
        return _End(port.name, group, at, tuple(decode_all(Group, found)), port, revision)


def refuse_same_container(one: str, other: str, near: Sequence[Port], far: Sequence[Port]) -> None:
    """Raise Invalid if the ports that two names mean are those of a single container."""
    if near and far and len({container_key(port) for port in (*near, *far)}) == 1:
        raise _same_container(one, other)


def _same_container(one: str, other: str) -> Invalid:
    return Invalid(f"{one} and {other} are the same container", "name another")


def pair_policy(rule: Rule) -> PairPolicy | None:
    """Return the pair policy that a rule belongs to; None for an ordinary rule."""
    if rule.remote_group is None:
        return None
    for policy in PairPolicy:
        if rule.id == _rule_id(rule.group, policy, rule.direction, rule.remote_group):
            return policy
    return None


def pair_at(reference: str) -> tuple[str, str, PairPolicy] | None:
    """Return the group ids and the policy of a pair for exactly one of its keys below `keys.REFERENCES`."""
    other, one, rule = reference.split("/")
    for policy in PairPolicy:
        if other <= one and rule == _rule_id(one, policy, Direction.INGRESS, other):
            return one, other, policy
    return None


def _rule_id(group: str, policy: PairPolicy, direction: Direction, other: str) -> str:
    return f"{group}-{policy}-{'in' if direction is Direction.INGRESS else 'out'}-{other}"


def _possible(ends: tuple[_End, _End], *, by_id: bool) -> dict[str, Rule]:
    """Return every rule that a pair policy of these two may consist of, by its key."""
    rules: dict[str, Rule] = {}
    for end, other in (ends, ends[::-1]):
        for policy in PairPolicy:
            for direction in Direction:
                rule = _rule(end, other, policy, direction, by_id=by_id)
                rules[keys.rule(rule.group, rule.id)] = rule
    return rules


def _rule(end: _End, other: _End, policy: PairPolicy, direction: Direction, *, by_id: bool) -> Rule:
    is_cut = policy is PairPolicy.DISCONNECT
    label = other.group.id if by_id else other.label
    return Rule(
        id=_rule_id(end.group.id, policy, direction, other.group.id),
        name=f"{policy}:{label}" + ("" if direction is Direction.INGRESS else ":out"),
        group=end.group.id,
        direction=direction,
        action=Action.DENY if is_cut else Action.ALLOW,
        priority=MAX_PRIORITY if is_cut else 0,
        remote_group=other.group.id,
    )


def _wanted(
    policy: PairPolicy | None,
    possible: Mapping[str, Rule],
    ends: tuple[_End, _End],
    found: Container[str],
    silent: Container[str],
) -> set[str]:
    """Return the keys of the rules of a policy; the `silent` groups need a rule to let packets out."""
    allowing = {key: rule for key, rule in possible.items() if rule.action is Action.ALLOW}
    if policy is PairPolicy.CONNECT:
        return {
            key
            for key, rule in allowing.items()
            if rule.direction is Direction.INGRESS or rule.group in silent
        }
    # A cut needs no rules where it is enough to connect the ends no more.
    is_cut_by_default = any(key in found for key in allowing) and not any(end.lets_in for end in ends)
    return set() if policy is None or is_cut_by_default else possible.keys() - allowing.keys()
