"""Membership, pair policies, `enabled` and rate limits, for the names that operators write.

A machine's port keeps them in its own record. A container gets new ports at each start, so its selector
(`model/security/restrictions.py`) has them, too.

Rule 1: a command stores the selector, and then changes the present ports. Their hosts do that again, so one
of the two finds a container that starts meanwhile.
Rule 2: the end of a restriction includes those of narrower selectors. It is refused while a wider one would
keep the restriction in force. A selector that merely overlaps keeps its own ports restricted.
Rule 3: no selector is stored while an agent is too old to obey it. A migration does that later.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from itertools import product

from msgspec import UNSET
from msgspec.structs import replace

from plait.intent.commit.transactions import Failed, Plan, carry_out, plan_change, plan_creation
from plait.intent.errors import IntentError, InUse, NotFound
from plait.intent.intent import Intent
from plait.intent.lookup import listing
from plait.intent.lookup.known_hosts import older_agents
from plait.intent.networks.qos import QosChange
from plait.intent.policy.connections import GROUP, Connection, PairPolicy, refuse_same_container
from plait.intent.policy.groups import plan_group_deletion
from plait.intent.ports import own_groups
from plait.intent.ports.known_groups import refuse_mixed
from plait.intent.ports.port_spec import check_policy
from plait.intent.targets import Target, Targets
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.engines.containers import CONTAINER, PORT
from plait.model.entities import DEFAULT_PROJECT, Port
from plait.model.networks.qos import Qos
from plait.model.security.policy import MAX_ADDED, OF_SELECTOR, PERSONAL, Action, Group
from plait.model.security.restrictions import Restrictions, Selector, overlaid
from plait.store import keys
from plait.store.reads import read_object, read_objects

End = Target | Group


def own_group(project: str, selector: Selector) -> Group:
    """Return a selector's own group without any restriction, whether or not it exists."""
    id = OF_SELECTOR + sha256(f"{project} {selector}".encode()).hexdigest()[:16]
    allow = Action.ALLOW
    return Group(id=id, name=id, project=project, ingress=allow, egress=allow, selector=str(selector))


class NamedRestrictions:
    """The restrictions of one project. All methods raise NotFound, Invalid, and IntentError under rule 2."""

    def __init__(self, intent: Intent) -> None:
        self._intent, self.store, self.project = intent, intent.store, intent.project

    async def target(self, ref: str) -> Target:
        return await Targets(self._intent).one(ref)

    async def targets(self, refs: Sequence[str]) -> list[Target]:
        return await Targets(self._intent).all(refs)

    async def older_agents(self) -> list[str]:
        """Return the hosts of rule 3."""
        return await older_agents(self.store, project=self.project)

    async def groups(self) -> list[Group]:
        """Return the project's groups with the own groups of selectors."""
        return await listing.things(self.store, Group, keys.GROUPS, self.project)

    # -- membership

    async def add(self, group: str, targets: Sequence[Target]) -> list[Port]:
        """Make targets members of a group, and return their ports."""
        joined, ports = await self._intent.groups.get(group), _ports_of(targets)
        if selectors := await self._lasting(targets):
            await self._check_joining(joined, ports)
            await self._change(joined, partial(_with_added, selectors))
        return await self._intent.members.add(joined.id, [port.id for port in ports])

    async def remove(self, group: str, targets: Sequence[Target]) -> list[Port]:
        """End the membership of targets, and return their ports."""
        left = await self._intent.groups.get(group)
        if any(target.selector for target in targets):
            left = await self._change(left, lambda stored: self._without(stored, targets))
        staying = {id for target in targets for id, kept in _remaining(target, [left]).items() if kept.groups}
        return await self._intent.members.remove(
            left.id, [port.id for port in _ports_of(targets) if port.id not in staying]
        )

    async def set_groups(
        self, target: Target, groups: Sequence[str], *, has_security: bool | None = None
    ) -> None:
        """Make a selector a member of exactly these groups. The caller changes the present ports."""
        if target.selector is None:
            return
        wanted = [await self._intent.groups.get(group) for group in groups]
        refuse_mixed(str(target.selector), wanted)
        ids = {group.id for group in wanted}
        for port in target.ports:
            security = port.security if has_security is None else has_security
            check_policy(replace(port, groups=tuple(ids), security=security))
        left = [group for group in await self.groups() if group.id not in ids and not group.is_implicit]
        left = [group for group in left if self._without(group, [target]) != group]
        for group in (self._without(group, [target]) for group in left):
            if any(kept.groups for kept in _remaining(target, [group]).values()):
                raise IntentError(
                    f"{target.selector} is in group {group.name!r} by several names",
                    f"{self._command('restrictions')} lists them",
                )
        for selector in await self._lasting([target]) if wanted else ():
            for group in wanted:
                await self._change(group, partial(_with_added, [selector]))
        for group in left:
            await self._change(group, lambda stored: self._without(stored, [target]))

    def _without(self, group: Group, targets: Sequence[Target]) -> Group:
        named = ((group.id, text) for text in (*group.containers, *group.added))
        ended = self._ended(
            targets, named, f"is in group {group.name!r}", f"group member remove {group.name} {{}}"
        )
        return replace(
            group,
            containers=tuple(text for text in group.containers if text not in ended),
            added=tuple(text for text in group.added if text not in ended),
        )

    async def _check_joining(self, group: Group, ports: Sequence[Port]) -> None:
        """Raise Invalid before a selector is stored, if one of its ports can't join its group."""
        wanted = sorted({keys.group(id) for port in ports for id in port.groups})
        stored = {other.id: other for other in await read_objects(self.store, Group, wanted)}
        for port in ports:
            check_policy(replace(port, groups=tuple({*port.groups, group.id})))
            refuse_mixed(port.name, (group, *filter(None, map(stored.get, port.groups))))

    # -- settings

    async def disable(self, target: Target) -> None:
        """Disable a selector. The caller changes the present ports."""
        for selector in await self._lasting([target]):
            await self._change_own(selector, lambda group: replace(group, disables=True))

    async def enable(self, target: Target) -> set[str]:
        """Enable a selector. Return the ports (ids) that another disables; the caller enables the rest."""
        disabling = [group for group in await self._own_groups([target]) if group.disables]
        for group in self._ended_own(target, disabling, "is disabled", "port set {} --enabled"):
            await self._change(group, lambda stored: replace(stored, disables=False))
            await self._tidy(group)
        remaining = _remaining(target, await self._own_groups([target]))
        return {id for id, kept in remaining.items() if kept.is_disabled}

    async def set_limits(self, target: Target, change: QosChange) -> list[Port]:
        """Change the rate limits of a target, and return its ports."""
        values = {name: getattr(change, name) for name in change.__struct_fields__}
        removal = QosChange(**{name: None for name, value in values.items() if value is None})
        replaced = QosChange(**{name: None for name, value in values.items() if value is not UNSET})
        stored = await self._own_groups([target])
        limiting = [group for group in stored if removal.of(group.qos) != group.qos]
        self._ended_own(target, limiting, "is limited", "qos unset port {}")
        for selector in await self._lasting([target]) if change.of(None) is not None else ():
            await self._change_own(selector, partial(_with_limits, change))
        for group in stored:
            if group.qos is not None and target.covers(named := Selector.parse(group.selector)):
                is_narrower = named.narrowness > (target.selector or named).narrowness
                await self._change(group, partial(_with_limits, replaced if is_narrower else change))
                await self._tidy(group)
        remaining = _remaining(target, await self._own_groups([target]))

        def limited(port: Port) -> Port:
            return replace(
                port, qos=overlaid(change.of(port.qos), remaining.get(port.id, Restrictions()).qos)
            )

        return [await self._intent.ports.restrict(port.id, limited) for port in target.ports]

    async def store_limits(self, target: Target, qos: Qos) -> None:
        """Give exactly one selector these limits, which its ports have already."""
        for selector in await self._lasting([target]):
            await self._change_own(selector, lambda group: replace(group, qos=qos))

    # -- pair policies

    async def pair(self, one: str, other: str, policy: PairPolicy | None) -> tuple[str, str]:
        """Set the pair policy of two groups, containers or ports, and return their names; None removes it."""
        near, far = await self.end(one), await self.end(other)
        if near is None or far is None or not (_selector_of(near) or _selector_of(far)):
            return await self._intent.connections.set_policy(one, other, policy)
        if policy and isinstance(near, Target) and isinstance(far, Target) and _are_alike(near, far):
            refuse_same_container(one, other, near.ports, far.ports)
        await self.set_pair(near, far, policy)
        return _shown(near, one), _shown(far, other)

    async def set_pair(
        self, near: End, far: End, policy: PairPolicy | None, *, has_egress: bool | None = None
    ) -> None:
        """As `pair`, if an end is a selector. `has_egress`: the other gets a rule for outgoing packets."""
        replaced = await self._replaced_pairs(near, far, policy)
        targets = [end for end in (near, far) if isinstance(end, Target) and end.selector]
        if policy is not None and await self._lasting(targets):
            pair = await self.store_pair(near, far, policy, has_egress=has_egress)
            replaced = [stored for stored in replaced if {stored.one, stored.other} != pair]
        elif policy is not None:
            await self._intent.connections.set_all(_refs(near), _refs(far), policy)
            replaced = [stored for stored in replaced if OF_SELECTOR in stored.one + stored.other]
        for stored in replaced:
            await self.forget_pair(stored)

    async def store_pair(
        self, near: End, far: End, policy: PairPolicy, *, has_egress: bool | None = None
    ) -> set[str]:
        """Store exactly this pair policy. Return the ids of the groups that are its ends."""
        own = [
            (end, selector) for end in (near, far) if isinstance(end, Target) and (selector := end.selector)
        ]
        for target, selector in own:
            await self._check_joining(own_group(self.project, selector), target.ports)
        groups = {selector: await self._change_own(selector, _with_members) for _, selector in own}
        named = [groups[name] if (name := _selector_of(end)) else end for end in (near, far)]
        leaving = [ref for end in named if has_egress or end in groups.values() for ref in _refs(end)]
        egress = None if has_egress is None else leaving
        await self._intent.connections.set_all(_refs(named[0]), _refs(named[1]), policy, egress)
        for target, selector in own:
            await self._change_own(selector, _with_members)  # A group without rules may have been tidied.
            await self._intent.members.add(groups[selector].id, [port.id for port in target.ports])
        return {id for end in named for id in ([end.id] if isinstance(end, Group) else _own_ids(end.ports))}

    async def forget_pair(self, pair: Connection) -> None:
        """Remove exactly one pair policy, which has the ids of its groups."""
        ids = pair.one, pair.other
        with suppress(NotFound):  # A port's pair policies end with it.
            await self._intent.connections.forget(*map(_ref_of, ids))
        for group in await read_objects(self.store, Group, sorted(map(keys.group, set(ids)))):
            if group.selector:
                await self._tidy(group)

    async def forget_exactly(self, *refs: str) -> None:
        """Remove the pair policy of two ends that have their prefixes, and none of narrower selectors."""
        named = {
            ref: Selector.parse(ref.removeprefix(CONTAINER)) for ref in refs if ref.startswith(CONTAINER)
        }
        own = {ref: own_group(self.project, selector) for ref, selector in named.items()}
        with suppress(NotFound):  # A wider pair policy may have replaced it.
            await self._intent.connections.forget(
                *(GROUP + own[ref].id if ref in own else ref for ref in refs)
            )
        for group in own.values():
            await self._tidy(group)

    async def stated_end(self, ref: str) -> End:
        """Return an end that has its prefix. A file may name a container that has never run."""
        if ref.startswith(GROUP):
            return await self._intent.groups.get(ref.removeprefix(GROUP))
        if ref.startswith(PORT):
            return Target(None, [await self._intent.ports.get(ref.removeprefix(PORT))])
        with suppress(NotFound):
            return await self.target(ref)
        return Target(Selector.parse(ref.removeprefix(CONTAINER)), ())

    async def end(self, ref: str) -> End | None:
        """Return None for a name that is unknown or ambiguous: `Connections` has these errors."""
        group = None
        if not ref.startswith((PORT, CONTAINER)):
            with suppress(NotFound, Invalid):
                group = await self._intent.groups.get(ref.removeprefix(GROUP))
        if ref.startswith(GROUP):
            return group
        try:
            target = await self.target(ref)
        except (NotFound, Invalid):
            return group
        if group is None:
            return target
        return None if any(port.name == ref for port in target.ports) else group

    async def _replaced_pairs(self, near: End, far: End, policy: PairPolicy | None) -> list[Connection]:
        """Return the stored pair policies that a new one includes, with the ids of their groups."""
        groups = {group.id: group for group in await self.groups()}
        replaced, overlapping = [], []
        for pair in await self._intent.connections.by_ids():
            orders = [
                (groups[one], groups[other])
                for one, other in ((pair.one, pair.other), (pair.other, pair.one))
                if one in groups and other in groups
            ]
            if any(_covers(near, one) and _covers(far, other) for one, other in orders):
                replaced.append(pair)
            elif policy is None or (policy, pair.policy) == (PairPolicy.CONNECT, PairPolicy.DISCONNECT):
                ends = (ends for ends in orders if _overlaps(near, ends[0]) and _overlaps(far, ends[1]))
                overlapping += [(pair.policy, f"{end_name(one)} {end_name(other)}") for one, other in ends]
        for stored, both in overlapping if policy or not replaced else ():
            raise IntentError(
                f"'plait {stored} {both}' applies to more than these two",
                f"{self._command(f'disconnect {both} --forget')} ends that",
            )
        return replaced

    # -- names of networks

    async def before_network_rename(self, ref: str, name: str) -> None:
        """Copy the selectors with a network's name to its next one.

        The former ones stay, because hosts may read the changes in any order, and because an engine that
        creates the network again gives it the former name.
        """
        former = (await self._intent.networks.get(ref)).name
        if checks.name(name, "network") in {network.name for network in await self._intent.networks.list()}:
            return  # It is the same name, or the rename is refused.

        def renamed(texts: Iterable[str]) -> list[Selector]:
            return [own._replace(network=name) for own in map(Selector.parse, texts) if own.network == former]

        groups, copies = {group.id: group for group in await self.groups()}, dict[str, Target]()
        for group in groups.values():
            for selector in renamed([group.selector]):
                copies[group.id] = Target(selector, ())
                await self._change_own(selector, partial(_with_settings_of, group))
            if not group.selector and (added := renamed(group.added)):
                await self._change(group, partial(_with_added, added))
        for pair in await self._intent.connections.by_ids() if copies else ():
            if pair.one in copies or pair.other in copies:
                near, far = (copies.get(id) or groups[id] for id in (pair.one, pair.other))
                await self.store_pair(near, far, pair.policy)

    # -- selectors and their own groups

    async def _lasting(self, targets: Iterable[Target]) -> list[Selector]:
        """Return the selectors that can be stored under rule 3."""
        named = {target.selector: target.ports for target in targets if target.selector}
        if not named or not (older := await self.older_agents()):
            return list(named)
        for selector in (selector for selector, ports in named.items() if not ports):
            raise IntentError(
                f"{selector} does not run, and the agent of host {older[0]!r} can't restrict its next start",
                "upgrade it first",
            )
        return []

    def _ended(
        self, targets: Sequence[Target], named: Iterable[tuple[str, str]], state: str, command: str
    ) -> set[str]:
        """Return the selectors that end under rule 2. `named`: each with the id of its group."""
        stored = {Selector.parse(text): group for group, text in named}
        ended = {selector for selector in stored if any(target.covers(selector) for target in targets)}
        for target, other in product(targets, sorted(stored.keys() - ended)):
            if (
                (own := target.selector)
                and target.overlaps(other, stored[other])
                and (own not in ended or other.covers(own))
            ):
                raise IntentError(
                    f"{own} {state} as {other}", f"{self._command(command.format(other))} ends that"
                )
        return set(map(str, ended))

    def _ended_own(self, target: Target, groups: Sequence[Group], state: str, command: str) -> list[Group]:
        ended = self._ended([target], ((group.id, group.selector) for group in groups), state, command)
        return [group for group in groups if group.selector in ended]

    def _command(self, words: str) -> str:
        return f"'plait {words}{'' if self.project == DEFAULT_PROJECT else f' --project {self.project}'}'"

    async def _own_groups(self, targets: Iterable[Target]) -> list[Group]:
        if not any(target.selector for target in targets):
            return []
        return [group for group in await self.groups() if group.selector]

    async def _change_own(self, selector: Selector, change: Callable[[Group], Group]) -> Group:
        return await self._change(own_group(self.project, selector), change)

    async def _change(self, group: Group, change: Callable[[Group], Group]) -> Group:
        """Change a stored group. A selector's own group is created if it is missing."""

        async def make(failed: Failed) -> Plan[Group]:
            stored, unchanged = await read_object(self.store, Group, keys.group(group.id))
            if stored is not None:
                after = change(stored)
                return Plan(stored) if after == stored else plan_change(stored, after, unchanged.revision)
            if not group.selector:
                raise NotFound(f"group {group.name!r} is gone already", "create it again")
            return plan_creation(change(own_group(self.project, Selector.parse(group.selector))))

        return await carry_out(self.store, make, f"group {group.selector or group.name!r}")

    async def _tidy(self, group: Group) -> None:
        """Empty a selector's own group if no pair policy needs it, and delete it if it restricts nothing."""

        async def make(failed: Failed) -> Plan[bool]:
            stored, unchanged = await read_object(self.store, Group, keys.group(group.id))
            is_unused, compares = await own_groups.unused_but_for(self.store, group.id, frozenset())
            if stored is None or not is_unused:
                return Plan(False)
            plan = plan_change(stored, replace(stored, added=()), unchanged.revision, *compares)
            return Plan(True, plan.compares, plan.writes)

        async def delete(failed: Failed) -> Plan[object]:
            stored, unchanged = await read_object(self.store, Group, keys.group(group.id))
            if stored is None or stored.added or stored.disables or stored.qos:
                return Plan(None)
            plan = await plan_group_deletion(self.store, stored, unchanged.revision)
            return Plan(None, plan.compares, plan.writes)

        if not await carry_out(self.store, make, f"group {group.selector!r}"):
            return
        # A host may add a port meanwhile, or another command a restriction. The group then stays.
        with suppress(NotFound, InUse):
            await self._intent.members.remove(group.id, list(await self._intent.groups.members(group.id)))
            await carry_out(self.store, delete, f"group {group.selector!r}")


def _remaining(target: Target, groups: Sequence[Group]) -> dict[str, Restrictions]:
    """Return the restrictions that these groups have for each port (an id) of a container."""
    named = zip(target.ports, target.subjects, strict=False)
    return {port.id: Restrictions.of(subject, groups) for port, subject in named}


def _with_added(selectors: Iterable[Selector], group: Group) -> Group:
    added = tuple(sorted({*group.added, *map(str, selectors)}))
    checks.at_most(MAX_ADDED, added, "added containers", f"group {group.name!r}")
    return replace(group, added=added)


def _with_limits(change: QosChange, own: Group) -> Group:
    return replace(own, qos=change.of(own.qos))


def _with_settings_of(other: Group, own: Group) -> Group:
    return replace(own, disables=own.disables or other.disables, qos=overlaid(own.qos, other.qos))


def _with_members(own: Group) -> Group:
    return replace(own, added=(own.selector,))


def _ports_of(targets: Iterable[Target]) -> list[Port]:
    return list({port.id: port for target in targets for port in target.ports}.values())


def _own_ids(ports: Iterable[Port]) -> Iterator[str]:
    return (PERSONAL + port.id for port in ports)


def _selector_of(end: End) -> Selector | None:
    return end.selector if isinstance(end, Target) else None


def _are_alike(near: Target, far: Target) -> bool:
    """Whether two ends are no different ports of containers."""
    networks = {selector.network for selector in (near.selector, far.selector) if selector}
    return len(networks) == 1


def _refs(end: End) -> list[str]:
    return [_ref_of(end.id)] if isinstance(end, Group) else [PORT + port.id for port in end.ports]


def _ref_of(group: str) -> str:
    """Return the name by which `Connections` knows a group (an id)."""
    return PORT + group.removeprefix(PERSONAL) if group.startswith(PERSONAL) else GROUP + group


def _shown(end: End, ref: str) -> str:
    if isinstance(end, Group):
        return end.name
    return str(end.selector) if end.selector else end.ports[0].name if len(end.ports) == 1 else ref


def end_name(group: Group) -> str:
    """Return the unambiguous name of a pair policy's end."""
    if group.is_personal:
        return PORT + group.id.removeprefix(PERSONAL)
    return CONTAINER + group.selector if group.selector else GROUP + group.name


def _covers(end: End, group: Group) -> bool:
    if isinstance(end, Group):
        return end.id == group.id
    if group.selector:
        return end.covers(Selector.parse(group.selector))
    return group.id in _own_ids(end.ports)


def _overlaps(end: End, group: Group) -> bool:
    if isinstance(end, Target) and group.selector:
        return end.overlaps(Selector.parse(group.selector), group.id)
    return _covers(end, group)
