"""Functions: pairs of ports that do one kind of work on the packets of a chain.

A member is a use of its ports (`lookup/uses.py`): deleting one of them removes the member.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any, TypedDict, Unpack

from msgspec.structs import replace

from plait.intent.commit.transactions import Failed, Plan, born, carry_out, gone
from plait.intent.errors import IntentError, InUse, Taken
from plait.intent.lookup import listing, names
from plait.intent.lookup.uses import function_changed, uses_of_all
from plait.model.chains import MAX_MEMBERS, Chain, Function, Member, Mode, OnFailure
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import Network, Port
from plait.store import keys
from plait.store.api import Compare, KeyAt, Store
from plait.store.kinds import records_of

Pairs = Sequence[tuple[str, str]]
"""Ingress and egress port of each member, by name or id."""


class Settings(TypedDict, total=False):
    """The fields of a function that are set as they are given."""

    mode: Mode
    on_failure: OnFailure
    probe_ms: int | None
    controller: str | None


@dataclass(frozen=True, slots=True)
class Functions:
    """The functions of one project."""

    store: Store
    project: str

    async def create(self, name: str, members: Pairs = (), **settings: Unpack[Settings]) -> Function:
        """A new function. Raises NotFound (port), Taken (name, port), IntentError, Invalid."""

        async def make(failed: Failed) -> Plan[Function]:
            await names.refuse_taken(self.store, Function, self.project, name, failed)
            empty = Function(id=names.new_id(), name=name, project=self.project, **settings)
            function, unchanged = await self._with_members(empty, members)
            compares, writes = born(records_of(function))
            return Plan(function, (*compares, *unchanged), tuple(writes))

        return await carry_out(self.store, make, f"function {name!r}")

    async def get(self, ref: str) -> Function:
        """By name or id. Raises NotFound."""
        return (await names.resolve(self.store, Function, self.project, ref))[0]

    async def list(self) -> list[Function]:
        """All of the project, by name."""
        return await listing.things(self.store, Function, keys.FUNCTIONS, self.project)

    async def set(
        self, ref: str, *, name: str | None = None, members: Pairs | None = None, **settings: Unpack[Settings]
    ) -> Function:
        """Change the given fields; `members` replace all. Raises as `create`."""

        async def make(failed: Failed) -> Plan[Function]:
            before, revision = await names.resolve(self.store, Function, self.project, ref)
            changes: dict[str, Any] = {"name": before.name if name is None else name, **settings}
            await names.refuse_taken(self.store, Function, self.project, changes["name"], failed)
            pairs = [each.ports for each in before.members] if members is None else members
            after, unchanged = await self._with_members(replace(before, **changes), pairs)
            compares, writes = function_changed(before, after, revision)
            return Plan(after, (*compares, *unchanged), tuple(writes))

        return await carry_out(self.store, make, f"function {ref!r}")

    async def delete(self, ref: str) -> Function:
        """Remove a function that is in no chain; its ports stay. Raises NotFound, InUse."""

        async def make(failed: Failed) -> Plan[Function]:
            function, revision = await names.resolve(self.store, Function, self.project, ref)
            await refuse_chained(
                self.store, function, "remove it with 'plait chain set', or delete the chain"
            )
            at = KeyAt(keys.function(function.id), revision)
            return Plan(function, (at,), tuple(gone(records_of(function))))

        return await carry_out(self.store, make, f"function {ref!r}")

    async def _with_members(self, function: Function, pairs: Pairs) -> tuple[Function, Sequence[Compare]]:
        """Return the function with these members, and the compares that keep its new ports as they are."""
        if len(pairs) > MAX_MEMBERS:
            raise Invalid(
                f"function {function.name!r} would have {len(pairs)} members: at most {MAX_MEMBERS}"
            )
        found = await names.resolve_all(
            self.store, Port, self.project, [ref for pair in pairs for ref in pair]
        )
        ports = [port for port, _ in found]
        both = list(zip(ports[::2], ports[1::2], strict=True))
        _check_ports(function, ports)
        for ingress, egress in both:
            _check_pair(ingress, egress, both[0], is_new=function.member_at(ingress.id) is None)
        networks = tuple(port.network for port in ports[:2])
        await self._refuse_physical(networks)
        new = [(port, revision) for port, revision in found if function.member_at(port.id) is None]
        compares = [KeyAt(keys.port(port.network, port.id), revision) for port, revision in new]
        unused = await self._unused([port for port, _ in new])
        members = _in_slots(function.members, [(ingress.id, egress.id) for ingress, egress in both])
        return replace(function, members=members, networks=networks), (*compares, *unused)

    async def _unused(self, ports: Sequence[Port]) -> Sequence[Compare]:
        """Return the compares that keep ports out of other functions. Raises Taken."""
        uses = await uses_of_all(self.store, [port.id for port in ports]) if ports else {}
        for port in ports:
            for other in (each.thing for each in uses[port.id].found if isinstance(each.thing, Function)):
                raise Taken(
                    f"port {port.name!r} belongs to function {other.name!r}",
                    "give the endpoint another pair of ports, or of subports",
                )
        return [each.unchanged for each in uses.values()]

    async def _refuse_physical(self, networks: Sequence[str]) -> None:
        found = await names.read_all(self.store, sorted({keys.network(id) for id in networks}))
        for network in (decode(Network, item.value) for item in found.values()):
            if network.physical is not None:
                raise IntentError(
                    f"network {network.name!r} is external, so it can't have a function",
                    "choose ports in a network that is not external",
                )


async def refuse_chained(store: Store, function: Function, way_out: str) -> None:
    """Raises InUse if the function is in a chain."""
    if function.chain is not None:
        chain, _ = await names.resolve(store, Chain, function.project, function.chain)
        raise InUse(f"function {function.name!r} is in chain {chain.name!r}", way_out)


def _check_ports(function: Function, ports: Sequence[Port]) -> None:
    ids = [port.id for port in ports]
    for port in ports:
        if ids.count(port.id) > 1:
            raise Invalid(f"port {port.name!r} is named twice: each member has two ports of its own")
        if function.controller is not None and (port.device is not None or port.parent is not None):
            raise Invalid(
                f"port {port.name!r} has a device, but an application's ports attach to its bridge: choose "
                "ports that have only a host"
            )
    if function.controller is not None and function.mode is Mode.ROUTER:
        raise Invalid("an application is a bridge, not a router: leave out --mode or --controller")


def _check_pair(ingress: Port, egress: Port, first: tuple[Port, Port], *, is_new: bool) -> None:
    """The ports of a member that moves to another host are apart for a moment."""
    if is_new and ingress.host != egress.host:
        raise Invalid(f"ports {ingress.name!r} and {egress.name!r} are on two hosts: choose two of one")
    for port, like in zip((ingress, egress), first, strict=True):
        if port.network != like.network:
            raise Invalid(
                f"ports {like.name!r} and {port.name!r} are in two networks: put the ingress ports of all "
                "members in one, and likewise their egress ports"
            )


def _in_slots(before: Sequence[Member], pairs: Pairs) -> tuple[Member, ...]:
    """Return the members by their ingress ports. Those that stay keep their slots."""
    kept = {each.ports: each.slot for each in before if each.ports in pairs}
    free = (slot for slot in count() if slot not in kept.values())
    return tuple(Member(*pair, kept[pair] if pair in kept else next(free)) for pair in sorted(pairs))
