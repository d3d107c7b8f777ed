"""The limits on the host resources that one port, or one project, may use."""

from dataclasses import dataclass
from typing import Annotated

from plait.agent.options.option import Option


@dataclass(frozen=True, kw_only=True)
class ShareOptions:
    """Options for per-port and per-project limits."""

    port_first_packets_per_s: Annotated[
        int,
        Option(
            "A port may begin so many flows through the switch, and send as many DNS queries; ten times as "
            "many in the kernel's datapath. [Other frames](port-limits.md#frames) "
            "have budgets that follow it. "
            "More lets a flood delay other ports more. 0: no frame has a budget, and no eBPF program is "
            "attached for it.",
            unit="frames a second",
            low=0,
            high=1_000_000,
        ),
    ] = 2000
    project_first_packets_per_s: Annotated[
        int | None,
        Option(
            "The same for all ports of a project together, on a host with ports of several projects. 0: no "
            "bound.",
            unit="frames a second",
            low=0,
            high=10_000_000,
            automatic="twice `port_first_packets_per_s`",
        ),
    ] = None
    port_connections_percent: Annotated[
        float,
        Option(
            "A port opens no more connections while it holds this part of the connection tracker's room that "
            "other ports leave. 100: no bound.",
            unit="%",
            low=0.01,
            high=100,
        ),
    ] = 75.0
    project_connections_percent: Annotated[
        float,
        Option(
            "The same for all ports of a project together, on a host with ports of several projects.",
            unit="%",
            low=0.01,
            high=100,
        ),
    ] = 85.0
    flood_percent: Annotated[
        float,
        Option(
            "Ports that flood the agent or the resolver with one kind of packet get this part of the host's "
            "rate for it, all together. 100: they may take all.",
            unit="%",
            low=1,
            high=100,
        ),
    ] = 50.0

    @property
    def first_packets_per_s(self) -> tuple[int, int]:
        """The rates of a port and of a project."""
        port, project = self.port_first_packets_per_s, self.project_first_packets_per_s
        return port, 2 * port if project is None else project
