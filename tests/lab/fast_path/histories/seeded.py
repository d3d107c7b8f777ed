"""Random histories. Each uses few paths and source ports, so that connections meet earlier entries."""

import random
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from typing import NamedTuple

from tests.lab.fast_path.histories.world import (
    ALIAS_PORT,
    BACKEND_PORT,
    BACKENDS,
    CLOSED_PORT,
    FULL_MTU_BYTES,
    HOMES,
    PLAIN_PORT,
)
from tests.lab.fast_path.histories.written import BUSY, steps

_SIDES = ("client", "server")
_SIZES = (1, 100, 100, 1100, 5000, 200_000)
_HALF_A_LEASE_S, _LONG_S = 12, 600
"""A long rest outlasts the trackers' timeouts for unanswered and unacknowledged packets."""
_DIRECT_PORTS = 250
"""Connections to a backend and to its service share no source port; see docs/design/open-vswitch.md."""


class _Path(NamedTuple):
    client: str
    target: str
    port: int


_OTHER_PATHS = (
    _Path("client", "service", ALIAS_PORT),
    _Path("client", "service", CLOSED_PORT),
    _Path("client", "far", PLAIN_PORT),
    _Path("client", "outer", BACKEND_PORT),
    _Path("near", "service", BACKEND_PORT),
    _Path("near", "far", PLAIN_PORT),
    _Path("far", "floating", PLAIN_PORT),
    _Path("far", "published", ALIAS_PORT),
)


class _Open(NamedTuple):
    path: _Path
    source_port: int
    senders: list[str]


def history(seed: int, episodes: int = 120, *, is_in_kernel: bool) -> Iterator[str]:
    """Yield the steps of a history."""
    return (_BusyAuthor if is_in_kernel else _Author)(seed).write(episodes)


class _Author:
    def __init__(self, seed: int) -> None:
        self._chance = random.Random(seed)
        self._server = BACKENDS[seed % 3]
        self._version = " v6" if seed % 2 else ""
        self._paths = [
            _Path("client", self._server, PLAIN_PORT),
            _Path("client", self._server, BACKEND_PORT),
            _Path("client", "service", BACKEND_PORT),
        ] * 2 + self._chance.sample(_OTHER_PATHS, 3)
        self._names = (f"c{number}" for number in count())
        self._open: dict[str, _Open] = {}
        self._first_port = 0
        self._hosts = dict(HOMES)
        self._mtu_bytes = FULL_MTU_BYTES

    def write(self, episodes: int) -> Iterator[str]:
        changes = [self._deny, self._drain, self._drain, self._shrink, self._move, self._agent, self._switch]
        plan = [*changes, *[self._rest] * (episodes // 10), *[self._traffic] * episodes]
        self._chance.shuffle(plan)
        yield f"backend {self._server}"
        for episode in plan:
            yield from self._take(episode)
        yield from self._take(partial(self._rest, _LONG_S))

    def _take(self, episode: Callable[[], Iterator[str]]) -> Iterator[str]:
        return episode()

    def _traffic(self) -> Iterator[str]:
        chance = self._chance
        if chance.randrange(8) >= len(self._open):
            yield from self._connect(chance.choice(self._paths))
        if not self._open:
            return
        name = chance.choice([list(self._open)[-1], chance.choice(list(self._open))])
        senders = self._open[name].senders
        for verb in chance.choices(("send", "shut", "reset"), (6, 3, 1), k=chance.randrange(5)):
            side = chance.choice(senders)
            if verb == "send":
                yield f"send {name} {side} {chance.choice(_SIZES)}"
            elif verb == "shut":
                yield f"shut {name} {side} {chance.choice((0, chance.choice(_SIZES)))}"
                senders.remove(side)
            else:
                yield f"reset {name} {chance.choice(_SIDES)}"
            if verb == "reset" or not senders:
                del self._open[name]
                return

    def _connect(self, path: _Path) -> Iterator[str]:
        taken = {each.source_port for each in self._open.values() if each.path == path}
        ports = count(self._first_port + (_DIRECT_PORTS if path == self._paths[1] else 0))
        name, source_port = next(self._names), next(each for each in ports if each not in taken)
        options = self._version + self._chance.choice(("", "", " wrap"))
        yield f"open {name} {path.client} {source_port} {path.target} {path.port}{options}"
        if path.port != CLOSED_PORT:
            self._open[name] = _Open(path, source_port, list(_SIDES))

    def _send_on_all(self, *sides: str, size: int = 100) -> Iterator[str]:
        for name, connection in self._open.items():
            yield from (f"send {name} {side} {size}" for side in sides if side in connection.senders)

    def _rest(self, seconds: int = 0) -> Iterator[str]:
        seconds = seconds or self._chance.choice((1, _HALF_A_LEASE_S, _LONG_S))
        yield f"rest {seconds}"
        if seconds == _LONG_S:  # The server is first, because its packets need the tracker's entry.
            yield from self._send_on_all("server", "client")

    def _deny(self) -> Iterator[str]:
        yield from self._send_on_all(*_SIDES)
        yield "deny"
        yield from self._send_on_all(self._chance.choice(_SIDES))
        yield from self._connect(self._paths[0])
        yield "allow"

    def _drain(self) -> Iterator[str]:
        yield f"backend {self._chance.choice((self._server, *BACKENDS))}"

    def _shrink(self) -> Iterator[str]:
        self._mtu_bytes -= self._chance.randint(1, 150)
        yield f"mtu {self._mtu_bytes}"
        yield from self._send_on_all(*_SIDES)
        yield from self._send_on_all(*_SIDES, size=5000)

    def _agent(self) -> Iterator[str]:
        yield f"kill_agent {self._chance.choice(('h1', 'h2'))}"
        for path in self._paths[:3]:
            yield from self._connect(path)
        yield from self._send_on_all(*_SIDES)
        yield f"rest {self._chance.choice((1, _HALF_A_LEASE_S))}"
        yield "start_agents"

    def _move(self) -> Iterator[str]:
        name = self._chance.choice(("client", "across"))
        self._hosts[name] = "h1" if self._hosts[name] == "h2" else "h2"
        yield from self._lose_entries(f"move {name} {self._hosts[name]}", {name})

    def _switch(self) -> Iterator[str]:
        host = self._chance.choice(("h1", "h2"))
        clients = {"far", *(name for name, at in self._hosts.items() if at == host)}
        yield from self._lose_entries(f"restart_switch {host}", clients)

    def _lose_entries(self, step: str, clients: set[str]) -> Iterator[str]:
        """A tracker picks a connection up at its client's next packet, but its translation only by chance."""
        yield "rest 1"
        for name, (path, _, senders) in list(self._open.items()):
            if len(senders) < 2 or (path.client in clients and path != self._paths[0]):
                yield f"vanish {name}"
                del self._open[name]
        self._first_port += 100  # Other trackers still have the vanished connections, and refuse their ports.
        yield step
        # Twice, because a tracker that checks sequence numbers drops a reset after each end's first packet.
        yield from self._send_on_all(*_SIDES, *_SIDES)


class _BusyAuthor(_Author):
    """Beside the kernel's datapath, only busy connections take the fast path."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._drained: set[str] = set()

    def _take(self, episode: Callable[[], Iterator[str]]) -> Iterator[str]:
        if episode != self._traffic or not self._chance.randrange(6):
            yield from steps(BUSY)
        for step in episode():
            yield step
            verb, *words = step.split()
            if verb == "backend":
                self._drained = set(self._open)
            # For some seconds, a reset connection's port leads to its backend; see docs/design/fast-path.md.
            if verb == "backend" or (verb == "reset" and words[0] in self._drained):
                yield from ("rest 3", "expire 11")
