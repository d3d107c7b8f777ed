"""Security groups, which are ports with the same rules (`rules.py`), and their members.

Adding a port to a group, or referring to the group in a rule, compares the group's record and writes a key
(`keys.member`, `keys.reference`). A group can be deleted only while it has no such key.

The port's record lists its `groups`; so does its copy below its host, and each group has an empty key for the
port (`keys.member`). The port's `sequence` stays, because the port stays on its host with its claims.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any

import msgspec
from msgspec import UNSET, UnsetType

from plait.intent.commit.transactions import (
    Failed,
    Plan,
    born,
    carry_out,
    gone,
    in_flight,
    remove_all,
    updated,
)
from plait.intent.errors import InUse, NotFound, some
from plait.intent.lookup import listing, names
from plait.intent.lookup.containers import PortLookup
from plait.intent.objects import InProject, NamedObjects
from plait.intent.policy.isolation import MEMBERS_RULE, isolated_among, members_rule
from plait.intent.policy.rules import Rules
from plait.intent.ports.known_groups import refuse_mixed
from plait.intent.ports.port_spec import check_policy
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import Port
from plait.model.security.domains import MAX_LOOKUPS, domain
from plait.model.security.policy import (
    IMPLICIT,
    MAX_CONTAINERS,
    PERSONAL,
    Action,
    Direction,
    Group,
    Logged,
    Rule,
)
from plait.model.security.restrictions import Subject
from plait.store import keys
from plait.store.api import ABSENT, MAX_COMMIT_OPS, Compare, KeyAt, PrefixUnchanged, Revision, Store, Write
from plait.store.kinds import all_kinds, records_of_all
from plait.store.reads import as_read, decode_all, portions, read_item, read_objects

_WRITES_OF_A_PORT = 3
"""Its record, its projection, its seat."""
_PORTS_AT_ONCE = (MAX_COMMIT_OPS - 1) // _WRITES_OF_A_PORT


class Groups(NamedObjects[Group]):
    """The groups of one project."""

    kind = Group

    async def create(
        self,
        name: str,
        *,
        isolated: bool = False,
        ingress: Action = Action.DENY,
        egress: Action = Action.ALLOW,
        title: str = "",
        stateful: bool = True,
        log: Logged | None = None,
        restrict_dns: bool | None = None,
        containers: Sequence[str] = (),
        lookups: Sequence[str] = (),
        is_ingress_interim: bool = False,
    ) -> Group:
        """A new group whose members reach each other, unless `isolated`. Raises Taken, Invalid.

        `containers` join it when they start; `Members.follow` adds those that run. Without
        `restrict_dns`, a group that denies egress restricts DNS, unless a rule allows egress to anywhere.
        """
        check_group_name(name)
        named = _containers(name, containers)

        async def make(failed: Failed) -> Plan[Group]:
            await self._refuse_taken(name, failed)
            group = Group(
                id=names.new_id(),
                name=name,
                project=self.project,
                ingress=ingress,
                egress=egress,
                title=title,
                stateful=stateful,
                log=log,
                restrict_dns=restrict_dns is True,
                is_dns_open=restrict_dns is False,
                dns_follows_egress=restrict_dns is None and egress is Action.DENY,
                containers=named,
                lookups=_lookups(lookups),
                is_ingress_interim=is_ingress_interim,
            )
            rules = [] if isolated else [members_rule(names.new_id(group.id), group.id)]
            compares, writes = born(records_of_all((group, *rules)))
            # Rules refer to groups and address groups by id alone.
            return Plan(group, (KeyAt(keys.address_group(group.id), ABSENT), *compares), writes)

        return await carry_out(self.store, make, f"group {name!r}")

    async def list(self) -> list[Group]:
        """All of the project that were made by name: those that ports have for themselves are left out."""
        return await listing.groups(self.store, self.project)

    async def members(self, ref: str) -> dict[str, str]:
        """The names of the ports in a group, by id, in one read besides the group. Raises NotFound."""
        prefix = keys.member.prefix((await self.get(ref)).id)
        found = (await self.store.snapshot(prefix)).items
        return {key.removeprefix(prefix): item.value.decode() for key, item in found.items()}

    async def set(
        self,
        ref: str,
        *,
        name: str | UnsetType = UNSET,
        ingress: Action | UnsetType = UNSET,
        egress: Action | UnsetType = UNSET,
        title: str | UnsetType = UNSET,
        stateful: bool | UnsetType = UNSET,
        log: Logged | UnsetType | None = UNSET,
        restrict_dns: bool | UnsetType | None = UNSET,
        containers: Sequence[str] | UnsetType = UNSET,
        lookups: Sequence[str] | UnsetType = UNSET,
    ) -> Group:
        """Change the given fields; `stateful` only while no port is in it. Raises NotFound, Taken, InUse,
        Invalid."""
        wanted: dict[str, Any] = {
            "name": name,
            "ingress": ingress,
            "egress": egress,
            "title": title,
            "log": log,
        }
        if ingress is not UNSET:
            wanted["is_ingress_interim"] = False
        if restrict_dns is not UNSET:
            wanted |= {"restrict_dns": restrict_dns is True, "is_dns_open": restrict_dns is False}
        if egress is Action.DENY or restrict_dns is None:
            wanted["dns_follows_egress"] = True
        if name is not UNSET:
            check_group_name(name)
        if lookups is not UNSET:
            wanted["lookups"] = _lookups(lookups)
        if containers is not UNSET:
            wanted["containers"] = _containers(ref, containers)
        if stateful is UNSET or (await self.get(ref)).stateful == stateful:
            return await self._update(ref, wanted)
        wanted["stateful"] = stateful
        return await self._update(ref, wanted, check=partial(_without_members, self.store))

    async def set_isolated(self, ref: str, *, isolated: bool) -> None:
        """Remove or add the rule that lets the members reach each other. Raises NotFound, Taken."""
        group, rules = await self.get(ref), Rules(self.store, self.project)
        if isolated == (group.id in await isolated_among(self.store, [group])):
            return
        if isolated:
            await rules.remove(group.id, MEMBERS_RULE)
        else:
            await rules.add(group.id, Direction.INGRESS, name=MEMBERS_RULE, remote_group=group.id)

    async def delete(self, ref: str) -> Group:
        """Remove a group and its rules, while no port is in it and no other group's rule refers to it.

        Raises NotFound, InUse. The group is gone by the first commit, which takes as many of its rules along
        as it can.
        """

        async def make(failed: Failed) -> Plan[tuple[Group, Sequence[str]]]:
            return await plan_group_deletion(self.store, *await self._resolve(Group, ref))

        group, rest = await carry_out(self.store, make, f"group {ref!r}")
        await remove_all(self.store, rest)
        return group


def _lookups(texts: Sequence[str]) -> tuple[str, ...]:
    """Return domains as a group stores them. Raises Invalid."""
    lookups = tuple(sorted(set(map(domain, texts))))
    checks.at_most(MAX_LOOKUPS, lookups, "lookups", "a security group")
    return lookups


def _containers(group: str, containers: Sequence[str]) -> tuple[str, ...]:
    """Return containers in canonical form. Raises Invalid."""
    named = tuple(sorted(set(map(checks.workload, containers))))
    checks.at_most(MAX_CONTAINERS, named, "containers", f"group {group!r}")
    return named


async def plan_group_deletion(
    store: Store, group: Group, revision: Revision
) -> Plan[tuple[Group, Sequence[str]]]:
    """Return the first commit of a deletion, with the keys that it can't take along. Raises InUse."""
    unused = (*await _without_members(store, group), await _unreferenced(store, group))
    rules = await store.snapshot(keys.rule.prefix(group.id))
    compares = (
        KeyAt(keys.group(group.id), revision),
        *unused,
        PrefixUnchanged(keys.rule.prefix(group.id), rules.revision),
    )
    removed = [*records_of_all((group, *decode_all(Rule, rules.items)))]
    return Plan((group, removed[MAX_COMMIT_OPS:]), compares, gone(removed[:MAX_COMMIT_OPS]))


async def _without_members(store: Store, group: Group) -> Sequence[Compare]:
    """Return compares that hold while a group has no ports. Raises InUse."""
    prefix = keys.member.prefix(group.id)
    members = await store.snapshot(prefix)
    if members.items:
        called = [item.value.decode() for item in members.items.values()]
        raise InUse(
            f"group {group.name!r} is in use by {some('port', called)}",
            f"'plait group member remove {group.name} PORT...' removes them",
        )
    return [PrefixUnchanged(prefix, members.revision)]


async def _unreferenced(store: Store, group: Group) -> Compare:
    """Return a compare that holds while no other group's rule refers to a group. Raises InUse."""
    prefix = keys.reference.prefix(group.id)
    references = await store.snapshot(prefix)
    for kind in all_kinds():
        if kind.refuse_delete is not None:
            await kind.refuse_delete(store, group)
    others: dict[str, str] = {}
    for key, item in references.items.items():
        of_group, _ = key.removeprefix(prefix).split("/", 1)
        if of_group != group.id:
            others[item.value.decode()] = of_group
    if others:
        rule, of_group = min(others.items())
        where = await group_called(store, of_group)
        more = f" and {len(others) - 1} more" if len(others) > 1 else ""
        raise InUse(
            f"group {group.name!r} is in use by rule {rule!r} of {where}{more}",
            "remove these rules, and 'plait disconnect --forget' those that were connected",
        )
    return PrefixUnchanged(prefix, references.revision)


def check_group_name(name: str) -> None:
    """Raises Invalid for a name that a port's own group may have."""
    if any(name.startswith(prefix) and len(name) == len(prefix) + 16 for prefix in IMPLICIT):
        raise Invalid(f"group name {name!r} looks like a port's own group", "choose another name")


async def group_called(store: Store, id: str) -> str:
    """A group as people know it: one that is a port's own by the port."""
    if id.startswith(PERSONAL):
        return await names.describe_port(store, id.removeprefix(PERSONAL).encode())
    item = await read_item(store, keys.group(id))
    if item is None:
        return f"group {id}"
    group = decode(Group, item.value)
    return f"container {group.selector!r}" if group.selector else f"group {group.name!r}"


class Members(InProject):
    """The present ports in the groups of one project. `intent/restrictions.py` adds containers for good."""

    async def add(self, group: str, ports: Sequence[str]) -> list[Port]:
        """Put ports or containers into a group; those that are in it already stay as they are.

        Every name is looked up before the first change; forty ports go in one commit. Raises NotFound,
        Invalid.
        """
        return await self._change(group, ports, is_member=True)

    async def remove(self, group: str, ports: Sequence[str]) -> list[Port]:
        """Take ports out of a group. Raises NotFound."""
        return await self._change(group, ports, is_member=False)

    async def follow(self, group: Group, *, formerly: Sequence[str] = ()) -> None:
        """Add the running containers that a group names, and remove those that it named only `formerly`.

        The rules are in `workloads.py`. Raises NotFound, Invalid.
        """
        if not group.containers and not formerly:
            return
        ports = await listing.ports(self.store, self.project)
        await self.add(group.id, [each.id for each in ports if each.workload in group.containers])
        left = set(formerly).difference(group.containers)
        ports = [port for port in ports if port.workload in left and group.id not in port.labelled]
        networks = await listing.network_names(self.store, ports)
        subjects = {port.id: Subject.of(port, networks.get(port.network, "")) for port in ports}
        await self.remove(
            group.id, [id for id, subject in subjects.items() if not any(subject.naming([group]))]
        )

    async def _change(self, ref: str, refs: Sequence[str], *, is_member: bool) -> list[Port]:
        group, _ = await self._resolve(Group, ref)
        ports = await PortLookup(self.store, self.project).all_ports(refs)
        for port in ports:
            check_policy(_changed(port, group.id, is_member))
        done: dict[str, Port] = {}

        async def commit(chunk: Sequence[Port]) -> None:
            done.update(
                {port.id: port for port in await self._change_chunk(group, chunk, is_member=is_member)}
            )

        await in_flight(portions(ports, _PORTS_AT_ONCE), commit)
        return [done[port.id] for port in ports]

    async def _change_chunk(self, group: Group, ports: Sequence[Port], *, is_member: bool) -> list[Port]:
        async def make(failed: Failed) -> Plan[list[Port]]:
            wanted = [keys.group(group.id), *(keys.port(port.network, port.id) for port in ports)]
            found = (await self.store.get(wanted)).items
            if keys.group(group.id) not in found:
                raise names.not_found(Group, self.project, group.name)
            compares: list[Compare] = [as_read(found, keys.group(group.id))]
            writes: list[Write] = []
            result: list[Port] = []
            for asked in ports:
                key = keys.port(asked.network, asked.id)
                if key not in found:
                    raise NotFound(f"port {asked.name!r} is gone already", "leave it out")
                before = decode(Port, found[key].value)
                after = _changed(before, group.id, is_member)
                result.append(after)
                if after == before:
                    continue
                check_policy(after)
                more, puts = updated(before, after, found[key].revision)
                compares.extend(more)
                writes.extend(puts)
            await self._refuse_mixed(result)
            return Plan(result, compares, writes)

        return await carry_out(self.store, make, f"members of group {group.name!r}")

    async def _refuse_mixed(self, ports: Sequence[Port]) -> None:
        """Raises Invalid for a port in stateful groups and others: a group with members stays as it is."""
        several = [port for port in ports if len(port.groups) > 1]
        wanted = {keys.group(id) for port in several for id in port.groups}
        groups = {each.id: each for each in await read_objects(self.store, Group, sorted(wanted))}
        for port in several:
            refuse_mixed(port.name, (groups[id] for id in port.groups if id in groups))


def _changed(port: Port, group: str, is_member: bool) -> Port:
    groups = sorted({*port.groups, group}) if is_member else (each for each in port.groups if each != group)
    return msgspec.structs.replace(port, groups=tuple(groups))
