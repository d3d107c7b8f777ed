"""Following this host's containers: their names and labels take effect, and their problems are reported.

    dockerd answers   --> every container is inspected
    an event          --> its container is inspected
    a refused start   --> every container that does not run is inspected

Rule 1: an event only names the container to inspect. A failed inspection is repeated, and is a problem of the
host until it succeeds.
Rule 2: Docker does not answer the inspection of a container that hangs, for example on a dead NFS server. The
request stays open, because another one would hang, too.
Rule 3: a dockerd that shuts down takes no connection, but sends events about all containers. One request is
repeated for all of their inspections, so that the agent has time for the removal of their endpoints.
"""

import asyncio
from collections.abc import Collection
from contextlib import aclosing, suppress

import structlog
from msgspec.structs import replace

from plait.docker.containers import bridge_settings
from plait.docker.containers.describing import lacks_default_route, member_of
from plait.docker.containers.failures import may_change_silently
from plait.docker.containers.guests import Guest
from plait.docker.containers.identities import Inspected
from plait.docker.containers.inventory import Several
from plait.docker.containers.roster import RosterEntry
from plait.docker.driver.endpoints import PREFIX
from plait.docker.parts import DockerParts
from plait.docker.swarm.catalog import SERVICE_ID
from plait.frontends.engines import labels
from plait.frontends.engines.containers import problem_of
from plait.frontends.engines.labels import is_ours
from plait.intent import IntentError, NotFound
from plait.model.engines.docker import BRIDGE, MACHINE_NETWORK
from plait.model.entities import FixedAddress, Port
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.services import Readiness
from plait.model.view.records import Key
from plait.net.docker.containers import ComposeOrigin, Container
from plait.net.docker.engine import TROUBLE
from plait.net.docker.objects import DockerEvent
from plait.runtime.retry import Retry
from plait.store.api import StoreError

log = structlog.get_logger("plait.docker")

HUNG_AFTER_S = 45.0
"""An inspection also waits for a start, in which Docker may wait 30 s for a plugin."""
CREATED_FOR_S = 1.5
"""Most containers start within this time after their creation, and are inspected only then."""
_ENGINE = "Docker engine"
_CHANGES = (
    "start",
    "die",
    "oom",
    "stop",
    "destroy",
    "rename",
    "pause",
    "unpause",
    "kill",
    "health_status",
    "update",
)
"""Actions after which a container has another state, last end, name or restart policy."""


class ContainerFollower:
    """Inspects this host's containers, applies their names and labels, and reports their problems."""

    def __init__(self, parts: DockerParts) -> None:
        self._parts = parts
        self._site = parts.site
        self._engine = parts.engine
        self._networks = parts.networks
        self._inventory = parts.inventory
        self._reconciler = parts.attachments.containers
        self._queue = self._reconciler.queue
        self._joining: set[str] = set()
        """The containers that Docker has connected for a start that is not finished."""
        self._signals: dict[str, set[int]] = {}
        """The signals that each container has received since its start. An inspection does not show them."""
        self._held: dict[str, frozenset[str]] = {}
        """The new containers that a deployment has not judged yet, each with those that it is to replace."""
        self._postponed: set[str] = set()
        """The containers whose inspection waits until Docker takes connections again."""
        self._created: set[str] = set()
        """The new containers that are not inspected yet."""
        parts.swarm.catalogs.watchers.append(self._inspect_tasks)
        parts.attachments.lost_link_watchers.append(self._note_lost_link)
        parts.site.engine.on_dirty(self._view_changed, endpoints=False)

    async def run(self) -> None:
        """Until cancelled."""
        self._note_missed_events()  # A relay's host may have rebooted since the last run.
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follow_doubts())
            await self._site.engine.gate.opened()
            group.create_task(self._read_events())
            if self._site.has_agent:  # A controller can't read its hosts' files.
                group.create_task(self._parts.guard.data.watch.run())

    async def _follow_doubts(self) -> None:
        """For ever: inspect the containers that other parts ask for."""
        while True:
            for doubted in await self._parts.doubts.take():
                if doubted is Several.STOPPED:
                    self._queue.add("", self._inspect_stopped)
                elif doubted is Several.JUDGED:
                    self._judge_again()
                else:
                    self._inspect_later(doubted)

    def _judge_again(self) -> None:
        if not self._inventory.has_started:
            return  # `_inspect_all` follows. An earlier inspection would hide that Docker has restarted.
        for id in {*self._inventory.running, *self._parts.health.ids}:
            self._inspect_later(id)
        self._queue.repeat_reported()

    async def _read_events(self) -> None:
        """For ever: read Docker's events and note the containers to inspect."""
        async for retry in Retry():
            try:
                async with aclosing(self._engine.events()) as events:
                    async for event in events:
                        if event is not None:
                            await self._take(event)
                            continue
                        self._inventory.has_started = True
                        self._parts.swarm.note_docker(answers=True)
                        await self._inspect_all()
                        self._site.engine.faults.clear(_ENGINE)
                        retry.succeeded()
                log.info("Docker has ended, waiting for it")
                self._parts.listing.note_silence()
                self._parts.health.note_silence()
            except (*TROUBLE, StoreError) as error:
                log.debug("Docker can't be followed, trying again", reason=str(error))
                if isinstance(error, StoreError):
                    self._site.engine.faults.clear(_ENGINE)
                    if retry.is_new("the store is unavailable"):
                        self._queue.add("", self._inspect_stopped)
                else:
                    await self._report_silence(error)
            self._note_missed_events()
            self._parts.swarm.note_docker(answers=False)
            self._networks.settle()

    def _note_missed_events(self) -> None:
        self._inventory.has_started = False
        self._joining.clear()
        self._parts.expected.clear()
        self._parts.leftovers.abandon()
        self._signals.clear()  # Their containers may start again.

    async def _take(self, event: DockerEvent) -> None:
        if not self._site.has_agent:
            self._parts.health.note_clock(event)
        if event.scope == "swarm" or event.kind == "plugin":
            self._parts.swarm.survey_soon()
        if event.action == "create" and ComposeOrigin.of(event.actor.attributes).project:
            self._parts.health.note_attempt(event.actor.id)
        if (event.kind, event.action) == ("container", "create"):
            self._created.add(event.actor.id)
            self._inventory.titles[event.actor.id] = event.actor.attributes.get("name", "")
            if self._site.has_agent:  # A controller can't read Docker's files.
                self._parts.expected.add(event.actor.id)
            asyncio.get_running_loop().call_later(CREATED_FOR_S, self._list_later, event.actor.id)
        if (changed := _changed_container(event)) is not None:
            self._on_event(changed, event)
        elif (event.kind, event.action) == ("network", "create"):
            await self._on_new_network(event)
        elif (event.kind, event.action) == ("network", "destroy"):
            self._queue.add("", self._report_settings)

    async def _on_new_network(self, event: DockerEvent) -> None:
        self._networks.know(await self._engine.networks())
        self._queue.add("", self._report_settings)
        self._parts.listing.judge_again()
        if event.actor.attributes.get("type") == BRIDGE:
            for id in self._parts.health.idle:  # The adoption of its network may be undone.
                self._inspect_later(id)

    async def _report_silence(self, error: Exception) -> None:
        """A Docker that does not answer is a fault only while it has containers in Plait's networks."""
        faults = self._site.engine.faults
        self._parts.listing.note_silence()
        self._parts.health.note_silence()
        with suppress(OSError):
            if self._parts.health.needs_docker or await self._parts.attachments.keys(PREFIX):
                faults.set(_ENGINE, fault_kinds.DOCKER_SILENT(error=error))
            else:
                faults.clear(_ENGINE)

    def _on_event(self, id: str, event: DockerEvent) -> None:
        if event.action in ("start", "destroy"):
            self._parts.expected.discard(id)
        if event.kind == "network" and id not in self._inventory.started:
            # The event of its start follows, or that of its end has come. A start that fails has neither.
            if event.action == "connect":
                self._joining.add(id)
                return
            # A current Docker connects a container only after it has found its mounts and its command.
            if id not in self._joining and id not in self._parts.health.idle:
                return
            self._parts.health.note_attempt(id)
        self._joining.discard(id)
        if event.kind == "container" and "name" in event.actor.attributes:
            self._inventory.titles[id] = event.actor.attributes["name"]
        self._parts.health.note_event(id, event)
        if event.action == "destroy":
            self._parts.roster.put(id, None)  # At once, because its successor may need its address.
        if event.action in ("start", "die", "destroy"):
            (self._inventory.started.add if event.action == "start" else self._inventory.started.discard)(id)
            self._signals.pop(id, None)
        elif event.signal is not None:
            self._signals.setdefault(id, set()).add(event.signal)
            self._drain(id)
        self._inspect_later(id)

    def _drain(self, id: str) -> None:
        """Drain a container that has received its stop signal, because its inspection may take too long."""
        guest = self._parts.guests.by_id.get(id)
        record = self._reconciler.record(guest.owner if guest else id)
        container = self._inventory.running.get(id)
        if record and container and self._readiness(container) is Readiness.STOPPING:
            members = (replace(m, readiness=Readiness.STOPPING) if m.id == id else m for m in record.members)
            self._reconciler.put_later(replace(record, members=tuple(members)))

    def hold(self, ids: Collection[str], *, beside: frozenset[str]) -> None:
        """Keep containers drained while one of those `beside` them exists. Without any, release them."""
        for id in ids:
            if beside:
                self._held[id] = beside
            else:
                self._held.pop(id, None)
            self._inspect_later(id)

    def _end_holds(self, gone: str) -> None:
        """A deployment that was killed releases nothing, and another tool may finish its work."""
        self._held.pop(gone, None)
        for id in [id for id, beside in self._held.items() if gone in beside]:
            self.hold([id], beside=self._held[id] - {gone})

    def _readiness(self, container: Container) -> Readiness:
        if not container.state.is_healthy:
            return Readiness.UNREADY
        is_stopping = not container.stop_signals.isdisjoint(self._signals.get(container.id, ()))
        return Readiness.STOPPING if is_stopping or container.id in self._held else Readiness.READY

    def _view_changed(self, dirty: set[Key]) -> None:
        """Inspect the containers that have lost a port, or for which a changed router may be a problem."""
        gone = {key.id for key in dirty if key.kind == "port" and not self._site.own.records.port(key.id)}
        for record in self._reconciler.at_ports(gone):
            if record.id in self._inventory.running:
                self._inspect_later(record.id)
        if any(key.kind == "router" for key in dirty):
            for id, container in self._inventory.running.items():
                if self._reconciler.record(id) and lacks_default_route(container):
                    self._inspect_later(id)

    def _note_lost_link(self, port: Port) -> None:
        """Inspect the container of a deleted link, which may still run."""
        for record in self._reconciler.at_ports([port.id]):
            if record.id in self._inventory.running:
                self._site.own.note_loss(port, "its link was deleted")
                self._inspect_later(record.id)

    def _inspect_tasks(self, services: Collection[str]) -> None:
        for id, task in self._inventory.running.items():
            if task.labels.get(SERVICE_ID) in services:
                self._inspect_later(id)

    def _inspect_later(self, id: str) -> None:
        self._created.discard(id)
        self._queue.add(id, self._inspect)

    def _list_later(self, id: str) -> None:
        if id in self._created:
            self._queue.add(id, self._list_created)

    # -- several containers

    async def _inspect_all(self) -> None:
        search = await self._parts.leftovers.existing()
        self._networks.know(await self._engine.networks())
        self._parts.guard.data.note_machine(self._networks.names.get(MACHINE_NETWORK, ""))
        listed = await self._engine.containers()
        self._parts.identities.keep(listed)
        self._parts.listing.note_list({container.id for container in listed})
        self._inventory.titles = {container.id: container.name for container in listed}
        self._inventory.started = {
            container.id for container in listed if container.state in ("running", "paused")
        }
        of_compose = (container.id for container in listed if ComposeOrigin.of(container.labels).project)
        # Docker creates its default bridge anew at each start, unless `live-restore` has kept containers.
        self._parts.health.note_run(self._networks.names.get(BRIDGE, ""))
        self._parts.health.note_list(of_compose, self._parts.guard.data.machine.id)
        self._parts.dns_servers.keep(self._inventory.started)
        self._parts.leftovers.begin(search, self._inventory.titles)
        self._parts.roster.expect(
            container.id for container in listed if any(map(is_ours, container.labels or ()))
        )
        recorded = (id for id, record in self._reconciler.containers.items() if not record.namespace)
        for id in {
            *self._inventory.titles,
            *recorded,
            *self._inventory.running,
            *self._parts.guests.by_id,
            *self._parts.health.ids,
            *self._parts.refused.losses,
            *self._parts.roster.entries,
            *self._networks.inspections.by_id,
        }:
            self._inspect_later(id)
        if self._parts.without_uplink is not None:
            self._queue.add("", self._parts.without_uplink.list_remaining)
        self._queue.add("", self._keep_in)
        self._queue.add("", self._note_root)
        self._queue.add("", self._report_settings)

    async def _report_settings(self, _: str) -> bool:
        if self._inventory.has_started:
            await self._site.own.loaded()
            bridge_settings.report(self._site, await self._engine.networks())
        return True

    async def _note_root(self, _: str) -> bool:
        if self._inventory.has_started:
            self._parts.roster.note_root(await self._engine.root())
        return True

    async def _inspect_stopped(self, _: str) -> bool:
        """Find the containers of refusals. This needs neither the store nor a replica."""
        for container in await self._engine.stopped_containers():
            self._inspect_later(container.id)
        return True

    async def _await_listener(self, _: str) -> bool:
        """Repeat the postponed inspections when Docker answers. If it ends, `_inspect_all` will do that."""
        if self._inventory.has_started:
            await self._engine.networks()
        self._queue.report("", self._await_listener, ())
        postponed, self._postponed = self._postponed, set()
        for id in postponed:
            if self._inventory.has_started:
                self._inspect_later(id)
            else:
                self._queue.report(id, self._inspect, ())
        return True

    async def _keep_in(self, _: str) -> bool:
        """Report the internal networks that have egress."""
        leaks = []
        for docker in await self._networks.all():
            try:
                await self._networks.keep_in(docker)
            except IntentError as error:
                log.warning(
                    "internal network has egress that can't be removed",
                    network=docker.id[:12],
                    reason=str(error),
                )
                leaks.append(
                    fault_kinds.INTERNAL_EGRESS(
                        network=docker.id[:12], reason=error.problem, remedy=error.way_out
                    )
                )
        self._site.engine.faults.set("internal networks", *leaks)
        return True

    # -- one container

    async def _inspect(self, id: str) -> bool:
        """Inspect a container, apply what has changed, and report what it asks for and does not have."""
        if self._postponed:
            self._postponed.add(id)
            return True
        search, began_at = self._parts.leftovers.search, asyncio.get_running_loop().time()
        has_answered = False
        try:
            with self._queue.deadline(id, self._inspect, HUNG_AFTER_S, self._failure(id, "it hangs")):
                shown = await self._engine.container(id)
                inspected = (
                    None if shown is None else await self._parts.identities.inspected(shown, self._is_spared)
                )
            has_answered, container = True, None if inspected is None else inspected.container
            self._list(id, inspected)
            is_hook = inspected is not None and inspected.identity.is_hook
            self._parts.health.note(id, container, await self._project_of(container), is_hook=is_hook)
            self._networks.inspections.put(id, shown)
            await self._parts.leftovers.note(id, container, search)
            problems = await self._parts.guard.follow(id, container)
            if inspected is None:
                self._parts.identities.forget(id)
            elif inspected.service is not None:
                await self._parts.guard.follow_hook(inspected.container, inspected.service)
            if refusal := self._parts.refused.follow(id, container):
                problems += refusal
                # Without a replica, the rest fails until the store is back.
                self._queue.report(id, self._inspect, problems)
            further = await self._apply(id, inspected, began_at)
            if id not in self._parts.guard.cut_off:  # They would advise a restart.
                problems += further
        except TROUBLE as error:
            if self._inventory.has_started:
                reason = " ".join(str(error).split())
                if has_answered or not isinstance(error, FileNotFoundError | ConnectionRefusedError):
                    self._queue.report(id, self._inspect, [self._failure(id, reason)])
                    raise
                self._queue.report("", self._await_listener, [fault_kinds.DOCKER_SILENT(error=reason)])
                self._postponed.add(id)
                self._queue.add("", self._await_listener)
                return True
            # `_read_events` reports that Docker has ended, and inspects all containers when it is back.
            container, problems = None, []
        self._queue.report(id, self._inspect, problems)
        if container is None:
            self._inventory.titles.pop(id, None)
            self._end_holds(id)
        return container is None or not may_change_silently(container)

    async def _list_created(self, id: str) -> bool:
        """List a container that has not started. Its names and labels have no effect yet."""
        if id in self._created and self._inventory.has_started:
            shown = await self._engine.container(id)
            inspected = (
                None if shown is None else await self._parts.identities.inspected(shown, self._is_spared)
            )
            if id in self._created:  # Otherwise a later inspection may be finished.
                self._list(id, inspected)
        self._created.discard(id)
        return True

    def _list(self, id: str, inspected: Inspected | None) -> None:
        if inspected is None:
            self._parts.listing.note(id, None)
        else:
            self._parts.listing.note(id, inspected.container, inspected.image_content)

    async def _is_spared(self, container: Container) -> bool:
        """Raises StoreError, and as `DockerEngine`."""
        if (owner := await self._parts.guests.owner_of(container)) is None or not owner.joined:
            return False
        self._reconciler.spared.settle()
        ports = [await self._parts.endpoints.port(joined.endpoint_id) for joined in owner.joined]
        since = max(container.created_at_s, container.state.started_at_s) if container.owner else 0
        return self._reconciler.spared.has((port.id for port in ports if port), guest_since=since)

    async def _project_of(self, container: Container | None) -> str:
        """Return the project of a container's first network of Plait's; "" if it has none."""
        if container is None or not (owner := await self._parts.guests.owner_of(container)):
            return ""
        return next(self._parts.listing.projects_of(owner), "")

    def _failure(self, id: str, reason: str) -> str:
        name = repr(self._inventory.titles[id]) if id in self._inventory.titles else id[:12]
        return (
            f"container {name} can't be inspected, so its names and labels are not applied ({reason}): "
            f"check that 'docker inspect {id[:12]}' works"
        )

    async def _apply(self, id: str, inspected: Inspected | None, inspected_at: float) -> list[Fault | str]:
        """Put an inspection in force, and return its problems. Raises StoreError, and as `DockerEngine`."""
        before = self._inventory.running.pop(id, None)
        container = None if inspected is None else inspected.container
        if container is not None and container.state.running:
            self._inventory.running[id] = container
        await self._parts.dns_servers.note(id, container)
        admin = container if container and container.owner and container.host_config.has_net_admin else None
        if admin and (administered := await self._parts.guests.owner_of(admin)):
            self._parts.dns_servers.note_admin_of(administered.id)
        for owner in await self._parts.guests.note(id, inspected, self._readiness):
            self._inspect_later(owner)
        self._parts.roster.put(id, None if inspected is None else await self._roster_entry(inspected))
        if (
            inspected is None
            or container is None
            or container.owner is not None
            or not container.state.running
        ):
            self._reconciler.forget(id)
            if self._parts.without_uplink is not None:
                self._parts.without_uplink.forget(id)
            return []
        of_service = await self._parts.swarm.catalogs.labels_of(container.labels)
        if of_service is None and not any(
            [await self._networks.find(at.network_id) for at in container.joined]
        ):
            of_service = {}
        if of_service is None:
            # A new one is closed meanwhile. One that runs stays as it is, because its service was removed.
            if self._reconciler.record(id) is not None:
                return []
            reason = "no manager of its swarm could read its service's labels and store them yet"
            return [f"container {container.name!r} waits: {reason}"]
        member = member_of(container, inspected.identity, of_service, self._readiness(container))
        sharing = [Guest(id, member, (*container.labels, *of_service)), *self._parts.guests.of_owner(id)]
        record, described = await self._parts.describer.describe(
            container, [guest.member for guest in sharing], self._parts.refused.losses.get(id, ())
        )
        networks = (endpoint.network for endpoint in record.endpoints)
        record = replace(record, other_names=self._parts.dns_servers.other_names(container, networks))
        self._parts.listing.note_ports(id, (endpoint.port for endpoint in record.endpoints))
        described += await self._parts.published.follow(
            container, record, self._reconciler.record(id), inspected_at
        )
        if not record.endpoints:
            self._reconciler.forget(id)
        elif record != self._reconciler.record(id) or container != before:
            await self._reconciler.put(record)
        ports = filter(None, (self._site.own.records.port(endpoint.port) for endpoint in record.endpoints))
        with suppress(NotFound):
            await self._parts.dns_servers.follow(container, list(ports))
        if described or not await self._parts.describer.is_outside(container):
            return [text if isinstance(text, Fault) else problem_of(member, text) for text in described]
        return [
            problem_of(guest.member, f"is in no network of Plait's, so label {ours[0]} has no effect")
            for guest in sharing
            if (ours := [name for name in guest.labels if name in labels.ALL and labels.is_for_agent(name)])
        ]

    async def _roster_entry(self, inspected: Inspected) -> RosterEntry | None:
        container, identity = inspected.container, inspected.identity
        guest = self._parts.guests.by_id.get(container.id)
        before = self._parts.roster.entries.get(container.id)
        owner = self._parts.roster.entries.get(guest.owner) if guest else None
        addresses: dict[str, tuple[FixedAddress, ...]] = dict.fromkeys(owner.addresses if owner else (), ())
        projects = dict(owner.projects if owner else {})
        for name, joined in container.networks.items():
            if docker := await self._networks.find(
                self._networks.names.get(name) or joined.network_id or name
            ):
                port = await self._parts.endpoints.port(joined.endpoint_id) if joined.endpoint_id else None
                last = before.addresses.get(docker.network, ()) if before else ()
                addresses[docker.network] = port.addresses if port else last
                projects[docker.network] = docker.project
        is_task = SERVICE_ID in container.labels
        if not addresses or (is_task and not container.state.running):
            return before if addresses else None  # A removed service's labels are gone before its tasks.
        if (of_service := await self._parts.swarm.catalogs.labels_of(container.labels)) is None:
            return before
        member = replace(member_of(container, identity, of_service, Readiness.READY), readiness=None)
        ipams = filter(None, (joined.ipam for joined in container.networks.values()))
        fixed = tuple(address for ipam in ipams for address in (ipam.address, ipam.address_v6) if address)
        is_finished = container.is_one_off and not container.state.running
        return RosterEntry(
            member, identity.workload, addresses, container.restarts, fixed, is_finished, projects
        )


def _changed_container(event: DockerEvent) -> str | None:
    """Return the container that has another place, name or state now."""
    if event.kind == "network" and event.action in ("connect", "disconnect"):
        return event.actor.attributes.get("container")
    if event.kind != "container":
        return None
    # The attributes include its labels. Those of a guest have to filter its owner before it starts, and its
    # image has to be read before a rebuild deletes it.
    is_labelled = event.action == "create" and any(map(labels.gives_rights, event.actor.attributes))
    return event.actor.id if is_labelled or event.action.partition(":")[0] in _CHANGES else None
