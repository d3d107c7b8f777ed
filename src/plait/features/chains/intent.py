"""Creating, changing and deleting functions and chains.

A member of a function is a use of its ports (`intent/lookup/uses.py`): deleting one of them removes the
member. A chain's security groups and functions name it in their own records, so that agents find it, and
neither can be deleted under it. One commit writes all of them.
"""

from collections.abc import Sequence
from itertools import count
from typing import Any, TypedDict, Unpack

from msgspec.structs import replace

from plait.features.chains.model import (
    MAX_MEMBERS,
    Chain,
    ChainEnd,
    Classifier,
    Function,
    FunctionMode,
    Member,
    MemberContainer,
    OnFailure,
    PortRange,
)
from plait.features.chains.records import CHAIN, FUNCTION, function_changed, health_prefix, positions_prefix
from plait.intent.commit.transactions import (
    Failed,
    Plan,
    carry_out,
    plan_change,
    plan_creation,
    plan_deletion,
    remove_all,
)
from plait.intent.errors import IntentError, InUse, Taken
from plait.intent.lookup import names
from plait.intent.lookup.uses import uses_of_all
from plait.intent.objects import NamedObjects
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.entities import Network, Port
from plait.model.security.policy import Group
from plait.store import keys
from plait.store.api import Compare, Delete, KeyAt, Put, Store
from plait.store.reads import read_objects

Pairs = Sequence[tuple[str, str]]
"""Ingress and egress port of each member, by name or id."""


class FunctionSettings(TypedDict, total=False):
    """The fields of a function that are set as they are given."""

    mode: FunctionMode
    on_failure: OnFailure
    probe_ms: int | None
    controller: str | None


class Functions(NamedObjects[Function]):
    """The functions of one project."""

    kind = Function
    _prefix = FUNCTION.prefix

    async def create(self, name: str, members: Pairs = (), **settings: Unpack[FunctionSettings]) -> Function:
        """A new function. Raises NotFound (port), Taken (name, port), IntentError, Invalid."""

        async def make(failed: Failed) -> Plan[Function]:
            await self._refuse_taken(name, failed)
            empty = Function(id=names.new_id(), name=name, project=self.project, **settings)
            function, unchanged = await self._with_members(empty, members)
            return plan_creation(function, *unchanged)

        return await carry_out(self.store, make, f"function {name!r}")

    async def set(
        self,
        ref: str,
        *,
        name: str | None = None,
        members: Pairs | None = None,
        **settings: Unpack[FunctionSettings],
    ) -> Function:
        """Change the given fields; `members` replace all. Raises as `create`."""

        async def make(failed: Failed) -> Plan[Function]:
            before, revision = await self._resolve(Function, ref)
            changes: dict[str, Any] = {"name": before.name if name is None else name, **settings}
            await self._refuse_taken(changes["name"], failed)
            pairs = [each.ports for each in before.members] if members is None else members
            changes["containers"] = before.containers if members is None else ()
            after, unchanged = await self._with_members(replace(before, **changes), pairs)
            compares, writes = function_changed(before, after, revision)
            return Plan(after, (*compares, *unchanged), tuple(writes))

        return await carry_out(self.store, make, f"function {ref!r}")

    async def put_back(self, ref: str, container: MemberContainer, pair: tuple[str, str]) -> None:
        """Add a container's new ports (ids), unless it has lost its place meanwhile. Raises as `create`."""

        async def make(failed: Failed) -> Plan[None]:
            before, revision = await self._resolve(Function, ref)
            if container not in before.containers:
                return Plan(None)
            others = (each.ports for each in before.members if {*pair}.isdisjoint(each.ports))
            after, unchanged = await self._with_members(before, [*others, pair])
            compares, writes = function_changed(before, after, revision)
            return Plan(None, (*compares, *unchanged), tuple(writes))

        await carry_out(self.store, make, f"function {ref!r}")

    async def delete(self, ref: str) -> Function:
        """Remove a function that is in no chain; its ports stay. Raises NotFound, InUse."""
        way_out = "remove it with 'plait chain set', or delete the chain"
        return await self._delete(ref, lambda function: _refuse_chained(self.store, function, way_out))

    async def _with_members(self, function: Function, pairs: Pairs) -> tuple[Function, Sequence[Compare]]:
        """Return the function with these members, and the compares that keep its new ports as they are."""
        if len(pairs) > MAX_MEMBERS:
            raise Invalid(
                f"function {function.name!r} would have {len(pairs)} members", f"at most {MAX_MEMBERS}"
            )
        found = await names.resolve_all(
            self.store, Port, self.project, [ref for pair in pairs for ref in pair]
        )
        ports = [port for port, _ in found]
        both = list(zip(ports[::2], ports[1::2], strict=True))
        _check_ports(function, [port for pair in both for port in _distinct(function, *pair)])
        for ingress, egress in both:
            _check_pair(ingress, egress, both[0], is_new=function.member_at(ingress.id) is None)
        networks = tuple(port.network for port in ports[:2])
        called = await self._network_names(networks)
        of_containers = (
            MemberContainer(name, (called[ingress.network], called[egress.network]))
            for ingress, egress in both
            if len(called) == 2 and (name := ingress.container_name) and name == egress.container_name
        )
        containers = tuple({each.name: each for each in (*function.containers, *of_containers)}.values())
        new = list({each[0].id: each for each in found if function.member_at(each[0].id) is None}.values())
        compares = [KeyAt(keys.port(port.network, port.id), revision) for port, revision in new]
        unused = await self._unused([port for port, _ in new])
        members = _in_slots(function.members, [(ingress.id, egress.id) for ingress, egress in both])
        after = replace(function, members=members, networks=networks, containers=containers)
        if function.chain is not None:
            _check_directions((await self._resolve(Chain, function.chain))[0], after)
        return after, (*compares, *unused)

    async def _unused(self, ports: Sequence[Port]) -> Sequence[Compare]:
        """Return the compares that keep ports out of other functions. Raises Taken."""
        uses = await uses_of_all(self.store, [port.id for port in ports]) if ports else {}
        for port in ports:
            for other in uses[port.id].by(Function):
                raise Taken(
                    f"port {port.name!r} belongs to function {other.name!r}",
                    "give the endpoint another pair of ports, or of subports",
                )
        return [each.unchanged for each in uses.values()]

    async def _network_names(self, networks: Sequence[str]) -> dict[str, str]:
        """Return the names of the members' networks by id. Raises IntentError for an external one."""
        found = await read_objects(self.store, Network, sorted(map(keys.network, networks)))
        for network in found:
            if network.physical is not None:
                raise IntentError(
                    f"network {network.name!r} is external, so it can't have a function",
                    "choose ports in a network that is not external",
                )
        return {each.id: each.name for each in found}


async def _refuse_chained(store: Store, function: Function, way_out: str) -> None:
    """Raises InUse if the function is in a chain."""
    if function.chain is not None:
        chain, _ = await names.resolve(store, Chain, function.project, function.chain)
        raise InUse(f"function {function.name!r} is in chain {chain.name!r}", way_out)


def _distinct(function: Function, ingress: Port, egress: Port) -> tuple[Port, ...]:
    """Return a member's ports. A router without probes may have one port for both ends."""
    may_share = function.mode is FunctionMode.ROUTER and function.probe_ms is None
    return (ingress,) if may_share and ingress.id == egress.id else (ingress, egress)


def _check_directions(chain: Chain, function: Function) -> None:
    """Raise Invalid if the port that a packet returns by would not identify its direction."""
    if not chain.is_one_way and any(each.ingress == each.egress for each in function.members):
        raise Invalid(
            f"chain {chain.name!r} steers replies, but a member of function {function.name!r} has one port",
            "give it two",
        )


def _check_ports(function: Function, ports: Sequence[Port]) -> None:
    ids = [port.id for port in ports]
    for port in ports:
        if ids.count(port.id) > 1:
            raise Invalid(f"port {port.name!r} is named twice", "each member has two ports of its own")
        if function.controller is not None and (port.device is not None or port.parent is not None):
            raise Invalid(
                f"port {port.name!r} has a device, but an application's ports attach to its bridge",
                "choose ports that have only a host",
            )
    if function.controller is not None and function.mode is FunctionMode.ROUTER:
        raise Invalid("an application is a bridge, not a router", "leave out --mode or --controller")


def _check_pair(ingress: Port, egress: Port, first: tuple[Port, Port], *, is_new: bool) -> None:
    """The ports of a member that moves to another host are apart for a moment."""
    if is_new and ingress.host != egress.host:
        raise Invalid(f"ports {ingress.name!r} and {egress.name!r} are on two hosts", "choose two of one")
    for port, like in zip((ingress, egress), first, strict=True):
        if port.network != like.network:
            raise Invalid(
                f"ports {like.name!r} and {port.name!r} are in two networks",
                "put the ingress ports of all members in one, and likewise their egress ports",
            )


def _in_slots(before: Sequence[Member], pairs: Pairs) -> tuple[Member, ...]:
    """Return the members by their ingress ports. Those that stay keep their slots."""
    kept = {each.ports: each.slot for each in before if each.ports in pairs}
    free = (slot for slot in count() if slot not in kept.values())
    return tuple(Member(*pair, kept[pair] if pair in kept else next(free)) for pair in sorted(pairs))


POSITION_STEP = 10
"""A new chain leaves free positions before its own."""
_ChainPlan = Plan[tuple[Chain, Sequence[str]]]


class ChainSettings(TypedDict, total=False):
    """The groups and functions of a chain by name or id, and its ports.

    Classifiers name their ports in the same way, and need no networks.
    """

    sources: Sequence[str]
    targets: Sequence[str]
    functions: Sequence[str]
    ports: Sequence[PortRange]
    classifiers: Sequence[Classifier]


class Chains(NamedObjects[Chain]):
    """The chains of one project."""

    kind = Chain
    _prefix = CHAIN.prefix

    async def create(
        self,
        name: str,
        *,
        position: int | None = None,
        is_one_way: bool = False,
        **course: Unpack[ChainSettings],
    ) -> Chain:
        """A new chain, by default behind all others.

        Raises NotFound (group, function), Taken (name, position), InUse (function), IntentError, Invalid.
        """

        async def make(failed: Failed) -> _ChainPlan:
            await self._refuse_taken(name, failed)
            chain = Chain(
                id=names.new_id(),
                name=name,
                project=self.project,
                position=await self._position(position),
                is_one_way=is_one_way,
                **{"sources": (), "targets": (), "functions": (), **await self._by_ids(course)},
            )
            return await self._plan(None, chain, plan_creation(chain))

        return (await carry_out(self.store, make, f"chain {name!r}"))[0]

    async def set(self, ref: str, *, name: str | None = None, **course: Unpack[ChainSettings]) -> Chain:
        """Change the given fields; a list replaces the whole old list. Raises as `create`."""

        async def make(failed: Failed) -> _ChainPlan:
            before, revision = await self._resolve(Chain, ref)
            after = replace(before, name=before.name if name is None else name, **await self._by_ids(course))
            await self._refuse_taken(after.name, failed)
            return await self._plan(before, after, plan_change(before, after, revision))

        chain, healths = await carry_out(self.store, make, f"chain {ref!r}")
        await remove_all(self.store, healths)
        return chain

    async def delete(self, ref: str) -> Chain:
        """Remove a chain; its packets take their usual path again. Raises NotFound."""

        async def make(failed: Failed) -> _ChainPlan:
            chain, revision = await self._resolve(Chain, ref)
            return await self._plan(chain, None, plan_deletion(chain, revision))

        chain, healths = await carry_out(self.store, make, f"chain {ref!r}")
        await remove_all(self.store, healths)
        return chain

    async def _by_ids(self, course: ChainSettings) -> dict[str, Any]:
        """Return the fields of a chain that are given."""
        fields: dict[str, Any] = {}
        for field, refs in (("sources", course.get("sources")), ("targets", course.get("targets"))):
            if refs is not None:
                groups = await names.resolve_all(self.store, Group, self.project, refs)
                fields[field] = tuple(dict.fromkeys(group.id for group, _ in groups))
        if "functions" in course:
            functions = await names.resolve_all(self.store, Function, self.project, course["functions"])
            fields["functions"] = tuple(function.id for function, _ in functions)
        if "ports" in course:
            fields["ports"] = tuple(dict.fromkeys(course["ports"]))
        if "classifiers" in course:
            fields["classifiers"] = await self._with_ends(course["classifiers"])
        return fields

    async def _with_ends(self, classifiers: Sequence[Classifier]) -> tuple[Classifier, ...]:
        refs = sorted({end.port for each in classifiers for end in each.ends})
        found = await names.resolve_all(self.store, Port, self.project, refs)
        ends = {ref: ChainEnd(port.network, port.id) for ref, (port, _) in zip(refs, found, strict=True)}
        return tuple(
            replace(each, source=ends[each.source.port], target=each.target and ends[each.target.port])
            for each in classifiers
        )

    async def _position(self, wanted: int | None) -> int:
        prefix = positions_prefix(self.project)
        found = (await self.store.snapshot(prefix)).items
        taken = {int(key.removeprefix(prefix)): item.value.decode() for key, item in found.items()}
        if wanted in taken:
            holder = await self.get(taken[wanted])
            raise Taken(
                f"position {wanted} is taken by chain {holder.name!r}", "choose another or leave it out"
            )
        return max(taken, default=0) + POSITION_STEP if wanted is None else wanted

    async def _plan(self, before: Chain | None, after: Chain | None, own: Plan[Chain]) -> _ChainPlan:
        """Add the groups and functions that join or leave to the chain's `own` plan.

        The result has the keys of the health of members that leave: they may be too many for this commit.
        """
        chain, compares, writes = own.result, [*own.compares], [*own.writes]
        groups, functions = (after.groups, {*after.functions}) if after else (frozenset(), set())
        moved = sorted(groups.symmetric_difference(before.groups if before else ()))
        for group, revision in await names.resolve_all(self.store, Group, self.project, moved):
            chains = {*group.chains, chain.id} if group.id in groups else {*group.chains} - {chain.id}
            compares.append(KeyAt(keys.group(group.id), revision))
            writes.append(Put(keys.group(group.id), encode(replace(group, chains=tuple(sorted(chains))))))
        moved = sorted(functions.symmetric_difference(before.functions if before else ()))
        for function, revision in await names.resolve_all(self.store, Function, self.project, moved):
            if joins := function.id in functions:
                _check_directions(chain, function)
                await _refuse_chained(
                    self.store, function, "create another function with another pair of ports"
                )
            more = function_changed(function, replace(function, chain=chain.id if joins else None), revision)
            compares += more[0]
            writes += more[1]
        new = sorted(
            end.port for end in (after.ends if after else frozenset()) - {*(before.ends if before else ())}
        )
        for port, revision in await names.resolve_all(self.store, Port, self.project, new):
            compares.append(KeyAt(keys.port(port.network, port.id), revision))
        of_health = health_prefix(chain.id)
        later = [each.key for each in writes if isinstance(each, Delete) and each.key.startswith(of_health)]
        return Plan((chain, later), tuple(compares), tuple(each for each in writes if each.key not in later))
