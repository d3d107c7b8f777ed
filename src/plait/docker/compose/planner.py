"""The steps of a move on a host with an agent, which swaps networks under running containers. Pure.

Rule 1: all checks, pulls and builds come before the first container stops.
Rule 2: the steps follow from the present state, so a repeated command finishes an interrupted one.
Rule 3: the containers that leave are gone before a network joins another host's. Otherwise a second database
would answer to the name of the first.
Rule 4: the override file notes a first move until its last step. Otherwise a deployment would finish it.
Rule 5: a further copy that runs already is placed before its network joins, or it would be cut off.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from plait.docker.adoption import changes
from plait.docker.adoption.plan import Plan as NetworkPlan
from plait.docker.compose import obstacles, steps
from plait.docker.compose.decision import Decision, decide, file_warnings
from plait.docker.compose.facts import ClusterFacts, Project, services_of
from plait.docker.compose.folder import Texts
from plait.docker.compose.override import host_lines
from plait.docker.compose.request import Request
from plait.docker.compose.steps import Plan, Step
from plait.model.compose.service_data import ServiceData
from plait.model.engines.docker import (
    BRIDGE,
    COMPOSE_HASH,
    DRIVER,
    NetworkDefinition,
)
from plait.net.docker.containers import ComposeOrigin, is_job_run

PULLS_ONCE = ("", "missing", "if_not_present", "never")


class NetworkNeeds(NamedTuple):
    """The networks that the agent is to provide, and a warning for each that stays as it is."""

    defined: list[NetworkDefinition]
    external: list[str]
    warnings: list[str]


def network_needs(project: Project) -> NetworkNeeds:
    defined, external, warnings = [], [], []
    for key, network in project.config.used_networks.items():
        name = network.name
        if network.external:
            external.append(name)
        elif not network.is_movable:
            warnings.append(f"network {name!r} stays as it is, because it has another driver")
        elif network.driver != DRIVER or project.driver(name) == BRIDGE or name in project.adopted:
            defined.append(network.definition(project.config.name, key))
    # An external bridge has other projects' containers, so it stays unless the project has no other network.
    for name in [name for name in external if defined and project.driver(name) == BRIDGE]:
        warnings.append(
            f"the external network {name!r} stays a bridge: 'plait docker adopt {name}' adopts it"
        )
        external.remove(name)
    return NetworkNeeds(defined, external, warnings)


def plan_move(project: Project, cluster: ClusterFacts, networks: NetworkPlan, request: Request) -> Plan:
    """`networks`: the adoption's plan for the `network_needs`. Raises Invalid."""
    decision = decide(project, cluster, networks, request)
    lines = host_lines(project.config, decision.here, project.own, on_demand=decision.on_demand)
    texts = project.files.moved(project.config.name, lines, decision.in_header)
    joins = any(step.action == "join" for step in networks.steps)
    leaving = project.containers_of(decision.elsewhere if joins else decision.leaving)

    planned = list(steps.fetch_images(project, decision.needs_image))
    planned += steps.remove_orphans(project, request)
    planned += unschedule(project, decision)
    if joins:
        planned += steps.retire(leaving)
    swaps = [steps.SwapNetwork(s) for s in networks.steps if s.action != "change" or not request.is_only]
    labels = steps.labels_to_note(project, decision.touched if request.is_only and not swaps else None)
    if swaps and project.containers:
        planned += steps.note_labels(project, labels)
    placing = place(project, cluster, decision)
    if _superseded(project, cluster, decision):
        planned += (*placing, *swaps)
    else:
        planned += (*swaps, *placing)
    planned += steps.guard(project, placed_in=project.plait_project, labels=labels)
    planned += steps.write(project, steps.WriteFiles(texts))
    if not joins:
        planned += steps.retire(leaving)
    planned += steps.record_data(decision.departures)
    if decision.deploys:
        planned += steps.switch_sources(project, decision.switches)
    planned += steps.restore_policies(project, decision.touched)
    if planned or not is_deployed(project, decision.started):
        planned += start(project, decision, scales={})
    planned += schedule(project, decision, request, planned)
    planned = noting_first_move(project, decision, planned, texts)

    is_new_split = decision.here != cluster.stored.services_of(cluster.host)
    warnings = list(
        file_warnings(project.files, texts, is_new_split=is_new_split, needs_file=bool(decision.elsewhere))
    )
    if not networks.has_host_uplink:
        warnings.append("egress and published ports need an external network: 'plait host-uplink enable'")
    return as_plan(decision, planned, texts, warnings)


def noting_first_move(project: Project, decision: Decision, planned: list[Step], texts: Texts) -> list[Step]:
    """Return the steps under rule 4. A host without containers has nothing that a deployment would change."""
    if not (decision.is_first and project.containers_of(decision.here)):
        return planned
    files, host, started = project.files, decision.placement.host, sorted(decision.started)
    noted: list[Step] = [step for step in planned if isinstance(step, steps.FetchImages)]
    noted += steps.write(project, steps.WriteFiles(files.before.with_first_starts(host, started), "begin"))
    for step in planned:
        if isinstance(step, steps.WriteFiles):
            meanwhile = step.texts.with_first_starts(host, started)
            if not files.has(meanwhile):
                noted.append(steps.WriteFiles(meanwhile))
        elif not isinstance(step, steps.FetchImages | steps.KeepUsersText | steps.BackUp):
            noted.append(step)
    return [*noted, steps.WriteFiles(texts, "finish")]


def as_plan(decision: Decision, planned: Sequence[Step], texts: Texts, warnings: Iterable[str]) -> Plan:
    return Plan(
        steps=planned,
        warnings=[*decision.warnings, *warnings],
        here=sorted(decision.wanted),
        chosen=sorted(decision.chosen),
        elsewhere=sorted(decision.elsewhere),
        on_demand=sorted(decision.on_demand),
        placed=decision.placed,
        departures=decision.departures,
        override=texts.override,
    )


def place(project: Project, cluster: ClusterFacts, decision: Decision) -> Iterator[Step]:
    """A confined host writes no application, and a project whose name is too long has none."""
    may_store = decision.placed.name == project.config.name and not cluster.confined
    if not decision.is_first:  # These have lost their ports, and get new ones by their next start.
        yield from steps.stop(project.containers_of(_superseded(project, cluster, decision)))
    if may_store and decision.placed != cluster.stored:
        yield steps.Place(decision.placement, sorted(decision.here))
    yield from map(steps.TakeData, decision.handovers)
    if decision.placed.name == project.config.name:
        yield from steps.record_mounts(project, decision.placed, cluster.host, decision.checked)


def unschedule(project: Project, decision: Decision) -> Iterator[Step]:
    """End the schedules that don't belong here, and remove their ended runs. Any `up` may have made one.

    Docker also has a manual job while that runs.
    """
    config = project.config
    runs = [(ComposeOrigin.of_any(c.labels), c) for c in project.containers if is_job_run(c.labels)]
    own = [(origin.service, run) for origin, run in runs if origin.project == config.name]
    manual, staying = config.jobs - config.scheduled, config.scheduled & decision.here
    under_way = {job for job, run in own if job in manual and run.state.running}
    yield from steps.unschedule(project.registered - staying - under_way)
    if ended := [run for job, run in own if job not in staying | manual and not run.state.running]:
        yield steps.Remove(ended)


def schedule(project: Project, decision: Decision, request: Request, planned: Sequence[Step]) -> list[Step]:
    """Also without a start, or the user's next `up` would refuse the jobs as changed by the override file."""
    has_run = bool(project.containers_of(decision.here))
    return list(steps.schedule(project, decision.here, planned)) if request.starts or has_run else []


def _superseded(project: Project, cluster: ClusterFacts, decision: Decision) -> list[str]:
    """Return the services that are to stay here, but that must not answer before this move."""
    machine = project.machine(cluster.host)
    staying = project.running & (decision.here if decision.is_first else decision.touched)
    return [name for name in staying if ServiceData(cluster.stored, name).is_superseded(machine)]


def start(project: Project, decision: Decision, *, scales: Mapping[str, int]) -> Iterator[Step]:
    if not decision.started:
        return
    renamed = services_of(project.in_renamed_networks(decision.started))
    yield from steps.recreate(project, project.containers_of(renamed))
    services = project.config.services
    with_dependencies = all(decision.left_out.isdisjoint(services[n].depends_on) for n in decision.started)
    if decision.is_first:
        scales = {**scales, **steps.raised_scales(project, project.containers_of(decision.started))}
        # An older Compose recreates a container later if --no-deps has hidden its dependencies. So that
        # option is only for containers that Compose would start, recreate or remove.
        spared = project.containers_of(decision.here - decision.started)
        would_change = any(decision.deploys or not container.state.running for container in spared)
        with_dependencies &= not (would_change or steps.raised_scales(project, spared))
    yield steps.Start(
        sorted(decision.started), scales, deploys=decision.deploys, with_dependencies=with_dependencies
    )


def is_deployed(project: Project, services: Iterable[str]) -> bool:
    """Whether `docker compose up` would certainly change nothing. In any doubt, Compose decides."""
    for key, network in project.config.used_networks.items():
        present = project.networks.get(network.name)
        if present is None or network.external or network.name in project.adopted:
            continue
        if not network.is_movable or changes.ignored_by(
            present.definition, network.definition(project.config.name, key)
        ):
            return False
    return all(_is_current(project, name) for name in services)


def _is_current(project: Project, name: str) -> bool:
    config, containers = project.config, project.containers_of([name])
    service = config.services[name]
    if name not in project.hashes or name not in project.images:
        return False
    if service.pull_policy not in PULLS_ONCE or len(containers) != service.replicas:
        return False
    return all(
        container.has_process
        and container.state.is_healthy
        and container.image == project.images[name].id
        and container.labels.get(COMPOSE_HASH) == project.hashes[name]
        and all(container.has_endpoint(config.networks[key].name) for key in service.networks)
        and not any(obstacles.changed_variables(config, container))
        for container in containers
    )
