"""The steps of `plait docker move --undo`. They need no store. Pure.

Rule 1: the whole project runs here afterwards, unless another host has its data. Then nothing runs here,
because a database would start empty.
Rule 2: the override file is removed last. Until then it names this host's services and those to start, which
an interrupted run has removed from the store and from Docker.
"""

from collections.abc import Iterator, Sequence

from plait.docker.adoption.plan import Plan as NetworkPlan
from plait.docker.compose import obstacles, steps
from plait.docker.compose.client import Config
from plait.docker.compose.facts import Project, running, services_of
from plait.docker.compose.override import has_added_resolver
from plait.docker.compose.steps import Plan, Step
from plait.model.applications import Application
from plait.model.checks import Invalid
from plait.model.docker import (
    DRIVER,
    plait_name,
)
from plait.model.service_data import ServiceData
from plait.net.docker.containers import Container


def own_bridges(config: Config) -> list[str]:
    """Return the networks that are not on Plait by the user's own files."""
    return [n.name for n in config.networks.values() if not n.external and n.driver != DRIVER]


def plan_undo(project: Project, host: str, stored: Application | None, networks: NetworkPlan) -> Plan:
    """`stored` None: the store is unavailable. `networks` restores the adopted bridges. Raises Invalid."""
    config, files = project.config, project.files
    # A move without adoption has defined these networks in the override file.
    of_file = [n for n in own_bridges(config) if project.driver(n) == DRIVER and n not in project.adopted]
    if not (networks.steps or of_file or files.before.project or files.unmoved != files.before):
        failure = Invalid(f"project {config.name!r} is not moved", "'docker compose up -d' starts it")
        return Plan(steps=list(_leave(project, host, stored)), failure=failure)  # It was moved back by hand.
    here = _placed_here(project, host, stored)
    if stored is not None:
        here = {name for name in here if not ServiceData(stored, name).needs_move(project.machine(host))}
    missing_data = _missing_data(project, here)
    stale = project.own if of_file else _stale(project, here)
    obstacles.check_strangers(of_file, project.strangers)
    obstacles.check_variables(config, stale)
    networks.check()
    if missing_data:
        warnings = [f"nothing is started, because services with data are not placed here: {missing_data}"]
        started: list[str] = []
        ending = steps.retire(project.own)
        stale = [container for container in stale if container.has_anonymous_volumes]
    else:
        warnings = list(networks.warnings)
        started = _started(project, here, stale)
        ending = steps.stop(stale)
    if files.unmoved.override:
        warnings.append(
            f"other projects may read {files.folder.env_file}: remove Plait's lines there yourself"
        )

    meanwhile = files.undoing(config.name, sorted(here) or ["-"], started)
    planned = list(steps.fetch_images(project, started))
    planned += steps.write(project, steps.WriteFiles(meanwhile, "reset"))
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
    planned.append(steps.WriteFiles(files.unmoved, "remove"))
    return Plan(steps=planned, warnings=warnings, here=[] if missing_data else sorted(project.wanted))


def _placed_here(project: Project, host: str, stored: Application | None) -> set[str]:
    if stored is not None and host in stored.hosts:
        return stored.services_of(host)
    if project.files.before.project:
        return set(project.files.before.services or project.config.services)
    return set(services_of(container for container in project.own if container.has_run))


def _missing_data(project: Project, here: set[str]) -> str:
    """Return the services whose data is elsewhere. Raises Invalid if no single host has all data."""
    with_data = {name for name in project.wanted if project.config.services[name].has_data}
    own, missing = ", ".join(sorted(with_data & here)), ", ".join(sorted(with_data - here))
    if own and missing:
        raise Invalid(
            f"this host has the data of {own}, but not that of {missing}",
            "first give one host all services with data, and take them from the others",
        )
    return missing


def _stale(project: Project, here: set[str]) -> list[Container]:
    """Return the containers that a move without adoption has left unfit for a bridge."""
    stale, stranded = [], project.stranded(project.config.services)
    for container in project.own:
        service = container.origin.service
        # An earlier release has created such a container only to hold its volumes.
        is_parked = service not in here and "none" in container.networks
        if (
            is_parked
            or container in stranded
            or has_added_resolver(project.config.services[service], container)
        ):
            stale.append(container)
    return stale


def _started(project: Project, here: set[str], stale: Sequence[Container]) -> list[str]:
    """Return the services that come back, are missing, or stop for their recreation."""
    interrupted = running(stale)
    untouched = here.intersection(services_of(c for c in project.own if c not in interrupted))
    unfinished = project.config.services.keys() & (project.files.before.undo_starts or ())
    return sorted(project.wanted - untouched | unfinished)


def _leave(project: Project, host: str, stored: Application | None) -> Iterator[Step]:
    yield from steps.guard(project, placed_in="")
    if stored is None or stored.with_host(host, ()) != stored or (stored.services and not stored.hosts):
        yield steps.Leave(plait_name(project.config.name), host)
