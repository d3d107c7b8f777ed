"""A burst of starts, during which the work that no container waits for is put off.

An engine builds a port in several calls, and the container's names come last. So a promised address or a port
without names is a start that is under way, and a burst is over when none is left. A single container ends its
own burst, and waits for no timer. The times only bound the wait for a start that never ends.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress

from plait.agent.replica.records import ReplicaRecords
from plait.intent.commit import spares
from plait.model.entities import FixedAddress, OtherNames, Port
from plait.runtime.tasks import wait_at_most
from plait.store import keys

NEXT_CALL_S = 3.0
"""How long a port that Docker is still building may stay unchanged."""
NAMES_S = 0.1
"""How long any other port may wait for names, or a removed one for its successor."""
LONGEST_S = 10.0
_INSTANT_S = 1e-6
"""A timer may fire a rounding error early. Waiting for that rest would spin until the clock moves."""


class Burst:
    """The starts that are under way on the host of `records`. They are known from `note`."""

    def __init__(self, records: ReplicaRecords) -> None:
        self._records = records
        self._deadlines: dict[str, float] = {}
        """By the key of its port or promised address, when a start counts as stalled."""
        self._unfinished: set[str] = set()
        """The keys of the last burst's ports that Docker is still building, even if they have stalled."""
        self._is_shorter = asyncio.Event()
        self._are_built = asyncio.Event()
        self._are_built.set()

    def note(self, changed: Collection[str]) -> None:
        """Take the keys that have changed in the records."""
        records = self._records
        for key in changed:
            if key.startswith(keys.BOUND) and key in records.pending:
                if key in records.items and records.items[key].value == records.stored_value(key):
                    continue  # Only the store has caught up.
                self._note_step(key, _timeout_s(records.find(Port, key)))
            elif key.startswith(keys.SPARES) and records.stored_value(key) == spares.RECALLED:
                self._is_shorter.set()

    def note_promise(self, promised: Collection[FixedAddress]) -> None:
        """Note a step of a start that has addresses, and no port yet."""
        for fixed in promised:
            self._note_step(keys.address(fixed.subnet, fixed.address), NEXT_CALL_S)

    def end_promise(self, promised: Collection[FixedAddress]) -> None:
        for fixed in promised:
            self._note_step(key := keys.address(fixed.subnet, fixed.address), 0.0)
            del self._deadlines[key]

    def _note_step(self, key: str, timeout_s: float) -> None:
        """A stalled start that goes on shows that Docker was only slow, so the others get more time, too.

        Before version 28, Docker joins the networks of all containers, and then starts these one by one.
        """
        now, before = asyncio.get_running_loop().time(), self._ends_at
        is_late = key in self._unfinished and self._deadlines.get(key, now) <= now
        if key not in self._unfinished and before <= now:
            self._unfinished.clear()  # A start that hangs must not delay later bursts.
        self._deadlines = {other: at for other, at in self._deadlines.items() if at > now}
        if is_late:
            items = self._records.items
            stalled = (
                other for other in self._unfinished if other in items or other.startswith(keys.ADDRESSES)
            )
            self._deadlines |= dict.fromkeys(stalled, now + NEXT_CALL_S)
        self._deadlines[key] = now + timeout_s
        (self._unfinished.add if timeout_s == NEXT_CALL_S else self._unfinished.discard)(key)
        (self._are_built.clear if self._unfinished else self._are_built.set)()
        if self._ends_at < before:
            self._is_shorter.set()

    async def over(self) -> None:
        """Return once no start is under way, or after `LONGEST_S`."""
        clock = asyncio.get_running_loop().time
        latest = clock() + LONGEST_S
        while (left_s := min(latest, self._ends_at) - clock()) > _INSTANT_S and not self._owes_address():
            self._is_shorter.clear()
            await wait_at_most(self._is_shorter, left_s)

    async def finished(self) -> None:
        """As `over`, but also wait for starts that have stalled, as they do on a busy host."""
        with suppress(TimeoutError):
            async with asyncio.timeout(LONGEST_S):
                await self._are_built.wait()
                await self.over()

    def _owes_address(self) -> bool:
        """Whether a command or another host waits for one of this host's spare addresses."""
        return spares.RECALLED in self._records.stored.get(keys.spare.prefix(self._records.host), {}).values()

    @property
    def _ends_at(self) -> float:
        return max(self._deadlines.values(), default=0.0)


def _timeout_s(port: Port | None) -> float:
    """Return how long to wait for a port's next change."""
    if port is None or port.is_auxiliary:
        return NAMES_S
    if port.aliases:
        return 0.0
    return NEXT_CALL_S if port.namespace is None or port.other_names is OtherNames.HOLD else NAMES_S
