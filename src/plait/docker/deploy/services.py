"""The limits that a service's settings put on its deployment and its rollback. Pure."""

from collections.abc import Collection, Iterable, Sequence
from graphlib import CycleError, TopologicalSorter

from plait.docker.compose.client import Config, Service
from plait.docker.compose.facts import ClusterFacts, Project
from plait.docker.deploy.judge import Finding, is_balanced
from plait.fields.table import TRUTHS
from plait.frontends.engines.labels import MIGRATION, ROLLING
from plait.model.checks import Invalid
from plait.model.compose.applications import Mode
from plait.model.engines.docker import COMPOSE_HASH
from plait.net.docker.containers import Container


def labelled(config: Config, label: str, value: bool) -> list[str]:
    """Return the services whose label has a value. Raises Invalid."""
    texts = {name: one.labels[label] for name, one in config.services.items() if label in one.labels}
    for name, text in texts.items():
        if text.lower() not in TRUTHS:
            raise Invalid(f"label {label} of service {name!r} can't be {text!r}", "write true or false")
    return [name for name, text in texts.items() if TRUTHS[text.lower()] is value]


def check_labels(config: Config) -> None:
    """Raise Invalid for a wrong value."""
    for label in (MIGRATION, ROLLING):
        labelled(config, label, True)


def migrations(config: Config) -> list[str]:
    return in_order(config, labelled(config, MIGRATION, True))


def needs(config: Config, names: Iterable[str]) -> set[str]:
    """Return all that some services depend on, also indirectly."""
    needed: set[str] = set()
    while (
        names := config.services.keys() & {o for n in names for o in config.services[n].depends_on} - needed
    ):
        needed |= names
    return needed


def in_order(config: Config, names: Collection[str]) -> list[str]:
    """Return services after those that they depend on. Raises Invalid."""
    graph = {name: sorted(needs(config, [name]).intersection(names) - {name}) for name in sorted(names)}
    try:
        return list(TopologicalSorter(graph).static_order())
    except CycleError as error:
        cycle = ", ".join(sorted({*error.args[1]}))
        raise Invalid(f"the services {cycle} depend on each other", "change their depends_on") from None


def restarted_with(config: Config, names: Collection[str]) -> set[str]:
    """Return the services whose `depends_on` has `restart`. Compose adds that for a shared namespace."""
    direct = {
        name
        for name, service in config.services.items()
        if any(service.depends_on.get(other, {}).get("restart") for other in names)
    }
    return direct if direct.issubset(names) else restarted_with(config, {*names, *direct})


def absent(cluster: ClusterFacts) -> set[str]:
    """Return the servers that this host has left to others, placed or not, and that run on none."""
    servers = (s for s in cluster.stored.services if s.mode is Mode.SERVER and cluster.stored.hosts)
    return {s.name for s in servers if cluster.host not in s.hosts and not cluster.live_hosts(s.name)}


def undeployed(cluster: ClusterFacts) -> set[str]:
    """Return the `absent` servers whose hosts run nothing of the project."""
    deployed = set[str]().union(*cluster.runs_on.values())
    placed = (service for service in cluster.stored.services if service.hosts)
    return absent(cluster) & {service.name for service in placed if deployed.isdisjoint(service.hosts)}


def has_data(project: Project, name: str) -> bool:
    """Whether a service writes a mount that is data. An empty one counts, because a release may fill it."""
    mounts = (*project.data_mounts(name), *project.mounts_in(project.containers_of([name])))
    return not all(mount.location in project.volatile or project.is_unchanged(mount) for mount in mounts)


def is_outdated(project: Project, container: Container) -> bool:
    """Whether a container has other settings or another image than the files give its service."""
    name = container.origin.service
    if shared_with(project.config.services[name]):
        return False  # Only Compose knows, because its digest then has another container's id.
    image = project.images[name].id if name in project.images else ""
    return (container.labels.get(COMPOSE_HASH), container.image) != (project.hashes.get(name), image)


def obstacle_to_rolling(project: Project, name: str, *, has_data: bool) -> str:
    """Return why a service can't have a rolling update; "" if it can."""
    config, own = project.config, project.containers_of([name])
    service, image = config.services[name], project.images.get(name)
    check = service.healthcheck if isinstance(service.healthcheck, dict) else {}
    of_image = (image.config.healthcheck if image and image.config else None) or {}
    has_check = (check.get("test") or of_image.get("Test") or ["NONE"]) != ["NONE"] and not check.get(
        "disable"
    )
    fixed = {"ipv4_address", "ipv6_address", "mac_address"}
    is_tied = shared_with(service) or any(name in shared_with(other) for other in config.services.values())
    reasons = {
        f"has the label {ROLLING}=false": name in labelled(config, ROLLING, False),
        "has data": has_data,
        "has ports": service.ports,
        "has a container_name": service.container_name,
        "has a fixed address": any(fixed.intersection(end or ()) for end in service.networks.values()),
        "shares a namespace or its mounts": service.network_mode or is_tied,
        "has no load balancer": not is_balanced(service.labels),
        "has no health check": not has_check,
        "has no healthy container": not any(container.state.is_healthy for container in own),
    }
    return next((reason for reason, holds in reasons.items() if holds), "")


def shared_with(service: Service) -> list[str]:
    """Return the services whose namespaces or mounts it has."""
    return [other for key, other in service.ties if key in ("network_mode", "ipc", "pid", "volumes_from")]


def replicas(in_files: int, in_last_files: int | None, own: Sequence[Container]) -> int:
    """Return a service's number of containers. One that was set by hand lasts until the files change it."""
    running = sum(container.state.running for container in own)
    if in_last_files not in (None, in_files):
        return in_files
    return running if in_last_files is not None and 0 < running == len(own) else max(running, in_files)


def has_replaced(own: Sequence[Container], former: Sequence[Container], old_ids: Collection[str]) -> bool:
    """Whether a service has lost its `former` containers, or has one of another release."""
    if not former:
        return any(container.id not in old_ids for container in own)
    releases = {(container.labels.get(COMPOSE_HASH), container.image) for container in former}
    return not own or any(not c.has_run or (c.labels.get(COMPOSE_HASH), c.image) not in releases for c in own)


def is_to_blame(
    findings: Collection[Finding], worked: Collection[tuple[str, str]], before: Iterable[Container]
) -> bool:
    """Whether a release has caused a failure, unlike that of a site or a container that was down before."""
    no_jobs = {container.id for container in before if container.state.running or container.state.exit_code}
    return not findings or any(
        (f.container.origin.service, f.site) in worked or not (f.site or f.container.id in no_jobs)
        for f in findings
    )


def obstacle_to_rollback(*, has_data: bool, has_former: bool, is_to_blame: bool) -> str:
    """Return why a service that a failed deployment has replaced stays new; "" if it is rolled back."""
    if has_data:
        return "it has data"
    if not has_former:
        return "it had no working container"
    return "" if is_to_blame else "what has failed did not work before either"
