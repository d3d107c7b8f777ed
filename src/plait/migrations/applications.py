"""The application of a project that version 0.2 has moved, and has stored none for. Pure.

The agent can't read users' folders, so the containers that the override file allowed show a host's part.
"""

from collections.abc import Collection, Iterable, Mapping

from plait.model.compose.applications import Application, ApplicationService, Mode, hosts_of, running_ports
from plait.model.engines.docker import MovedProject
from plait.model.entities import DEFAULT_PROJECT, Port
from plait.net.docker.containers import ComposeOrigin, ListedContainer


def awaits_application(moved: MovedProject | None, origin: ComposeOrigin) -> bool:
    """Whether a container's application may lack its host, because the migration has not run yet."""
    return moved is not None and not moved.placed_in and origin.has_override


def part_of(
    name: str, containers: Iterable[ListedContainer], projects: Mapping[str, str]
) -> tuple[set[str], str]:
    """Return this host's services, and their project in Plait. `projects`: by Docker's ids of networks."""
    here, used = set[str](), set[str]()
    for listed in containers:
        origin = ComposeOrigin.of(listed.labels)
        if origin.project == name and origin.has_override and "none" not in listed.networks:
            here.add(origin.service)
            used.update(projects.get(endpoint.network_id, "") for endpoint in listed.networks.values())
    return here, min(used - {""}, default=DEFAULT_PROJECT)


def taken_over(
    before: Application, moved: MovedProject, host: str, here: Collection[str], ports: Iterable[Port]
) -> Application:
    """Return an application with a host's services. The others are placed where they run, if they are new."""
    running, names = running_ports(before, ports), {*moved.services, *here}
    new = (
        ApplicationService(name=name, hosts=tuple(hosts), mode=Mode.SERVER if hosts else Mode.OPTIONAL)
        for name in names
        for hosts in [hosts_of(running.get(name, ()))]
    )
    known = before.with_services((*new, *before.services))
    return known.with_host(host, here, is_default=names == {*here})
