"""The resolver of a host: it limits clients, answers our names and forwards the others. No sockets, no
clock."""

import math
import re

import msgspec

from plait.features.dns.resolver.answering import Answering, Forward, read_query
from plait.features.dns.resolver.entries import CLIENT, EntryChange
from plait.features.dns.resolver.first_answers import FirstAnswers
from plait.features.dns.resolver.forwarding import Forwarding
from plait.features.dns.resolver.held_queries import (
    LATER,
    NEW_PORT_PATIENCE_S,
    EarlyQueries,
    HeldQuery,
    Later,
    LookupResult,
    PendingLookups,
)
from plait.features.dns.resolver.name_index import FoundName, NameIndex, Scope
from plait.features.dns.resolver.network_names import NOTHING
from plait.features.dns.resolver.outside_answers import OutsideAnswers
from plait.features.dns.resolver.sandboxes import SandboxScope
from plait.features.dns.resolver.upstream import Bits, Output, Reply
from plait.model.entities import OtherNames
from plait.wire.dns import Code, Query, Type, decode_query, refusal
from plait.wire.errors import MalformedMessage
from plait.wire.resolv_conf import Server, ServerOptions

RATE_PER_S = 5000.0
BURST = 5000.0
"""A queue's worth. Queries beyond it are dropped, and the client repeats them."""
BUSY_PER_S = 100
"""The rates of slower clients are not reported."""
OUTSIDERS = 0
"""The client that stands for all containers outside Plait's networks. It gets none of Plait's names."""
NEARLY_FULL = 0.8
CROWDED_FOR_S = 60.0
_SHORTEST_S = 0.5
_UNNAMED = re.compile(rb"host(-[0-9a-f]{0,4}){3,8}")
"""Neutron's name for a port without a `dns_name`, such as host-10-0-0-5."""


class Settings(msgspec.Struct, frozen=True, omit_defaults=True):
    """The zone behind every name, the TTL of answers, and the servers for other names, in their order."""

    zone: str = "plait.internal"
    ttl_s: int = 5
    servers: tuple[Server, ...] = ()
    options: ServerOptions = ServerOptions()


class QueryCounts(msgspec.Struct):
    """Since the start: questions answered by ourselves, passed on, and not answered."""

    answered: int = 0
    forwarded: int = 0
    dropped: int = 0


class Resolver:
    """A host's DNS resolver. It answers only the clients that the agent has named."""

    def __init__(self, bits: Bits, settings: Settings | None = None) -> None:
        self.settings = settings or Settings()
        self.counts = QueryCounts()
        self.limits = ClientLimits()
        self.outside = OutsideAnswers(lambda client: self.index.client_entry(client))
        self.forwarding = Forwarding(
            self.settings.servers, bits, near_ttl_s=self.settings.ttl_s, admit=self.outside.admit
        )
        self.asking = PendingLookups()
        self._early = EarlyQueries(self._is_held)
        self._unknown = EarlyQueries(
            lambda query: self.index.client(query.client) is None, NEW_PORT_PATIENCE_S
        )
        self.first = FirstAnswers(self)
        self._replies: list[Output] = []
        self._serial = 0
        self._crowded_at = -math.inf
        self._begin(self.settings)

    def _begin(self, settings: Settings) -> None:
        self.index = NameIndex(settings.zone)
        self.answering = Answering(settings.ttl_s, lambda: self._serial)

    # -- messages from the agent

    def configure(self, settings: Settings, now: float) -> None:
        """Apply the agent's options, which may differ from before."""
        before, self.settings = self.settings, settings
        if (before.zone, before.ttl_s) != (settings.zone, settings.ttl_s):
            self._begin(settings)
        self.forwarding.use(settings.servers, settings.options, now)

    def replace(self, entries: list[EntryChange]) -> None:
        """Replace all entries by those of an agent that has just connected."""
        self._serial += 1
        self.index.replace(entries)
        self.first.entries_changed()
        self.limits.keep(self.index.clients())
        self.outside.connect()

    def apply(self, changes: list[EntryChange]) -> None:
        """Apply changed entries."""
        self._serial += 1
        self.index.apply(changes)
        self.first.entries_changed()
        self.outside.clients_changed(int(each.id) for each in changes if each.kind == CLIENT)

    def answered(self, answer: LookupResult, now: float) -> None:
        """Answer the query that has waited for the agent."""
        if (query := self.asking.answered(answer, now)) is not None:
            self._go_on(query, now, is_whole=answer.is_whole)

    # -- time

    def tick(self, now: float) -> None:
        """Give up on upstream servers, and on the agent, where they are late."""
        self.forwarding.tick(now)
        self.outside.tick(now)
        for query in self.asking.overdue(now):
            self._go_on(query, now, is_whole=False)
        for query in self._early.release(now):
            self._go_on(query, now, is_whole=True, may_wait=False)
        for query in self._unknown.release(now):
            self.reply(query, self._admit(query, now))
        self.first.tick(now)

    def next_deadline(self) -> float:
        waiting = self.forwarding, self.asking, self._early, self._unknown, self.outside, self.first
        return min(each.next_deadline() for each in waiting)

    def note_load(self, load: float, now: float) -> None:
        """Note the part, 0 to 1, that a client has used of one of its limits."""
        if load >= NEARLY_FULL:
            self._crowded_at = now

    def is_crowded(self, now: float) -> bool:
        """Whether a client's waiting queries have recently been near a limit."""
        return now < self._crowded_at + CROWDED_FOR_S

    # -- what it is asked

    def ask(
        self, client: int, data: bytes, *, token: object, now: float, by_tcp: bool
    ) -> bytes | Later | None:
        """Return the answer to a client (its port number) if it is ready; None to drop the query."""
        query = HeldQuery(client, data, token, by_tcp)
        if client == OUTSIDERS:
            return self._pass_on(query, now)
        if self.index.client(client) is None and self._unknown.hold(query, now):
            return LATER
        return self._admit(query, now)

    def answer_for_server(self, client: int, data: bytes) -> bytes | None:
        """Return the answer to a guest's query to another server, if it is for a named neighbour.

        None: that server gets the query. It may have other records of these names, and its own names for
        the addresses of ports that no user has named.
        """
        scope, query = self.index.client(client), read_query(data)
        if scope is None or not isinstance(query, Query) or query.type not in (Type.A, Type.AAAA, Type.PTR):
            return None
        if not isinstance(found := scope.find_for(query), FoundName):
            return None
        if query.type == Type.PTR:
            is_ours = any(not _UNNAMED.fullmatch(name[0]) for name in found.pointers)
        else:
            is_ours = found.node not in (None, NOTHING)
        if not is_ours or not isinstance(answer := self.answering.answer(scope, data), bytes):
            return None
        self.counts.answered += 1
        return answer

    def _pass_on(self, query: HeldQuery, now: float) -> bytes | Later | None:
        if not self.limits.admits(query.client, now):
            self.counts.dropped += 1
            return None
        read = read_query(query.data)
        return self.forward(query, Forward(read, is_near=False), now) if isinstance(read, Query) else read

    def _admit(self, query: HeldQuery, now: float) -> bytes | Later | None:
        scope = self.index.client(query.client)
        if scope is None or not self.limits.admits(query.client, now):
            self.counts.dropped += 1
            return None
        return self.start(scope, query, now)

    def start(self, scope: Scope, query: HeldQuery, now: float) -> bytes | Later | None:
        """Answer a query, unless it has to wait until the agent has looked its name up."""
        if not scope.is_asked:
            return self._answer(scope, query, now)
        try:
            missing = self.asking.missing(scope.questions(decode_query(query.data).labels), now)
        except MalformedMessage:
            missing = ()
        if missing and self.asking.hold(missing, query, now):
            return LATER
        failure = self._failure(scope, query) if missing else None
        return failure or self._answer(scope, query, now)

    def _go_on(self, query: HeldQuery, now: float, *, is_whole: bool, may_wait: bool = True) -> None:
        """Answer a query that has waited."""
        scope = self.index.client(query.client) if query.origin is None else self.first.scope(query.origin)
        if scope is None:
            self.counts.dropped += 1
            return
        failure = None if is_whole else self._failure(scope, query)
        self.reply(query, failure or self._answer(scope, query, now, may_wait=may_wait))

    def reply(self, query: HeldQuery, answer: bytes | Later | None) -> None:
        """Send the answer to a query that has waited, if it is ready."""
        if isinstance(answer, bytes):
            self._replies.append(Reply(query.token, answer))

    def _is_held(self, query: HeldQuery) -> bool:
        scope = self.index.client(query.client)
        return scope is not None and scope.other_names is OtherNames.HOLD

    def _failure(self, scope: Scope, waiting: HeldQuery) -> bytes | None:
        """Return SERVFAIL for a name of ours that is not known, and could not be asked for: it may exist."""
        query = decode_query(waiting.data)
        found = scope.find(query.labels)
        if not isinstance(found, FoundName) or found.node is not None:
            return None
        self.counts.answered += 1
        return refusal(query, Code.SERVFAIL)

    def _answer(
        self, scope: Scope, query: HeldQuery, now: float, *, may_wait: bool = True
    ) -> bytes | Later | None:
        if isinstance(scope, SandboxScope):
            return self.first.answer(scope, query, now, may_wait=may_wait)
        answer = self.answering.answer(scope, query.data, by_tcp=query.by_tcp)
        if isinstance(answer, Forward):
            return self._answer_other_name(scope, query, answer, now, may_wait=may_wait)
        if answer is None:
            self.counts.dropped += 1
        else:
            self.counts.answered += 1
        return answer

    def _answer_other_name(
        self, scope: Scope, query: HeldQuery, other: Forward, now: float, *, may_wait: bool
    ) -> bytes | Later:
        """An allowed name of a restricted client always goes upstream, because only those answers open."""
        client = self.index.client_entry(query.client)
        assert client is not None
        restriction = client.restriction
        # The port that an answer opens is not known before the container's default route is.
        is_early = may_wait and scope.other_names is OtherNames.HOLD
        if is_early and restriction is not None and client.beside and self._early.hold(query, now):
            return LATER
        if restriction is not None and not scope.is_internal and restriction.allows(other.query.labels):
            return self.forward(query, other, now)
        if restriction is not None:
            self.counts.answered += 1
            return self.outside.refuse(query.client, client, other.query, now, by_tcp=query.by_tcp)
        if scope.other_names is OtherNames.REFUSE:
            self.counts.answered += 1
            return refusal(other.query, Code.REFUSED)
        if is_early and self._early.hold(query, now):
            return LATER
        return self.forward(query, other, now)

    def forward(self, query: HeldQuery, other: Forward, now: float) -> bytes | Later:
        """Pass a query to the upstream servers."""
        client, _, token, by_tcp, origin = query
        self.counts.forwarded += 1
        self.note_load(max(self.forwarding.load(client), self.outside.load(client)), now)
        entry = self.index.client_entry(client)
        cached = self.forwarding.ask(
            other.query,
            client=client,
            token=token,
            now=now,
            by_tcp=by_tcp,
            is_near=other.is_near,
            servers=entry.servers if entry else (),
            is_of_docker=origin is not None,
        )
        return LATER if cached is None else cached

    def take_output(self) -> list[Output]:
        """Return the pending outputs, each once."""
        replies, self._replies = self._replies, []
        return [*replies, *self.forwarding.take_output(), *self.outside.take_replies()]


class _Bucket(msgspec.Struct):
    tokens: float
    at: float
    queries: int = 1


class ClientLimits:
    """A token bucket per client, so that no client starves others. Time is an argument."""

    def __init__(self, *, rate_per_s: float = RATE_PER_S, burst: float = BURST) -> None:
        self._rate_per_s = rate_per_s
        self._burst = burst
        self._buckets: dict[int, _Bucket] = {}
        self._counted_since = 0.0

    def admits(self, client: int, now: float) -> bool:
        """Whether a client may send one more query now; it is counted."""
        bucket = self._buckets.get(client)
        if bucket is None:
            self._buckets[client] = _Bucket(self._burst - 1, now)
            return True
        tokens = bucket.tokens + (now - bucket.at) * self._rate_per_s
        bucket.at = now
        bucket.queries += 1
        if tokens < 1:
            bucket.tokens = tokens
            return False
        bucket.tokens = min(tokens, self._burst) - 1
        return True

    def take_busy(self, now: float) -> tuple[tuple[int, int], ...]:
        """Return (client, queries a second) of busy clients since the last call, refused queries included.

        Nothing if that was a moment ago: a burst is no rate.
        """
        passed_s = now - self._counted_since
        if passed_s < _SHORTEST_S:
            return ()
        rates = {client: int(bucket.queries / passed_s) for client, bucket in self._buckets.items()}
        self._counted_since = now
        for bucket in self._buckets.values():
            bucket.queries = 0
        return tuple((client, rate) for client, rate in rates.items() if rate >= BUSY_PER_S)

    def keep(self, clients: set[int]) -> None:
        """Forget all others."""
        for gone in self._buckets.keys() - clients:
            del self._buckets[gone]
