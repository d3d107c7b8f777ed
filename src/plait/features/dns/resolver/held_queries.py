"""Queries that wait: for a new container's DNS servers, or while the agent looks up endpoints on demand.

    a query --> `Ask` --> the agent sends the entries, then `LookupResult` --> the query is answered

Rule 1: a query waits even if its name is known, because an unknown endpoint may share the name.
Rule 2: after an answer that came too late, no query waits until the agent has answered one again. So a store
that hangs delays the names of the world for a moment only.
"""

import math
from collections.abc import Callable
from enum import Enum
from itertools import count
from typing import NamedTuple

import msgspec

from plait.features.dns.resolver.sandboxes import Origin
from plait.model.networks.lookups import Question

FRESH_S = 1.0
"""How long the agent's answer to a question holds."""
PATIENCE_S = 1.0
MAX_WAITING = 1024
_MAX_FRESH = 4096

EARLY_PATIENCE_S = 1.0
"""Then the query is forwarded. Docker waits 4 s for an answer."""
NEW_PORT_PATIENCE_S = 0.25
"""A new port's first query can overtake the agent's message about the port. Clients repeat only after 5 s."""
MAX_HELD = 256
MAX_HELD_OF_CLIENT = 32


class Later(Enum):
    """Returned instead of an answer that follows as `Reply`."""

    LATER = "later"


LATER = Later.LATER


class Ask(msgspec.Struct, frozen=True, tag="ask"):
    """The questions that a query of the endpoint at port number `client` depends on."""

    number: int
    client: int
    questions: tuple[Question, ...]


class LookupResult(msgspec.Struct, frozen=True, tag="answer"):
    """The end of an `Ask`. `is_whole`: the resolver has all entries that answer it."""

    number: int
    is_whole: bool


class HeldQuery(NamedTuple):
    """A query, as `Resolver.ask` got it. `origin`: the sandbox in which it was intercepted."""

    client: int
    data: bytes
    token: object
    by_tcp: bool
    origin: Origin | None = None


class PendingLookups:
    """Holds queries during on-demand lookups. Queries wait only while an agent `is_connected`."""

    def __init__(self) -> None:
        self.is_connected = False
        self._is_late = False
        self._numbers = count(1)
        self._fresh_until: dict[Question, float] = {}
        self._waiting: dict[int, tuple[float, Ask, HeldQuery]] = {}
        self._output: list[Ask] = []

    def missing(self, questions: set[Question], now: float) -> tuple[Question, ...]:
        """Return those of the questions that have no fresh answer."""
        return tuple(each for each in questions if self._fresh_until.get(each, 0.0) <= now)

    def hold(self, questions: tuple[Question, ...], query: HeldQuery, now: float) -> bool:
        """Ask the agent, and return whether the query waits for its answer."""
        if not self.is_connected or len(self._waiting) >= MAX_WAITING:
            return False
        ask = Ask(next(self._numbers), query.client, questions)
        self._output.append(ask)
        if not self._is_late:
            self._waiting[ask.number] = now + PATIENCE_S, ask, query
        return not self._is_late

    def answered(self, answer: LookupResult, now: float) -> HeldQuery | None:
        """Return the query that has waited for an answer."""
        self._is_late &= not answer.is_whole
        if answer.number not in self._waiting:
            return None
        _, ask, query = self._waiting.pop(answer.number)
        if answer.is_whole:
            if len(self._fresh_until) >= _MAX_FRESH:
                self._fresh_until.clear()
            self._fresh_until.update(dict.fromkeys(ask.questions, now + FRESH_S))
        return query

    def overdue(self, now: float) -> list[HeldQuery]:
        """Remove and return the queries that have waited for too long."""
        late = [number for number, (until, _, _) in self._waiting.items() if until <= now]
        self._is_late |= bool(late)
        return [self._waiting.pop(number)[2] for number in late]

    def next_deadline(self) -> float:
        return next((until for until, _, _ in self._waiting.values()), math.inf)

    def take_output(self) -> list[Ask]:
        """Return the messages for the agent, each once."""
        output, self._output = self._output, []
        return output


class EarlyQueries:
    """Holds the queries of new containers. `is_held`: whether a client or its DNS servers are still unknown.

    Docker names a container's servers only after its start (`OtherNames.HOLD`). The host's servers would not
    know the names of the container's own server, and the program would take their "no such name" as final.
    """

    def __init__(self, is_held: Callable[[HeldQuery], bool], patience_s: float = EARLY_PATIENCE_S) -> None:
        self._patience_s = patience_s
        self._is_held = is_held
        self._held: dict[int | Origin, list[tuple[float, HeldQuery]]] = {}

    def hold(self, query: HeldQuery, now: float) -> bool:
        """Return whether there is room for a query."""
        client = query.origin or query.client
        is_full = sum(map(len, self._held.values())) >= MAX_HELD
        if is_full or len(self._held.get(client, ())) >= MAX_HELD_OF_CLIENT:
            return False
        self._held.setdefault(client, []).append((now + self._patience_s, query))
        return True

    def release(self, now: float) -> list[HeldQuery]:
        """Remove and return the queries of clients that are known now, or have waited for too long."""
        due = [client for client in self._held if self._deadline(client) <= now]
        return [query for client in due for _, query in self._held.pop(client)]

    def next_deadline(self) -> float:
        return min(map(self._deadline, self._held)) if self._held else math.inf

    def _deadline(self, client: int | Origin) -> float:
        deadline, first = self._held[client][0]
        return deadline if self._is_held(first) else 0.0
