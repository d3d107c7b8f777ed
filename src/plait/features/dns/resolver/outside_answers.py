"""Answers of other servers on their way to clients: held until the switch allows their addresses.

    an answer for a restricted client --> `OpenAddresses` --> the agent --> `OpenResult` --> the client
    some refusals; on request all, and all answers --> `RefusedName`, `ResolvedName` --> the agent

Rule 1: the switch decides. An answer that leaves too early or without an agent opens nothing.
Rule 2: an answer that the agent has not confirmed in time leaves with a TTL of 0. Then no answer waits until
the agent has answered again.
Rule 3: each client's last answers are kept. The agent gets those that it has missed, because the client uses
their addresses already: after a restart, a new rule, or the start of an observation.
Rule 4: an answer of Docker's resolver opens nothing, because the container may pose as that resolver.
"""

import math
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable
from itertools import count

import msgspec

from plait.features.dns.resolver.answer_addresses import ADDRESS_TYPES, AnswerAddresses, addresses_in
from plait.features.dns.resolver.entries import Client, Restriction
from plait.features.dns.resolver.upstream import MAX_TTL_S, Reply, with_answer_ttls
from plait.protocols.token_buckets import TokenBuckets
from plait.wire.dns import MAX_SIZE_BYTES, Code, Labels, Query, refusal, text_of

PATIENCE_S = 2.0
"""How long an answer waits for the agent. Docker waits 4 s for an answer, glibc and musl 5 s."""
SAMPLED_REFUSALS = 16
"""Refusals of one client that the agent gets at once without having asked; then it gets one a second."""
MAX_HELD_OF_CLIENT = 1024
"""As many as Docker's resolver forwards at once."""
MAX_KEPT_OF_CLIENT = 128
KEPT_S = 86400.0
_TTL_ROUNDING_S = 1.0
"""The cache ages TTLs in whole seconds, so a repeated answer seems valid for up to a second longer."""


class OpenAddresses(msgspec.Struct, frozen=True, tag="open"):
    """A restricted port (an id) has resolved an allowed name, and may cache the addresses for `ttl_s`.

    `ttl_s` is negative if an earlier agent has opened them, and their TTL has ended so long ago.
    """

    number: int
    port: str
    name: str
    addresses: tuple[str, ...]
    ttl_s: int


class OpenResult(msgspec.Struct, frozen=True, tag="opened"):
    """The switch has the flows of an `OpenAddresses`. `is_refused`: by a limit, or for want of a rule."""

    number: int
    is_refused: bool = False


class ResolvedName(msgspec.Struct, frozen=True, tag="resolved"):
    """A port (an id) has resolved a name outside of Plait. An answer such as SRV has no `addresses`."""

    port: str
    name: str
    addresses: tuple[str, ...]


class RefusedName(msgspec.Struct, frozen=True, tag="refused"):
    """A port has asked for a name that no rule allows, while `group` restricts it. Both are ids."""

    port: str
    name: str
    group: str
    by_tcp: bool


NameEvent = ResolvedName | RefusedName


class _Answer(msgspec.Struct, gc=False):
    """An answer that a client got. Its addresses are open for `opened_for` until `open_until`."""

    labels: Labels
    content: bytes | AnswerAddresses
    received_at: float
    is_trusted: bool
    opened_for: Restriction | None = None
    open_until: float = 0.0

    def read(self) -> AnswerAddresses:
        """Parse the answer at its first use, because most answers concern no rule and no observer."""
        if isinstance(self.content, bytes):
            self.content = addresses_in(self.content)
        return self.content

    @property
    def valid_until(self) -> float:
        return self.received_at + self.read().ttl_s

    def is_open(self, restriction: Restriction) -> bool:
        """Whether the agent keeps its addresses open for its whole TTL."""
        return self.opened_for == restriction and self.valid_until <= self.open_until + _TTL_ROUNDING_S


class _Held(msgspec.Struct, frozen=True):
    ofport: int
    query: Query
    token: object
    data: bytes


class _Request(msgspec.Struct, frozen=True):
    """A request to the agent. `held` None: the client has the answer already."""

    message: OpenAddresses
    answer: _Answer
    restriction: Restriction
    deadline: float
    held: _Held | None


class OutsideAnswers:
    """The answers of all clients. `client_at` returns the client with an OpenFlow port number."""

    def __init__(self, client_at: Callable[[int], Client | None]) -> None:
        self._client_at = client_at
        self._kept: dict[int, tuple[str, OrderedDict[tuple[Labels, int], _Answer]]] = {}
        """By port number: the port's id, and its last answers by question, the oldest first."""
        self._other_names: dict[int, OrderedDict[Labels, float]] = {}
        """By port number: the last names that exist, and whose answers had no address, with their times."""
        self._requests: dict[int, _Request] = {}
        self._held = Counter[int]()
        self._numbers = count(1)
        self._refusals = TokenBuckets(SAMPLED_REFUSALS, pause_s=1.0)
        self._to_open: dict[int, None] = {}
        self._to_report: dict[int, None] = {}
        self._is_connected = self._is_late = self._is_watched = False
        self._messages: list[OpenAddresses | NameEvent] = []
        self._replies: list[Reply] = []

    # -- the agent

    def connect(self) -> None:
        """Send a new agent all requests again, because the former one may not have saved their addresses."""
        for _, kept in self._kept.values():
            for answer in kept.values():
                answer.open_until = -math.inf
        self._is_connected, self._is_late = True, False
        self._messages += (each.message for each in self._requests.values())
        self.clients_changed(list(self._kept))

    def disconnect(self) -> None:
        self._is_connected = self._is_watched = False

    def watch(self, *, is_on: bool) -> None:
        """Start or stop to report names, beginning with those that are kept."""
        if is_on != self._is_watched:
            self._is_watched, self._to_report = is_on, dict.fromkeys(self._kept)

    def clients_changed(self, ofports: Iterable[int]) -> None:
        """Forget the answers of ports that have left, and check those of the others against their rules."""
        for ofport in ofports:
            client = self._client_at(ofport)
            if client is None or ofport not in self._kept or self._kept[ofport][0] != client.port:
                self._kept.pop(ofport, None)
                self._other_names.pop(ofport, None)
                self._refusals.forget(str(ofport))
            elif client.restriction is not None:
                self._to_open[ofport] = None

    def opened(self, result: OpenResult) -> None:
        """Release the answer that has waited for a result."""
        if self._is_late:
            self._is_late = False
            self.clients_changed(list(self._kept))
        if (request := self._requests.pop(result.number, None)) is None:
            return
        if not result.is_refused:
            request.answer.opened_for = request.restriction
            request.answer.open_until = request.answer.valid_until
        if (held := request.held) is not None:
            self._release(held, refusal(held.query, Code.SERVFAIL) if result.is_refused else held.data)

    # -- answers

    def admit(self, ofport: int, query: Query, token: object, data: bytes, now: float) -> bytes | None:
        """Return an upstream server's answer if the client may have it now; else a later `Reply` has it."""
        client = self._client_at(ofport)
        if client is None or not _has_addresses(query, data):
            self._keep_name(ofport, query, data, now)
            return data
        answer = _Answer(query.labels, data, now, is_trusted=True)
        before = self._keep(ofport, client, query, answer)
        restriction = client.restriction
        if restriction is None or not restriction.allows(query.labels) or not answer.read().addresses:
            return data
        data = with_answer_ttls(data, MAX_TTL_S)
        has_agent = self._is_connected and not self._is_late
        is_known = before is not None and before.opened_for == restriction
        if before is not None and is_known and set(answer.read().addresses) <= set(before.read().addresses):
            answer.opened_for, answer.open_until = restriction, before.open_until
            if answer.is_open(restriction) or not has_agent:
                return data
        if self._is_late:
            if not self._requests:  # One request at a time finds out when the agent answers again.
                self._request(client.port, answer, restriction, now)
            return with_answer_ttls(data, 0)
        if self._held[ofport] >= MAX_HELD_OF_CLIENT:
            return refusal(query, Code.SERVFAIL)
        self._held[ofport] += 1
        self._request(client.port, answer, restriction, now, _Held(ofport, query, token, data))
        return None

    def load(self, ofport: int) -> float:
        """Return the used share of a client's limit of held answers."""
        return self._held[ofport] / MAX_HELD_OF_CLIENT

    def note_own_answer(self, ofport: int, query: Query, data: bytes, now: float) -> None:
        """Keep an answer of Docker's resolver for observers."""
        if (client := self._client_at(ofport)) is not None and _has_addresses(query, data):
            self._keep(ofport, client, query, _Answer(query.labels, data, now, is_trusted=False))
        else:
            self._keep_name(ofport, query, data, now)

    def refuse(self, ofport: int, client: Client, query: Query, now: float, *, by_tcp: bool) -> bytes:
        """Return the answer for a name that no rule allows.

        It is NXDOMAIN, because Docker would send the name to its next server after REFUSED.
        """
        restriction = client.restriction
        assert restriction is not None
        is_sample = self._is_connected and self._refusals.take(str(ofport), now)
        if is_sample or self._is_watched or restriction.is_logged:
            self._messages.append(RefusedName(client.port, text_of(query.labels), restriction.group, by_tcp))
        return refusal(query, Code.NXDOMAIN)

    def _keep(self, ofport: int, client: Client, query: Query, answer: _Answer) -> _Answer | None:
        """Keep an answer in place of the former one to its question, and return that one."""
        if ofport not in self._kept:
            self._kept[ofport] = client.port, OrderedDict()
        _, kept = self._kept[ofport]
        before = kept.pop((query.labels, query.type), None)
        kept[query.labels, query.type] = answer
        if len(kept) > MAX_KEPT_OF_CLIENT:
            kept.popitem(last=False)
        if len(answer.content) > MAX_SIZE_BYTES:
            answer.read()  # Its addresses are bounded, and take less memory than 64 KB from TCP.
        self._report(client.port, answer)
        return before

    def _keep_name(self, ofport: int, query: Query, data: bytes, now: float) -> None:
        """Keep a name for observers, unless a refusal would be as good as its answer."""
        if (client := self._client_at(ofport)) is None or data[3] & 0xF != Code.NOERROR:
            return
        self._kept.setdefault(ofport, (client.port, OrderedDict()))
        names = self._other_names.setdefault(ofport, OrderedDict())
        names[query.labels] = now
        names.move_to_end(query.labels)
        if len(names) > MAX_KEPT_OF_CLIENT:
            names.popitem(last=False)
        if self._is_watched:
            self._messages.append(ResolvedName(client.port, text_of(query.labels), ()))

    def _report(self, port: str, answer: _Answer) -> None:
        if self._is_watched:
            self._messages.append(ResolvedName(port, text_of(answer.labels), answer.read().addresses))

    def _request(
        self, port: str, answer: _Answer, restriction: Restriction, now: float, held: _Held | None = None
    ) -> None:
        ttl_s = round(answer.valid_until - now)
        if answer.opened_for != restriction:
            ttl_s = max(0, ttl_s)
        name, addresses = text_of(answer.labels), answer.read().addresses
        message = OpenAddresses(next(self._numbers), port, name, addresses, ttl_s)
        self._requests[message.number] = _Request(message, answer, restriction, now + PATIENCE_S, held)
        if self._is_connected:
            self._messages.append(message)

    def _release(self, held: _Held, data: bytes) -> None:
        self._held -= Counter((held.ofport,))
        self._replies.append(Reply(held.token, data))

    # -- time

    def tick(self, now: float) -> None:
        """Release the overdue answers, and go through one client's kept answers, so that queries go on."""
        while self._requests and (first := next(iter(self._requests.values()))).deadline <= now:
            del self._requests[first.message.number]
            if first.held is not None:
                self._is_late = True
                self._release(first.held, with_answer_ttls(first.held.data, 0))
        if self._to_open:
            self._open_kept(self._to_open.popitem()[0], now)
        if self._to_report:
            self._report_kept(self._to_report.popitem()[0], now)

    def _report_kept(self, ofport: int, now: float) -> None:
        for port, answer in self._recent(ofport, now):
            self._report(port, answer)
        for labels, at in self._other_names.get(ofport, OrderedDict()).items():
            if self._is_watched and now - at < KEPT_S:
                self._messages.append(ResolvedName(self._kept[ofport][0], text_of(labels), ()))

    def next_deadline(self) -> float:
        if self._to_open or self._to_report:
            return 0.0
        return next((each.deadline for each in self._requests.values()), math.inf)

    def _open_kept(self, ofport: int, now: float) -> None:
        client = self._client_at(ofport)
        if client is None or (restriction := client.restriction) is None:
            return
        for port, answer in self._recent(ofport, now):
            is_allowed = answer.is_trusted and restriction.allows(answer.labels)
            if is_allowed and answer.read().addresses and not answer.is_open(restriction):
                self._request(port, answer, restriction, now)

    def _recent(self, ofport: int, now: float) -> list[tuple[str, _Answer]]:
        if ofport not in self._kept:
            return []
        port, kept = self._kept[ofport]
        return [(port, each) for each in kept.values() if now - each.received_at < KEPT_S]

    def take_messages(self) -> list[OpenAddresses | NameEvent]:
        """Return the messages for the agent, each once."""
        messages, self._messages = self._messages, []
        return messages

    def take_replies(self) -> list[Reply]:
        """Return the released answers, each once."""
        replies, self._replies = self._replies, []
        return replies


def _has_addresses(query: Query, answer: bytes) -> bool:
    """Whether an answer may have addresses, by the question's type and the answer's ANCOUNT."""
    return query.type in ADDRESS_TYPES and any(answer[6:8])
