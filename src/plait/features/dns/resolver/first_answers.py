"""Queries that a container has sent to Docker's resolver, and that Plait answers first.

    a name of Plait's, or of a container in Plait's networks   --> answered (`sandboxes.py`)
    a name that a rule with a domain allows                    --> Plait's upstream servers
    any other name of a guarded container                      --> NXDOMAIN, or SERVFAIL in internal networks
    a name that Docker may know, or has other servers for      --> Docker
    any name, if rules or a tunnel may hold Docker's queries   --> Docker
    the rest                                                   --> Plait's upstream servers, the host's

Rule 1: a container's queries wait until the agent has inspected it, but only once: Docker answers no
inspection while it starts. Then Docker is asked first, and a name of two networks fails, because their order
is not known.
Rule 2: no rate is limited, because each sandbox has its own sockets. Docker gets what Plait has no room for.
"""

from typing import TYPE_CHECKING, NamedTuple

from plait.features.dns.resolver.answering import Forward, read_query
from plait.features.dns.resolver.held_queries import LATER, EarlyQueries, HeldQuery, Later
from plait.features.dns.resolver.name_index import FoundName
from plait.features.dns.resolver.sandboxes import Origin, SandboxScope
from plait.model.engines.container_dns import Upstream
from plait.wire.dns import RD, Code, Query, refusal

if TYPE_CHECKING:
    from plait.features.dns.resolver.resolver import Resolver

OWN_NAME_WITHIN_S = 0.5
"""If Docker takes longer, it does not know a name and waits for its servers."""
ANY_NAME_WITHIN_S = 13.0
"""Docker waits 4 s for each of three servers."""


class AskDocker(NamedTuple):
    """A query for Docker, whose end is reported to `FirstAnswers.relayed`. `fallback`: Plait's answer."""

    origin: Origin
    held: HeldQuery
    query: Query
    by_tcp: bool
    fallback: bytes | None = None

    @property
    def timeout_s(self) -> float:
        return ANY_NAME_WITHIN_S if self.fallback is None else OWN_NAME_WITHIN_S


class FirstAnswers:
    """The part of a `Resolver` that serves sandboxes."""

    def __init__(self, resolver: "Resolver") -> None:
        self._resolver = resolver
        self.note_load = resolver.note_load
        self._scopes: dict[Origin, SandboxScope] = {}
        self._overdue: set[str] = set()
        self._of_new = EarlyQueries(lambda query: self._is_new(_origin(query).path))
        self._for_new = EarlyQueries(lambda query: self._has_new())
        self._output: list[AskDocker] = []

    def entries_changed(self) -> None:
        self._scopes.clear()
        self._overdue &= self._resolver.index.sandboxes.keys()

    def scope(self, origin: Origin) -> SandboxScope:
        if (scope := self._scopes.get(origin)) is None:
            scope = self._scopes[origin] = SandboxScope(origin, self._resolver.index)
        return scope

    def ask(
        self, origin: Origin, data: bytes, *, token: object, now: float, by_tcp: bool
    ) -> bytes | Later | None:
        """As `Resolver.ask`."""
        scope = self.scope(origin)
        held = HeldQuery(scope.sandbox.ofport, data, token, by_tcp, origin)
        if not scope.sandbox.is_inspected and self._is_new(origin.path) and self._of_new.hold(held, now):
            return LATER
        return self._resolver.start(scope, held, now)

    def tick(self, now: float) -> None:
        for held in self._of_new.release(now):
            self._overdue.add(_origin(held).path)
            answer = self.ask(_origin(held), held.data, token=held.token, now=now, by_tcp=held.by_tcp)
            self._resolver.reply(held, answer)
        for held in self._for_new.release(now):
            self._resolver.reply(held, self.answer(self.scope(_origin(held)), held, now, may_wait=False))

    def next_deadline(self) -> float:
        return min(self._of_new.next_deadline(), self._for_new.next_deadline())

    def _is_new(self, path: str) -> bool:
        sandbox = self._resolver.index.sandboxes.get(path)
        return path not in self._overdue and (sandbox is None or not sandbox.is_inspected)

    def _has_new(self) -> bool:
        sandboxes = self._resolver.index.sandboxes
        return any(self._is_new(path) or sandbox.is_joining for path, sandbox in sandboxes.items())

    def answer(
        self, scope: SandboxScope, held: HeldQuery, now: float, *, may_wait: bool = True
    ) -> bytes | Later | None:
        """Answer a query for which all entries are there."""
        answer = self._resolver.answering.answer(scope, held.data, by_tcp=held.by_tcp)
        if isinstance(answer, Forward):
            return self._answer_other_name(scope, held, answer.query, now, may_wait=may_wait)
        if answer is None:
            self._resolver.counts.dropped += 1
            return None
        if not scope.sandbox.is_inspected and isinstance(query := read_query(held.data), Query):
            found = scope.find(query.labels)
            if not (isinstance(found, FoundName) and found.zone) and scope.passes_guard(query):
                return self._relay(scope, held, query, answer)
        self._resolver.counts.answered += 1
        return answer

    def _answer_other_name(
        self, scope: SandboxScope, held: HeldQuery, query: Query, now: float, *, may_wait: bool
    ) -> bytes | Later:
        sandbox, client = scope.sandbox, scope.client
        restriction = None if client is None else client.restriction
        if scope.is_dockers(query):
            return self._relay(scope, held, query)
        if restriction is not None and not sandbox.is_internal and restriction.allows(query.labels):
            return self._forward(scope, held, query, now)
        if scope.is_guarded:
            if not scope.knows_all and scope.passes_guard(query):
                return self._relay(scope, held, query)
            # The name may be that of a container which has just started, or joined a network.
            if may_wait and self._has_new() and self._for_new.hold(held, now):
                return LATER
        elif scope.upstream not in (Upstream.HOST, Upstream.PLAIT) or scope.may_be_dockers(query.labels):
            return self._relay(scope, held, query)
        if sandbox.is_restricted or sandbox.is_internal:
            return self._refuse(scope, held, query, now)
        if sandbox.prefers_docker:
            return self._relay(scope, held, query)
        if query.flags & RD and self._resolver.forwarding.has_room(held.client):
            return self._forward(scope, held, query, now)
        return self._relay(scope, held, query)

    def _forward(self, scope: SandboxScope, held: HeldQuery, query: Query, now: float) -> bytes | Later:
        found = scope.find(query.labels)
        return self._resolver.forward(
            held, Forward(query, isinstance(found, FoundName) or found.is_near), now
        )

    def _refuse(self, scope: SandboxScope, held: HeldQuery, query: Query, now: float) -> bytes:
        self._resolver.counts.answered += 1
        if (client := scope.client) is None or not scope.sandbox.is_inspected:
            return refusal(query, Code.SERVFAIL)
        if isinstance(scope.find(query.labels), FoundName):
            return refusal(query, Code.NOERROR)  # It has records of other types.
        if client.restriction is None:
            return refusal(query, scope.code_without_servers(query))
        return self._resolver.outside.refuse(held.client, client, query, now, by_tcp=held.by_tcp)

    def _relay(
        self, scope: SandboxScope, held: HeldQuery, query: Query, fallback: bytes | None = None
    ) -> Later:
        self._resolver.counts.forwarded += 1
        by_tcp = held.by_tcp and not scope.is_guarded
        self._output.append(AskDocker(_origin(held), held, query, by_tcp, fallback))
        return LATER

    def relayed(self, asked: AskDocker, answer: bytes | None, now: float) -> bytes:
        """Return the client's answer, given Docker's, which has a whole header; None: Docker gave none."""
        scope, query = self.scope(asked.origin), asked.query
        if asked.fallback is not None:
            if answer is None or not any(answer[6:8]):
                return asked.fallback
            return answer if scope.is_one_network(answer, asked.fallback) else refusal(query, Code.SERVFAIL)
        if answer is None:
            return refusal(query, Code.SERVFAIL)
        is_outside = len(query.labels) > 1 and not scope.is_dockers(query)
        if is_outside and scope.upstream is not Upstream.PLAIT:
            self._resolver.outside.note_own_answer(asked.held.client, query, answer, now)
        return answer

    def take_output(self) -> list[AskDocker]:
        """Return the queries for Docker, each once."""
        output, self._output = self._output, []
        return output


def _origin(held: HeldQuery) -> Origin:
    assert held.origin is not None
    return held.origin
