"""The limits on the host resources that one port, or one project, may use."""

from dataclasses import dataclass
from typing import Annotated

from plait.agent.options.option import Option

USUAL_PER_S = 2000


@dataclass(frozen=True, kw_only=True)
class PortLimitOptions:
    """Options for per-port and per-project limits."""

    port_first_packets_per_s: Annotated[
        int | None,
        Option(
            "Maximum new flows per second for each port, and separately its maximum DNS queries per "
            "second. The kernel datapath allows ten times as many. The limits of [other "
            "frames](port-limits.md#frames) scale with this value. A higher value lets a flood delay other "
            "ports more. 0 disables all frame limits, and no eBPF program is attached for them.",
            unit="frames a second",
            low=0,
            high=1_000_000,
            automatic=f"{USUAL_PER_S}, but new flows and queries are free on a host with one project",
        ),
    ] = None
    project_first_packets_per_s: Annotated[
        int | None,
        Option(
            "Maximum new flows per second for all ports of a project together, on a host with ports of "
            "several projects. 0 disables the limit.",
            unit="frames a second",
            low=0,
            high=10_000_000,
            automatic="twice `port_first_packets_per_s`",
        ),
    ] = None
    port_connections_percent: Annotated[
        float,
        Option(
            "Connection limit for each port, as a percentage of the conntrack entries that other ports "
            "leave free. A port at the limit can't open new connections. 100 disables the limit.",
            unit="%",
            low=0.01,
            high=100,
        ),
    ] = 75.0
    project_connections_percent: Annotated[
        float,
        Option(
            "Like `port_connections_percent`, but for all ports of a project together, on a host with "
            "ports of several projects.",
            unit="%",
            low=0.01,
            high=100,
        ),
    ] = 85.0
    flood_percent: Annotated[
        float,
        Option(
            "Ports that flood the agent or the resolver with one kind of packet are throttled. Together "
            "they get this percentage of the host's rate limit for that kind. 100 disables the throttling.",
            unit="%",
            low=1,
            high=100,
        ),
    ] = 50.0

    @property
    def first_packets_per_s(self) -> tuple[int, int]:
        """The rates of a port and of a project."""
        port, project = self.port_first_packets_per_s, self.project_first_packets_per_s
        port = USUAL_PER_S if port is None else port
        return port, 2 * port if project is None else project
