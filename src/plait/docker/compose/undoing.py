"""The steps of `plait docker move --undo`. They need no store. Pure.

Rule 1: the whole project runs here afterwards, unless another host has its data or may still run it, because
a database would start empty, or a worker twice. Then nothing is added here, and only a host with data keeps
its containers.
Rule 2: the override file is removed last. Until then it names this host's services and those to start, which
an interrupted run has removed from the store and from Docker.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

from plait.docker.adoption.plan import Plan as NetworkPlan
from plait.docker.compose import declarations, obstacles, orphans, steps, switches
from plait.docker.compose.client import Config
from plait.docker.compose.departure import departures
from plait.docker.compose.facts import ClusterFacts, LocalMount, Project, running, services_of
from plait.docker.compose.handover import DataPath, arrival_here
from plait.docker.compose.override import has_added_resolver
from plait.docker.compose.request import Choice, Request
from plait.docker.compose.steps import Plan, Step
from plait.model.checks import Invalid
from plait.model.compose.applications import Application
from plait.model.compose.service_data import ServiceData
from plait.model.compose.volumes import Arrival
from plait.model.compose.watched_files import digests_on, unchanged_digests
from plait.model.engines.docker import (
    DRIVER,
    plait_name,
)
from plait.model.messages import Message
from plait.net.docker.containers import Container


def own_bridges(config: Config) -> list[str]:
    """Return the networks that are not on Plait by the user's own files."""
    return [n.name for n in config.networks.values() if not n.external and n.driver != DRIVER]


def plan_undo(
    project: Project,
    host: str,
    stored: Application | None,
    networks: NetworkPlan,
    request: Request,
    *,
    others: Collection[str],
) -> Plan:
    """`stored` None: the store is unavailable. `others`: the other hosts that run the project.

    `networks` restores the adopted bridges. Raises Invalid.
    """
    config, files = project.config, project.files
    # A move without adoption has defined these networks in the override file.
    of_file = [n for n in own_bridges(config) if project.driver(n) == DRIVER and n not in project.adopted]
    if not (networks.steps or of_file or files.before.project or files.unmoved != files.before):
        failure = Invalid(f"project {config.name!r} is not moved", "'docker compose up -d' starts it")
        return Plan(steps=list(_leave(project, host, stored)), failure=failure)  # It was moved back by hand.
    cluster = ClusterFacts(
        host=host, stored=stored or Application(id="unknown", name=plait_name(config.name))
    )
    known = declarations.volume_facts(project, cluster, request).apply(cluster.stored)
    project = project.as_recorded_in(known, host)
    arrivals = {name: arrival_here(project, cluster, known, name) for name in config.services}
    here = {
        name
        for name in _placed_here(project, host, stored)
        if name in arrivals and not arrivals[name].needs_move
    }
    lacking = {name: _lacking(project, arrivals[name]) for name in sorted(project.wanted - here)}
    missing_data = _missing_data(project, known, host, here, lacking, request)
    stale = project.own if of_file else _stale(project, here)
    obstacles.check_strangers(of_file, orphans.staying_strangers(project, request))
    obstacles.check_variables(config, stale)
    networks.check()
    reason = f"another host has the data of {missing_data}" if missing_data else ""
    if others and not (
        reason or _has_own_data(project, known, host, project.mounts_in(project.containers_of(here)))
    ):
        reason = f"the project still runs on {', '.join(sorted(others))}"
    wanted = set() if reason else project.wanted
    if reason:
        warnings: list[str] = [
            Message(f"nothing is started here, because {reason}", "don't run 'docker compose up' here")
        ]
        started: list[str] = []
        leaving = list(departures(project, cluster, known, here, request))
        warnings += (
            f"the files of service {departure.service!r} in {mount.recorded} stay on this host"
            for departure in leaving
            for mount in departure.mounts
            if project.has_data([mount])
        )
        ending = [*steps.retire(project.own), *steps.record_data(leaving if stored else ())]
        stale = [container for container in stale if container.has_anonymous_volumes]
    else:
        warnings = list(networks.warnings)
        if (others or stored is None) and (absent := ", ".join(sorted(wanted - here - project.running))):
            wanted, lacking = wanted & (here | project.running), {}
            where = (
                f"the project still runs on {', '.join(sorted(others))}"
                if others
                else "the store does not answer"
            )
            remedy = "run 'docker compose up -d' once no other host runs them, and this one has their data"
            warnings.append(Message(f"this host does not start {absent}, because {where}", remedy))
        started = _started(project, wanted, here, stale)
        ending = list(steps.stop(stale))
        warnings += (
            f"service {name!r} starts without another host's files in its image's volume {path!r}"
            for name, paths in lacking.items()
            for path in paths
        )
    orphans.check(project, started, request)
    created = {*started} - {*services_of(container for container in project.own if container not in stale)}
    for switch in switches.find(project, cluster, known, created, request):
        for finding in switch.findings(project, request):
            deploy = request.other(Choice.ADD, [switch.service]).command()
            raise Invalid(finding.message.problem, f"undo that, or first deploy it by '{deploy}'")
    warnings += orphans.warnings(project, request)
    if files.unmoved.override:
        warnings.append(
            f"other projects may read {files.folder.env_file}: remove Plait's lines there yourself"
        )

    meanwhile = files.undoing(config.name, sorted(here) or ["-"], started)
    planned = list(steps.fetch_images(project, started))
    planned += steps.write(project, steps.WriteFiles(meanwhile, "reset"))
    planned += steps.remove_orphans(project, request)
    planned += ending
    planned += map(steps.SwapNetwork, networks.steps)
    planned += _leave(project, host, stored)  # Until then the agent would restore a removed network.
    if of_file:
        planned.append(steps.RemoveNetworks(of_file))
    planned += steps.restore_policies(project, started)
    planned += steps.recreate(project, stale)
    if started:
        scales = steps.scales(project, project.containers_of(started))
        planned.append(steps.Start(started, scales, deploys=False, with_dependencies=False))
    planned += list(steps.schedule(project, wanted, planned))
    planned += steps.unschedule(config.scheduled - (wanted and wanted | here))  # Each `up` registers all.
    planned.append(steps.WriteFiles(files.unmoved, "remove"))
    return Plan(steps=planned, warnings=warnings, here=sorted(wanted))


def _placed_here(project: Project, host: str, stored: Application | None) -> set[str]:
    if stored is not None and host in stored.hosts:
        return stored.services_of(host)
    if project.files.before.project:
        return set(project.files.before.services or project.config.services)
    return set(services_of(container for container in project.own if container.has_run))


def _lacking(project: Project, arrival: Arrival) -> list[str]:
    """Return the paths at which another host may have data of a service."""
    data, needed = arrival.data, [need.mount for need in arrival.needs]
    if not (needed or data.service.hosts) and data.current == [data.copy_on(arrival.machine)]:
        return []
    in_files = [mount.recorded for mount in project.data_mounts(data.name) if not project.is_unchanged(mount)]
    if not data.service.hosts:  # A new service may take a volume that this host has.
        left = {v.name for v in data.application.volumes if any(h.is_on(arrival.machine) for h in v.left)}
        in_files = [mount for mount in in_files if mount.source not in left]
    recorded = needed or data.mounts or in_files
    paths = [path for mount in recorded if (path := DataPath(project, data, mount)).has_data]
    # Another host's checkout may be of another version, but has no data while no service changes it.
    return [
        p.path for p in paths if p.here.is_empty or not unchanged_digests(data.application, p.recorded.source)
    ]


def _missing_data(
    project: Project,
    stored: Application,
    host: str,
    here: set[str],
    lacking: Mapping[str, list[str]],
    request: Request,
) -> str:
    """Return the services whose data is elsewhere. Raises Invalid if no single host has all data.

    The volume of an image, which `docker compose down` would drop too, refuses nothing.
    """
    own = [
        name
        for name in sorted(project.wanted & here)
        if _has_own_data(project, stored, host, _declared(project, name))
    ]
    declared = [
        (name, mount)
        for name in lacking
        for mount in project.data_mounts(name)
        if mount.path in lacking[name]
    ]
    missing = sorted({name for name, _ in declared})
    if own and missing:
        paths = ", ".join(str(mount.recorded) for _, mount in declared)
        placed = [name for name in missing if ServiceData(stored, name).service.hosts]
        add = request.other(Choice.ADD, project.with_providers(missing))
        fetch = request.other(Choice.REMOVE, placed) if placed else add
        remedy = (
            f"to give the project up, take {', '.join(own)} away with --remove; "
            f"to keep it here, first run '{fetch.command()}'{' on their host' if placed else ''}"
        )
        first_paths = [mount.path for name, mount in declared if name == missing[0]]
        raise Invalid(
            f"this host has the data of {', '.join(own)}, but not that of {', '.join(missing)} ({paths})",
            declarations.offer(project, missing[0], first_paths, after=remedy),
        )
    if not (missing or own or project.has_data(project.mounts_in(project.containers_of(here)))):
        missing = [name for name in lacking if lacking[name] and ServiceData(stored, name).service.hosts]
    return ", ".join(missing)


def _has_own_data(project: Project, stored: Application, host: str, mounts: Sequence[LocalMount]) -> bool:
    """A replica has none if another placed host has the same files."""

    def is_elsewhere(mount: LocalMount) -> bool:
        digests = digests_on(stored, stored.hosts - {host}, mount.source) - {""}
        return (
            bool(digests)
            and (files := project.contents(mount.location)) is not None
            and files.digest in digests
        )

    return project.has_data(mount for mount in mounts if not is_elsewhere(mount))


def _declared(project: Project, service: str) -> list[LocalMount]:
    """Return the writable mounts of the files, with the volumes that the service's containers have there."""
    used = {mount.path: mount for mount in project.mounts_in(project.containers_of([service]))}
    return [used.get(mount.path, mount) for mount in project.data_mounts(service)]


def _stale(project: Project, here: set[str]) -> list[Container]:
    """Return the containers that a move without adoption has left unfit for a bridge."""
    stale, stranded = [], project.stranded(project.config.services)
    for container in project.own:
        service = container.origin.service
        # A parked container has no network, and exists only to hold its volumes.
        is_parked = service not in here and "none" in container.networks
        if (
            is_parked
            or container in stranded
            or has_added_resolver(project.config.services[service], container)
        ):
            stale.append(container)
    return stale


def _started(project: Project, wanted: set[str], here: set[str], stale: Sequence[Container]) -> list[str]:
    """Return the services that come back, are missing, or stop for their recreation."""
    interrupted = running(stale)
    untouched = here.intersection(services_of(c for c in project.own if c not in interrupted))
    unfinished = project.config.services.keys() & (project.files.before.undo_starts or ())
    return sorted((wanted - untouched | unfinished) - project.config.jobs)


def _leave(project: Project, host: str, stored: Application | None) -> Iterator[Step]:
    yield from steps.guard(project, placed_in="")
    if stored is None or stored.with_host(host, ()) != stored or (stored.services and not stored.hosts):
        yield steps.Leave(plait_name(project.config.name), host)
