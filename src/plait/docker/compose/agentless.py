"""The move on a host without an agent, which can't adopt networks.

The override file defines the networks there, and Compose recreates the containers. Functions raise Invalid.
"""

import secrets
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from plait.docker.compose.client import Config, Container, Network, docker
from plait.docker.compose.override import OverrideFile, override_of
from plait.docker.compose.project import ComposeNetwork, ComposeProject
from plait.frontends.engines import options
from plait.intent import Intent
from plait.model.checks import Invalid
from plait.model.docker import BRIDGE, DRIVER, DockerNetwork, plait_name
from plait.store import keys
from plait.store.reads import read_below


def network_file(config: Config) -> OverrideFile:
    """Return the part of the override file that gives the networks to Plait."""
    networks = {
        key: ComposeNetwork(
            name=network.name,
            is_external=network.external,
            driver=network.driver,
            ipam_driver=network.ipam.driver,
            options=network.driver_opts,
            has_ipv4=network.enable_ipv4,
            pool_keys=frozenset(name for pool in network.ipam.config for name in pool),
        )
        for key, network in config.used_networks.items()
    }
    file = override_of(ComposeProject(config.name, networks, {}))
    if file.refusals:
        raise Invalid(file.refusals[0])
    return file


def name_in_plait(network: Network) -> str:
    return network.driver_opts.get(options.NETWORK) or plait_name(network.name)


async def host_name(networks: Iterable[Network], intent: Intent) -> str:
    """Let the driver judge these new networks, and return the host that it stores with Docker's networks."""
    with ExitStack() as trials:
        for network in networks:
            trials.enter_context(_trial(network))
        ids = docker("network", "ls", "--quiet", "--no-trunc").split()
        for stored in await read_below(intent.store, DockerNetwork, keys.DOCKER):
            if stored.id in ids and not stored.is_of_swarm:
                return stored.host
    raise Invalid("the store has no network of this Docker", "name the controllers' store by --store")


def check_unchanged(config: Config, own: Iterable[Container]) -> None:
    """Refuse to recreate a container with another image, or with a port that is open at further addresses."""
    for container in own:
        image, name = container.image, config.image_of(container.service)
        with suppress(Invalid):
            image = docker("image", "inspect", "--format={{.Id}}", name).strip()
        changes = [] if image == container.image else [f"run another image of {name}"]
        for port in config.services[container.service].ports:
            address, target = (
                port.get("host_ip") or "0.0.0.0",
                f"{port['target']}/{port.get('protocol', 'tcp')}",
            )
            if container.bindings.isdisjoint((target, at) for at in (address, "", "0.0.0.0")):
                changes.append(f"publish {target} at {address}")
        if changes:
            raise Invalid(
                f"container {container.name} would {changes[0]}",
                "set the variables that it was started with, or run 'docker compose up -d' first",
            )


@contextmanager
def _trial(network: Network) -> Iterator[None]:
    """Hold a network under another name in Docker."""
    name = f"plait-trial-{secrets.token_hex(4)}"
    switches = {
        "--internal": network.internal,
        "--ipv6": network.enable_ipv6,
        "--ipv4=false": not network.enable_ipv4,
    }
    given = network.driver_opts | {options.NETWORK: name_in_plait(network)}
    flags = [flag for flag, is_set in switches.items() if is_set]
    flags += (f"--opt={key}={value}" for key, value in given.items() if not key.endswith(f".{BRIDGE}.name"))
    flags += (
        f"--{key}={pool[key]}" for pool in network.ipam.config for key in ("subnet", "gateway") if key in pool
    )
    try:
        docker("network", "create", f"--driver={DRIVER}", f"--ipam-driver={DRIVER}", *flags, name)
    except Invalid as error:
        problem = f"network {network.name!r} can't be created on Plait: {error}"
        if "plugin" in str(error):
            raise Invalid(
                problem, "start the agent with its option docker, or 'plait docker relay'"
            ) from None
        raise Invalid(problem) from None
    try:
        yield
    finally:
        docker("network", "rm", name)
