"""Where Prometheus scrapes the agent."""

from dataclasses import dataclass
from ipaddress import ip_address
from typing import Annotated
from urllib.parse import urlsplit

from plait.agent.options.option import ConfigError, Option

METRICS_PORT = 9794
MIN_TOKEN_CHARACTERS = 16


@dataclass(frozen=True, kw_only=True)
class MetricsOptions:
    """Options for the metrics endpoint."""

    metrics_listen: Annotated[
        str | None,
        Option(
            "The address at which Prometheus scrapes [metrics](../how-to/monitoring.md) over HTTP, like "
            f"`127.0.0.1:{METRICS_PORT}`. An address other than loopback needs `metrics_token`.",
            automatic="none, no port is open",
        ),
    ] = None
    metrics_token: Annotated[
        str | None,
        Option(
            "The bearer token that a scraper must send. Set it in the file, because other users can read a "
            "flag.",
            automatic="none",
            is_secret=True,
        ),
    ] = None

    @property
    def metrics_address(self) -> tuple[str, int] | None:
        """The IP address and the port of `metrics_listen`. Raises ValueError."""
        if self.metrics_listen is None:
            return None
        parts = urlsplit("//" + self.metrics_listen.strip().removeprefix("http://").removesuffix("/metrics"))
        if parts.port == 0 or parts.path.strip("/") or parts.query or parts.fragment or "@" in parts.netloc:
            raise ValueError(self.metrics_listen)
        host = {None: "0.0.0.0", "localhost": "127.0.0.1"}.get(parts.hostname, parts.hostname)
        return str(ip_address(host or "")), parts.port or METRICS_PORT

    def check_metrics(self) -> None:
        """Raises ConfigError."""
        try:
            address = self.metrics_address
        except ValueError:
            raise ConfigError(
                f"option metrics_listen = {self.metrics_listen!r} is not an address with a port: write it "
                f"like 127.0.0.1:{METRICS_PORT} or [::1]:{METRICS_PORT}"
            ) from None
        if address is not None and not ip_address(address[0]).is_loopback and self.metrics_token is None:
            raise ConfigError(
                f"option metrics_listen = {self.metrics_listen!r} is open to other machines: set "
                "metrics_token, or choose 127.0.0.1"
            )
        if self.metrics_token is not None and len(self.metrics_token) < MIN_TOKEN_CHARACTERS:
            raise ConfigError(
                f"option metrics_token is shorter than {MIN_TOKEN_CHARACTERS} characters: generate one with "
                "'openssl rand -hex 16'"
            )
