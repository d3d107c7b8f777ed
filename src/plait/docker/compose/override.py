"""Override files: one that gives a project's networks to Plait, and one with the services of a host."""

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

from plait.docker.compose.client import OVERRIDE, RESET, Config, Network, Service
from plait.frontends.engines.options import GATEWAY, NETWORK
from plait.frontends.engines.options import read as read_options
from plait.manifest.text.yaml_text import to_yaml, yaml_scalar
from plait.model.checks import Invalid
from plait.model.engines.docker import DRIVER, plait_name
from plait.model.networks.host_address import RESOLVERS, any_resolver
from plait.net.docker.containers import Container

_BRIDGE_NAME = "com.docker.network.bridge.name"
"""The one option that is dropped. Others may restrict traffic, so Plait's driver accepts or refuses them."""
_REFUSED_POOL_KEYS = {
    "ip_range": "remove it, and keep fixed addresses free with 'plait subnet set --pool'",
    "aux_addresses": "remove them, and reserve each with 'plait port create --address'",
}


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


def override_of(config: Config, gateway: str = "") -> OverrideFile:
    """Return the networks' file, with a `gateway` for Plait's. Raises Invalid if none can be moved."""
    used = config.used_networks
    moved = {key: network for key, network in used.items() if network.is_movable}
    stays = (key for key in used if key not in moved)
    remarks = [f"network {key!r} stays as it is, because {_obstacle(used[key])}" for key in stays]
    if not moved:
        reason = "; ".join(remarks) or "all its services have a network_mode"
        raise Invalid(f"project {config.name!r} has no network to move: {reason}")
    remarks += [
        f"network {key!r} loses its option {_BRIDGE_NAME}, because Plait makes no Linux bridge"
        for key, network in moved.items()
        if _BRIDGE_NAME in network.driver_opts
    ]
    networks = [line for key, network in moved.items() for line in _network_lines(key, network, gateway)]
    refusals = (f"network {key!r} can't be moved: {why}" for key in moved for why in _refusals(moved[key]))
    return OverrideFile(("networks:", *networks), tuple(remarks), tuple(refusals))


def _obstacle(network: Network) -> str:
    if network.external:
        return "it is external: 'plait docker adopt' adopts it"
    if network.driver not in ("", "bridge", DRIVER):
        return f"it has the driver {network.driver!r}"
    return f"it has the IPAM driver {network.ipam.driver!r}"


def _refusals(network: Network) -> Iterator[str]:
    for key in sorted({key for pool in network.ipam.config for key in pool} & _REFUSED_POOL_KEYS.keys()):
        yield f"Plait's driver takes no {key}: {_REFUSED_POOL_KEYS[key]}"
    try:
        read_options(network.driver_opts)
    except Invalid as error:
        yield str(error)


def _network_lines(key: str, network: Network, gateway: str) -> Iterator[str]:
    options = {NETWORK: network.driver_opts.get(NETWORK) or plait_name(network.name)}
    if gateway and network.driver_opts.get(GATEWAY) != "docker":
        options[GATEWAY] = gateway
    tag = ""
    if _BRIDGE_NAME in network.driver_opts:
        options = {
            name: value for name, value in network.driver_opts.items() if name != _BRIDGE_NAME
        } | options
        tag = f"{OVERRIDE} "
    yield f"  {yaml_scalar(key)}:"
    yield f"    driver: {DRIVER}"
    yield f"    driver_opts: {tag}{to_yaml(options, flow_style=True)}"
    yield f"    ipam: {{driver: {DRIVER}}}"


def dns_lines(config: Config) -> list[str]:
    """Return the file for the services whose own DNS servers know no container of another host."""
    with_dns = {name: service for name, service in config.services.items() if any(service.dns)}
    return _sections(config, {name: _servers_lines(config, service) for name, service in with_dns.items()})


def _sections(config: Config, fields: Mapping[str, Sequence[str]]) -> list[str]:
    """Return the lines that give services and jobs these fields."""
    lines: dict[str, list[str]] = {"services:": [], "jobs:": []}
    for name in filter(fields.get, fields):
        section = lines["jobs:" if config.services[name].is_job else "services:"]
        section += (f"  {yaml_scalar(name)}:", *(f"    {field}" for field in fields[name]))
    return [line for key, section in lines.items() if section for line in (key, *section)]


def _servers_lines(config: Config, service: Service) -> list[str]:
    """Return the line that puts Plait's resolver first; none for a service outside Plait's networks."""
    networks = [config.networks[key] for key in service.networks if config.networks[key].is_movable]
    ours = any_resolver(version=4 if any(network.enable_ipv4 for network in networks) else 6)
    own = (server for server in service.dns if server not in RESOLVERS)
    return [_list_line("dns", ours, *own)] if networks else []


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
    by_service = {}
    for name, service in config.services.items():
        own = [each for each in containers if each.origin.service == name]
        dns = _new_resolver_lines(config, service, resolver) if resolver else _resolver_lines(service, own)
        fields = list(dns if name in here or name in on_demand else _elsewhere(service, own))
        startable = {*here, *on_demand} if name in on_demand else {*here}
        if service.is_job:  # It loads only with active dependencies, and no service's profile is.
            startable = {*here, *config.jobs.intersection(on_demand)}
        local = {other: how for other, how in service.depends_on.items() if other in startable}
        if local != service.depends_on:
            # Before Compose 2.29, `!reset` of one key misses the items of a list.
            fields.append(
                f"depends_on: {OVERRIDE} {json.dumps(local)}" if local else f"depends_on: {RESET} null"
            )
        by_service[name] = fields
    return _sections(config, by_service)


def images_file(config: Config, counts: Mapping[str, int]) -> str:
    """Return the file with which `up --no-recreate` creates no container, network, volume or job.

    `counts`: the containers of each service.
    """
    by_service = {}
    for name, service in config.services.items():
        count = counts.get(name, 0)
        fields = [
            f"{key}: {RESET} null" for key in ("networks", "volumes", "volumes_from", "links", "ipc", "pid")
        ]
        fields += ("network_mode: none", f"scale: {count}", f"deploy: {OVERRIDE} {{replicas: {count}}}")
        if service.pre_start:
            images = [{"image": hook.image or config.image_of(name)} for hook in service.pre_start]
            fields.append(f"pre_start: {OVERRIDE} {json.dumps(images)}")
        by_service[name] = [] if service.is_job else fields
    return "\n".join((*_sections(config, by_service), *([f"jobs: {RESET} null"] if config.jobs else ())))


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
    if not (servers := _servers_lines(config, service)):
        return
    yield from servers
    # With ndots, Docker forwards no name without a dot.
    if any(option.startswith("ndots:") for option in service.dns_opt or resolver.options):
        zone, domains = resolver.zone, service.dns_search or resolver.search
        yield _list_line("dns_search", zone, *(domain for domain in domains if domain not in (".", zone)))


def _elsewhere(service: Service, containers: Sequence[Container]) -> Iterator[str]:
    """The profile keeps the image of another host's service away. The rest holds if a command names it."""
    yield f"profiles: {OVERRIDE} [plait-elsewhere]"
    if service.is_job:
        yield f"triggers: {OVERRIDE} {{manual: false}}  # It does not belong to this host."
        return
    holders = sum(each.has_anonymous_volumes for each in containers)
    yield f"scale: {holders}"
    yield f"deploy: {OVERRIDE} {{replicas: {holders}}}"


def _list_line(key: str, *items: str) -> str:
    return f"{key}: {OVERRIDE} {to_yaml(items, flow_style=True)}"
