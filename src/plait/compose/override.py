"""The override file that moves a Compose project from Docker's bridges to Plait."""

import hashlib
import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from plait.compose.project import OVERRIDE, ComposeNetwork, ComposeProject
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.host_address import RESOLVERS, any_resolver

_DRIVER = "plait"
_NAME_OPTION = "plait.network"
_BRIDGE_NAME = "com.docker.network.bridge.name"
"""The one option that is dropped. Others may restrict traffic, so Plait's driver accepts or refuses them."""
_LONGEST_STEM = 54
_PLAIN = re.compile(
    r"(?!(?i:y|n|yes|no|on|off|true|false|null)\Z)[A-Za-z][A-Za-z0-9_.-]*|\d+(\.\d+){3}", re.ASCII
)
"""Texts that every YAML reads as texts without quotes."""


@dataclass(frozen=True, slots=True)
class OverrideFile:
    """The file's lines, and a line for each thing that is not moved."""

    lines: tuple[str, ...]
    remarks: tuple[str, ...]


def override_of(project: ComposeProject) -> OverrideFile:
    """Return the override file. Raises Invalid if no network can be moved."""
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
    services = list(_service_lines(project, moved))
    return OverrideFile(
        ("networks:", *networks, *(["services:", *services] if services else [])), tuple(remarks)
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


def _service_lines(project: ComposeProject, moved: Mapping[str, ComposeNetwork]) -> Iterator[str]:
    """A service's own DNS servers replace Docker's, and know no container of another host."""
    for key, service in project.services.items():
        networks = [moved[each] for each in service.networks if each in moved]
        if any(service.dns.values()) and networks:
            ours = any_resolver(version=4 if any(each.has_ipv4 for each in networks) else 6)
            own = (written for written, address in service.dns.items() if address not in RESOLVERS)
            yield f"  {_scalar(key)}:"
            yield f"    dns: {OVERRIDE} [{', '.join(map(_scalar, (ours, *own)))}]"


def _scalar(text: str) -> str:
    if _PLAIN.fullmatch(text):
        return text
    quoted = json.dumps(text, ensure_ascii=False)
    return "".join(each if each.isprintable() else f"\\U{ord(each):08x}" for each in quoted)
