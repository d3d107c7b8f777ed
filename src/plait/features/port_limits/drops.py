"""The warnings about ports that lose packets to a limit. Pure."""

from collections.abc import Iterator, Mapping, Sequence

from plait.intent.errors import some
from plait.model.entities import Port
from plait.model.health.faults import Fault, FaultKind
from plait.model.view.view import View

SHOWN_S = 600
"""A burst stays in the status for this long."""

DROPPING = FaultKind(
    "frames-dropped",
    "the limit {limit} has dropped frames of {ports} within ten minutes",
    "stop the flood, or raise option port_first_packets_per_s",
    is_warning=True,
)
THROTTLED = FaultKind(
    "port-throttled",
    "the limit on {limit} throttles {ports}",
    "stop the flood, or raise option {option}",
    is_warning=True,
)


class RecentDrops:
    """Remembers when each port's counters of dropped frames last grew."""

    def __init__(self) -> None:
        self._grown: dict[tuple[str, str], tuple[int, float]] = {}

    def count(self, dropped: Mapping[str, Mapping[str, int]], now: float) -> None:
        """Take the counters of all ports (ids), by limit."""
        before, self._grown = self._grown, {}
        for port, counts in dropped.items():
            for limit, count in counts.items():
                known = before.get((port, limit), (0, now))
                if count:
                    self._grown[port, limit] = known if count == known[0] else (count, now)

    def faults(self, view: View, now: float) -> Iterator[Fault]:
        """Yield a warning for each limit."""
        recent = [key for key, (_, at) in self._grown.items() if now - at < SHOWN_S]
        return (DROPPING(limit=limit, ports=ports) for limit, ports in by_limit(view, recent))


def by_limit(view: View, exceeded: Sequence[tuple[str, str]]) -> Iterator[tuple[str, str]]:
    """Yield each limit with the names of its ports, given pairs of a port's id and a limit."""
    for limit in sorted({limit for _, limit in exceeded}):
        ports = filter(None, (view.get(Port, id) for id, own in exceeded if own == limit))
        if names := sorted(each.name for each in ports):
            yield limit, some("port", names)
