"""`plait docker move`: read the facts, plan, and take the steps."""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple

from plait.docker.adoption import adopting, updating
from plait.docker.adoption.facts import Selection, host_state, read_kernel
from plait.docker.adoption.plan import Plan as NetworkPlan
from plait.docker.compose import agentless, obstacles, planner, reading, schedules, steps, undoing
from plait.docker.compose.contents import host_path
from plait.docker.compose.departure import announcement
from plait.docker.compose.executor import Executor
from plait.docker.compose.facts import ClusterFacts, Project
from plait.docker.compose.mount_list import measured_mounts
from plait.docker.compose.override import Resolver
from plait.docker.compose.reading import Clients
from plait.docker.compose.request import Request
from plait.docker.compose.steps import Plan
from plait.intent import Intent
from plait.model.checks import Invalid
from plait.net.host_uplink.docker_dns import default_setting
from plait.store.api import StoreError


class Whereabouts(NamedTuple):
    """The hosts of a service after a move. Docker says whether it runs here, and the store where else."""

    service: str
    belongs_to: list[str]
    runs_on: list[str]


class Outcome(NamedTuple):
    project: str
    plan: Plan
    services: list[Whereabouts]


@dataclass(frozen=True, slots=True)
class Mover:
    """`say` prints each step, also in a dry run. Methods raise Invalid, IntentError and StoreError."""

    project: Project
    clients: Clients
    say: Callable[[str], None]
    is_dry: bool

    def move(self, request: Request, *, renumber: bool) -> Outcome:
        """Adopt the networks, place this host's services, remove the others, and start its own."""
        project, caller = self.project, self.clients.caller
        if project.agent is None:
            agentless.network_file(project.config)  # Its refusals have better remedies than the driver's.
            cluster = self._read_cluster(reading.agentless_host(project, self.clients))
            resolver = Resolver(project.dns_zone, default_setting("search"), default_setting("options"))
            planning = partial(
                agentless.plan_move, resolver=resolver, request=request, kernel=read_kernel(())
            )
        else:
            networks = caller.run(partial(self._plan_networks, renumber=renumber, is_only=request.is_only))
            cluster = self._read_cluster(project.agent.host)
            planning = partial(planner.plan_move, networks=networks, request=request)
        plan = planning(project, cluster)
        if not project.hashes or plan.override != project.files.before.override:
            self.clients.compose.run_with(plan.override, "config", "--quiet")  # It reads them as `up` will.
        if jobs := project.config.scheduled & project.active & {*plan.here}:
            schedules.check_engine(self.clients.compose, project.config, sorted(jobs))
        fetches = [step for step in plan.steps if isinstance(step, steps.FetchImages)]
        if fetches and not self.is_dry:  # The checks need the images' volumes and ports.
            self._carry_out(Plan(steps=fetches))
            cluster = self._read_cluster(cluster.host)
            plan = planning(reading.with_images(project, self.clients), cluster)
            rest = [step for step in plan.steps if not isinstance(step, steps.FetchImages)]
            self._carry_out(replace(plan, steps=rest))
            plan = replace(plan, steps=[*fetches, *rest])
        else:
            self._carry_out(plan)
        if not self.is_dry:
            self._announce_late_data(plan, request)
            if not request.is_only:
                self._note_reading()
            cluster = self._read_cluster(cluster.host)
            if any(isinstance(step, steps.Place) for step in plan.steps):
                plan = replace(plan, placed=cluster.stored)  # Other hosts may have moved meanwhile.
        return self.outcome(plan, cluster)

    def outcome(self, plan: Plan, cluster: ClusterFacts) -> Outcome:
        alive = {name: cluster.live_hosts(name) for name in cluster.runs_on}
        return self._outcome(plan, cluster.host, alive)

    def move_back(self, request: Request) -> Outcome:
        """Restore the bridges, and run the whole project here, unless another host has its data."""
        project, caller = self.project, self.clients.caller
        host, stored, others, networks = "", None, set[str](), NetworkPlan()
        with suppress(Invalid, StoreError):
            host = project.agent.host if project.agent else reading.agentless_host(project, self.clients)
        with suppress(StoreError):
            cluster = self._read_cluster(host)
            stored, others = cluster.stored, cluster.other_hosts(project.config.scheduled)
        if adopted := tuple(name for name in undoing.own_bridges(project.config) if name in project.adopted):
            networks = caller.wait(adopting.plan_undo(caller.agent_socket, Selection(adopted)))
        plan = undoing.plan_undo(project, host, stored, networks, request, others=others if host else ())
        self._carry_out(plan)
        return self._outcome(plan, host, {})

    def measure(self, services: Collection[str]) -> list[dict[str, Any]]:
        """Return the rows of `measured_mounts`."""

        def path_of(name: str) -> str:
            volume = self.clients.docker(lambda engine: engine.volume(name))
            return host_path(volume) if volume else ""

        project, agent = self.project, self.project.agent
        obstacles.check_names(project.config, services)
        cluster = self._read_cluster(agent.host if agent else reading.agentless_host(project, self.clients))
        return list(measured_mounts(project, cluster, services, path_of))

    def _announce_late_data(self, plan: Plan, request: Request) -> None:
        """Warn of the mounts that were empty until their services stopped."""
        assert plan.placed is not None
        before, _ = announcement(self.project, plan.placed, plan.departures, request)
        stopped = reading.with_contents(self.project, self.clients)
        after, commands = announcement(stopped, plan.placed, plan.departures, request)
        if late := [f"since its stop, {line}" for path, line in after.items() if path not in before]:
            for line in (*late, *commands):
                self.clients.caller.warn(line)

    def _note_reading(self) -> None:
        """Tell the agent which files its adopted networks follow now."""
        caller, texts = self.clients.caller, self.clients.texts
        if self.project.agent is None or texts is None:
            return
        with suppress(Invalid):
            adoptions = caller.wait(host_state(caller.agent_socket)).adoptions
            bridges = (known.bridge for known in adoptions.values())
            own = [
                updating.as_read(b, texts) for b in bridges if b.compose_project == self.project.config.name
            ]
            caller.wait(adopting.carry_out(caller.agent_socket, NetworkPlan(readings=own), say=self.say))

    def _read_cluster(self, host: str) -> ClusterFacts:
        return self.clients.caller.run(partial(reading.read_cluster, self.project, host))

    async def _plan_networks(self, intent: Intent, *, renumber: bool, is_only: bool) -> NetworkPlan:
        socket, name = self.clients.caller.agent_socket, self.project.config.name
        needs = planner.network_needs(self.project)
        networks = await adopting.plan_project(
            socket,
            intent.store,
            name,
            needs.defined,
            external=needs.external,
            renumber=renumber,
            in_files=steps.labels_to_note(self.project, None),
        )
        networks.note((*(() if is_only else networks.differences), *needs.warnings))
        return networks

    def _carry_out(self, plan: Plan) -> None:
        for warning in plan.warnings:
            self.clients.caller.warn(warning)
        executor = Executor(self.project, self.clients)
        for step in plan.steps:
            self.say(str(step))
            for line in step.handover.evidence if isinstance(step, steps.TakeData) else ():
                self.say(f"  {line}")
            if not self.is_dry:
                executor.take(step)
        if plan.failure is not None:
            raise plan.failure

    def _outcome(self, plan: Plan, host: str, runs_on: Mapping[str, set[str]]) -> Outcome:
        running_here = reading.read_running(self.project, self.clients)
        services = []
        for name in sorted(self.project.config.services):
            placed = plan.placed.service_named(name) if plan.placed else None
            hosts = set(runs_on.get(name, ()))
            if name in running_here:
                hosts.add(host)
            services.append(Whereabouts(name, list(placed.hosts) if placed else [], sorted(hosts)))
        return Outcome(self.project.config.name, plan, services)
