"""This host's services for endpoints and for its own programs: tunnels, health, names, Docker's networks."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from plait.agent.options.option import ConfigError, Option
from plait.flows.alias import ALIASES_V6
from plait.model import checks
from plait.model.entities import Transport
from plait.wire.membership_query import INTERVAL_S


@dataclass(frozen=True, kw_only=True)
class ServiceOptions:
    """Options for tunnels, DNS, health checks and container engines."""

    host_services: Annotated[
        bool,
        Option(
            "Answer endpoints' DNS queries and check their health, in a network namespace that the agent "
            "makes. This takes CAP_SYS_ADMIN and one port of the bridge. Without it, every backend of a "
            "service counts as alive.",
        ),
    ] = True
    host_networks: Annotated[
        tuple[str, ...],
        Option(
            "Networks (names, or PROJECT/NAME) whose services and endpoints this host's own programs "
            "reach, by an address and an interface `to-NAME` in each. Nobody there reaches the host.",
            automatic="none",
        ),
    ] = ()
    multicast_query_s: Annotated[
        int,
        Option(
            "Interval at which endpoints are asked for their multicast groups (IGMP, MLD), in networks whose "
            "router routes multicast. A group ends after two queries without a report.",
            unit="seconds",
            low=3,
            high=127,
        ),
    ] = INTERVAL_S
    underlay_address: Annotated[
        str | None,
        Option(
            "The address of this host, IPv4 or IPv6, to which other hosts send tunnels; with `encryption`, "
            "the encrypted ones.",
            automatic="the address from which the kernel would reach the store, else the default route",
        ),
    ] = None
    transports: Annotated[
        tuple[Transport, ...],
        Option(
            "The transports that this host offers, each by a port of the bridge. Networks with another "
            "transport can't be reached here.",
        ),
    ] = tuple(Transport)
    vxlan_port: Annotated[
        int | None,
        Option(
            "The UDP port of this host's vxlan tunnels. Hosts tell each other theirs, so they may differ, "
            "and change in any order. Docker's swarm and others use 4789.",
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
            "The same for geneve tunnels; OVN uses 6081.",
            unit="port number",
            low=1024,
            high=65535,
            automatic="as for `vxlan_port`; 7949 in a new cluster, 6081 where `reach` has `evpn`",
        ),
    ] = None
    dns: Annotated[
        bool,
        Option(
            "Answer endpoints' DNS queries on this host, and name it as their server where the subnet has "
            "no `dns` servers. Needs `host_services`.",
        ),
    ] = True
    dns_zone: Annotated[
        str,
        Option(
            "The domain of endpoints' and services' names, as in `web.blue.plait.internal`: the same on "
            "all hosts, and one that doesn't exist outside.",
        ),
    ] = "plait.internal"
    dns_ttl_s: Annotated[
        int,
        Option(
            "Time for which an answer for such a name may be cached. A longer one saves queries, but "
            "leaves endpoints with addresses that are gone.",
            unit="seconds",
            low=0,
            high=5,
        ),
    ] = 5
    dns_upstreams: Annotated[
        tuple[str, ...],
        Option(
            "The servers for all other names, by address, in this order: the next one is asked when one "
            "fails or is silent.",
            automatic="those in /etc/resolv.conf, with its options",
        ),
    ] = ()
    docker: Annotated[
        bool,
        Option(
            "Offer networks to this host's Docker (`docker network create --driver plait`), and follow "
            "its containers: their names, labels, and leftovers of crashes.",
        ),
    ] = False
    docker_plugins: Annotated[
        Path,
        Option(
            "The folder in which Docker looks for plugins. The agent makes its socket `plait.sock` there.",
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
            "The folder of podman's containers, where the agent reads their labels. The one that podman's "
            "`storage.conf` names counts as well.",
        ),
    ] = Path("/var/lib/containers/storage")

    def check_services(self) -> None:
        """Raises ConfigError."""
        try:
            if self.underlay_address is not None:
                checks.ip(self.underlay_address, "option underlay_address")
        except checks.Invalid as error:
            raise ConfigError(str(error)) from None
        self._check_dns()

    def _check_dns(self) -> None:
        try:
            checks.domain(self.dns_zone)
            for server in self.dns_upstreams:
                address = checks.ip(server, "server")
                if address.is_unspecified or address.is_multicast or address in ALIASES_V6:
                    raise checks.Invalid(f"server {server} is no server's address: write it like 192.0.2.53")
        except checks.Invalid as error:
            raise ConfigError(f"options dns_zone, dns_upstreams: {error}") from None
