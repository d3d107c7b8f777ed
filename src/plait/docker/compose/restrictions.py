"""The checks that keep a move from starting a service without its restrictions. Each raises Invalid. Pure.

The files don't say that `postgres` is the former `db`. So any service that arrives while another one leaves
may be that one under a new name.
"""

from collections.abc import Collection, Iterator, Mapping
from itertools import product
from typing import NamedTuple

from plait.docker.compose.client import Service
from plait.docker.compose.facts import ClusterFacts, Project, services_of
from plait.frontends.engines import labels
from plait.model.applications import Application
from plait.model.checks import Invalid
from plait.model.docker import plait_name
from plait.model.policy import Group

PASSES_DRIVER_OPTIONS = (2, 27, 1)
"""The first Compose that gives Docker the `driver_opts` of a service's networks (docker/compose#11815)."""


class _Restrictions(NamedTuple):
    """The groups that name a service, and the groups and domains that its files give it."""

    naming: list[Group]
    groups: set[str]
    domains: set[str]


def check_options(project: Project, networks: Collection[str], here: Collection[str]) -> None:
    """Refuse groups in `driver_opts` that this host's Compose would drop. `networks`: those on Plait."""
    config, version = project.config, project.compose_version
    if not version or version >= PASSES_DRIVER_OPTIONS:
        return
    for name in sorted(here):
        service = config.services[name]
        on_plait = (key for key in service.networks if config.networks[key].name in networks)
        for options in (_driver_options(service, key) for key in on_plait):
            if dropped := set(labels.read_groups(options)).difference(labels.read_groups(service.labels)):
                raise Invalid(
                    f"service {name!r} would start without security group {min(dropped)!r}, "
                    f"because Compose {'.'.join(map(str, version))} drops its driver_opts",
                    f"name the group in the service's label {labels.GROUPS[0]}",
                )


def check_renames(project: Project, cluster: ClusterFacts, placed: Application) -> None:
    """Refuse a new service without restrictions of its own while a restricted one leaves the files."""
    pairs = product(_leaving(project, cluster.stored), _arriving(project, cluster, placed))
    for old, new in sorted(pairs, key=lambda pair: not _has_same_image(project, *pair)):
        before, after = _former(project, cluster, old), _future(project, cluster, new)
        # A rename keeps the labels, so only a further one shows that the user has thought of the new service.
        if after.naming or after.groups - before.groups or after.domains - before.domains:
            continue
        workload, option = f"{project.config.name}/{new}", placed.project_option
        commands = " && ".join(_with_container(group, workload) + option for group in before.naming)
        steps = [f"run '{commands}'"] if commands else []
        for label, had, has in (
            (labels.GROUPS[0], before.groups, after.groups),
            (labels.DOMAINS[0], before.domains, after.domains),
        ):
            steps += [f"give it the label {label}={','.join(sorted(had))}"] if had - has else []
        if steps:
            group = f"plait group create {plait_name(workload.replace('/', '-'))} --isolated --ingress allow"
            raise Invalid(
                f"service {old!r} leaves the files, and the new service {new!r} lacks its restrictions",
                f"after a rename, {' and '.join(steps)}; "
                f"to leave {new!r} open, run '{group} --container {workload}{option}'",
            )


def _leaving(project: Project, stored: Application) -> list[str]:
    """Return the services that the files have lost. A record that only guards former data does not count."""
    mounting = {name for volume in stored.volumes for name in volume.services or ()}
    only_data = {copy.service for copy in stored.data_copies} - mounting
    recorded = {service.name for service in stored.services if service.hosts or service.name not in only_data}
    return sorted(recorded.union(services_of(project.orphans)) - project.config.services.keys())


def _arriving(project: Project, cluster: ClusterFacts, placed: Application) -> Iterator[str]:
    """Yield the services with a port that the files have gained. A first move knows only the containers."""
    stored = cluster.stored
    known = [service.name for service in stored.services] or services_of(project.own)
    for service in placed.services:
        if service.name in project.config.services and service.name not in known and service.networks:
            yield service.name


def _has_same_image(project: Project, old: str, new: str) -> bool:
    return any(orphan.config.image == project.config.image_of(new) for orphan in project.containers_of([old]))


def _former(project: Project, cluster: ClusterFacts, name: str) -> _Restrictions:
    given: list[Mapping[str, str]] = []
    for orphan in project.containers_of([name]):
        given += (orphan.labels, *(end.driver_opts or {} for end in orphan.networks.values()))
    if (recorded := cluster.stored.service_named(name)) is not None:
        given += ({labels.GROUPS[0]: group} for group in recorded.groups)
        given += ({labels.DOMAINS[0]: text} for text in (recorded.grant.domains if recorded.grant else ()))
    return _restrictions(project, cluster, name, given)


def _future(project: Project, cluster: ClusterFacts, name: str) -> _Restrictions:
    service, image = project.config.services[name], project.images.get(name)
    in_force = {**(image.labels if image else {}), **service.labels}
    options = (_driver_options(service, key) for key in service.networks)
    return _restrictions(project, cluster, name, [in_force, *options])


def _restrictions(
    project: Project, cluster: ClusterFacts, name: str, given: list[Mapping[str, str]]
) -> _Restrictions:
    def words(keys: tuple[str, ...]) -> set[str]:
        texts = (settings.get(key, "") for settings in given for key in keys)
        return {word for text in texts for word in text.replace(",", " ").split()}

    naming = [group for group in cluster.groups if f"{project.config.name}/{name}" in group.containers]
    return _Restrictions(naming, words(labels.GROUPS), words(labels.DOMAINS))


def _driver_options(service: Service, network: str) -> dict[str, str]:
    given = (service.networks[network] or {}).get("driver_opts") or {}
    return {name: str(value) for name, value in given.items() if name in labels.GROUPS}


def _with_container(group: Group, workload: str) -> str:
    """The former name stays in the list, because its container may still run."""
    named = " ".join(f"--container {name}" for name in (*group.containers, workload))
    return f"plait group set {group.name} {named}"
