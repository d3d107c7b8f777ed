"""Puts the plans of this host's containers in force, for all engines.

    an engine --put--> Container --plan--> _apply, in the replica: groups, names, published ports, backends
                                           _share, in the store: groups of domains, services, HTTP routes

Both are steps of the queue, so a store that hangs delays nothing in the replica.
The records are on disk, because podman and CNI describe a container only once. A refusal is repeated, because
its cause may end without any event. A problem of the plan changes only with the record or the replica.
"""

import asyncio
import os
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import cache

from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.agent.options.services import ImageLabels
from plait.agent.part import Part
from plait.frontends.attachment_spec import AttachmentSpec
from plait.frontends.engines import backends, identity, labels, serving
from plait.frontends.engines.backends import Refusals, StoredBackends, port_of
from plait.frontends.engines.containers import (
    Container,
    ContainerPlan,
    NetworkFacts,
    PortPlan,
    free_names,
    is_filtered_as_asked,
    limits,
    plan,
    problem_of,
    read_member,
    without_image_labels,
)
from plait.frontends.engines.foreign_interfaces import foreign_interfaces
from plait.frontends.engines.label_needs import LabelNeeds, groups_needed
from plait.frontends.engines.labels import ContainerSettings
from plait.frontends.engines.listing import AttachedListing
from plait.frontends.engines.restricting import RestrictionNotes
from plait.frontends.engines.spared import SparedContainers
from plait.frontends.engines.work_queue import UNAVAILABLE, Step, WorkQueue
from plait.intent import Intent, IntentError, Stale, Taken
from plait.intent.closing import close, closed_group, named_groups, open_groups
from plait.intent.domain_groups import groups_for
from plait.intent.ports.port_spec import MAX_ALIASES, PortSettings
from plait.model.checks import Invalid
from plait.model.engines.container_dns import ContainerDns
from plait.model.entities import INDEXED_ALIASES, AddressPair, LiveHost, Network, Port
from plait.model.health import components, fault_kinds
from plait.model.health.faults import Fault
from plait.model.messages import Message
from plait.model.networks.dns_names import has_former_name
from plait.model.security.policy import PERSONAL, Group
from plait.model.services import Service
from plait.model.view.records import Change, Key
from plait.runtime.threads import to_its_end
from plait.store import keys
from plait.store.api import Store, StoreError

_NOTES = "container"
_MIXED, _KEPT, _GUESTS = "foreign networks of", "kept groups of", "guests of"
_SPARED, _AWAITED = "spared labels of", "awaited name of"
_INGRESS = "ingress"
_NAME_RETRY_S = 1.0
"""A name does not resolve from the end of its last container until its load balancer's next attempt."""
_CAUSES = (keys.GROUPS, keys.NETWORKS, keys.ROUTERS, keys.DOCKER)
"""A change below these prefixes may end a container's problem."""


@dataclass(slots=True)
class _Tracked:
    """A container with its last plan. `unknown`: the names of its services that the replica lacks.

    `is_new`: no step has seen this record yet. `refusals`: those of the last attempt of each step.
    """

    container: Container
    plan: ContainerPlan = field(default_factory=lambda: ContainerPlan((), (), ()))
    unknown: Collection[str] = ()
    is_new: bool = False
    refusals: dict[Step, Refusals] = field(default_factory=dict)


class ContainerReconciler(Part):
    """The containers of this host. Docker's plugin adds its own steps to `queue`."""

    def __init__(self, site: Site) -> None:
        self.queue = WorkQueue(site.engine.faults)
        self.services = serving.ServiceReconciler(site, self.queue)
        self.needs = LabelNeeds(site, self.queue)
        self.restrictions = RestrictionNotes(site, self.queue)
        self.spared = SparedContainers(site)
        self._site = site
        self._own = site.own
        self._records = site.own.records
        self._tracked = {
            id: _Tracked(container) for id, container in self._records.notes(_NOTES, Container).items()
        }
        self._at_port = {
            endpoint.port: id for id, container in self.containers.items() for endpoint in container.endpoints
        }
        """The ids of the containers by those of their ports."""
        self.listing = AttachedListing(site, self.containers.values())
        self._records.watchers.append(self._records_changed)
        self._older_hosts = set[str]()
        site.engine.on_dirty(self._view_changed, endpoints=False)
        self._view_changed({Key("host", host.name) for host in site.engine.view.all(LiveHost)})
        for id, tracked in self._tracked.items():
            self._note_servers(id)
            self.needs.put_running(id, None, tracked.container)
            self.restrictions.note_running(tracked.container)

    @property
    def containers(self) -> dict[str, Container]:
        return {id: tracked.container for id, tracked in self._tracked.items()}

    def record(self, id: str) -> Container | None:
        return self._tracked[id].container if id in self._tracked else None

    def at_ports(self, ports: Iterable[str]) -> list[Container]:
        """Return the containers that have any of these ports (ids)."""
        ids = {self._at_port[port] for port in ports if port in self._at_port}
        return [self._tracked[id].container for id in sorted(ids)]

    def facts(self, project: str, network: str) -> NetworkFacts:
        """Return what the replica knows of a network (an id)."""
        ids = self._records.values(keys.name.prefix(Group.kind, project)).values()
        groups = (self._records.find(Group, keys.group(id.decode())) for id in ids)
        services = b" ".join(self._records.values(keys.service_on_network.prefix(network)).values())
        record = self._records.find(Network, keys.network(network))
        name, host = record.name if record else "", self._records.host
        # A manager with version 0.5.0 would refuse the whole port for the field with its further aliases.
        most = INDEXED_ALIASES if self._older_hosts and self.restrictions.is_confined else MAX_ALIASES
        return NetworkFacts(project, list(filter(None, groups)), services.decode().split(), name, host, most)

    async def provide_groups(self, project: str, settings: ContainerSettings) -> None:
        """Make `facts` have the groups that settings ask for. Raises IntentError, Invalid, StoreError."""

        async def provide(intent: Intent) -> None:
            if settings.domains and intent.store is not self._records:
                await self.needs.store(intent.store)
            await groups_for(intent, settings.domains)
            for group in settings.groups:
                await intent.groups.get(group)

        with self.needs.holding(groups_needed(settings, project)):
            await self._site.transact(project, provide)

    @contextmanager
    def starting(
        self, id: str, wanted: AttachmentSpec, network: Network, settings: ContainerSettings
    ) -> Iterator[None]:
        """List a container of podman or CNI that the block attaches to a network, unless that fails."""
        self.listing.begin(id, wanted, network, settings)
        try:
            yield
        except BaseException:
            if (known := self.record(id)) is None:
                self.listing.remove(id)
            else:
                self.listing.follow(known)
            raise

    async def put(self, container: Container) -> Refusals:
        """Replace a container's record, and wait until it is applied. Return the replica's refusals."""
        self.put_later(container)
        tracked = self._tracked[container.id]
        tracked.is_new = True
        await self.queue.attempt(container.id, self._apply)
        return tracked.refusals.get(self._apply, Refusals())

    def put_later(self, container: Container) -> None:
        """Replace a container's record, and apply it soon."""
        if (known := self._tracked.get(container.id)) is not None and not known.plan.ports:
            known.plan = self._plan(known.container)  # An earlier agent has applied it.
        self._track(container)
        self.queue.add(container.id, self._apply)

    async def shared(self, id: str) -> Refusals:
        """Wait for a store that answers, if a container depends on it. Return the store's refusals."""
        tracked = self._tracked.get(id)
        if tracked is None or not await (self._own.stored() if tracked.unknown else self._own.shared()):
            return Refusals()
        await self.queue.attempt(id, self._share)
        return tracked.refusals.get(self._share, Refusals())

    def forget(self, id: str) -> None:
        """Drop a container that has ended."""
        self._release_ports(id)
        self.needs.put_running(id, self.record(id), None)
        self._tracked.pop(id, None)
        self.listing.remove(id)
        self._records.note(_NOTES, id, None)
        self._note_servers(id)
        self.queue.report(id, self._apply, ())
        self.queue.report(id, self._share, ())
        for source in ("labels of", _MIXED, _KEPT, _GUESTS, _SPARED, _AWAITED):
            self._site.engine.faults.clear(f"{source} {id}")

    def forget_port(self, port: str) -> None:
        """Drop an endpoint that its engine has removed."""
        for container in self.at_ports([port]):
            others = tuple(endpoint for endpoint in container.endpoints if endpoint.port != port)
            if others:
                self._track(replace(container, endpoints=others))
            else:
                self.forget(container.id)

    def _release_ports(self, id: str) -> None:
        if (container := self.record(id)) is None:
            return
        for endpoint in container.endpoints:
            if self._at_port.get(endpoint.port) == id:
                del self._at_port[endpoint.port]

    def _track(self, container: Container) -> None:
        self._release_ports(container.id)
        self.needs.put_running(container.id, self.record(container.id), container)
        self._at_port.update((endpoint.port, container.id) for endpoint in container.endpoints)
        self._tracked.setdefault(container.id, _Tracked(container)).container = container
        self._records.note(_NOTES, container.id, container)
        self.listing.follow(container)
        self._note_servers(container.id)

    def _note_servers(self, id: str) -> None:
        """Tell the resolver a podman container's own DNS servers. Docker's records come from inspections."""
        container, known = self.record(id), self._site.engine.view.get(ContainerDns, id)
        endpoints = container.endpoints if container else ()
        servers = max((endpoint.options.dns_servers for endpoint in endpoints), default=())
        if servers != (known.servers if known else ()):
            record = (
                ContainerDns(id, container.namespace, (), servers=servers) if container and servers else None
            )
            self._site.engine.change([Change(ContainerDns, id, record)])

    def _warn_if_partly_filtered(self, container: Container) -> None:
        ports = filter(None, (self._records.port(endpoint.port) for endpoint in container.endpoints))
        faults = [
            fault_kinds.PARTLY_FILTERED(
                container=port.container_name or port.name,
                networks=", ".join(map(repr, port.foreign_networks)),
            )
            for port in ports
            if port.groups and port.foreign_networks
        ]
        if faults and container.members[0].swarm_service and container.foreign_networks == (_INGRESS,):
            faults = [fault_kinds.INGRESS_UNFILTERED(service=container.workload)]
        self._site.engine.faults.set(f"{_MIXED} {container.id}", *faults[:1])

    def _report_kept_groups(self, container: Container) -> None:
        """Report a task's groups whose label is gone. They stay, because a port without groups is open."""
        kept = set[str]()
        for wanted in self._tracked[container.id].plan.ports if container.members[0].swarm_service else ():
            if not wanted.is_closed and (port := self._records.port(wanted.endpoint.port)):
                kept |= set(port.labelled).intersection(port.groups) - wanted.groups
        groups = filter(None, (self._records.find(Group, keys.group(id)) for id in sorted(kept)))
        faults = [fault_kinds.GROUP_KEPT(service=container.workload, group=group.name) for group in groups]
        self._site.engine.faults.set(f"{_KEPT} {container.id}", *faults[:1])

    async def _report_guests(self, container: Container) -> None:
        """Report a podman container's guests that lack their groups. podman calls no plugin for them."""
        if not (id := container.podman_id):
            return
        # Most hosts have no podman.
        from plait.frontends.podman.container_config import guests_of, storage_folders

        option = self._site.config.podman_storage
        try:
            guests = await to_its_end(lambda: guests_of(storage_folders(option), id))
        except (OSError, ValueError) as error:
            faults = [components.fault_of("podman", f"the labels of pods can't be read ({error})")]
        else:
            ports = list(
                filter(None, (self._records.port(endpoint.port) for endpoint in container.endpoints))
            )
            faults = [
                fault_kinds.POD_LABEL_IGNORED(container=guest.name)
                for guest in (read_member(name, own, {}) for name, own in sorted(guests.items()))
                if not all(
                    is_filtered_as_asked(guest, at.groups, self.facts(at.project, at.network)) for at in ports
                )
            ]
        if container.id in self._tracked:
            self._site.engine.faults.set(f"{_GUESTS} {container.id}", *faults)

    # -- the replica

    def _plan(self, container: Container) -> ContainerPlan:
        """Return the plan for the endpoints that have their ports."""
        present = tuple(endpoint for endpoint in container.endpoints if self._records.port(endpoint.port))
        if self._site.config.image_labels is ImageLabels.REFUSE:
            present = tuple(at if self.spared.has([at.port]) else without_image_labels(at) for at in present)
        networks = {endpoint.network: self.facts(endpoint.project, endpoint.network) for endpoint in present}
        former_names = self.restrictions.former_names(container.lasting_id)
        return plan(replace(container, endpoints=present), networks, former_names)

    def _label_faults(self, container: Container) -> Iterator[Fault]:
        yield from (warning for member in container.members for warning in labels.warnings(member.settings))
        asked = (
            *(member.settings for member in container.members),
            *(at.options for at in container.endpoints),
        )
        of_image = (given for settings in asked for given in settings.of_image)
        yield from identity.notices(of_image, self._site.config.image_labels)
        for member in container.members:
            if (given := member.of_routes) and not member.traefik and member.readiness is not None:
                yield fault_kinds.IMAGE_ROUTES(container=member.name, image=given.image, label=given.label)

    def _report_spared(self, container: Container) -> None:
        self._site.engine.faults.set(f"{_SPARED} {container.id}", *self.spared.faults(container))

    async def _apply(self, id: str) -> bool:
        if (tracked := self._tracked.get(id)) is None:
            return True
        container, refusals, problems = tracked.container, Refusals(), list[str]()
        is_new, tracked.is_new = tracked.is_new, False
        owner, wanted = container.members[0], self._plan(container)
        self._site.engine.faults.set(
            f"labels of {id}", *self._label_faults(container), *limits(container, wanted)
        )
        self._report_spared(container)
        if container.namespace:  # Docker reports all of this itself.
            self.queue.begin(id, self._follow_namespace)
            for endpoint in (at for at in container.endpoints if not self._records.port(at.port)):
                reason = self._own.lost.get(endpoint.port, "it was deleted")
                problem = Message(f"runs without its port, because {reason}", "restart it")
                problems.append(problem_of(owner, problem))
                self.queue.add(id, self._follow_namespace)
        for port in wanted.ports:
            with refusals.noted(owner):
                if reason := await self._set_groups(port, tracked.plan):
                    problems.append(problem_of(owner, f"is closed: {reason}"))
                    closed = (replace(planned, is_closed=True, published=()) for planned in wanted.ports)
                    wanted = replace(wanted, ports=tuple(closed), backends=())
        for port in wanted.ports:
            with refusals.noted(owner):
                await self._set_names(port, container, may_rename=is_new)
            with refusals.noted(owner):
                await self._set_routes(port, tracked.plan)
        # A published port leaves its former endpoint before it comes to the first one.
        for port in reversed(wanted.ports):
            with refusals.noted(owner):
                at = port_of(self._site, port.endpoint)
                await serving.publish(
                    self._own.intent(at.project), at, port.published, port.endpoint.external
                )
        tracked.plan, tracked.refusals[self._apply] = wanted, refusals
        tracked.unknown = await backends.join_known_services(self._site, owner, wanted)
        self._report(container, self._apply, [*wanted.problems, *problems, *refusals])
        self.queue.add(id, self._share)
        return not problems and not refusals

    async def _follow_namespace(self, id: str) -> bool:
        """Note a container's other networks and guests. This is never done, as no event reports them."""
        if (container := self.record(id)) is None or not os.path.exists(container.namespace):
            self.forget(id)
            return True
        with suppress(OSError):  # The container is ending.
            foreign = await foreign_interfaces(self._site.engine.view, container.namespace)
            now = replace(
                container, foreign_networks=tuple(foreign), has_foreign_egress=any(foreign.values())
            )
            if self.record(id) == container != now:
                self.put_later(now)
        await self._report_guests(container)
        return False

    async def _set_groups(self, wanted: PortPlan, before: ContainerPlan) -> str:
        """Give a port its groups and restrictions, or close it. Return the reason if they were refused."""
        port = port_of(self._site, wanted.endpoint)
        intent, reason = self._own.intent(port.project), ""
        if not wanted.is_closed:
            try:
                kept = set(await open_groups(intent, port)) - before.ended_groups(wanted)
                await self._restrict(port, kept, wanted)
                return ""
            except (IntentError, Invalid) as error:
                reason = str(error)
        try:
            await self._site.transact(port.project, closed_group)
            await close(intent, port_of(self._site, wanted.endpoint), restored=wanted.groups)
            port = port_of(self._site, wanted.endpoint)
            if (ended := before.ended_groups(wanted)).intersection(port.groups):
                await intent.ports.set(port.id, groups=tuple(sorted(set(named_groups(port)) - ended)))
        except StoreError:
            self._own.lose(port, "its filter is unknown, and the store was unavailable to close it")
        return reason

    async def _restrict(self, port: Port, kept: Collection[str], wanted: PortPlan) -> None:
        """Give an open port its restrictions, the groups of its labels, and those that it has `kept`."""
        given = self.restrictions.given(port.id)
        if self.restrictions.is_confined:
            given = replace(given, is_disabled=False)  # Only an operator may enable its ports.

        def restricted(port: Port) -> Port:
            own = (group for group in port.groups if group.startswith(PERSONAL))
            opened = replace(port, groups=(*own, *kept), labelled=tuple(wanted.labelled.union(port.labelled)))
            after = wanted.restrictions.replacing(given, opened)
            return replace(
                after, groups=tuple(sorted(wanted.labelled.union(after.groups))), labelled=port.labelled
            )

        if restricted(port) != port:
            await self._own.intent(port.project).ports.restrict(port.id, restricted)
        self.restrictions.note_given(port.id, wanted.restrictions)

    async def _set_routes(self, wanted: PortPlan, before: ContainerPlan) -> None:
        """Let a port send from the prefixes of its labels, besides the address pairs of an operator."""
        port = port_of(self._site, wanted.endpoint)
        former = {AddressPair(prefix) for plan in before.ports for prefix in plan.routes}
        pairs = set(port.address_pairs) - former | set(map(AddressPair, wanted.routes))
        if pairs != set(port.address_pairs):
            ordered = tuple(sorted(pairs, key=lambda pair: pair.prefix))
            await self._own.intent(port.project).ports.set(port.id, address_pairs=ordered)

    async def _set_names(self, wanted: PortPlan, container: Container, *, may_rename: bool) -> None:
        """The first alias is also the port's name, if no other port of the project has it.

        Only the store knows that, so the name is tried once for each change of the container.
        """
        port = port_of(self._site, wanted.endpoint)
        ports, aliases = self._own.intent(port.project).ports, wanted.aliases
        settings = PortSettings(
            foreign_networks=container.foreign_networks,
            has_foreign_egress=container.has_foreign_egress,
            former_names=self.restrictions.former_names(container.lasting_id),
        )
        if container.other_names is not None:
            settings["other_names"] = container.other_names
        if aliases is not None:
            settings |= PortSettings(
                aliases=aliases,
                workload=container.workload,
                labelled=tuple(sorted(wanted.labelled | set(port.labelled).intersection(port.groups))),
                is_secondary=wanted.endpoint != container.endpoints[0],
            )
        if aliases and port.name != aliases[0] and (may_rename or not port.aliases):
            with suppress(Taken, Invalid):
                await ports.set(port.id, **settings | {"name": aliases[0]})
                return
        if aliases is not None and has_former_name(port, aliases):
            settings["name"] = port.id
        if any(getattr(port, name) != value for name, value in settings.items()):
            await ports.set(port.id, **settings)

    # -- the store

    def _only_joins_services(self, tracked: _Tracked) -> bool:
        """Whether a container is a new backend of known services, which gossip has announced already."""
        is_new = all(self._site.own.is_unstored(port.endpoint.port) for port in tracked.plan.ports)
        is_open = not any(port.is_closed for port in tracked.plan.ports)
        return is_new and is_open and bool(tracked.plan.backends) and not tracked.unknown

    async def _share(self, id: str) -> bool:
        if id in self._tracked and self._only_joins_services(self._tracked[id]):
            await self._site.own.burst.over()
        if (tracked := self._tracked.get(id)) is None:
            return True
        container, wanted, refusals, awaited = tracked.container, tracked.plan, Refusals(), Refusals()
        owner, ports = container.members[0], [port.endpoint.port for port in wanted.ports]
        if not all(map(self._records.port, ports)):
            self.queue.add(id, self._apply)
            return True

        async def write(store: Store) -> Refusals:
            with suppress(Stale):  # The report has its own step, too.
                await self.needs.store(store)
            refused = await StoredBackends(self._site, store).write(owner, wanted)
            awaited.update(await backends.held_by_replicas(store, refused, container))
            return refused

        try:
            if wanted.backends or owner.swarm_service or self._records.pending_backends(ports):
                refusals = await self._site.store_backends(ports, write)
            for endpoint in container.endpoints:
                asked = (endpoint.options, *(member.settings for member in container.members))
                for domains in filter(None, (settings.domains for settings in asked)):
                    with refusals.noted(owner):
                        await self.provide_groups(endpoint.project, ContainerSettings(domains=domains))
        except UNAVAILABLE:
            waits = (f"waits for the store, which has to create service {name!r}" for name in tracked.unknown)
            self._report(container, self._share, sorted({problem_of(owner, text) for text in waits}))
            raise
        if not refusals and tracked.plan is wanted:
            tracked.unknown = ()
        tracked.refusals[self._share] = refusals
        self._report(container, self._share, [line for line in refusals if line not in awaited])
        if self.record(id) == container:
            notices = [fault_kinds.NAME_AWAITED(container=owner.name)] if awaited else []
            self._site.engine.faults.set(f"{_AWAITED} {id}", *notices)
        if awaited:
            await asyncio.sleep(_NAME_RETRY_S)
            self.queue.add(id, self._share)
        return not refusals

    def _report(self, applied: Container, step: Step, problems: list[str]) -> None:
        """Report a container's problems, unless it has changed or ended meanwhile."""
        if self.record(applied.id) == applied:
            self.queue.report(applied.id, step, problems)
            self._warn_if_partly_filtered(applied)
            self._report_kept_groups(applied)

    # -- the queue

    async def run(self) -> None:
        """Run until cancelled."""
        await self._site.engine.gate.opened()
        await self._own.replica.ready.wait()
        try:
            self.spared.settle()
        except StoreError:
            self.queue.add("", self._settle_spared)
        for id in self._tracked:
            self.queue.add(id, self._apply)
        self.services.settle_all()
        self.needs.begin()
        self.queue.add("", self.restrictions.migrate)
        await self.queue.run()

    async def _settle_spared(self, _: str) -> bool:
        self.spared.settle()
        return True

    def _records_changed(self, changed: Collection[str]) -> None:
        """Reconcile the containers whose restrictions or service have changed, or that lost a port."""
        if any(key.startswith(_CAUSES) for key in changed):
            self.queue.repeat_reported()
        records, ports, mixed = self._records, set[str](), set[str]()
        may_restrict = False
        for key in changed:
            match key.removeprefix(keys.ROOT).split("/"):
                case ["bound", _, id]:
                    # The writer closes a port whose group was deleted, although its labels may not need that.
                    port = records.find(Port, key)
                    if port is None or (key in records.pending and self.spared.is_closed(port)):
                        ports.add(id)
                    elif port.foreign_networks or port.labelled:
                        mixed.add(id)
                case ["service", id, "info"]:
                    ports.update(records.values(keys.backend.prefix(id)))
                    ports.update(self._task_ports(records.find(Service, key)))
                case ["net", network, "service", _]:
                    ports.update(self._with_freed_names(network))
                case ["group" | "net", _, "info"]:
                    may_restrict = True
        if may_restrict:
            ports.update(self._with_other_restrictions())
        for container in self.at_ports(mixed):
            self._warn_if_partly_filtered(container)
            self._report_kept_groups(container)
        for container in self.at_ports(ports):
            self.queue.add(container.id, self._apply)

    def _view_changed(self, dirty: set[Key]) -> None:
        """Store aliases and features' labels again after a host's upgrade, for which new fields may wait."""
        if hosts := [key.id for key in dirty if key.kind == "host"]:
            for container in self.at_ports(self.spared.record.ids):
                self._report_spared(container)
        for name in hosts:
            host = self._site.engine.view.get(LiveHost, name)
            if host is not None and not host.is_upgraded:
                self._older_hosts.add(name)
            elif name in self._older_hosts:
                self._older_hosts.remove(name)
                for id, tracked in self._tracked.items():
                    if any(port.lost_aliases for port in tracked.plan.ports):
                        self.queue.add(id, self._apply)
                    if any(backend.settings.of_features for backend in tracked.plan.backends):
                        self.queue.add(id, self._share)

    def _with_freed_names(self, network: str) -> Iterator[str]:
        """Yield the ports (ids) that lack a name of their container, although no service has it any more."""
        facts = cache(self.facts)
        for tracked in self._tracked.values():
            asked = [member.settings for member in tracked.container.members]
            for port in (port for port in tracked.plan.ports if port.endpoint.network == network):
                at = port.endpoint
                lacked = set(at.names or ()).difference(port.aliases or (), port.lost_aliases)
                if lacked and free_names(lacked, facts(at.project, network), *asked):
                    yield at.port

    def _with_other_restrictions(self) -> Iterator[str]:
        """Yield the ports (ids) whose restrictions differ from those that they have got."""
        facts = cache(self.facts)
        for container in self.containers.values():
            names = (
                container.members[0].name,
                container.workload,
                self.restrictions.former_names(container.lasting_id),
            )
            for at in container.endpoints:
                if facts(at.project, at.network).restrictions(*names) != self.restrictions.given(at.port):
                    yield at.port

    def _task_ports(self, service: Service | None) -> Iterator[str]:
        """Yield the ports of the tasks behind a swarm's service, which may have started before it."""
        network = service and self._records.find(Network, keys.network(service.network))
        if service is None or network is None or not service.has_all_ports:
            return
        for container in self.containers.values():
            of_swarm = container.members[0].swarm_service
            if of_swarm and serving.virtual_name(of_swarm.service or "", network.name) == service.name:
                yield from (endpoint.port for endpoint in container.endpoints)
