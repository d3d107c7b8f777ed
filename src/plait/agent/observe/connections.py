"""Connections that an observer has been shown, so that each is shown once, and its answers are not.

Ports without stateful security groups pass no connection tracker, and an observation adds none, because a
tracker would change what passes. So answers are recognised here: by their flags, by an earlier packet in the
other direction, or else by their ports.
"""

from collections import OrderedDict

from plait.model.observation import Cause, End, Sample
from plait.wire.internet import ECHO_REQUEST, ECHO_REQUEST_V6, TCP_ACK, TCP_RST, TCP_SYN

REMEMBERED = 4096
IDLE_S = 30.0
"""A connection without a sample for so long is shown again. The fast path asks the switch every 10 s."""
_FIRST_CLIENT_PORT = 32768
_REQUESTS = {"icmp": ECHO_REQUEST, "icmpv6": ECHO_REQUEST_V6}


class Connections:
    """The last `REMEMBERED` connections, with the causes that allowed each."""

    def __init__(self) -> None:
        self._seen: OrderedDict[tuple[str, End, End], tuple[float, set[Cause]]] = OrderedDict()

    def is_new(self, sample: Sample, now: float, *, is_tracked: bool) -> bool:
        """Note an allowed packet. Return whether it is the first that its cause allows of its connection.

        `is_tracked`: a connection tracker has found that it is no answer.
        """
        key = sample.protocol, sample.source, sample.destination
        if key not in self._seen and not is_tracked and self._is_answer(sample):
            return False
        last, causes = self._seen.pop(key, (now, set()))
        if now - last > IDLE_S:
            causes = set()
        self._seen[key] = now, causes | {sample.cause}
        if len(self._seen) > REMEMBERED:
            self._seen.popitem(last=False)
        return sample.cause not in causes

    def _is_answer(self, sample: Sample) -> bool:
        if sample.protocol in _REQUESTS:
            return sample.icmp_type != _REQUESTS[sample.protocol]
        if sample.tcp_flags & (TCP_SYN | TCP_RST):
            return bool(sample.tcp_flags & (TCP_ACK | TCP_RST))
        if (sample.protocol, sample.destination, sample.source) in self._seen:
            return True
        return (sample.source.number or 0) < _FIRST_CLIENT_PORT <= (sample.destination.number or 0)
