"""Queries to upstream servers, as a state machine. No sockets, no clock.

    question --cached?--> answer
             --asked already?--> wait with those who asked
             --> a flight: the first server; the next one when that fails, or is silent for a while
    attempt --good answer--> all clients that wait, and the cache
            --cut short, or another case--> the same server by TCP
            --bad, or broken--> the next server at once; when all are: SERVFAIL

Rule 1: time enters as `now` (monotonic seconds), randomness by `bits`; what is to be done leaves by
`take_output`.
Rule 2: servers are asked in their order (resolv.conf(5)). An answer without records counts only from the
first server that lives: a public one does not know a company's names, and is often faster.
Rule 3: every number is bounded: flights, those who wait for them, and of each client those.
Rule 4: a question that comes back to us while it is asked waits for itself and ends in SERVFAIL: a loop
multiplies nothing. Servers that lead back are left out (server_checks.py).
"""

import heapq
from collections import Counter
from collections.abc import Callable
from itertools import count

import msgspec

from plait.features.dns.resolver.server_checks import Loops, SilentServers
from plait.features.dns.resolver.upstream import (
    AnswerCheck,
    Attempt,
    Bits,
    Cache,
    CachedAnswer,
    Outbox,
    Output,
    QueryKey,
    attempt,
    check_answer,
    failure,
    parse_answer,
    reply,
    with_ttl_limit,
)
from plait.wire.dns import RCODE, RD, Code, Query, refusal
from plait.wire.resolv_conf import Server, ServerOptions

GIVEN_UP_AFTER_S = 4.0
"""Shorter than the 5 s that clients wait (glibc, musl), so that they still receive the failure."""
STAND_IN_TTL_S = 10
"""The longest time that an answer is kept which a server gave in place of an earlier one."""
MAX_FLIGHTS = 2048
MAX_WAITING_OF_CLIENT = 1024
"""As in Docker's resolver."""
SHARE_OF_CLIENT = 64
"""The limit of each client while half of all flights are in use, so that the rest stays for calm ones."""
MAX_CACHE_ENTRIES = 20_000
MAX_CACHE_BYTES = 32 << 20

Admit = Callable[[int, Query, object, bytes, float], bytes | None]
"""Gets a client, its query, its token, its answer and the time. Returns the answer, or None to hold it."""


class _Waiter(msgspec.Struct, frozen=True):
    query: Query
    client: int
    token: object
    by_tcp: bool
    most_ttl_s: int | None


class _Try(msgspec.Struct, frozen=True):
    flight: int
    server: Server
    attempt: Attempt
    by_tcp: bool
    has_edns: bool


class _Flight:
    """A question under way. `left` are the servers whose answer would count, in the order of asking."""

    def __init__(self, key: QueryKey, servers: list[Server], silent: set[Server], now: float) -> None:
        self.key = key
        self.began = now
        self.servers = servers
        self.left = sorted(servers, key=silent.__contains__)
        self.times: Counter[Server] = Counter()
        self.next_at = now
        self.waiters: list[_Waiter] = []
        self.tries: set[int] = set()
        self.refused: set[Server] = set()
        self.spare: CachedAnswer | None = None

    def before(self, server: Server) -> list[Server]:
        """The servers that come first by their order."""
        return self.servers[: self.servers.index(server)]


class Forwarding:
    """Forwards queries to upstream servers, and caches answers. `near_ttl_s`: see `ForeignName.is_near`."""

    def __init__(
        self,
        servers: tuple[Server, ...],
        bits: Bits,
        *,
        near_ttl_s: int = 5,
        admit: Admit = lambda client, query, token, answer, now: answer,
    ) -> None:
        self._admit = admit
        self.servers = servers
        self.options = ServerOptions()
        self.cache: Cache[QueryKey] = Cache(max_entries=MAX_CACHE_ENTRIES, max_bytes=MAX_CACHE_BYTES)
        self._bits = bits
        self._near_ttl_s = near_ttl_s
        self._outbox = Outbox()
        self._loops = Loops(self._outbox, bits)
        self._silent_servers = SilentServers(self._outbox, bits)
        self._flights: dict[int, _Flight] = {}
        self._by_question: dict[QueryKey, int] = {}
        self._tries: dict[int, _Try] = {}
        self._waiting: dict[int, int] = {}
        self._due: list[tuple[float, int]] = []
        self._numbers = count()
        self._loops.use(servers, 0.0)

    def use(self, servers: tuple[Server, ...], options: ServerOptions, now: float) -> None:
        """Query these servers with these options from now on."""
        self.options = options
        if servers != self.servers:
            self.servers = servers
            self._loops.use(servers, now)
            self._silent_servers.keep(servers)

    @property
    def looping(self) -> set[Server]:
        """The servers that lead back to this host."""
        return self._loops.looping

    @property
    def silent(self) -> set[Server]:
        """The servers that do not answer."""
        return self._silent_servers.silent

    def has_room(self, client: int) -> bool:
        """Whether there is a server, and a further query of a client takes no room that others may need."""
        return self.load(client) < 0.5 and not self.looping.issuperset(self.servers)

    def load(self, client: int) -> float:
        """Return the used share of the first limit that a client's queries would meet."""
        return max(
            len(self._flights) / (MAX_FLIGHTS // 2), self._waiting.get(client, 0) / MAX_WAITING_OF_CLIENT
        )

    # -- questions

    def ask(
        self,
        query: Query,
        *,
        client: int,
        token: object,
        now: float,
        by_tcp: bool,
        is_near: bool = False,
        servers: tuple[Server, ...] = (),
        is_of_docker: bool = False,
    ) -> bytes | None:
        """Return the answer if it is cached; else a later `Reply` with `token` has it.

        `servers`: the client's own. No other client gets their answers, and their silence is no fault.
        """
        if self._loops.came_back(query.labels) or not query.flags & RD:
            return refusal(query, Code.REFUSED)
        key = QueryKey.of(query, servers, is_of_docker=is_of_docker)
        most_ttl_s = self._near_ttl_s if is_near else None
        if (found := self.cache.get(key, now)) is not None:
            answer, age_s = found
            data = reply(answer, query, age_s=age_s, most_ttl_s=most_ttl_s, by_tcp=by_tcp)
            return self._admit(client, query, token, data, now)
        number = self._by_question.get(key)
        is_full = number is None and len(self._flights) >= MAX_FLIGHTS
        usable = list(servers) or [server for server in self.servers if server not in self.looping]
        most = MAX_WAITING_OF_CLIENT if len(self._flights) < MAX_FLIGHTS // 2 else SHARE_OF_CLIENT
        if is_full or self._waiting.get(client, 0) >= most or not usable:
            return refusal(query, Code.SERVFAIL)
        if number is None:
            number = next(self._numbers)
            first = number % len(usable) if self.options.rotates else 0
            self._flights[number] = _Flight(key, [*usable[first:], *usable[:first]], self.silent, now)
            self._by_question[key] = number
            heapq.heappush(self._due, (now + GIVEN_UP_AFTER_S, number))
            self._ask_next(number, now)
        self._flights[number].waiters.append(_Waiter(query, client, token, by_tcp, most_ttl_s))
        self._waiting[client] = self._waiting.get(client, 0) + 1
        return None

    def _ask_next(self, number: int, now: float) -> None:
        """Ask the server that was asked least often, the first of those by their order."""
        flight = self._flights[number]
        server = min(flight.left, key=flight.times.__getitem__)
        if flight.times[server] < self.options.attempts:
            flight.times[server] += 1
            self._try(number, server, by_tcp=self.options.uses_tcp)
        # However long the option says: each server has its turn before the client gives up.
        longest_s = GIVEN_UP_AFTER_S / (len(flight.servers) + 1)
        flight.next_at = now + min(self.options.next_after_s, longest_s)
        heapq.heappush(self._due, (flight.next_at, number))

    def _try(self, number: int, server: Server, *, by_tcp: bool = False, with_edns: bool = True) -> None:
        made = attempt(self._flights[number].key, self._bits, with_edns=with_edns)
        id = self._outbox.open(server, made.message, by_tcp=by_tcp)
        self._tries[id] = _Try(number, server, made, by_tcp, with_edns)
        self._flights[number].tries.add(id)

    # -- answers

    def received(self, id: int, data: bytes, now: float) -> None:
        """Process a message that arrived for an attempt."""
        tried = self._tries.get(id)
        if tried is None:
            self._silent_servers.received(id)
            return
        value = check_answer(tried.attempt, data, by_tcp=tried.by_tcp)
        if value is AnswerCheck.MISMATCH:
            return
        self._silent_servers.answered(tried.server)
        code = data[3] & RCODE
        is_other_code = code not in (Code.SERVFAIL, Code.REFUSED) and any(data[4:6])
        is_final = value is AnswerCheck.GOOD or (
            is_other_code and self._flights[tried.flight].key.is_of_docker
        )
        if value is AnswerCheck.TRUNCATED:
            self._close(id)
            self._try(tried.flight, tried.server, by_tcp=True, with_edns=tried.has_edns)
        elif tried.has_edns and code in (Code.FORMERR, Code.NOTIMP):
            # Servers from before EDNS say so (RFC 6891, section 7).
            self._close(id)
            self._try(tried.flight, tried.server, by_tcp=tried.by_tcp, with_edns=False)
        elif is_final and (answer := parse_answer(data)) is not None:
            self._accept(tried, answer, now)
        else:
            if code == Code.REFUSED:
                self._flights[tried.flight].refused.add(tried.server)
            self.failed(id, now)

    def failed(self, id: int, now: float) -> None:
        """Process the failure of an attempt."""
        tried = self._tries.get(id)
        if tried is None:
            return
        self._close(id)
        flight = self._flights[tried.flight]
        if tried.server in flight.left:
            flight.left.remove(tried.server)
        if not self._settle(tried.flight, now) and all(other < id for other in flight.tries):
            self._ask_next(tried.flight, now)

    def _accept(self, tried: _Try, answer: CachedAnswer, now: float) -> None:
        """Take an answer. One without records waits for the servers before its own, unless all are equal."""
        flight = self._flights[tried.flight]
        before = [] if self.options.rotates else flight.before(tried.server)
        if not flight.refused.issuperset(before):
            answer = with_ttl_limit(answer, STAND_IN_TTL_S)
        if answer.has_answers:
            self._finish(tried.flight, answer, now)
            return
        flight.spare = answer
        flight.left = [server for server in flight.left if server in before]
        for id in [id for id in flight.tries if self._tries[id].server not in flight.left]:
            self._close(id)
        if not self._settle(tried.flight, now) and not flight.tries:
            self._ask_next(tried.flight, now)

    def _settle(self, number: int, now: float) -> bool:
        """End a flight if no remaining server could give a better answer."""
        flight = self._flights[number]
        if flight.left and (flight.spare is None or not self.silent.issuperset(flight.left)):
            return False
        self._finish(number, flight.spare or failure(), now)
        return True

    def _finish(self, number: int, answer: CachedAnswer, now: float) -> None:
        flight = self._flights.pop(number)
        del self._by_question[flight.key]
        for id in flight.tries:
            self._tries.pop(id)
            self._outbox.close(id)
        self.cache.put(flight.key, answer, now)
        for waiter in flight.waiters:
            left = self._waiting.pop(waiter.client) - 1
            if left:
                self._waiting[waiter.client] = left
            data = reply(answer, waiter.query, age_s=0, most_ttl_s=waiter.most_ttl_s, by_tcp=waiter.by_tcp)
            if (admitted := self._admit(waiter.client, waiter.query, waiter.token, data, now)) is not None:
                self._outbox.reply(waiter.token, admitted)

    def _close(self, id: int) -> None:
        tried = self._tries.pop(id)
        self._flights[tried.flight].tries.discard(id)
        self._outbox.close(id)

    # -- time

    def tick(self, now: float) -> None:
        """Handle all deadlines up to `now`."""
        self._loops.tick(now)
        if self._silent_servers.tick(now):
            for number in [number for number, flight in self._flights.items() if flight.spare is not None]:
                self._settle(number, now)
        while self._due and self._due[0][0] <= now:
            _, number = heapq.heappop(self._due)
            flight = self._flights.get(number)
            if flight is None:
                continue
            if now >= flight.began + GIVEN_UP_AFTER_S:
                self._finish(number, flight.spare or failure(), now)
            elif now >= flight.next_at:
                for server in dict.fromkeys(self._tries[id].server for id in flight.tries):
                    if not flight.key.servers:
                        self._silent_servers.suspect(server, now)
                self._ask_next(number, now)

    def next_deadline(self) -> float:
        """When `tick` is due next."""
        return min(self._loops.due, self._silent_servers.due, self._due[0][0] if self._due else float("inf"))

    def take_output(self) -> list[Output]:
        """Return the pending outputs, each once."""
        return self._outbox.take()
