"""Services: one address of each family in front of many endpoints, which are in `backends.py`.

A service is part of its network like a router's interface: it claims its addresses and its MAC there, and
writes the network's record again, which other changes on the network compare.
"""

from collections.abc import Sequence

import msgspec
from msgspec import UNSET, UnsetType

from plait.intent.commit import kept_addresses
from plait.intent.commit.allocation import AddressSearches
from plait.intent.commit.transactions import (
    Failed,
    Plan,
    carry_out,
    gone,
    plan_creation,
    remove_all,
    updated,
)
from plait.intent.errors import IntentError, InUse, NotFound
from plait.intent.lookup import listing, names
from plait.intent.lookup.network_view import NetworkView, load, touched
from plait.intent.lookup.uses import refuse_published, uses_of
from plait.intent.objects import NamedObjects, given
from plait.intent.ports.address_pairs import refuse_covered
from plait.intent.ports.dns_names import check_service
from plait.intent.ports.draft import PortDraft
from plait.intent.ports.port_spec import PortSpec
from plait.intent.services import service_spec
from plait.intent.services.service_spec import HealthCheckChange, ServiceSpec
from plait.intent.services.service_state import ServiceState, read_state
from plait.model import checks, spelling
from plait.model.codec import decode
from plait.model.entities import ProjectObject
from plait.model.networks import addresses
from plait.model.networks.dns_names import names_of_service
from plait.model.routing.external import Publication
from plait.model.security.policy import Protocol
from plait.model.services import (
    Affinity,
    Backend,
    Declaration,
    Orchestration,
    Service,
    ServicePort,
)
from plait.store import keys
from plait.store.api import ABSENT, MAX_COMMIT_OPS, Compare, KeyAt, PrefixUnchanged, Store
from plait.store.kinds import records_of


class Services(NamedObjects[Service]):
    """The services of one project."""

    kind = Service

    async def create(self, spec: ServiceSpec) -> Service:
        """A new service without backends.

        Raises NotFound (network, subnet), Taken (name, alias, address), Full, Invalid.
        """
        making = _Making(self.store, self.project, spec)
        return await carry_out(self.store, making.plan, f"service {spec.name!r}")

    async def list(self, *, network: str | None = None) -> list[Service]:
        """All of the project, or of a network; by name."""
        return await listing.services(self.store, self.project, network=network)

    async def state(self, ref: str) -> ServiceState:
        """A service with its backends. Raises NotFound."""
        return await read_state(self.store, await self.get(ref))

    async def set(
        self,
        ref: str,
        *,
        name: str | UnsetType = UNSET,
        ports: tuple[ServicePort, ...] | UnsetType = UNSET,
        affinity: Affinity | UnsetType = UNSET,
        health: HealthCheckChange | UnsetType | None = UNSET,
        aliases: tuple[str, ...] | UnsetType = UNSET,
        is_local: bool | UnsetType = UNSET,
        prefers_local: bool | UnsetType = UNSET,
        sticky_ports: tuple[tuple[Protocol, int], ...] | UnsetType = UNSET,
        orchestration: Orchestration | UnsetType | None = UNSET,
    ) -> Service:
        """Change the given fields; `health` None: backends are not checked any more.

        Raises NotFound, Taken (name, alias), InUse (a port that is published goes), Invalid.
        """
        aliases = aliases if aliases is UNSET else tuple(map(spelling.domain, aliases))
        changes = given(
            {"name": name, "ports": ports, "affinity": affinity, "aliases": aliases, "is_local": is_local}
            | {"sticky_ports": sticky_ports, "orchestration": orchestration, "prefers_local": prefers_local}
        )

        async def make(failed: Failed) -> Plan[Service]:
            before, revision = await self._resolve(Service, ref)
            after = msgspec.structs.replace(before, **changes)
            if health is not UNSET:
                wanted = None if health is None else health.of(before.health)
                after = msgspec.structs.replace(after, health=wanted)
            service_spec.check(after)
            if after.name != before.name:
                await self._refuse_taken(after.name, failed)
                if after.declared is not None and after.orchestration is None:
                    after = msgspec.structs.replace(after, is_kept=True)
            compares, writes = updated(before, after, revision)
            if after.ports != before.ports:
                compares.append(await self._refuse_published(before, after))
            if names_of_service(after) != names_of_service(before):
                view = await load(self.store, self.project, before.network)
                compares.append(view.unchanged)
                compares.extend(await check_service(self.store, view, after, kept=names_of_service(before)))
                writes.append(touched(view.network))
            return Plan(after, compares, writes)

        return await carry_out(self.store, make, f"service {ref!r}")

    async def delete(self, ref: str, *, cascade: bool = False) -> Service:
        """Remove a service with its backends. Raises NotFound; InUse if it has uses, unless `cascade`."""
        service = await self.get(ref)
        await delete_service(self.store, self.project, service.id, cascade=cascade)
        return service

    async def _refuse_published(self, before: Service, after: Service) -> Compare:
        """Return compares that hold while no removed port is published. Raises InUse."""
        uses = await uses_of(self.store, before.id)
        kept = {(port.protocol, port.number) for port in after.ports}
        for each in uses.publications:
            if (each.protocol, each.target_port) not in kept:
                raise InUse(
                    f"port {each.target_port}/{each.protocol} of service {before.name!r} is published as "
                    f"{each.number}",
                    f"run 'plait unpublish {each.name}' first",
                )
        return uses.unchanged


class _Making:
    """A service that is being created. Its chosen values are kept between attempts."""

    def __init__(self, store: Store, project: str, spec: ServiceSpec) -> None:
        self._store = store
        self._project = project
        self._spec = spec
        port_spec = PortSpec(network=spec.network, addresses=spec.addresses or None, subnets=spec.subnets)
        self._draft = PortDraft(port_spec, 0)
        self._searches = AddressSearches(store)
        self._id = names.new_id()
        self._mac_attempt = 0
        self._last: Service | None = None
        self._kept: list[kept_addresses.KeptAddress] = []

    async def plan(self, failed: Failed) -> Plan[Service]:
        """See `Services.create`."""
        spec = self._spec
        if self._last is not None:
            await self._learn(self._last, failed)
        view = await load(self._store, self._project, spec.network)
        if view.network.physical is not None:
            raise IntentError(
                f"network {view.network.name!r} is external, so it can't have a service",
                "choose a network that is not external, and expose the service with 'plait publish'",
            )
        if not spec.addresses and self._last is None:
            await self._succeed(view)
        if spec.subnets or not spec.addresses:
            await self._searches.begin(view.subnets, [checks.ip(each) for each in spec.addresses])
        mac = addresses.mac_of(self._id, self._mac_attempt)
        kept_free = [pair.prefix for _, pair in view.pairs]
        fixed = await self._draft.addresses(view, self._searches, mac, kept_free)
        service = self._last = Service(
            id=self._id,
            name=spec.name,
            network=view.network.id,
            mac=mac,
            project=view.network.project,
            addresses=tuple(fixed),
            ports=spec.ports,
            affinity=spec.affinity,
            health=spec.health,
            aliases=tuple(map(spelling.domain, spec.aliases)),
            declared=Declaration(ports=spec.ports, health=spec.health) if spec.is_declared else None,
            is_auxiliary=spec.is_auxiliary,
            is_local=spec.is_local,
            prefers_local=spec.prefers_local,
            sticky_ports=spec.sticky_ports,
            orchestration=spec.orchestration,
            has_all_ports=spec.has_all_ports,
            shared_names=spec.shared_names,
        )
        service_spec.check(service)
        if not fixed:
            raise IntentError(
                f"network {view.network.name!r} has no subnet that an address could come from",
                f"'plait subnet create PREFIX --network {view.network.name}' creates one",
            )
        for each in fixed:
            await refuse_covered(self._store, view, checks.ip(each.address), f"address {each.address}")
        named = await check_service(self._store, view, service)
        cursors = self._searches.cursors(self._draft.searched)
        plan = plan_creation(service, view.unchanged, *named, writes=(*cursors, touched(view.network)))
        kept = [own for own in self._kept if own.address in service.ips and own.unchanged.key not in failed]
        self._kept, claims = kept, {KeyAt(own.unchanged.key, ABSENT): own.unchanged for own in kept}
        compares = [claims.get(test, test) if isinstance(test, KeyAt) else test for test in plan.compares]
        return Plan(service, compares, (*plan.writes, *(own.removal for own in kept)))

    async def _succeed(self, view: NetworkView) -> None:
        """Prefer the addresses of an ended service of this name, and its id, from which its MAC follows."""
        name = kept_addresses.label_name(self._spec.name, self._spec.aliases)
        self._kept = await kept_addresses.kept_for(self._store, view.subnets, name)
        preferred = tuple(own.address for own in self._kept)
        self._draft.spec = msgspec.structs.replace(self._draft.spec, preferred=preferred)
        self._id = next((own.service for own in self._kept), self._id)

    async def _learn(self, last: Service, failed: Failed) -> None:
        """Choose again the values that another writer took first. Raises Taken for requested ones."""
        await names.refuse_taken(self._store, Service, self._project, last.name, failed)
        if keys.service(last.id) in failed:
            self._id = names.new_id()
        if keys.mac(last.network, last.mac) in failed:
            self._mac_attempt += 1
        asked = {str(spelling.address(address)) for address in self._spec.addresses}
        own = {keys.address(each.subnet, each.address): each.address for each in last.addresses}
        for key, address in own.items():
            if address in asked and key in failed:
                await names.refuse_claimed(self._store, key, f"address {address}")
        chosen = self._draft.chosen_addresses
        if any(key in failed and address not in chosen | asked for key, address in own.items()):
            self._mac_attempt += 1  # an address that follows from the MAC
        await self._draft.choose_again(failed, self._searches)


_SPARE = 2
"""Writes of a commit that are not about the service: the network's record, and one more."""


async def delete_service(
    store: Store,
    project: str,
    ref: str,
    *,
    cascade: bool,
    missing_is_fine: bool = False,
) -> None:
    """Remove a service. Raises InUse if it has uses, unless `cascade`; NotFound unless `missing_is_fine`.

    It is gone by the first commit, which takes as many of its backends along as it can.
    """

    async def make(failed: Failed) -> Plan[Sequence[str]]:
        try:
            now, revision = await names.resolve(store, Service, project, ref)
        except NotFound:
            if missing_is_fine:
                return Plan([])
            raise
        uses = await uses_of(store, now.id)
        if not cascade:
            problem = f"service {now.name!r} is reached by"
            refuse_published(problem, uses.publications, or_else=", or all at once with --force")
        if (users := uses.by(ProjectObject)) and not cascade:
            raise InUse(
                f"service {now.name!r} is used by {names.described(users[0])}",
                "delete that first, or all at once with --force",
            )
        view = await load(store, now.project, now.network)
        own = await store.snapshot(keys.service.folder(now.id))
        removed = [*records_of(now), *(write.key for use in uses.found for write in use.release())]
        removed += [key for key in own.items if key not in removed]
        prefix = keys.backend.prefix(now.id)
        for key, item in own.items.items():
            if key.startswith(prefix):
                removed += [each for each in records_of(decode(Backend, item.value)) if each != key]
        compares = (
            KeyAt(keys.service(now.id), revision),
            PrefixUnchanged(prefix, own.revision),
            view.unchanged,
            uses.unchanged,
            # A feature's object may be moved to another service meanwhile.
            *(KeyAt(use.key, use.revision) for use in uses.found if not isinstance(use.thing, Publication)),
        )
        room = MAX_COMMIT_OPS - _SPARE
        return Plan(removed[room:], compares, (*gone(removed[:room]), touched(view.network)))

    await remove_all(store, await carry_out(store, make, f"service {ref!r}"))
