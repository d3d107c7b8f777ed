"""The checks that run before a move stops anything. Each raises Invalid with the remedy."""

import os
import secrets
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from plait.compose.client import Config, Container, Network, docker
from plait.frontends.engines import labels, options
from plait.frontends.engines.provisioning import CHOSEN_V4
from plait.intent import Intent, NotFound
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.model.checks import Invalid
from plait.model.docker import OVERRIDE_FILE
from plait.net.firewall import docker_user, listing

_POOL = str(CHOSEN_V4[0])


@dataclass(frozen=True, slots=True)
class ClusterFacts:
    """`hosts`: by service, the hosts that run it in the project's networks on Plait."""

    hosts: Mapping[str, set[str]]
    has_host_uplink: bool


def check_split(config: Config, here: Collection[str]) -> None:
    """Refuse unknown services, and a split between services that work only on one host."""
    for name in here:
        if name not in config.services:
            raise Invalid(
                f"project {config.name!r} has no service {name!r}",
                f"choose from {', '.join(config.services)}",
            )
    for name, service in config.services.items():
        modes = {"network_mode": service.network_mode, "ipc": service.ipc, "pid": service.pid}
        ties = [(key, mode.partition(":")[2]) for key, mode in modes.items() if mode.startswith("service:")]
        ties += [("volumes_from", each.partition(":")[0]) for each in service.volumes_from]
        ties += [("links", each.partition(":")[0]) for each in service.links]
        for key, other in ties:
            if name in here and other in config.services and other not in here:
                raise Invalid(f"service {name!r} needs {other!r} on its own host, by its {key}", "name both")


def split_volumes(config: Config, here: Collection[str]) -> Iterator[str]:
    """Yield a warning for each volume or folder that a service writes, and that two hosts would use."""
    mounts = [(name, each) for name, service in config.services.items() for each in service.volumes]
    for source in sorted({each.source for _, each in mounts if each.source and not each.read_only}):
        users = {name in here: name for name, each in mounts if each.source == source}
        if len(users) == 2:
            yield f"{users[True]!r} and {users[False]!r} no longer share {source}: each host has its own"


def check_files(files: Iterable[Path], own: Iterable[Container]) -> None:
    """Refuse to recreate containers without a file that they were created from."""
    known = {os.path.realpath(each) for each in files}
    for container in own:
        for file in map(Path, container.files):
            if file.name != OVERRIDE_FILE and os.path.exists(file) and os.path.realpath(file) not in known:
                raise Invalid(
                    f"container {container.name} was created from {file}",
                    "name all its files by -f, or run 'docker compose up -d --force-recreate' first",
                )


def check_variables(config: Config, own: Iterable[Container]) -> None:
    """Refuse to recreate containers with other variables: sudo drops those of the user's shell."""
    for container in (each for each in own if each.is_running):
        for name, value in config.services[container.service].environment.items():
            has = container.environment.get(name, "").replace("$", "$$")
            if value is not None and value != has and not name.startswith("COMPOSE_"):
                raise Invalid(
                    f"container {container.name} would get another value of {name}",
                    "set the variables that it was started with, or run 'docker compose up -d' first",
                )


def check_strangers(networks: Collection[str], others: Iterable[Container]) -> None:
    """Refuse to replace a network under a container that the move would not create again."""
    for container in others:
        for network in sorted(container.networks.intersection(networks)):
            raise Invalid(
                f"container {container.name} is in network {network}, but is no service of the project",
                f"remove it, or run 'docker network disconnect {network} {container.name}'",
            )


def check_firewall(networks: Iterable[Network]) -> Iterator[str]:
    """Refuse a new subnet for a bridge that iptables closes by its present one; warn of other rules."""
    tables = listing.read()
    for network in networks:
        present = docker(
            "network", "inspect", "--format={{range .IPAM.Config}}{{.Subnet}} {{end}}", network.name
        )
        kept = {pool.get("subnet") for pool in network.ipam.config}
        for subnet in (each for each in present.split() if each not in kept and ":" not in each):
            for rule in docker_user.left_behind(tables, subnet, _POOL):
                problem = (
                    f"firewall rule '{rule}' would miss network {network.name}: keep {subnet} by the "
                    f"network's ipam.config, or add the same rule for {_POOL}"
                )
                if docker_user.is_refusal(rule):
                    raise Invalid(problem)
                yield problem


async def check_cluster(config: Config, intent: Intent) -> ClusterFacts:
    """Refuse labels that would cut a container off. Raises StoreError, too."""
    hosts: dict[str, set[str]] = {name: set() for name in config.services}
    for key, network in config.networks.items():
        if network.driver != "plait":
            continue
        wanted = options.read(network.driver_opts)
        project = Intent(intent.store, project=wanted.project)
        try:
            ports = await project.ports.list(network=wanted.network)
        except NotFound:
            ports = []
        for name in (name for name, service in config.services.items() if key in service.networks):
            hosts[name] |= {
                port.host for port in ports if port.host and port.workload == f"{config.name}/{name}"
            }
            try:
                for group in labels.read(config.services[name].labels).groups:
                    await project.groups.get(group)
            except (Invalid, NotFound) as error:
                raise Invalid(f"service {name!r}: {error}") from None
    return ClusterFacts(hosts, await find_host_uplink(intent.store) is not None)


def try_network(network: Network) -> None:
    """Create and remove a network under another name in Docker, so that the driver itself judges it."""
    name = f"plait-trial-{secrets.token_hex(4)}"
    switches = {
        "--internal": network.internal,
        "--ipv6": network.enable_ipv6,
        "--ipv4=false": not network.enable_ipv4,
    }
    flags = [
        *(flag for flag, is_set in switches.items() if is_set),
        *(f"--opt={key}={value}" for key, value in network.driver_opts.items()),
        *(
            f"--{key}={pool[key]}"
            for pool in network.ipam.config
            for key in ("subnet", "gateway")
            if key in pool
        ),
    ]
    try:
        docker("network", "create", "--driver=plait", "--ipam-driver=plait", *flags, name)
    except Invalid as error:
        remedy = ": start the agent with its option docker" if '"plait" not found' in str(error) else ""
        raise Invalid(f"network {network.name} can't be created on Plait: {error}{remedy}") from None
    docker("network", "rm", name)
