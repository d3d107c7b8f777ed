"""The override file that moves a Compose project from Docker's bridges to Plait."""

import hashlib
import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from plait.compose.project import OVERRIDE, RESET, ComposeNetwork, ComposeProject
from plait.frontends.engines.options import read as read_options
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.host_address import RESOLVERS, any_resolver

_DRIVER = "plait"
_NAME_OPTION = "plait.network"
_BRIDGE_NAME = "com.docker.network.bridge.name"
"""The one option that is dropped. Others may restrict traffic, so Plait's driver accepts or refuses them."""
_REFUSED_POOL_KEYS = {
    "ip_range": "remove it, and keep fixed addresses free with 'plait subnet set --pool'",
    "aux_addresses": "remove them, and reserve each with 'plait port create --address'",
}
_PARKED = (
    "init: true",
    "entrypoint: [/this-service-runs-on-another-host]",
    'restart: "no"',
    "network_mode: none",
    *(f"{key}: {RESET} null" for key in ("networks", "ports", "links", "depends_on")),
)
"""Containers that only hold anonymous volumes. If a command starts one, Docker's init ends at once."""
_LONGEST_STEM = 54
_PLAIN = re.compile(
    r"(?!(?i:y|n|yes|no|on|off|true|false|null)\Z)[A-Za-z][A-Za-z0-9_.-]*|\d+(\.\d+){3}", re.ASCII
)
"""Texts that every YAML reads as texts without quotes."""


@dataclass(frozen=True, slots=True)
class HostFacts:
    """`holders`: by service, the number of its containers here, if they have anonymous volumes.

    `dns_search` and `dns_options`: those of containers that have none of their own. `zone`: Plait's in DNS.
    """

    holders: Mapping[str, int] = field(default_factory=dict)
    dns_search: Sequence[str] = ()
    dns_options: Sequence[str] = ()
    zone: str = "plait.internal"


@dataclass(frozen=True, slots=True)
class OverrideFile:
    """The file's lines, a line for each thing that is not moved, and one for each that the driver refuses."""

    lines: tuple[str, ...]
    remarks: tuple[str, ...]
    refusals: tuple[str, ...]


def override_of(
    project: ComposeProject, here: Collection[str] | None = None, host: HostFacts | None = None
) -> OverrideFile:
    """Return the override file. Raises Invalid if no network can be moved.

    With `here`, it is the file of one host: only these services run, and need no resolver in daemon.json.
    """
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
    networks = [line for key, network in moved.items() for line in _network_lines(key, network)]
    services = list(_service_lines(project, moved, here, host or HostFacts()))
    refusals = (f"network {key!r} can't be moved: {why}" for key in moved for why in _refusals(moved[key]))
    return OverrideFile(
        ("networks:", *networks, *(["services:", *services] if services else [])),
        tuple(remarks),
        tuple(refusals),
    )


def plait_name(docker_name: str) -> str:
    """Return a network's name in Plait: that in Docker, or else its beginning and a digest of it."""
    if checks.is_name(docker_name):
        return docker_name
    stem = re.sub(r"[^A-Za-z0-9_.-]", "-", docker_name).lstrip("_.-")[:_LONGEST_STEM]
    digest = hashlib.sha256(docker_name.encode(errors="backslashreplace")).hexdigest()[:8]
    return f"{stem}-{digest}" if stem else digest


def _obstacle(network: ComposeNetwork) -> str | None:
    if network.is_external:
        return "it is external: create it by 'docker network create -d plait --ipam-driver plait'"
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


def _network_lines(key: str, network: ComposeNetwork) -> Iterator[str]:
    options = {_NAME_OPTION: network.options.get(_NAME_OPTION) or plait_name(network.name)}
    tag = ""
    if _BRIDGE_NAME in network.options:
        options = {name: value for name, value in network.options.items() if name != _BRIDGE_NAME} | options
        tag = f"{OVERRIDE} "
    listed = ", ".join(f"{_scalar(name)}: {_scalar(value)}" for name, value in options.items())
    yield f"  {_scalar(key)}:"
    yield f"    driver: {_DRIVER}"
    yield f"    driver_opts: {tag}{{{listed}}}"
    yield f"    ipam: {{driver: {_DRIVER}}}"


def _service_lines(
    project: ComposeProject,
    moved: Mapping[str, ComposeNetwork],
    here: Collection[str] | None,
    host: HostFacts,
) -> Iterator[str]:
    for key, service in project.services.items():
        lines = []
        networks = [moved[each] for each in service.networks if each in moved]
        # A service's own DNS servers replace Docker's, and know no container of another host.
        if networks and (any(service.dns.values()) if here is None else key in here):
            ours = any_resolver(version=4 if any(each.has_ipv4 for each in networks) else 6)
            own = (written for written, address in service.dns.items() if address not in RESOLVERS)
            lines.append(f"dns: {OVERRIDE} [{', '.join(map(_scalar, (ours, *own)))}]")
            # With ndots, Docker forwards no name without a dot.
            if any(each.startswith("ndots:") for each in service.dns_options or host.dns_options):
                search = (
                    each for each in service.dns_search or host.dns_search if each not in (".", host.zone)
                )
                lines.append(f"dns_search: {OVERRIDE} [{', '.join(map(_scalar, (host.zone, *search)))}]")
        if here is not None and key not in here:
            lines += _elsewhere(host.holders.get(key, 0))
        elif here is not None and (remote := [each for each in service.depends_on if each not in here]):
            lines.append(f"depends_on: {{{', '.join(f'{_scalar(each)}: {RESET} null' for each in remote)}}}")
        if lines:
            yield f"  {_scalar(key)}:"
            yield from (f"    {line}" for line in lines)


def _elsewhere(holders: int) -> Iterator[str]:
    """The profile keeps the image of another host's service away. The rest holds if a command names it."""
    yield f"profiles: {OVERRIDE} [plait-elsewhere]"
    yield f"scale: {holders}"
    yield f"deploy: {OVERRIDE} {{replicas: {holders}}}"
    yield from _PARKED if holders else ()


def _scalar(text: str) -> str:
    if _PLAIN.fullmatch(text):
        return text
    quoted = json.dumps(text, ensure_ascii=False)
    return "".join(each if each.isprintable() else f"\\U{ord(each):08x}" for each in quoted)
