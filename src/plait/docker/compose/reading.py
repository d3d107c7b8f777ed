"""Reads the facts of a move. Functions raise Invalid, IntentError and StoreError."""

import os
import secrets
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from functools import cache, partial
from pathlib import Path
from typing import Any, Protocol, TypeVar

import msgspec

from plait.docker.adoption.facts import host_state
from plait.docker.adoption.fingerprints import ProjectFiles
from plait.docker.adoption.records import HostState, ProjectSource
from plait.docker.compose import agentless, grants, schedules
from plait.docker.compose.client import Compose, Config, Network, find_compose
from plait.docker.compose.contents import read_contents
from plait.docker.compose.facts import ClusterFacts, Project
from plait.docker.compose.folder import ProjectFolder, is_override
from plait.docker.compose.request import Request
from plait.frontends.engines import labels, options
from plait.intent import Intent, NotFound
from plait.intent.cluster.applications import container_ports, down_hosts
from plait.intent.restrictions import NamedRestrictions
from plait.model.checks import Invalid
from plait.model.compose.applications import Application, hosts_of, running_ports
from plait.model.compose.volumes import with_holders
from plait.model.compose.watched_files import Disk
from plait.model.engines.docker import (
    DRIVER,
    DockerNetwork,
    plait_name,
)
from plait.net.disk import folders
from plait.net.docker.containers import Container
from plait.net.docker.engine import TROUBLE, DockerEngine, in_full
from plait.net.docker.networks import PresentNetwork
from plait.net.docker.objects import Image
from plait.net.docker.selection import agents_engine, environment_for, users_engine
from plait.net.http.unix_http import HttpError
from plait.store import keys
from plait.store.reads import read_below

R = TypeVar("R")


class Caller(Protocol):
    """The command's access to the agent, the store and its user."""

    @property
    def agent_socket(self) -> str: ...

    @property
    def store_url(self) -> str: ...

    def run(self, work: Callable[[Intent], Awaitable[R]]) -> R: ...

    def wait(self, work: Coroutine[Any, Any, R]) -> R: ...

    def in_file(self, name: str, kind: type[R]) -> tuple[R | None, str]: ...

    def warn(self, text: str) -> None: ...

    def remark(self, line: str) -> None: ...


@dataclass(frozen=True, slots=True)
class Clients:
    """`compose` has the user's files alone. It and `engine` reach the same Docker."""

    caller: Caller
    compose: Compose
    engine: Callable[[], DockerEngine]
    """Returns a new client, because each call of the `caller` has its own event loop."""
    texts: ProjectFiles | None = None
    """The project's files just before Compose has read them."""

    def docker(self, work: Callable[[DockerEngine], Coroutine[Any, Any, R]]) -> R:
        """Return the result of requests to Docker. Raises Invalid."""
        try:
            return self.caller.wait(work(self.engine()))
        except HttpError as error:
            raise Invalid(in_full(error)) from None
        except TROUBLE as error:
            raise Invalid(f"Docker does not answer ({error})", "check that 'docker ps' works") from None


def read_project(folder: ProjectFolder, caller: Caller, request: Request) -> tuple[Project, Clients]:
    before = folder.read()
    # Each call of Compose repeats its warnings about the files.
    compose = replace(find_compose(folder.path), warn=cache(caller.warn)).with_options(*folder.options())
    files, env_files = tuple(map(str, folder.files)), tuple(map(str, folder.named_env_files()))
    source = ProjectSource(project="", folder=str(folder.files[0].parent), files=files, env_files=env_files)
    texts = ProjectFiles(Path("/"), source)
    with ThreadPoolExecutor(1) as beside:
        quiet = replace(compose, warn=None).with_options(f"--file={folder.override}")
        hashing = beside.submit(lambda: quiet.hashes() if before.project else {})
        config = compose.config()
    if before.project not in ("", config.name):
        remedy = f"give {config.name!r} a folder of its own, or delete that file if this folder is a copy"
        if not folder.has_named_project:
            remedy = (
                f"after a rename, run '{request.command('--project-name', before.project)}'; "
                f"delete that file only for a separate project {config.name!r} with empty volumes"
            )
        raise Invalid(f"{folder.override} belongs to project {before.project!r}", remedy)
    agent, clients = _connect(caller, compose, config)
    docker_version = clients.docker(DockerEngine.info).version
    registered = schedules.registered(clients.compose, config, docker_version)
    containers = clients.docker(DockerEngine.inspect)
    _check_files(folder, config.name, containers)
    neighbours = {c.origin.project for c in containers if c.origin.folder == str(folder.files[0].parent)}
    hashes = {}
    with suppress(Invalid):  # The override file may name a service that is gone.
        hashes = hashing.result()
    has_profiles = any(service.profiles for service in config.services.values())
    project = Project(
        config=config,
        files=replace(folder, is_shared=bool(neighbours - {config.name})).state(),
        active=frozenset((compose.active_config() if has_profiles else config).services),
        containers=containers,
        networks=clients.docker(DockerEngine.networks_by_name),
        images=clients.docker(partial(_images, config)),
        hashes=hashes,
        agent=agent,
        docker_version=docker_version,
        compose_version=compose.version,
        registered=registered,
        volatile=_volatile(config),
    )
    if zone := caller.in_file("dns_zone", str)[0]:
        project = replace(project, dns_zone=zone)
    return with_contents(project, clients), replace(clients, texts=texts)


def read_files(folder: ProjectFolder, caller: Caller) -> Project:
    """Return a project with only its files and this host's images, for which no agent has to run."""
    clients = Clients(caller, find_compose(folder.path).with_options(*folder.options()), users_engine)
    config = clients.compose.config()
    project = Project(
        config=config,
        files=folder.state(),
        active=frozenset(),
        containers=(),
        networks={},
        images={},
        hashes={},
        agent=None,
        volatile=_volatile(config),
    )
    return with_images(project, clients)


def _connect(caller: Caller, compose: Compose, config: Config) -> tuple[HostState | None, Clients]:
    """Choose the Docker by the rules of `net/docker/selection.py`."""
    try:
        agent = caller.wait(host_state(caller.agent_socket))
    except Invalid:
        clients = Clients(caller, compose, users_engine)
        if _needs_agent(config, clients.docker(DockerEngine.networks_by_name)):
            raise
        return None, clients
    caller.wait(agents_engine(agent.engine))
    compose = replace(compose, environment=environment_for(agent.engine))
    return agent, Clients(caller, compose, partial(DockerEngine.at, agent.engine))


def _needs_agent(config: Config, networks: Mapping[str, PresentNetwork]) -> bool:
    """Whether a project has an adopted network, or none that an override file could define."""
    present = [networks[n.name].definition for n in config.movable_networks if n.name in networks]
    has_adopted = any(network.driver == DRIVER and not network.compose_project for network in present)
    return has_adopted or not config.movable_networks


def with_images(project: Project, clients: Clients) -> Project:
    """Return the project with the images that this host has now."""
    return replace(project, images=clients.docker(partial(_images, project.config)))


async def _images(config: Config, engine: DockerEngine) -> dict[str, Image]:
    images = {}
    for service in (name for name in config.services if config.services[name].provider is None):
        with suppress(HttpError):  # Compose reports a malformed name, if this host needs the image.
            if image := await engine.image(config.image_of(service)):
                images[service] = image
    return images


def _check_files(folder: ProjectFolder, project: str, containers: Sequence[Container]) -> None:
    """Refuse a forgotten `--project-name` or `--file`. A fresh folder has its own copy of each file."""
    known = {os.path.realpath(each) for each in folder.files}
    own = [each for each in containers if each.origin.project == project]
    for other in () if own or folder.project_name else containers:
        if known <= {*map(os.path.realpath, other.origin.files)}:
            raise Invalid(
                f"these files run as project {other.origin.project!r}",
                f"add '--project-name {other.origin.project}', "
                f"or '--project-name {project}' for a second copy",
            )
    for container in own:
        for file in map(Path, container.origin.files):
            copy = folder.files[0].parent / os.path.relpath(file, container.origin.folder or file.parent)
            if (
                copy.exists()
                and not is_override(copy)
                and known.isdisjoint(map(os.path.realpath, (file, copy)))
            ):
                raise Invalid(
                    f"container {container.name} was created from {file}",
                    "name all its files by -f, or run 'docker compose up -d --force-recreate' first",
                )


async def read_application(project: Project, intent: Intent) -> Application:
    """Return the stored application, or a blank one. One that was ended begins anew."""
    applications, name = intent.within(project.plait_project).applications, plait_name(project.config.name)
    stored = await applications.named(name) or applications.blank(name)
    return with_holders(msgspec.structs.replace(stored, ended_at=0))


async def read_cluster(project: Project, host: str, intent: Intent) -> ClusterFacts:
    stored = await read_application(project, intent)
    ports = [port for port in await container_ports(intent.store, stored.project) if port.host != host]
    within = intent.within(stored.project)
    groups = await NamedRestrictions(within).groups()
    return ClusterFacts(
        host=host,
        stored=stored,
        runs_on={name: hosts_of(own) for name, own in running_ports(stored, ports).items()},
        down=await down_hosts(intent.store, also=stored.hosts_with_data),
        confined=await grants.confined_member(intent.store, host),
        missing_groups=await _missing_groups(project.config, within),
        groups=groups,
        pairs=await within.connections.by_ids() if any(group.selector for group in groups) else (),
    )


def with_contents(project: Project, clients: Clients) -> Project:
    """Return the project with the contents that its volumes and folders have from now on."""
    contents = cache(lambda at: clients.docker(partial(read_contents, project.config, at)))
    return replace(project, disk=Disk(contents, cache(folders.is_older), folders.inode))


def _volatile(config: Config) -> set[str]:
    bound = (m.source for service in config.services.values() for m in service.mounts if m.type == "bind")
    in_memory = (v.name for v in config.volumes.values() if v.driver_opts.get("type") == "tmpfs")
    return {*filter(folders.is_special, bound), *in_memory}


async def _missing_groups(config: Config, intent: Intent) -> dict[str, str]:
    named, missing = set[str](), {}
    for service in config.services.values():
        with suppress(Invalid):  # The planner reports a wrong label.
            named.update(labels.read_groups(service.labels))
    for group in named:
        try:
            await intent.groups.get(group)
        except (Invalid, NotFound) as error:
            missing[group] = str(error)
    return missing


def agentless_host(project: Project, clients: Clients) -> str:
    """Return the name of a host without an agent, which the driver stores with each of Docker's networks.

    The project's new networks exist meanwhile under other names, so the driver judges them, too.
    """
    with ExitStack() as trials:
        for network in project.config.movable_networks:
            if project.driver(network.name) != DRIVER:
                id = clients.docker(partial(_create_trial, network))
                trials.callback(clients.docker, partial(DockerEngine.remove_network, network=id))
        ids = {network.id for network in clients.docker(DockerEngine.networks)}
        for stored in clients.caller.run(lambda to: read_below(to.store, DockerNetwork, keys.DOCKER)):
            if stored.id in ids and not stored.is_of_swarm:
                return stored.host
    raise Invalid("the store has no network of this Docker", "name the controllers' store by --store")


async def _create_trial(network: Network, engine: DockerEngine) -> str:
    given = {key: value for key, value in network.driver_opts.items() if key != options.BRIDGE_NAME}
    trial = msgspec.structs.replace(
        network.definition("", ""),
        name=f"plait-trial-{secrets.token_hex(4)}",
        driver=DRIVER,
        options=given | {options.NETWORK: agentless.name_in_plait(network)},
        labels={},
    )
    try:
        return await engine.create_network(trial, allocator=DRIVER)
    except HttpError as error:
        problem = f"network {network.name!r} can't be created on Plait: {error}"
        if "plugin" in str(error):
            raise Invalid(
                problem, "start the agent with its option docker, or 'plait docker relay'"
            ) from None
        raise Invalid(problem) from None


def read_running(project: Project, clients: Clients) -> set[str]:
    """Return the services that run here now."""
    return replace(project, containers=clients.docker(DockerEngine.inspect)).running
