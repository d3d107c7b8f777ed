"""The settings of one host's proxy. They stay on that host, so no other host or project can choose them."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from plait.features.https.model import HTTP_PORT, HTTPS_PORT
from plait.model import formats
from plait.model.checks import Invalid

if TYPE_CHECKING:
    from plait.agent.options.config import Config

COMPONENT = "proxy"
"""The proxy's name in the host's health."""
LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"
SET_UP_AGAIN = "run 'plait proxy setup' again"


class CustomSite(msgspec.Struct, frozen=True):
    """An admin's own configuration of a host name: its `text` in a Caddyfile, and what Caddy made of it."""

    text: str
    routes: list[Any]
    error_routes: list[Any]


class ProxySettings(msgspec.Struct, frozen=True, kw_only=True):
    """`run_dir`: the folder in which Caddy has its admin socket and its log of failed orders.

    `ca`: the URL of the ACME directory. `ca_file`: the certificate that verifies it; None: the system's do.
    `certificates`: the files of own certificates and of their keys. `trusted_proxies`: the prefixes of a CDN
    or proxy in front. `http_port`, `https_port`: the host's. `custom`: by host name.
    """

    run_dir: str
    ca: str = LETS_ENCRYPT
    ca_file: str | None = None
    email: str | None = None
    certificates: tuple[tuple[str, str], ...] = ()
    trusted_proxies: tuple[str, ...] = ()
    has_access_log: bool = False
    http_port: int = HTTP_PORT
    https_port: int = HTTPS_PORT
    custom: dict[str, CustomSite] = msgspec.field(default_factory=dict)

    @property
    def admin_socket(self) -> Path:
        return Path(self.run_dir, "admin.sock")

    @property
    def failure_log(self) -> Path:
        return Path(self.run_dir, "orders.log")


def settings_file(config: "Config") -> Path:
    """Return the file in which the agent keeps the settings. The host has a proxy while it exists."""
    return config.state_dir / "proxy.json"


def unfinished_file(config: "Config") -> Path:
    """Return the file that has the settings while a set-up or a removal is not complete."""
    return config.state_dir / "proxy.unfinished"


def namespace_of(config: "Config") -> str:
    """Return the name of the proxy's network namespace."""
    from plait.net.devices.host_services import digest_of  # Listings import this module.

    return f"plait-proxy-{digest_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host)}"


def read_settings(file: Path) -> ProxySettings:
    """Raises OSError, Invalid."""
    try:
        return formats.decode(ProxySettings, file.read_bytes(), file)
    except msgspec.DecodeError as error:
        raise Invalid(f"{file} can't be read ({error})", SET_UP_AGAIN) from None
