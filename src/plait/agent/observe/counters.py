"""Exact numbers of an observation's drops, from readings of the switch's meters."""

from collections import Counter
from collections.abc import Iterator, Mapping
from ipaddress import ip_address, ip_network

from plait.apps.observing import counter
from plait.model.entities import Port
from plait.model.external import FloatingAddress
from plait.model.observation import Cause, Filter, Observation, Reason, Selector
from plait.model.policy import Direction, Protocol
from plait.model.view.records import Observed
from plait.model.view.view import METER, View
from plait.wire.openflow.multipart import MeterStats


class Counters:
    """`drops`: packets by cause, since the first reading."""

    def __init__(self) -> None:
        self.drops = Counter[Cause]()
        self.has_gap = False
        self._last: Mapping[int, MeterStats] | None = None

    def interrupt(self) -> None:
        """Count from the next reading on: the switch may have been restarted."""
        self.has_gap |= self._last is not None
        self._last = None

    def read(self, view: View, observed: Observed | None, meters: Mapping[int, MeterStats]) -> None:
        """Add the drops since the last reading. `meters`: all of the switch, by id."""
        last, self._last = self._last, meters
        if last is None or observed is None or not observed.counted:
            return
        of = observed.observation
        own = ((counter(of, index).id, cause) for index, cause in enumerate(observed.counted))
        for id, cause in (*own, *_limits(view, of)):
            before, now = (_packets(each.get(id), cause) for each in (last, meters))
            # A meter begins at 0 again when its rate changes.
            if more := now - before if now >= before else now:
                self.drops[cause] += more


def _packets(meter: MeterStats | None, cause: Cause) -> int:
    if meter is None:
        return 0
    return meter.n_dropped_packets if cause.reason is Reason.RATE_LIMIT else meter.n_packets


def _limits(view: View, of: Observation) -> Iterator[tuple[int, Cause]]:
    """Yield the meters of rate limits all of whose packets the observation selects.

    No flow sees a packet that a meter drops, so these can't be filtered by their other endpoint.
    """
    for number in view.numbers(METER):
        kind, id, way = number.owner.split("/")
        floating = view.get(FloatingAddress, id) if kind == "floating" else None
        port = view.get(Port, id if floating is None else floating.port or "")
        if port is not None and port.project == of.project and _covers(of.filter, port, Direction(way)):
            yield number.number, Cause(Reason.RATE_LIMIT, Direction(way))


def _covers(filter: Filter, port: Port, direction: Direction) -> bool:
    near, far = filter.source, filter.destination
    if direction is Direction.INGRESS:
        near, far = far, near
    if far or filter.ports or filter.protocol != Protocol.ANY:
        return False
    return _selects(near, port) and _selects(filter.endpoint, port)


def _selects(selector: Selector, port: Port) -> bool:
    if not selector or selector.has_port(port.id, port.groups) or port.network in selector.networks:
        return True
    prefixes = [ip_network(each) for each in selector.prefixes]
    return bool(port.ips) and all(any(ip_address(ip) in each for each in prefixes) for ip in port.ips)
