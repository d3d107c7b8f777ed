"""dockerd's settings for bridges that its API does not show. Source: moby, daemon/config."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field

import msgspec

from plait.model.engines.docker import BRIDGE
from plait.net.docker.dockerd import Dockerd
from plait.runtime.input_file import document_text

_DIRECT_ROUTING = ("allow-direct-routing", "bridge-accept-fwmark")


@dataclass(frozen=True, slots=True)
class DaemonSettings:
    """`direct_routing`: the settings that allow it. `defaults`: the options that a new bridge gets."""

    direct_routing: tuple[str, ...] = ()
    defaults: Mapping[str, str] = field(default_factory=dict)


def settings_of(daemon: Dockerd | None) -> DaemonSettings:
    """Return the settings in dockerd's arguments and configuration file."""
    if daemon is None:
        return DaemonSettings()
    configured: dict[str, object] = {}
    defaults: dict[str, str] = {}
    with suppress(OSError, msgspec.DecodeError):
        text = document_text(daemon.configuration.read_bytes(), "replace")
        configured = msgspec.json.decode(text, type=dict[str, object])
        by_driver = configured.get("default-network-opts") or {}
        defaults = msgspec.convert(by_driver, dict[str, dict[str, str]]).get(BRIDGE, {})
    for given in daemon.values("--default-network-opt"):
        driver, _, option = given.partition("=")
        if driver == BRIDGE:
            name, _, value = option.partition("=")
            defaults[name] = value
    flags = {name: value for name, _, value in (argument.partition("=") for argument in daemon.arguments)}
    allowing = (
        name
        for name in _DIRECT_ROUTING
        if configured.get(name) or flags.get(f"--{name}", "0").lower() not in ("false", "f", "0")
    )
    return DaemonSettings(tuple(allowing), defaults)
