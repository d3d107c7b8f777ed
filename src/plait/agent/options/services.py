"""This host's services for endpoints and for its own programs: tunnels, health, names, Docker, metrics."""

import re
from dataclasses import dataclass
from enum import StrEnum
from ipaddress import ip_address
from pathlib import Path
from typing import Annotated
from urllib.parse import urlsplit

from plait.agent.options.option import ConfigError, Option
from plait.flows.alias import ALIASES_V6
from plait.model import checks
from plait.model.entities import Transport
from plait.wire.membership import INTERVAL_S

METRICS_PORT = 9794
MIN_TOKEN_CHARACTERS = 16
_DEVICES = re.compile(r"[\w.@-]+\*?", re.ASCII)


class ImageLabels(StrEnum):
    """The handling of the labels for Plait that a container has from its image."""

    NOTICE = "notice"
    TRUST = "trust"
    REFUSE = "refuse"


@dataclass(frozen=True, kw_only=True)
class ServiceOptions:
    """Options for tunnels, DNS, health checks and container engines."""

    host_services: Annotated[
        bool,
        Option(
            "Answer endpoints' DNS queries and run health checks, in a network namespace that the agent "
            "creates. This needs CAP_SYS_ADMIN and one port of the bridge. Without it, every backend of a "
            "load-balanced service counts as healthy.",
        ),
    ] = True
    host_networks: Annotated[
        tuple[str, ...],
        Option(
            "Networks (NAME or PROJECT/NAME) whose services and endpoints this host's own programs can "
            "reach. The host gets an address and an interface `to-NAME` in each. Endpoints in these "
            "networks can't reach the host.",
            automatic="none",
        ),
    ] = ()
    host_networks_from: Annotated[
        tuple[str, ...],
        Option(
            "Devices, such as `wg0` or `br-*`, from which this host may route into its `host_networks`. Your "
            "own rule has to masquerade these packets, and they then pass all rules that admit the host.",
            automatic="none",
        ),
    ] = ()
    multicast_query_s: Annotated[
        int,
        Option(
            "Interval of IGMP and MLD queries in networks whose router routes multicast. A multicast "
            "membership expires after two queries without a report.",
            unit="seconds",
            low=3,
            high=127,
        ),
    ] = INTERVAL_S
    underlay_address: Annotated[
        str | None,
        Option(
            "This host's IPv4 or IPv6 address to which other hosts send tunnel traffic. With `encryption`, "
            "they send the encrypted traffic to it, and without this option also to the other NICs.",
            automatic="the source address of the route to the store, else of the default route",
        ),
    ] = None
    transports: Annotated[
        tuple[Transport, ...],
        Option(
            "The transports that this host supports, each with its own port on the bridge. Networks with "
            "another transport are unreachable from this host.",
        ),
    ] = tuple(Transport)
    vxlan_port: Annotated[
        int | None,
        Option(
            "The UDP port of this host's VXLAN tunnels. Each host announces its own port, so ports may "
            "differ between hosts and can be changed in any order. Docker's swarm and other software use "
            "4789.",
            unit="port number",
            low=1024,
            high=65535,
            automatic="the port that this host had, else that of most other hosts; 7948 in a new cluster, "
            "4789 where `reach` has `evpn`",
        ),
    ] = None
    geneve_port: Annotated[
        int | None,
        Option(
            "The UDP port of this host's Geneve tunnels, which works like `vxlan_port`. OVN uses 6081.",
            unit="port number",
            low=1024,
            high=65535,
            automatic="as for `vxlan_port`; 7949 in a new cluster, 6081 where `reach` has `evpn`",
        ),
    ] = None
    dns: Annotated[
        bool,
        Option(
            "Answer endpoints' DNS queries on this host, and advertise this resolver in subnets that have "
            "no `dns` servers. Needs `host_services`.",
        ),
    ] = True
    dns_zone: Annotated[
        str,
        Option(
            "The DNS domain of endpoints and services, as in `web.blue.plait.internal`. It must be the "
            "same on all hosts, and must not exist outside the cluster.",
        ),
    ] = "plait.internal"
    dns_ttl_s: Annotated[
        int,
        Option(
            "The TTL of DNS answers for names in `dns_zone`. A higher value saves queries, but endpoints "
            "use outdated addresses for longer.",
            unit="seconds",
            low=0,
            high=5,
        ),
    ] = 5
    dns_upstreams: Annotated[
        tuple[str, ...],
        Option(
            "The addresses of the upstream DNS servers for names outside `dns_zone`. The resolver tries "
            "them in this order when one fails or does not answer.",
            automatic="with `docker`, your own in Docker's daemon.json; else those in /etc/resolv.conf, "
            "with its options",
        ),
    ] = ()
    docker: Annotated[
        bool,
        Option(
            "Run the network plugin for this host's Docker (`docker network create --driver plait`). The "
            "agent also tracks containers' names and labels, and cleans up after crashes.",
        ),
    ] = False
    docker_plugins: Annotated[
        Path,
        Option(
            "The folder in which Docker looks for plugins. The agent creates its socket `plait.sock` there.",
        ),
    ] = Path("/run/docker/plugins")
    docker_engine: Annotated[
        Path,
        Option(
            "Docker's unix socket.",
        ),
    ] = Path("/run/docker.sock")
    podman_storage: Annotated[
        Path,
        Option(
            "The folder of Podman's containers, where the agent reads their labels. The agent also reads "
            "the folder that Podman's `storage.conf` names.",
        ),
    ] = Path("/var/lib/containers/storage")
    image_labels: Annotated[
        ImageLabels,
        Option(
            "What happens if a container of Docker or podman has a `plait.*` label "
            "[from its image](docker-options.md#labels-of-images). With `refuse` the container does not "
            "start, and an image's `traefik.*` label costs it all routes. With `notice` the label is in "
            "force, and `plait status` lists it. With `trust` it is in force silently.",
        ),
    ] = ImageLabels.REFUSE

    def check_services(self) -> None:
        """Raises ConfigError."""
        try:
            if self.underlay_address is not None:
                checks.ip(self.underlay_address, "option underlay_address")
        except checks.Invalid as error:
            raise ConfigError(str(error)) from None
        for device in self.host_networks_from:
            if not _DEVICES.fullmatch(device) or len(device) > 15:
                raise ConfigError(
                    f"option host_networks_from: {device!r} is not a device's name",
                    "write it like wg0 or br-*",
                )
        self._check_dns()

    def _check_dns(self) -> None:
        try:
            checks.domain(self.dns_zone)
            for server in self.dns_upstreams:
                address = checks.ip(server, "server")
                if address.is_unspecified or address.is_multicast or address in ALIASES_V6:
                    raise checks.Invalid(
                        f"server {server} is not a valid server address", "write it like 192.0.2.53"
                    )
        except checks.Invalid as error:
            raise ConfigError(f"options dns_zone, dns_upstreams: {error}") from None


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
                f"option metrics_listen = {self.metrics_listen!r} is not an address with a port",
                f"write it like 127.0.0.1:{METRICS_PORT} or [::1]:{METRICS_PORT}",
            ) from None
        if address is not None and not ip_address(address[0]).is_loopback and self.metrics_token is None:
            raise ConfigError(
                f"option metrics_listen = {self.metrics_listen!r} is open to other machines",
                "set metrics_token, or choose 127.0.0.1",
            )
        if self.metrics_token is not None and len(self.metrics_token) < MIN_TOKEN_CHARACTERS:
            raise ConfigError(
                f"option metrics_token is shorter than {MIN_TOKEN_CHARACTERS} characters",
                "generate one with 'openssl rand -hex 16'",
            )
