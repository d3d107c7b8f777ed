"""The checks that keep a move from starting a service without its restrictions. Each raises Invalid. Pure.

The files don't say that `postgres` is the former `db`. So any service that arrives while another one leaves
may be that one under a new name.
"""

from collections.abc import Collection, Iterator, Mapping
from itertools import product
from typing import NamedTuple, Self

from plait.docker.compose.client import Service
from plait.docker.compose.facts import ClusterFacts, Project, services_of
from plait.frontends.engines import labels
from plait.intent.restrictions import end_name
from plait.model.applications import Application
from plait.model.checks import Invalid
from plait.model.containers import CONTAINER
from plait.model.docker import free_group_name
from plait.model.policy import Group
from plait.model.qos import Qos
from plait.model.restrictions import Selector
from plait.model.spelling import rate_text

PASSES_DRIVER_OPTIONS = (2, 27, 1)
"""The first Compose that gives Docker the `driver_opts` of a service's networks (docker/compose#11815)."""


class _Labels(NamedTuple):
    """The groups and domains that a service has by its files or its image."""

    groups: set[str]
    domains: set[str]

    @classmethod
    def of(cls, given: Collection[Mapping[str, str]]) -> Self:
        def words(keys: tuple[str, ...]) -> set[str]:
            texts = (settings.get(key, "") for settings in given for key in keys)
            return {word for text in texts for word in text.replace(",", " ").split()}

        return cls(words(labels.GROUPS), words(labels.DOMAINS))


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
        _check_rename(project, cluster, old, new)


def _check_rename(project: Project, cluster: ClusterFacts, old: str, new: str) -> None:
    before, after = _former_labels(project, cluster.stored, old), _future_labels(project, new)
    former, future = _names(project, cluster.stored, old), _names(project, cluster.stored, new)
    # A rename keeps labels and `container_name`, so only further ones show that the user has decided.
    is_labelled = after.groups - before.groups or after.domains - before.domains
    if is_labelled or any(_selectors(group, future, but=former) for group in cluster.groups):
        return
    workload, option = f"{project.config.name}/{new}", cluster.stored.project_option
    free = free_group_name(workload, {group.name for group in cluster.groups})
    opening = f"group create {free} --isolated --ingress allow --container {workload}"
    commands = list(_by_lists(cluster, f"{project.config.name}/{old}", workload))
    if lasting := list(dict.fromkeys(_by_commands(cluster, former, workload, but=future))):
        # These commands refuse a name that Plait does not know yet.
        commands = [*(commands or [opening]), *lasting]
    steps = [f"run '{' && '.join(f'plait {words}{option}' for words in commands)}'"] if commands else []
    for label, had, has in zip((labels.GROUPS[0], labels.DOMAINS[0]), before, after, strict=True):
        steps += [f"give it the label {label}={','.join(sorted(had))}"] if had - has else []
    if steps:
        raise Invalid(
            f"service {old!r} leaves the files, and the new service {new!r} lacks its restrictions",
            f"after a rename, {' and '.join(steps)}; to leave {new!r} open, run 'plait {opening}{option}'",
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


def _former_labels(project: Project, stored: Application, name: str) -> _Labels:
    given: list[Mapping[str, str]] = []
    for orphan in project.containers_of([name]):
        given += (orphan.labels, *(end.driver_opts or {} for end in orphan.networks.values()))
    if (recorded := stored.service_named(name)) is not None:
        given += ({labels.GROUPS[0]: group} for group in recorded.groups)
        given += ({labels.DOMAINS[0]: text} for text in (recorded.grant.domains if recorded.grant else ()))
    return _Labels.of(given)


def _future_labels(project: Project, name: str) -> _Labels:
    service, image = project.config.services[name], project.images.get(name)
    in_force = {**(image.labels if image else {}), **service.labels}
    return _Labels.of([in_force, *(_driver_options(service, key) for key in service.networks)])


def _driver_options(service: Service, network: str) -> dict[str, str]:
    given = (service.networks[network] or {}).get("driver_opts") or {}
    return {name: str(value) for name, value in given.items() if name in labels.GROUPS}


def _names(project: Project, stored: Application, service: str) -> set[str]:
    """Return the names by which a restriction may mean a service. A grant has its `container_name`."""
    names = {f"{project.config.name}/{service}", *(own.name for own in project.containers_of([service]))}
    if (settings := project.config.services.get(service)) is not None:
        names.update(filter(None, [settings.container_name]))
    elif (recorded := stored.service_named(service)) is not None and recorded.grant is not None:
        names.update(recorded.grant.names)
    return names


def _selectors(group: Group, names: Collection[str], *, but: Collection[str]) -> list[Selector]:
    """Return a group's selectors that mean one of these containers or services, or a service's container."""
    own = map(Selector.parse, (group.selector,) if group.selector else (*group.containers, *group.added))
    return [one for one in own if one.name not in but and any(Selector(name).covers(one) for name in names)]


def _by_lists(cluster: ClusterFacts, old: str, new: str) -> Iterator[str]:
    """Yield the commands that add a service beside another, which stays because its container may run."""
    for group in (group for group in cluster.groups if old in group.containers):
        yield f"group set {group.name} {' '.join(f'--container {name}' for name in (*group.containers, new))}"


def _by_commands(
    cluster: ClusterFacts, names: Collection[str], new: str, *, but: Collection[str]
) -> Iterator[str]:
    """Yield the commands that give a service the restrictions that commands have given to these names."""
    groups = {group.id: group for group in cluster.groups}
    for group in cluster.groups:
        for selector in (
            one for one in _selectors(group, names, but=but) if str(one) not in group.containers
        ):
            target = f"{CONTAINER}{selector._replace(name=new)}"
            if not group.selector:
                yield f"group member add {group.name} {target}"
                continue
            if group.disables:
                yield f"port set {target} --disabled"
            if group.qos is not None:
                yield f"qos set port {target} {' '.join(_limit_options(group.qos))}"
            for pair in (pair for pair in cluster.pairs if group.id in (pair.one, pair.other)):
                if peer := groups.get(pair.other if pair.one == group.id else pair.one):
                    yield f"{pair.policy} {target} {end_name(peer)}"


def _limit_options(qos: Qos) -> Iterator[str]:
    for direction, kbit_s, burst_kbit in (
        ("ingress", qos.ingress_kbit_s, qos.ingress_burst_kbit),
        ("egress", qos.egress_kbit_s, qos.egress_burst_kbit),
    ):
        if kbit_s:
            yield f"--{direction} {'/'.join(map(rate_text, filter(None, (kbit_s, burst_kbit))))}"
    if qos.dscp is not None:
        yield f"--dscp {qos.dscp}"
