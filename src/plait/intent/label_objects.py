"""The end of the services and groups of domains that labels have made, after their last container.

Each host reports the names in its containers' labels (`frontends/engines/label_needs.py`). A report has no
lease, so a silent host's containers count until that host is deleted.

Rule 1: an object ends if no report names it. A host reports a name before it creates or joins that service,
and the commit that ends an object compares all reports.
Rule 2: nothing ends in a project while a host has an engine's network there and no report, because it
has never seen all of its containers.
Rule 3: an object stays if an operator has changed it, refers to it, or has described it in a file. Such a
service is retired, and so no problem.
Rule 4: an ended service leaves only its addresses (`commit/kept_addresses.py`).
Rule 5: only a project with an object that may end pays for reading all hosts' reports.
Rule 6: the features' objects of labels end first, because they use services.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from plait.features import LABEL_USES, Hook
from plait.intent import domain_groups
from plait.intent.commit import kept_addresses
from plait.intent.commit.transactions import Failed, Plan, carry_out, gone, remove_all
from plait.intent.errors import InUse, NotFound, NotGranted, Stale
from plait.intent.intent import Intent
from plait.intent.lookup.network_view import load, touched
from plait.intent.policy.groups import plan_group_deletion
from plait.model.checks import Invalid
from plait.model.cluster.grants import Confinement, NetworkGrant
from plait.model.codec import encode
from plait.model.engines.docker import DockerNetwork
from plait.model.engines.label_needs import LabelNeed, LabelReport, services_named
from plait.model.entities import Network
from plait.model.security.policy import Group, Rule
from plait.model.services import Service
from plait.store import keys, screened
from plait.store.api import MAX_COMMIT_OPS, Compare, KeyAt, PrefixUnchanged, Put, Store, StoreError
from plait.store.kinds import key_of, records_of
from plait.store.reads import Items, below, portions, read_all, read_object, readable

_USES: Hook[Callable[[Intent, str], Awaitable[bool]]] = Hook(LABEL_USES)
"""Each ends a feature's objects in a project at a host's request, and returns whether there were any."""


@dataclass(frozen=True, slots=True)
class Census:
    """All hosts' reports. `unchanged` holds while no host writes one.

    `unreported`: the hosts of rule 2, by project. `confined`: by host.
    """

    reports: Collection[LabelReport]
    unreported: dict[str, set[str]]
    confined: Mapping[str, Confinement]
    unchanged: Compare

    @property
    def needs(self) -> set[LabelNeed]:
        return {need for report in self.reports for need in (*report.needs, *report.leaving)}

    def grants(self, host: str = "") -> Iterator[NetworkGrant]:
        """Yield the rights of a confined host, or of all."""
        for name, confinement in self.confined.items():
            yield from confinement.networks.values() if host in ("", name) else ()


def reports_among(items: Items) -> dict[str, LabelReport]:
    """Return the readable reports among screened records below `keys.HOST_REPORTS`, by host."""
    own = {key: item for key, item in items.items() if key == keys.label_needs(screened.author_of(key))}
    return {
        screened.author_of(key): report
        for key, item in own.items()
        for report in readable(LabelReport, {key: item})
    }


async def read_census(store: Store) -> Census:
    reported, known, confined = await screened.snapshots(
        store, [keys.HOST_REPORTS, keys.INVENTORY, keys.CONFINED]
    )
    reports, confinements = reports_among(reported.items), screened.confinements_in(confined.items)
    others = {key.removeprefix(keys.INVENTORY) for key in known.items} - reports.keys()
    unreported: dict[str, set[str]] = {}
    for prefixes in portions([keys.docker.prefix(host) for host in sorted(others)]):
        for dockers in await store.snapshots(prefixes):
            for docker in readable(DockerNetwork, dockers.items):
                unreported.setdefault(docker.project, set()).add(docker.host)
    unchanged = PrefixUnchanged(keys.HOST_REPORTS, reported.revision)
    return Census(list(reports.values()), unreported, confinements, unchanged)


def is_as_labelled(service: Service, network: Network) -> bool:
    """Whether a service has only settings that labels have given it."""
    if (declared := service.declared) is None:
        return False
    plain = Service(
        id=service.id,
        name=service.name,
        network=service.network,
        mac=service.mac,
        project=service.project,
        addresses=service.addresses,
        ports=declared.ports,
        health=declared.health,
        declared=declared,
        is_auxiliary=service.is_auxiliary,
        is_retired=service.is_retired,
    )
    # A namesake in a second network is NAME-NETWORK, which a digest may shorten, with the alias NAME.
    aliases = [alias for alias in service.aliases[:1] if service.name[:55] == f"{alias}-{network.name}"[:55]]
    return replace(plain, aliases=tuple(aliases), schema=service.schema) == service


async def end_unused(intent: Intent, *, host: str = "", released: Collection[LabelNeed] = ()) -> None:
    """End the objects of a project that no container's labels name. Raises Stale, StoreError.

    `released`: the needs that `host` has just dropped; nothing ends if all their objects are still in use.
    Those of their services that stay are retired. A confined host does only that, and a manager ends them.
    """
    await _Ending(intent, host, released).run()


async def keep(intent: Intent, services: Collection[Service], groups: Collection[Group]) -> None:
    """Mark the objects of labels among these, which files describe, so that they never end."""
    labelled = [
        service for service in services if service.declared is not None and service.orchestration is None
    ]
    of_domains = [group for group in groups if group.name.startswith(domain_groups.PREFIX)]

    async def make(kind: type[Service | Group], key: str, failed: Failed) -> Plan[None]:
        stored, unchanged = await read_object(intent.store, kind, key)
        if stored is None:
            return Plan(None)
        return Plan(None, [unchanged], [Put(key, encode(replace(stored, is_kept=True)))])

    things: list[Service | Group] = [*labelled, *of_domains]
    for thing in things:
        if not thing.is_kept:
            await carry_out(
                intent.store, partial(make, type(thing), key_of(thing)), f"{thing.kind} {thing.name!r}"
            )


async def end_all_unused(store: Store) -> None:
    """As `end_unused` in all projects, after a host's deletion. A later pass makes up for a failure."""
    with suppress(StoreError):
        claims = (await store.snapshot(keys.name.prefix(Network.kind))).items
        for project in sorted({key.split("/")[-2] for key in claims}):
            with suppress(Stale):
                await end_unused(Intent(store, project=project))


class _Ending:
    """One pass over a project. It reads the reports again whenever one of them has changed."""

    def __init__(self, intent: Intent, host: str, released: Collection[LabelNeed]) -> None:
        self._intent, self._store, self._project = intent, intent.store, intent.project
        self._host, self._released = host, released

    async def run(self) -> None:
        store, project = self._store, self._project
        of_services, of_groups = await store.snapshots(
            [keys.name.prefix(Service.kind, project), keys.name(Group.kind, project, domain_groups.PREFIX)]
        )
        ids = (item.value.decode(errors="replace") for item in of_services.items.values())
        self._services = list(readable(Service, await read_all(store, map(keys.service, ids))))
        # A swarm decides about its own services.
        labelled = [s.id for s in self._services if s.declared is not None and s.orchestration is None]
        groups = {
            key.rpartition("/")[2]: claim.value.decode(errors="replace")
            for key, claim in of_groups.items.items()
        }
        may_have_uses = any(need.use for need in self._released) if self._released else bool(self._services)
        ended = [await settle(self._intent, self._host) for settle in _USES if may_have_uses]
        if not any(ended) and await self._are_in_use(labelled, groups):
            return
        await self._read_census()
        for id in labelled:
            with suppress(NotFound, NotGranted, Invalid):  # Its network or grant is gone, or unreadable.
                for subnet in await carry_out(store, partial(self._plan_service, id), f"service {id}"):
                    await kept_addresses.trim(store, subnet)
        for name, id in groups.items():
            make = partial(self._plan_group, name, id)
            with suppress(InUse, Invalid):
                await remove_all(store, await carry_out(store, make, "a group of domains"))

    async def _are_in_use(self, services: Collection[str], groups: Mapping[str, str]) -> bool:
        """Whether one request shows that the released objects, or else all, have backends or members."""
        if released := self._released:
            services = services_named(released, self._services).intersection(services)
            groups = {name: id for name, id in groups.items() if LabelNeed(self._project, name) in released}
        prefixes = [*map(keys.backend.prefix, services), *map(keys.member.prefix, groups.values())]
        if len(prefixes) > MAX_COMMIT_OPS:
            return False
        return not prefixes or all(users.items for users in await self._store.snapshots(prefixes))

    async def _read_census(self) -> None:
        census = self._census = await read_census(self._store)
        self._needs = census.needs
        self._needed = services_named(self._needs, self._services)
        self._dropped = services_named(self._released, self._services)
        if self._host in census.confined:
            self._dropped &= {id for grant in census.grants(self._host) for id in grant.services}
        # Managers create the groups that confined hosts may use, and would create them again.
        self._granted = {id for grant in census.grants() for id in grant.groups}
        self._may_end = self._project not in census.unreported and self._host not in census.confined

    async def _plan_service(self, id: str, failed: Failed) -> Plan[list[str]]:
        """The result has the ids of the subnets that keep an address for it."""
        if keys.HOST_REPORTS in failed:
            await self._read_census()
        if id in self._needed or not (self._may_end or id in self._dropped):
            return Plan([])
        key, backends, used = keys.service(id), keys.backend.prefix(id), keys.used.prefix(id)
        own, uses = await self._store.snapshots([keys.service.folder(id), used])
        service = next(readable(Service, below(own.items, key)), None)
        if service is None or below(own.items, backends):
            return Plan([])
        compares = (KeyAt(key, own.items[key].revision), PrefixUnchanged(backends, own.revision))
        view = await load(self._store, self._project, service.network)
        if self._may_end and not uses.items and is_as_labelled(service, view.network):
            kept = list(kept_addresses.keeping(service))
            removed = {*records_of(service), *own.items} - {put.key for put in kept}
            return Plan(
                [fixed.subnet for fixed in service.addresses],
                (*compares, PrefixUnchanged(used, uses.revision), view.unchanged, self._census.unchanged),
                (*gone(removed), *kept, touched(view.network)),
            )
        if service.is_retired:
            return Plan([])
        return Plan([], compares, [Put(key, encode(replace(service, is_retired=True)))])

    async def _plan_group(self, name: str, id: str, failed: Failed) -> Plan[Sequence[str]]:
        """The result has the keys that the commit can't take along. Raises InUse."""
        if keys.HOST_REPORTS in failed:
            await self._read_census()
        if not self._may_end or LabelNeed(self._project, name) in self._needs or id in self._granted:
            return Plan(())
        key, own = keys.group(id), await self._store.snapshot(keys.group.folder(id))
        group, stored = (
            next(readable(Group, below(own.items, key)), None),
            below(own.items, keys.rule.prefix(id)),
        )
        rules = list(readable(Rule, stored))
        if group is None or len(rules) < len(stored) or not domain_groups.is_as_labelled(group, rules):
            return Plan(())
        plan = await plan_group_deletion(self._store, group, own.items[key].revision)
        same_rules = PrefixUnchanged(keys.rule.prefix(id), own.revision)
        return Plan(plan.result[1], (*plan.compares, same_rules, self._census.unchanged), plan.writes)
