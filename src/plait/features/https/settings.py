"""The settings of one host's proxy. They stay on that host, so no other host can choose its CA."""

from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from plait.agent.options.config import Config

COMPONENT = "proxy"
"""The proxy's name in the host's health."""
LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"


class ProxySettings(msgspec.Struct, frozen=True, kw_only=True):
    """`run_dir`: the folder in which Caddy has its admin socket and its log of failed orders.

    `ca`: the URL of the ACME directory. `ca_file`: the certificate that verifies it; None: the system's do.
    """

    run_dir: str
    ca: str = LETS_ENCRYPT
    ca_file: str | None = None
    email: str | None = None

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
    from plait.net.host_services import digest_of  # Listings import this module.

    return f"plait-proxy-{digest_of(ovsdb=config.ovsdb, bridge=config.bridge, host=config.host)}"
