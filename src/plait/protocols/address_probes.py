"""Duplicate address detection on a physical network, as a state machine. No sockets, no clock.

    new address --> probes --no answer--> free
    any time:  another MAC has it --> conflict --> a probe a second --no answer--> free

Rule 1: time enters as `now` (monotonic seconds).
Rule 2: a free address is not probed again (RFC 5227, section 2.1: a host MUST NOT probe periodically).

The first probes take 0.12 s, not the 4 to 7 s of RFC 5227, because a floating IP that moves is silent
meanwhile. A later answer still counts. Source: RFC 5227, sections 2.1 and 2.4; RFC 4862, section 5.4.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from plait.protocols.neighbours import Where

PROBES = 3
"""RFC 5227, section 1.1: PROBE_NUM."""
FIRST_INTERVAL_S = 0.04
CONFLICT_INTERVAL_S = 1.0


@dataclass(slots=True)
class _Probing:
    due: float
    interval_s: float
    unanswered: int = 0


class AddressProbes:
    """The addresses that are being probed."""

    def __init__(self) -> None:
        self._probing: dict[Where, _Probing] = {}

    def begin(self, where: Where, now: float) -> None:
        """Probe an address that has no known conflict."""
        self._probing[where] = _Probing(now, FIRST_INTERVAL_S)

    def conflict(self, where: Where, now: float) -> None:
        """Probe an address that another machine has, until that one no longer answers."""
        self._probing[where] = _Probing(now + CONFLICT_INTERVAL_S, CONFLICT_INTERVAL_S)

    def forget(self, where: Where) -> None:
        """Stop probing an address."""
        self._probing.pop(where, None)

    def due(self, now: float) -> list[Where]:
        """Return the addresses that wait for `step` or `postpone`."""
        return [where for where, probing in self._probing.items() if probing.due <= now]

    def postpone(self, where: Where, now: float) -> None:
        """Count no silence for an address, because an answer could not arrive at the moment."""
        probing = self._probing[where]
        probing.due, probing.unanswered = now + probing.interval_s, 0

    def step(self, where: Where, now: float) -> bool:
        """Return True if a probe is to be sent; False if the address is free, and forgotten here."""
        probing = self._probing[where]
        if probing.unanswered == PROBES:
            del self._probing[where]
            return False
        probing.due, probing.unanswered = now + probing.interval_s, probing.unanswered + 1
        return True

    def undecided(self) -> Iterator[Where]:
        """Yield the addresses whose first probes are not over."""
        return (where for where, each in self._probing.items() if each.interval_s == FIRST_INTERVAL_S)

    def next_deadline(self) -> float | None:
        return min((each.due for each in self._probing.values()), default=None)
