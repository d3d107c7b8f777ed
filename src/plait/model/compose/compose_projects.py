"""The hosts' containers as Compose projects, whether those were adopted, moved, or use the driver. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Set
from typing import NamedTuple

from plait.model import checks
from plait.model.compose.applications import Application
from plait.model.engines.container_records import RESTARTING, RUNNING, ContainerRecord

UNWATCHED = ""
"""The project of the containers that Plait does not watch."""

Services = dict[str, list[ContainerRecord]]
"""A Compose project's containers by service, without those of `docker compose run`."""


class ProjectName(NamedTuple):
    """The `name` of a Compose project, in a `project` of Plait's."""

    project: str
    name: str


def compose_projects(
    records: Iterable[ContainerRecord], applications: Iterable[Application]
) -> dict[ProjectName, Services]:
    """A container that is in no network of Plait's belongs to the application that is placed on its host."""
    placing = {(one.name, host): one.project for one in applications for host in one.hosts}
    projects = defaultdict[ProjectName, Services](dict)
    for record in sorted(records, key=lambda record: (record.host, record.name)):
        if not record.is_one_off and is_service(record.application, record.service):
            project = record.project or placing.get((record.application, record.host), UNWATCHED)
            projects[ProjectName(project, record.application)].setdefault(record.service, []).append(record)
    return dict(projects)


def is_ending_on(application: Application, host: str, records: Iterable[ContainerRecord]) -> bool:
    """Whether a host is to remove its part, by the records of its containers."""
    own = (record.id for record in records if (record.host, record.application) == (host, application.name))
    return application.ends_on(host, own)


def connected_hosts(networks: Mapping[str, Set[str]]) -> list[list[str]]:
    """Return the groups of hosts that share networks. `networks`: those of a Compose project, by host.

    A host whose networks are unknown counts as connected, unless there are several groups.
    """
    groups: list[tuple[set[str], set[str]]] = []
    for host in filter(networks.get, networks):
        hosts, shared = {host}, {*networks[host]}
        for group in [group for group in groups if group[1] & shared]:
            groups.remove(group)
            hosts, shared = hosts | group[0], shared | group[1]
        groups.append((hosts, shared))
    if len(groups) < 2:
        return [sorted(networks)]
    unknown = [[host] for host in networks if not networks[host]]
    return sorted([sorted(hosts) for hosts, _ in groups] + unknown)


def is_service(application: str, service: str) -> bool:
    """Whether two labels can name an application and its service. An image may have any labels."""
    return checks.is_name(application) and checks.is_workload(f"{application}/{service}")


def runs(record: ContainerRecord) -> bool:
    """Whether it runs, or Docker is about to restart it."""
    return record.state in (RUNNING, RESTARTING)


def is_server(record: ContainerRecord, *, was_stopped: bool = False) -> bool:
    """Whether its settings show that it is meant to run. A job with `restart: on-failure` ends with 0."""
    is_finished = record.restart_policy == "on-failure" and not (
        record.has_process or record.exit_code or was_stopped
    )
    return bool(record.published or (record.restart_policy and not is_finished))
