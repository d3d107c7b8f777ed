"""Ports, where endpoints are plugged in, and further addresses of a port, which keeps its id and its host."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Unpack

import msgspec

from plait.intent.commit.allocation import AddressSearches
from plait.intent.commit.transactions import Failed, Plan, carry_out, plan_change, subject
from plait.intent.errors import IntentError, NotFound, Unmet
from plait.intent.lookup import listing
from plait.intent.lookup.known_hosts import known_hosts
from plait.intent.lookup.network_view import load, touched
from plait.intent.lookup.uses import readdressed
from plait.intent.objects import InProject, NamedObjects
from plait.intent.ports.address_pairs import canonical_pairs, check_port
from plait.intent.ports.creation import KnownHosts, PortCreation, Views
from plait.intent.ports.deletion import delete_ports
from plait.intent.ports.dns_names import NameCaseCheck, check_ports
from plait.intent.ports.draft import PortDraft, explicit_addresses, following_mac, refuse_taken
from plait.intent.ports.known_groups import MAX_REMEMBERED, KnownGroups, look_up, refuse_mixed
from plait.intent.ports.port_spec import (
    PortSettings,
    PortSpec,
    check_counts,
    check_policy,
    plain,
)
from plait.intent.ports.port_status import port_statuses
from plait.intent.ports.subports import carry_along, find_parent, follow, refuse_own_place
from plait.intent.ports.waiting import wait_ports_up
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import Endpoint, FixedAddress, Port, PortStatus
from plait.model.networks import addresses
from plait.model.networks.dns_names import names_of_port
from plait.model.security.policy import IMPLICIT, PERSONAL
from plait.store import keys
from plait.store.api import Compare, Delete, Write
from plait.store.kinds import records_of
from plait.store.reads import read_object


@dataclass(frozen=True)
class Ports(NamedObjects[Port]):
    """The ports of one project.

    Networks, groups and hosts are remembered from one creation to the next: every commit compares that they
    are still as remembered.
    """

    kind = Port
    _views: Views = field(default_factory=dict)
    _groups: KnownGroups = field(default_factory=dict)
    _hosts: KnownHosts = field(default_factory=dict)

    async def create(self, spec: PortSpec) -> Port:
        """One new port: one commit when network and host were used before, and one read to choose addresses.

        Raises NotFound (network, subnet, host), Taken (name, address, MAC, device), Full, Invalid.
        """
        return (await self.create_many([spec]))[0]

    async def create_many(
        self, specs: Sequence[PortSpec], *, on_progress: Callable[[int], None] | None = None
    ) -> list[Port]:
        """All of `specs` or, when one can't be made or the caller is cancelled, none. Raises as `create`.

        `on_progress` receives the number that exist so far.
        """
        self._forget_titles(specs)
        remembered = {*self._views, *self._groups}
        if max(len(self._views), len(self._groups)) > MAX_REMEMBERED:
            self._views.clear()
            self._groups.clear()
        try:
            return await self._create_many(specs, on_progress)
        except (IntentError, Invalid):
            if remembered.isdisjoint(each for spec in specs for each in (spec.network, *spec.groups)):
                raise
            self._views.clear()  # the cached records may be the cause
            self._groups.clear()
            return await self._create_many(specs, on_progress)

    def _forget_titles(self, specs: Sequence[PortSpec]) -> None:
        """Forget objects that were found by a title: no compare notices that another has taken it."""
        for ref in {each for spec in specs for each in (spec.network, *spec.groups)}:
            if (view := self._views.get(ref)) and ref not in (view.network.name, view.network.id):
                del self._views[ref]
            if (known := self._groups.get(ref)) and ref not in (known.group.name, known.id):
                del self._groups[ref]

    def remembered_names(self, network: str) -> dict[str, str]:
        """Return the name by id of the network on which ports were just created; {} if it is forgotten."""
        view = self._views.get(network)
        return {} if view is None else {view.network.id: view.network.name}

    async def _create_many(
        self, specs: Sequence[PortSpec], on_progress: Callable[[int], None] | None
    ) -> list[Port]:
        remembered = self._views, self._groups, self._hosts
        creation = PortCreation(self.store, self.project, *remembered, on_progress=on_progress)
        try:
            return await creation.run(specs)
        except BaseException:
            await asyncio.shield(self.delete_all(list(creation.created.values())))
            raise

    async def delete_all(self, ports: Sequence[Port]) -> None:
        """Remove those of `ports` that still exist."""
        await delete_ports(self.store, ports, missing_is_fine=True)

    async def wait_all_up(
        self, ports: Sequence[Port], *, timeout_s: float, on_progress: Callable[[int], None] | None = None
    ) -> list[PortStatus]:
        """As `wait_up`, for many ports, in their order; `on_progress` receives the number that are up."""
        return await wait_ports_up(self.store, ports, timeout_s=timeout_s, on_progress=on_progress)

    async def list(self, *, network: str | None = None, host: str | None = None) -> list[Port]:
        """Return the project's ports, or those of a network, a host or both; by name. Raises NotFound."""
        return await listing.ports(self.store, self.project, network=network, host=host)

    async def set(
        self, ref: str, only_if: Compare | None = None, /, **settings: Unpack[PortSettings]
    ) -> Port:
        """Change the given fields; another `host` is a move, and raises the port's sequence.

        `groups` are those that it is in from now on; those of pair policies stay. With another `mac`
        change the addresses that follow from it. Raises NotFound (port, host, group), Taken (name, address,
        MAC, device, address pair), Invalid, Unmet (`only_if`).
        """
        addresses, groups = settings.get("addresses"), settings.get("groups")
        address_pairs = settings.get("address_pairs")
        changes = plain(settings)
        if "name" in settings:
            changes["name"] = settings["name"]
        if "mac" in settings:
            changes["mac"] = checks.mac(settings["mac"])
        check_counts(len(addresses or ()), len(settings.get("multicast", ())))
        last: Port | None = None
        spelling = NameCaseCheck(self.store)

        async def make(failed: Failed) -> Plan[Port]:
            nonlocal last
            if only_if is not None and subject(only_if) in failed:
                raise Unmet(f"{subject(only_if)} has changed", "read it again")
            if last is not None:
                await refuse_taken(self.store, last, failed)
            before, revision = await self._resolve(Port, ref)
            compares: list[Compare] = [] if only_if is None else [only_if]
            after = msgspec.structs.replace(before, **changes)
            more_writes: list[Write] = []
            if groups is not None:
                after, known = await self.in_groups(after, groups)
                compares.extend(known)
            if address_pairs is not None or after.mac != before.mac:
                pairs = before.address_pairs if address_pairs is None else address_pairs
                after = msgspec.structs.replace(after, address_pairs=canonical_pairs(pairs, after.mac))
            if after.name != before.name:
                compares.extend(await spelling.check([after], failed))
            if settings.keys() & {"parent", "vlan"}:
                after, known = await self._placed(before, after, settings)
                compares.extend(known)
            elif before.parent is not None:
                refuse_own_place(settings, f"port {before.name!r}", host=before.host)
            is_found_otherwise = names_of_port(after) != names_of_port(before)
            has_other_ends = after.mac != before.mac or after.address_pairs != before.address_pairs
            has_other_ends |= after.is_bare_metal != before.is_bare_metal
            if addresses is not None or has_other_ends or is_found_otherwise:
                view = await load(self.store, self.project, before.network)
                if is_found_otherwise:
                    await check_ports(self.store, view, [after])
                if addresses is not None:
                    fixed: tuple[FixedAddress, ...] = tuple(explicit_addresses(addresses, view, after.mac))
                    after = msgspec.structs.replace(after, addresses=fixed)
                elif after.mac != before.mac:
                    after = msgspec.structs.replace(after, addresses=following_mac(after, view))
                compares.extend((view.unchanged, *await check_port(self.store, view, after)))
                if after.address_pairs != before.address_pairs:
                    more_writes.append(touched(view.network))
            if after.host != before.host or after.parent != before.parent:
                conditions, moves = await carry_along(self.store, before, after)
                compares.extend(conditions)
                more_writes.extend(moves)
            if after.host != before.host:
                after = msgspec.structs.replace(after, sequence=before.sequence + 1, lacks_host_uplink=False)
                compares.extend(await known_hosts(self.store, [] if after.host is None else [after.host]))
                more_writes.extend(
                    [Delete(keys.status(before.host, before.id))] if before.host is not None else []
                )
            check_policy(after)
            conditions, service_writes = await readdressed(self.store, before, after)
            compares.extend(conditions)
            more_writes.extend(service_writes)
            last = after
            return plan_change(before, after, revision, *compares, writes=more_writes)

        changed = await carry_out(self.store, make, f"port {ref!r}")
        if "host" in settings and changed.parent is None:
            await asyncio.shield(follow(self.store, changed))
        return changed

    async def restrict(self, ref: str, change: Callable[[Port], Port]) -> Port:
        """Change a port's groups, limits and `enabled` in one commit. Raises NotFound, Invalid."""

        async def make(failed: Failed) -> Plan[Port]:
            before, revision = await self._resolve(Port, ref)
            if (after := change(before)) == before:
                return Plan(before)
            check_policy(after)
            groups = await look_up(
                self.store, self.project, (id for id in after.groups if not id.startswith(PERSONAL)), {}
            )
            refuse_mixed(after.name, (known.group for known in groups.values()))
            return plan_change(before, after, revision, *(known.unchanged for known in groups.values()))

        return await carry_out(self.store, make, f"port {ref!r}")

    async def delete(self, ref: str) -> Port:
        """Remove a port and free all that it had. Raises NotFound."""
        port = await self.get(ref)
        await delete_ports(self.store, [port], missing_is_fine=False)
        return port

    async def statuses(self, ports: Sequence[Port]) -> dict[str, PortStatus]:
        """Return the latest status from the ports' hosts, by port id; ignore an earlier `sequence`'s."""
        return await port_statuses(self.store, ports)

    async def learned(self, port: Port) -> tuple[str, ...]:
        """The IPv6 addresses that the port's endpoint made itself, as its host announced them."""
        if port.host is None:
            return ()
        endpoint, _ = await read_object(self.store, Endpoint, keys.reach(port.network, port.id, port.host))
        return () if endpoint is None else endpoint.learned

    async def wait_up(self, port: Port, *, timeout_s: float) -> PortStatus:
        """Wait for the agent's `up`, for `timeout_s` at most.

        Raises NotUp with the agent's reason, or with what is missing.
        """
        return (await wait_ports_up(self.store, [port], timeout_s=timeout_s))[0]

    async def in_groups(self, port: Port, groups: tuple[str, ...]) -> tuple[Port, Iterable[Compare]]:
        """A port in these groups and its own one, and compares that guard the groups. Raises NotFound."""
        found = await look_up(self.store, self.project, groups, {})
        refuse_mixed(port.name, (each.group for each in found.values()))
        ids = {each.id for each in found.values()}
        ids.update(each for each in port.groups if each.startswith(IMPLICIT))
        after = msgspec.structs.replace(port, groups=tuple(sorted(ids)))
        return after, dict.fromkeys(each.unchanged for each in found.values())

    async def _placed(
        self, before: Port, after: Port, settings: PortSettings
    ) -> tuple[Port, tuple[Compare, ...]]:
        """A port behind another parent or with another tag, or one that is no subport any more."""
        ref = settings.get("parent", before.parent)
        if ref is not None:
            refuse_own_place(settings, f"port {before.name!r}")
            parent = await find_parent(self.store, self.project, ref)
            vlan = settings.get("vlan", before.vlan)
            return await parent.adopt(self.store, after, vlan), parent.compares
        if "vlan" in settings:
            raise Invalid(
                f"port {before.name!r} has no parent, so it can't have a VLAN tag", "name a --parent"
            )
        host = settings.get("host")
        return msgspec.structs.replace(after, parent=None, vlan=None, host=host), ()


class SecondaryAddresses(InProject):
    """The addresses of the ports of one project."""

    async def add(
        self,
        port: str,
        *,
        address: str | None = None,
        subnet: str | None = None,
        preferred: tuple[str, ...] = (),
        avoided: tuple[str, ...] = (),
    ) -> Port:
        """One more address of a port: this one, or one that is free in `subnet` (name, id or prefix).

        `preferred`, `avoided`: as in `PortSpec`. Raises NotFound, Taken, Full, Invalid.
        """
        if (address is None) == (subnet is None):
            raise Invalid("one more address is needed", "name it, or a subnet that it is to come from")
        wanted = () if address is None else (address,)
        subnets = () if subnet is None else (subnet,)
        spec = PortSpec(network="", addresses=wanted, subnets=subnets, preferred=preferred, avoided=avoided)
        draft = PortDraft(spec, 0)
        searches = AddressSearches(self.store)
        last: Port | None = None

        async def make(failed: Failed) -> Plan[Port]:
            nonlocal last
            if last is not None and failed:
                chosen = draft.chosen_addresses
                await refuse_taken(self.store, last, failed, chosen=chosen)
                await draft.learn(last, failed, searches)
            before, revision = await self._resolve(Port, port)
            view = await load(self.store, self.project, before.network)
            draft.id = before.id
            await searches.begin(each for each in view.subnets if subnet in (each.id, each.name, each.prefix))
            # Another command may have given the port the chosen address in the meantime.
            await draft.choose_again(records_of(before), searches)
            for each, search in searches.items():
                for fixed in before.addresses:
                    if fixed.subnet == each.id:
                        search.avoid(addresses.number(fixed.address))
            kept_free = [pair.prefix for _, pair in view.pairs]
            more = await draft.addresses(view, searches, before.mac, kept_free)
            twice = {each.address for each in more} & set(before.ips)
            if twice:
                raise Invalid(f"port {before.name!r} has the address {min(twice)} already", "choose another")
            after = msgspec.structs.replace(before, addresses=(*before.addresses, *more))
            check_counts(len(after.addresses), len(after.multicast))
            last = after
            free = await check_port(self.store, view, after)
            cursors = searches.cursors(draft.searched)
            conditions, service_writes = await readdressed(self.store, before, after)
            writes = (*cursors, *service_writes)
            return plan_change(before, after, revision, view.unchanged, *free, *conditions, writes=writes)

        return await carry_out(self.store, make, f"an address of port {port!r}")

    async def remove(self, port: str, address: str) -> Port:
        """Take an address from a port. Raises NotFound, Invalid."""
        wanted = str(spelling.address(address))

        async def make(failed: Failed) -> Plan[Port]:
            before, revision = await self._resolve(Port, port)
            kept = tuple(each for each in before.addresses if each.address != wanted)
            if kept == before.addresses:
                has = ", ".join(before.ips) or "none"
                raise NotFound(f"port {before.name!r} has no address {wanted}", f"it has {has}")
            after = msgspec.structs.replace(before, addresses=kept)
            conditions, service_writes = await readdressed(self.store, before, after)
            return plan_change(before, after, revision, *conditions, writes=service_writes)

        return await carry_out(self.store, make, f"an address of port {port!r}")
