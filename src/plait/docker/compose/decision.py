"""The services that a move gives this host, and those that it starts. Pure.

A host's first move leaves each container that stays as it is. Later moves deploy the files. With
`--only`, a move starts and stops only the services that it names or takes.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace

from plait.docker.adoption import changes
from plait.docker.adoption.plan import Plan as NetworkPlan
from plait.docker.compose import (
    declarations,
    grants,
    handover,
    obstacles,
    orphans,
    restrictions,
    sharing,
    switches,
)
from plait.docker.compose.departure import Departure, announcement, departures
from plait.docker.compose.facts import ClusterFacts, Project, is_retired, services_of
from plait.docker.compose.findings import DataRefusal
from plait.docker.compose.folder import FolderState, Texts
from plait.docker.compose.handover import Handover
from plait.docker.compose.placing import Placement, mode_of
from plait.docker.compose.request import Choice, Request
from plait.docker.compose.switches import Switch
from plait.frontends.engines import options
from plait.model.checks import Invalid
from plait.model.compose.applications import Application, Mode
from plait.model.compose.service_data import ServiceData
from plait.model.engines.docker import (
    BRIDGE,
    COMPOSE_HASH,
    DRIVER,
    OVERRIDE_FILE,
    plait_name,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    placement: Placement
    placed: Application
    here: set[str]
    """The services of the files that belong to this host afterwards."""
    elsewhere: set[str]
    on_demand: set[str]
    """Those of them that have no host, and that a profile may start here, and the portable jobs."""
    wanted: set[str]
    """Those of this host that are to run."""
    chosen: set[str]
    """Those of them that the request is about."""
    checked: set[str]
    """Those whose data the move has found in order here."""
    started: set[str]
    """Those that Compose is to start or to deploy."""
    touched: set[str]
    """Those of this host whose containers may change."""
    left_out: set[str]
    """Those that Compose must not start as dependencies."""
    leaving: set[str]
    """Those `elsewhere` whose containers have to go."""
    is_first: bool
    deploys: bool
    """Whether the `started` follow the files. A repeated first move deploys, or a failed start would last."""
    warnings: list[str]
    handovers: list[Handover]
    departures: list[Departure]
    switches: list[Switch]
    """The running services that go on with a copy of their data."""

    @property
    def needs_image(self) -> set[str]:
        """A label declares an image's `VOLUME` only if the move has seen that image."""
        return self.started | {handover.service for handover in self.handovers if handover.is_separate}

    @property
    def in_header(self) -> list[str]:
        """The services that the override file names; none if this host runs all, also future ones."""
        if self.placement.host in self.placed.default_hosts and not self.elsewhere:
            return []
        return sorted(self.here) or ["-"]


def decide(project: Project, cluster: ClusterFacts, networks: NetworkPlan, request: Request) -> Decision:
    """Run the checks of every move. Raises Invalid."""
    config, host, stored, before = project.config, cluster.host, cluster.stored, project.files.before
    obstacles.check_model(config)
    obstacles.check_names(config, sorted(request.named | request.accepted_services))
    networks.check()
    _check_composes_networks(project, networks)
    has_bridge = BRIDGE in map(project.driver, networks.networks)
    placement = Placement(
        config=config,
        host=host,
        choice=request.choice,
        named=request.named,
        networks=_plait_networks(project, networks),
        runs_on=cluster.runs_on,
        present=frozenset(_present(project, request)),
        in_folder=before.services if before.project else None,
        retired=frozenset(() if has_bridge else _retired(project)),
        volumes=declarations.volume_facts(project, cluster, request),
    )
    placement = replace(
        placement, volumes=declarations.measured(project, placement(stored), placement.volumes)
    )
    of_labels = obstacles.check_labels(
        config,
        placement.networks,
        images=project.images,
        missing_groups=cluster.missing_groups,
        docker_version=project.docker_version,
    )
    placed = placement(stored)
    project, former = project.as_recorded_in(placed, host), stored.services_of(host)
    if cluster.confined:
        grants.check_move(cluster.confined, stored, placed)
    here = placed.services_of(host) & config.services.keys()
    if request.choice is Choice.AS_BEFORE and host not in stored.hosts:
        _refuse_copies(project, cluster, placed, request, has_bridge=has_bridge)
    if request.choice is Choice.EXACTLY:
        _refuse_swap(project, cluster, placed, request)
    obstacles.check_split(config, here, project.active)
    restrictions.check_options(project, placement.networks, here)
    restrictions.check_renames(project, cluster, placed)
    if strays := sorted(request.accepted_services - here):
        raise Invalid(
            f"--accept-data names {strays[0]!r}, which does not belong to {host}", "place it here first"
        )

    unfinished = before.first_starts(host)
    is_first = has_bridge or unfinished is not None or not (host in stored.hosts or before.project)
    wanted = here & (project.wanted | request.named | config.jobs)
    elsewhere = config.services.keys() - here
    chosen, leaving = wanted, elsewhere
    if request.is_only:
        chosen = wanted & request.named
        if request.choice in (Choice.EXACTLY, Choice.ALL):
            chosen = wanted - former.intersection(services_of(c for c in project.own if not is_retired(c)))
        elif not is_first:
            leaving = elsewhere & request.named
    arriving = chosen | (wanted - former) | request.accepted_services
    orphans.check(project, chosen, request)
    orphans.check_undeployed(project, chosen, here - chosen if request.is_only else (), request)
    taken, findings = handover.judge(project, cluster, placed, arriving, request)
    switched = list(switches.find(project, cluster, placed, arriving, request))
    findings += (finding for switch in switched for finding in switch.findings(project, request))
    for shared in sharing.findings(project, cluster, placed, request, arriving=arriving, leaving=leaving):
        if not any(one.service == shared.service and shared.paths[0] in one.paths for one in findings):
            findings.append(shared)
    if findings:
        raise DataRefusal(findings, project, request)
    left = list(departures(project, cluster, placed, leaving, request))
    taken_away = {
        name for name in leaving & (former | request.named | project.running) if not cluster.live_hosts(name)
    }
    skipped = set() if is_first else _jobs_without(project, chosen, taken_away)
    started = chosen - skipped - config.jobs if request.starts else set()
    if is_first and here & project.running.union(unfinished or ()):
        # The user has stopped the others on purpose. Only one that has never managed to start is tried again.
        spared = services_of(c for c in project.own if c.has_run or not c.state.error)
        started -= set(spared).difference(unfinished or ())
    obstacles.check_pruning(project, here, started)
    obstacles.check_images(project, placement.networks, started)
    warnings = [*networks.warnings, *of_labels, *_warnings(project, cluster, placed, here)]
    warnings += declarations.warnings(project)
    warnings += (
        f"job {name!r} is not run again, because a service that it needs leaves" for name in sorted(skipped)
    )
    warnings += (*orphans.warnings(project, request), *switches.warnings(project, placed, arriving, request))
    if behind := " ".join(services_of(project.in_renamed_networks(chosen - started))):
        command = f"docker compose up -d --force-recreate {behind}"
        warnings.append(f"containers stay in a network that the files have renamed: run '{command}'")
    paths, commands = announcement(project, placed, left, request)
    warnings += (*paths.values(), *commands)
    return Decision(
        placement=placement,
        placed=placed,
        here=here,
        elsewhere=elsewhere,
        on_demand=_on_demand(project, placed, here),
        wanted=wanted,
        chosen=chosen,
        checked=arriving,
        started=started,
        touched=started if is_first else chosen if request.is_only else here,
        left_out=here - started if request.is_only else skipped,
        leaving=leaving,
        is_first=is_first,
        deploys=not is_first or (unfinished is not None and not has_bridge),
        warnings=warnings,
        handovers=taken,
        departures=left,
        switches=[switch for switch in switched if switch.service in project.running],
    )


def _jobs_without(project: Project, wanted: set[str], absent: set[str]) -> set[str]:
    """Return the jobs that would run again without one of the `absent` services, or without such a job."""
    config = project.config
    ended = wanted.intersection(services_of(project.own)) - project.running
    jobs = {name for name in ended if mode_of(config, name, has_port=True) is Mode.JOB}
    skipped = {name for name in jobs if not absent.isdisjoint(config.services[name].depends_on)}
    return skipped and skipped | _jobs_without(project, wanted - skipped, skipped)


def _on_demand(project: Project, placed: Application, here: set[str]) -> set[str]:
    config, services = project.config, project.config.services
    unplaced = {service.name for service in placed.services if not service.hosts} & services.keys()
    inactive, absent = unplaced - project.active, services.keys() - here
    return {
        name
        for name in inactive - config.jobs
        if absent.isdisjoint((*(other for _, other in services[name].ties), *config.providers_of(name)))
    } | set(filter(config.is_portable, absent))


def _present(project: Project, request: Request) -> set[str]:
    """Return the services that have containers here. Jobs and providers are where the project has run.

    A portable job needs no host, and so gets none.
    """
    present = set(services_of([*project.own, *(() if request.removes_orphans else project.orphans)]))
    if project.own and not project.files.before.project:
        config = project.config
        unseen = (name for name, service in config.services.items() if not service.has_containers)
        present.update(name for name in project.active.intersection(unseen) if not config.is_portable(name))
    return present


def _retired(project: Project) -> list[str]:
    """Return the services that an earlier move has taken from this host, and whose containers have stayed."""
    if project.agent is not None and project.config.name not in project.agent.moved:
        return []
    return services_of(filter(is_retired, project.own))


def _check_composes_networks(project: Project, networks: NetworkPlan) -> None:
    """Refuse a change of a network on Plait that neither the agent nor Compose would apply.

    Since version 2.31, Compose labels its networks with a digest, and replaces a changed one.
    """
    of_agent = {*project.adopted, *(step.name for step in networks.steps)}
    for key, network in project.config.used_networks.items():
        if network.external or network.name in of_agent or project.driver(network.name) != DRIVER:
            continue
        has = project.networks[network.name].definition
        if has.compose_project != project.config.name or COMPOSE_HASH in has.labels:
            continue
        if differences := changes.ignored_by(has, network.definition(project.config.name, key)):
            raise Invalid(
                f"the files change network {network.name!r} ({differences}), which Compose would ignore",
                "give it a new name in the files, or run 'docker compose down' first",
            )


def _plait_networks(project: Project, networks: NetworkPlan) -> dict[str, str]:
    """Return the names in Plait by those in Docker; "" for a network that has none of its own choice."""
    by_user = {
        network.name: options.read(project.options_of(network)).network or ""
        for network in project.config.used_networks.values()
        if DRIVER in (network.driver, project.driver(network.name))
    }
    if not (by_user or networks.networks):
        reason = "; ".join(networks.warnings) or "all its services have a network_mode"
        raise Invalid(f"project {project.config.name!r} has no network to move: {reason}")
    return by_user | networks.networks


def _refuse_copies(
    project: Project, cluster: ClusterFacts, placed: Application, request: Request, *, has_bridge: bool
) -> None:
    """Refuse another host's service that nobody has named. An override file may be a copy of its own.

    A project that runs on this host's bridges may be only a namesake, such as a staging copy.
    """
    wanted = placed.services_of(cluster.host) & project.wanted
    for service in placed.services:
        runs_on = cluster.runs_on.get(service.name)
        hosts = ", ".join(runs_on or sorted({*service.hosts} - {cluster.host}))
        has_joined = service.name in project.running and runs_on and not has_bridge
        if service.name not in wanted or not hosts or has_joined:
            continue
        problem = f"service {service.name!r} {'runs on' if runs_on else 'belongs to'} {hosts}"
        if not (has_bridge and any(container.has_run for container in project.own)):
            raise Invalid(problem, "name the services of this host")
        join = replace(request, choice=Choice.EXACTLY, named=frozenset(wanted)).command()
        raise Invalid(
            f"project {project.config.name!r} has run here by itself, but its {problem}",
            f"to keep them apart, with all volumes, give each network in the files here "
            f"'driver_opts: {{{options.PROJECT}: {plait_name(f'{project.config.name}-{cluster.host}')}}}' "
            f"and run this again; to join them, so that clients reach the containers of both, run '{join}'",
        )


def _refuse_swap(project: Project, cluster: ClusterFacts, placed: Application, request: Request) -> None:
    """Refuse a list that adds a service and leaves a running one without any host, as without `--add`."""
    added = request.named - cluster.stored.services_of(cluster.host) - {*services_of(project.own)}
    if cluster.host not in cluster.stored.hosts:  # No container shows the jobs and providers that it has.
        added = frozenset(name for name in added if project.config.services[name].has_containers)
    unplaced = {service.name for service in placed.services if not service.hosts}
    dropped = {name for name in project.running & unplaced if not cluster.live_hosts(name)}
    if added and dropped:
        add = replace(request, choice=Choice.ADD).command()
        raise Invalid(
            f"this list adds {', '.join(sorted(added))}, and would stop {', '.join(sorted(dropped))}, "
            "which no other host runs",
            f"to keep those, run '{add}'; to take them away, first pass them to --remove",
        )


def _warnings(project: Project, cluster: ClusterFacts, placed: Application, here: set[str]) -> Iterator[str]:
    config, former = project.config, cluster.stored.services_of(cluster.host)
    if here != former:
        yield from obstacles.split_addresses(config, here)
    for name in sorted(config.services):
        data, own = ServiceData(placed, name), project.containers_of([name])
        has_other_copy = cluster.runs_on.get(name) or {*data.hosts} - {cluster.host}
        retiring = project.mounts_in(container for container in own if not is_retired(container))
        if name not in here and has_other_copy and project.has_data(retiring):
            where = ", ".join(str(mount.recorded) for mount in retiring)
            yield f"the data of service {name!r} stays on this host, and no other host uses it ({where})"
    for name in sorted(name for name in here - former if config.services[name].provider is not None):
        if hosts := ", ".join(sorted({*ServiceData(cluster.stored, name).service.hosts} - {cluster.host})):
            yield f"the provider of {name!r} also runs on {hosts}: make sure that both give the same resource"
    for name in sorted((former - here) & config.services.keys()):
        if config.services[name].provider is not None:
            yield f"the resource of the provider {name!r} stays: copy any data that it has on this host"
    leaving = project.running - here
    for name in sorted(project.running & here):
        if left := ", ".join(sorted(config.services[name].depends_on.keys() & leaving)):
            yield f"if {name!r} remembers the address of {left}, restart it once another host runs that"
    for host in sorted(placed.hosts.intersection(cluster.down) - {cluster.host}):
        yield f"host {host} is down, with its services {', '.join(sorted(placed.services_of(host)))}"
    if placed.name != config.name:
        yield "the project's name is too long for an application, so hosts refuse none of its services"


def file_warnings(files: FolderState, texts: Texts, *, is_new_split: bool, needs_file: bool) -> Iterator[str]:
    """Yield the calls of Compose that would miss the override file, and the edits that it loses."""
    if files.before.backup_name:
        yield f"your edits of {OVERRIDE_FILE} end with this move: put them into compose.override.yaml"
    if texts.has_lines and not files.before.has_lines and is_new_split:
        yield f"Compose's --project-directory no longer finds this project: use 'cd {files.folder.path}'"
    if needs_file and (files.folder.has_named_files or not files.is_found(texts)):
        yield f"Compose needs {OVERRIDE_FILE} on this host: from now on, run: {files.start_command(texts)}"
