"""All applications: those with a placement, and the Compose projects that only their hosts report.

An application of the second kind is not stored, so it ends with its last container and adopted network. Its
id is its name. An ended one that has only the records of its volumes is left out.
"""

from typing import NamedTuple

from plait.intent.cluster.containers import Containers, read_containers
from plait.intent.lookup import listing
from plait.model import checks
from plait.model.compose.applications import Application
from plait.model.compose.compose_projects import UNWATCHED, ProjectName, Services, compose_projects
from plait.model.engines.docker import DockerNetwork
from plait.store import keys
from plait.store.api import Reader
from plait.store.reads import read_below


class Deployed(NamedTuple):
    """`applications`: stored or not, by project and name. `hosts`: those with their parts."""

    applications: dict[ProjectName, Application]
    services: dict[ProjectName, Services]
    hosts: dict[ProjectName, set[str]]
    containers: Containers


def is_stored(application: Application) -> bool:
    return application.id != application.name


async def read_deployed(store: Reader, project: str | None) -> Deployed:
    """Return the applications of one project, or of all. Raises StoreError."""
    stored = await listing.things(store, Application, keys.APPLICATIONS, project)
    containers = await read_containers(store)
    # A member may place any name, which must not show a container that is in no project.
    services = compose_projects(containers.records, ())
    hosts = {key: {one.host for own in services[key].values() for one in own} for key in services}
    for docker in await read_below(store, DockerNetwork, keys.DOCKER):
        if docker.bridge and docker.host in containers.hosts:
            hosts.setdefault(ProjectName(docker.project, docker.bridge.compose_project), set()).add(
                docker.host
            )
    applications = {
        key: Application(id=key.name, name=key.name, project=key.project)
        for key in hosts
        if key.project != UNWATCHED and project in (None, key.project) and all(map(checks.is_name, key))
    }
    for one in stored:
        if (key := ProjectName(one.project, one.name)) in applications or not one.has_only_volumes:
            applications[key] = one
    return Deployed(dict(sorted(applications.items())), services, hosts, containers)
