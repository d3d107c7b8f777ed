"""Membership of ports in groups. A change leaves the claims of the port's host alone.

The port's record lists its `groups`; so does its copy below its host, and each group has an empty key for the
port (`keys.member`). The port's `sequence` stays, because the port stays on its host.
"""

from collections.abc import Sequence

import msgspec

from plait.intent.commit.transactions import Failed, Plan, carry_out, in_flight, updated
from plait.intent.errors import NotFound
from plait.intent.lookup import names
from plait.intent.objects import InProject
from plait.intent.ports.known_groups import refuse_mixed
from plait.intent.ports.port_spec import check_policy
from plait.model.codec import decode
from plait.model.entities import Port
from plait.model.policy import Group
from plait.store import keys
from plait.store.api import MAX_COMMIT_OPS, Compare, Write
from plait.store.reads import as_read, portions, read_objects

_WRITES_OF_A_PORT = 3
"""Its record, its projection, its seat."""
_PORTS_AT_ONCE = (MAX_COMMIT_OPS - 1) // _WRITES_OF_A_PORT


class Members(InProject):
    """The members of the groups of one project."""

    async def add(self, group: str, ports: Sequence[str]) -> list[Port]:
        """Put ports (names or ids) into a group; those that are in it already stay as they are.

        Every name is looked up before the first change; forty ports go in one commit. Raises NotFound,
        Invalid.
        """
        return await self._change(group, ports, is_member=True)

    async def remove(self, group: str, ports: Sequence[str]) -> list[Port]:
        """Take ports out of a group. Raises NotFound."""
        return await self._change(group, ports, is_member=False)

    async def _change(self, ref: str, refs: Sequence[str], *, is_member: bool) -> list[Port]:
        group, _ = await self._resolve(Group, ref)
        found = await names.resolve_all(self.store, Port, self.project, refs)
        ports = list({port.id: port for port, _ in found}.values())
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
