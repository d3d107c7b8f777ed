"""The parts of a host that devices need: a private key, a namespace, and a UDP port in the firewall."""

from pathlib import Path
from typing import TYPE_CHECKING

from plait.agent.options.config import Config
from plait.features.devices.model import public_key
from plait.features.devices.options import DeviceOptions
from plait.model.checks import Invalid
from plait.net.devices import wireguard
from plait.net.devices.host_services import digest_of
from plait.net.devices.links import LinkUnusable
from plait.net.devices.namespaces import NamespaceUnusable
from plait.net.devices.wireguard import WireguardUnusable
from plait.net.disk.files import write_secret
from plait.net.firewall import listing
from plait.net.firewall.matches import Packet
from plait.net.firewall.openings import Opening, blocks, commands
from plait.net.host_uplink.link import default_devices

if TYPE_CHECKING:
    from plait.features.devices.namespace import DeviceNamespace


UNUSABLE = (WireguardUnusable, NamespaceUnusable, LinkUnusable, OSError)
"""All that a host's namespace for devices raises."""


def namespace_of(config: Config) -> "DeviceNamespace":
    from plait.features.devices.namespace import DeviceNamespace

    return DeviceNamespace(digest_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host))


def key_file(config: Config) -> Path:
    """Return the file of the host's private key. It exists once the host has had a device."""
    return config.state_dir / "devices.key"


def private_key(config: Config) -> str:
    """Return the host's private key, and create it at the first call. Raises WireguardUnusable, OSError."""
    file = key_file(config)
    if not file.exists():
        write_secret(file, wireguard.new_key().encode())
    try:
        # A private key has the form of a public one. `wg` would print a damaged key in its refusal.
        return public_key(file.read_text(errors="replace").strip())
    except Invalid:
        raise WireguardUnusable(f"{file} has no key: restore it, or remove it for a new key") from None


def openings(config: Config) -> list[Opening]:
    """Return the UDP port, if this host has had a device."""
    return [_opening(config)] if key_file(config).exists() else []


def firewall_warning(config: Config) -> str:
    """Return a warning with its remedy if the firewall seems to drop tunnels. Raises NamespaceUnusable."""
    opening, device = _opening(config), min(default_devices(), default=None)
    blocked = blocks(listing.read(), {opening: [Packet(opening.protocol, opening.port, device)]})
    if not blocked:
        return ""
    remedy = "'plait cluster firewall' on that host"
    if not all(each.is_ufw or each.is_firewalld for each in blocked):
        remedy = f"'{'; '.join(commands(blocked))}' on that host, and add it to the saved rules"
    return f"the firewall of {config.host} drops {opening}, the port for devices: run {remedy}"


def remove(config: Config) -> None:
    """Remove the namespace and the private key."""
    namespace_of(config).remove()
    key_file(config).unlink(missing_ok=True)


def _opening(config: Config) -> Opening:
    return Opening("udp", config.of(DeviceOptions).device_port)
