"""Override files: one that gives a project's networks to Plait, and one with the services of a host."""

import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

from plait.docker.compose.client import Config, Service
from plait.docker.compose.project import OVERRIDE, RESET, ComposeNetwork, ComposeProject
from plait.frontends.engines.options import GATEWAY
from plait.frontends.engines.options import read as read_options
from plait.model.checks import Invalid
from plait.model.docker import plait_name
from plait.model.host_address import RESOLVERS, any_resolver
from plait.net.docker.containers import Container

_DRIVER = "plait"
_NAME_OPTION = "plait.network"
_BRIDGE_NAME = "com.docker.network.bridge.name"
"""The one option that is dropped. Others may restrict traffic, so Plait's driver accepts or refuses them."""
_REFUSED_POOL_KEYS = {
    "ip_range": "remove it, and keep fixed addresses free with 'plait subnet set --pool'",
    "aux_addresses": "remove them, and reserve each with 'plait port create --address'",
}
_PLAIN = re.compile(
    r"(?!(?i:y|n|yes|no|on|off|true|false|null)\Z)[A-Za-z][A-Za-z0-9_.-]*|\d+(\.\d+){3}", re.ASCII
)
"""Texts that every YAML reads as texts without quotes."""


@dataclass(frozen=True, slots=True)
class OverrideFile:
    """The file's lines, a line for each thing that is not moved, and one for each that the driver refuses."""

    lines: tuple[str, ...]
    remarks: tuple[str, ...]
    refusals: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Resolver:
    """The `zone` of Plait's resolver, and the settings of containers that have none of their own."""

    zone: str
    search: Sequence[str] = ()
    options: Sequence[str] = ()


def override_of(project: ComposeProject, gateway: str = "") -> OverrideFile:
    """Return the networks' file, with a `gateway` for Plait's. Raises Invalid if none can be moved."""
    stays = {key: reason for key, network in project.networks.items() if (reason := _obstacle(network))}
    moved = {key: network for key, network in project.networks.items() if key not in stays}
    remarks = [f"network {key!r} stays as it is, because {reason}" for key, reason in stays.items()]
    if not moved:
        reason = "; ".join(remarks) or "all its services have a network_mode"
        raise Invalid(f"project {project.name!r} has no network to move: {reason}")
    remarks += [
        f"network {key!r} loses its option {_BRIDGE_NAME}, because Plait makes no Linux bridge"
        for key, network in moved.items()
        if _BRIDGE_NAME in network.options
    ]
    networks = [line for key, network in moved.items() for line in _network_lines(key, network, gateway)]
    services = list(_service_lines(project, moved))
    refusals = (f"network {key!r} can't be moved: {why}" for key in moved for why in _refusals(moved[key]))
    return OverrideFile(
        ("networks:", *networks, *(["services:", *services] if services else [])),
        tuple(remarks),
        tuple(refusals),
    )


def _obstacle(network: ComposeNetwork) -> str | None:
    if network.is_external:
        return "it is external: 'plait docker adopt' adopts it"
    if network.driver not in ("", "bridge", _DRIVER):
        return f"it has the driver {network.driver!r}"
    if network.ipam_driver not in ("", "default", _DRIVER):
        return f"it has the IPAM driver {network.ipam_driver!r}"
    return None


def _refusals(network: ComposeNetwork) -> Iterator[str]:
    for key in sorted(network.pool_keys.intersection(_REFUSED_POOL_KEYS)):
        yield f"Plait's driver takes no {key}: {_REFUSED_POOL_KEYS[key]}"
    try:
        read_options({name: value for name, value in network.options.items() if "$" not in value})
    except Invalid as error:
        yield str(error)


def _network_lines(key: str, network: ComposeNetwork, gateway: str) -> Iterator[str]:
    options = {_NAME_OPTION: network.options.get(_NAME_OPTION) or plait_name(network.name)}
    if gateway and network.options.get(GATEWAY) != "docker":
        options[GATEWAY] = gateway
    tag = ""
    if _BRIDGE_NAME in network.options:
        options = {name: value for name, value in network.options.items() if name != _BRIDGE_NAME} | options
        tag = f"{OVERRIDE} "
    listed = ", ".join(f"{_scalar(name)}: {_scalar(value)}" for name, value in options.items())
    yield f"  {_scalar(key)}:"
    yield f"    driver: {_DRIVER}"
    yield f"    driver_opts: {tag}{{{listed}}}"
    yield f"    ipam: {{driver: {_DRIVER}}}"


def _service_lines(project: ComposeProject, moved: Mapping[str, ComposeNetwork]) -> Iterator[str]:
    for key, service in project.services.items():
        networks = [moved[each] for each in service.networks if each in moved]
        # A service's own DNS servers replace Docker's, and know no container of another host.
        if networks and any(service.dns.values()):
            ours = any_resolver(version=4 if any(each.has_ipv4 for each in networks) else 6)
            own = (written for written, address in service.dns.items() if address not in RESOLVERS)
            yield f"  {_scalar(key)}:"
            yield f"    {_list_line('dns', ours, *own)}"


def host_lines(
    config: Config,
    here: Collection[str],
    containers: Sequence[Container] = (),
    *,
    resolver: Resolver | None = None,
    on_demand: Collection[str] = (),
) -> list[str]:
    """Return the file with which Compose starts only these services. `containers`: the project's, here.

    The services get the `resolver` on a host where no agent answers them first. Those `on_demand` keep their
    own profiles.
    """
    lines: list[str] = []
    for name, service in config.services.items():
        own = [each for each in containers if each.origin.service == name]
        dns = _new_resolver_lines(config, service, resolver) if resolver else _resolver_lines(service, own)
        fields = list(dns if name in here or name in on_demand else _elsewhere(own))
        startable = {*here, *on_demand} if name in on_demand else here
        local = {other: how for other, how in service.depends_on.items() if other in startable}
        if local != service.depends_on:
            # Before Compose 2.29, `!reset` of one key misses the items of a list.
            fields.append(
                f"depends_on: {OVERRIDE} {json.dumps(local)}" if local else f"depends_on: {RESET} null"
            )
        if fields:
            lines += (f"  {_scalar(name)}:", *(f"    {field}" for field in fields))
    return ["services:", *lines] if lines else []


def images_file(config: Config, counts: Mapping[str, int]) -> str:
    """Return the file with which `up --no-recreate` creates no container, network or volume.

    `counts`: the containers of each service.
    """
    lines = ["services:"]
    for name in config.services:
        count = counts.get(name, 0)
        fields = [
            f"{key}: {RESET} null" for key in ("networks", "volumes", "volumes_from", "links", "ipc", "pid")
        ]
        fields += ("network_mode: none", f"scale: {count}", f"deploy: {OVERRIDE} {{replicas: {count}}}")
        lines += (f"  {_scalar(name)}:", *(f"    {field}" for field in fields))
    return "\n".join(lines)


def has_added_resolver(service: Service, container: Container) -> bool:
    """Whether a move without adoption has given a container Plait's resolver."""
    return any(
        first in RESOLVERS and first not in service.dns for first in (container.host_config.dns or [])[:1]
    )


def _resolver_lines(service: Service, containers: Sequence[Container]) -> Iterator[str]:
    """Keep the settings of that move, because Compose would recreate a database without them."""
    for container in [each for each in containers if has_added_resolver(service, each)][:1]:
        servers, domains = container.host_config.dns or [], tuple(container.host_config.dns_search or ())
        yield _list_line("dns", servers[0], *service.dns)
        if domains and service.dns_search in ((), domains[1:]):
            yield _list_line("dns_search", *domains)


def _new_resolver_lines(config: Config, service: Service, resolver: Resolver) -> Iterator[str]:
    if not (
        networks := [config.networks[key] for key in service.networks if config.networks[key].is_movable]
    ):
        return
    ours = any_resolver(version=4 if any(network.enable_ipv4 for network in networks) else 6)
    yield _list_line("dns", ours, *(server for server in service.dns if server not in RESOLVERS))
    # With ndots, Docker forwards no name without a dot.
    if any(option.startswith("ndots:") for option in service.dns_opt or resolver.options):
        zone, domains = resolver.zone, service.dns_search or resolver.search
        yield _list_line("dns_search", zone, *(domain for domain in domains if domain not in (".", zone)))


def _elsewhere(containers: Sequence[Container]) -> Iterator[str]:
    """The profile keeps the image of another host's service away. The scale holds if a command names it."""
    holders = sum(each.has_anonymous_volumes for each in containers)
    yield f"profiles: {OVERRIDE} [plait-elsewhere]"
    yield f"scale: {holders}"
    yield f"deploy: {OVERRIDE} {{replicas: {holders}}}"


def _list_line(key: str, *items: str) -> str:
    return f"{key}: {OVERRIDE} [{', '.join(map(_scalar, items))}]"


def _scalar(text: str) -> str:
    if _PLAIN.fullmatch(text):
        return text
    quoted = json.dumps(text, ensure_ascii=False)
    return "".join(each if each.isprintable() else f"\\U{ord(each):08x}" for each in quoted)
