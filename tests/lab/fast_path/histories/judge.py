"""Play a history in several worlds, step by step. After each step, all ends must observe the same in all.

A step is a method of `Player` or `World` with its arguments, such as "open a client 0 service 80 v6".
Times and translated source ports are not compared, because they also differ between equal worlds.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import cycle
from operator import methodcaller

from tests.lab.fast_path.histories.player import Player
from tests.lab.fast_path.histories.world import World

from plait.lab.waiting import WaitedInVain, wait_until

_TIMEOUT_S = 8
"""Less than half a lease, after which a wrong entry would correct itself."""
_DENIED_S = 0.3
_first_ports = cycle(range(10_000, 60_000, 500))


def play(history: Iterable[str], *worlds: World) -> list[str]:
    """Return the steps after which a permitted connection failed, alike in all worlds.

    Raises AssertionError at the first difference. The output has the steps up to it.
    """
    _in_all(worlds, "restore")
    first_port = next(_first_ports)
    judge = _Judge([Player(world, first_port) for world in worlds])
    try:
        return [failure for step in history for failure in judge.take(step)]
    finally:
        for player in judge.players:
            player.stop()


def _in_all(worlds: Sequence[World], change: str, *arguments: str | int) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(methodcaller(change, *arguments), worlds))


class _Judge:
    def __init__(self, players: list[Player]) -> None:
        self.players = players
        self._denied_at: float | None = None

    def take(self, step: str) -> list[str]:
        print(step)
        verb, *words = step.split()
        arguments = [int(word) if word.isdigit() else word for word in words]
        if hasattr(World, verb):
            if self._denied_at is None:
                self._wait(self._is_acknowledged, _TIMEOUT_S)
            _in_all([player.world for player in self.players], verb, *arguments)
        elif verb in ("open", "chat") or words[0] in self.players[0].connections:
            for player in self.players:
                getattr(player, verb)(*arguments)
        timeout_s = _TIMEOUT_S
        if verb == "deny":
            self._denied_at = time.monotonic()
        elif verb == "allow":  # TCP has doubled its pauses meanwhile.
            timeout_s += time.monotonic() - self._denied_at
            self._denied_at = None
        self._wait(self._is_complete, timeout_s if self._denied_at is None else _DENIED_S)
        if not self._wait(lambda: not self._differences(), 0 if self._denied_at is None else _TIMEOUT_S):
            raise AssertionError(f"after {step!r}:\n" + "\n".join(self._differences()))
        return [f"{step}: {failure}" for failure in self._remove_ended()]

    def _is_acknowledged(self) -> bool:
        return all(end.is_acknowledged for player in self.players for end in player.ends)

    def _is_complete(self) -> bool:
        return all(each.is_complete for player in self.players for each in player.connections.values())

    def _differences(self) -> list[str]:
        lines = []
        for name in self.players[0].connections:
            observed = [player.connections[name].observed() for player in self.players]
            if any(each != observed[0] for each in observed):
                lines += (f"{name} in world {number}: {each}" for number, each in enumerate(observed, 1))
        return lines

    def _remove_ended(self) -> list[str]:
        """Remove closed and failed connections, and return the failed ones."""
        failures = []
        for name, connection in list(self.players[0].connections.items()):
            has_failed = self._denied_at is None and not connection.is_complete
            if has_failed:
                failures.append(f"{name} {connection.observed()}")
            if has_failed or all(end.is_closed for end in connection.ends.values()):
                for player in self.players:
                    player.vanish(name)
        for end in (end for player in self.players for end in player.ends):
            end.is_sending_bulk = False
        return failures

    def _wait(self, condition: Callable[[], bool], timeout_s: float) -> bool:
        """Advance all connections until the condition holds, or none has received a byte for so long."""

        def holds() -> bool:
            for player in self.players:
                player.advance()
            return condition()

        def received() -> int:
            return sum(end.received for player in self.players for end in player.ends)

        with suppress(WaitedInVain):
            return wait_until(holds, "", timeout_s=min(timeout_s, 0.3), every_s=0.002, state=received)
        # Reading how long the labs have waited for a processor costs more than most steps.
        processes = [each for player in self.players for each in player.world.lab.journal.processes()]
        with suppress(WaitedInVain):
            return wait_until(holds, "", timeout_s=timeout_s, every_s=0.02, state=received, of=processes)
        return False
