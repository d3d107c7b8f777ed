"""The kinds of traffic that rules distinguish, and the ports that may reach a port with them. Pure.

Senders that neither rules nor routes distinguish get one answer, so ten thousand cost little more than ten.

Rules treat all packets of one kind alike, so one attempt answers for a whole range of ports.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import cache
from itertools import pairwise, product
from typing import NamedTuple

from msgspec.structs import replace

from plait.diagnose.border_paths import is_foreign
from plait.diagnose.connection import ConnectionCheck, first_packet
from plait.intent.lookup.stored_view import Stored
from plait.model.entities import Port
from plait.model.routing.topology import Span, span
from plait.model.security.policy import Protocol, Rule
from plait.model.security.verdict import ECHO_REQUEST, MAX_NUMBER, Attempt, Judgement

ALL_PORTS = (0, MAX_NUMBER)
_USUAL = (Protocol.TCP, Protocol.UDP, Protocol.SCTP, Protocol.ICMP)


class TrafficFilter(NamedTuple):
    """The protocol and destination port in question; None: all."""

    protocol: Protocol | None = None
    number: int | None = None


class Traffic(NamedTuple):
    """One kind. `icmp` is a type and code; None is a ping.

    With `besides`, `protocol` stands for all protocols but these.
    """

    protocol: Protocol
    ports: tuple[int, int] = ALL_PORTS
    icmp: tuple[int, int] | None = None
    besides: tuple[Protocol, ...] = ()

    def attempt(self, source: str, target: str) -> Attempt:
        """Return a first packet of this kind."""
        first = first_packet(source, target, self.protocol, self.ports[0])
        return first if self.icmp is None else replace(first, icmp_type=self.icmp[0], icmp_code=self.icmp[1])


class Allowed(NamedTuple):
    """Traffic that passes, and the receiver's rule that lets it in; None: a default does."""

    traffic: Traffic
    rule: Rule | None


def kinds(rules: Sequence[Rule], family: int, only: TrafficFilter) -> Iterator[Traffic]:
    """Yield the kinds in question, ports in ascending order."""
    named = (*_USUAL, *sorted({rule.exact_protocol for rule in rules} - {*_USUAL, Protocol.ANY}))
    for protocol in named if only.protocol is None else (only.protocol,):
        of_protocol = [rule for rule in rules if rule.exact_protocol is protocol]
        if only.number is not None:
            yield Traffic(protocol, (only.number, only.number))
            continue
        cuts = {cut for rule in of_protocol if rule.ports for cut in (rule.ports[0], rule.ports[1] + 1)}
        for first, beyond in pairwise(sorted({0, *cuts, MAX_NUMBER + 1})):
            yield Traffic(protocol, (first, beyond - 1))
        messages = {
            (kind, rule.icmp_code or 0)
            for rule in of_protocol
            if (kind := rule.icmp_type_of(family)) is not None
        }
        yield from (
            Traffic(protocol, icmp=message) for message in sorted(messages - {(ECHO_REQUEST[family], 0)})
        )
    if only.protocol is None:
        others = (Protocol(str(number)) for number in reversed(range(256)))
        yield Traffic(next(protocol for protocol in others if protocol not in named), besides=named)


def allowed(among: Sequence[Traffic], admits: Callable[[Traffic], Judgement | None]) -> tuple[Allowed, ...]:
    """Return the kinds that pass, in few entries. `admits` returns the receiver's verdict on such a kind."""
    passing = [
        Allowed(traffic, verdict.rule) for traffic in among if (verdict := admits(traffic)) is not None
    ]
    if len(passing) == len(among) and among[-1].besides and len({entry.rule for entry in passing}) == 1:
        return (Allowed(Traffic(Protocol.ANY), passing[0].rule),)
    joined: list[Allowed] = []
    for traffic, rule in passing:
        first, last = traffic.ports
        if joined and _continues_range(joined[-1], traffic, rule):
            first = joined.pop().traffic.ports[0]
        joined.append(Allowed(traffic._replace(ports=(first, last)), rule))
    return tuple(joined)


def _continues_range(before: Allowed, traffic: Traffic, rule: Rule | None) -> bool:
    is_alike = before.traffic.protocol is traffic.protocol and before.rule == rule
    return is_alike and before.traffic.ports[1] + 1 == traffic.ports[0]


class AllowedSender(NamedTuple):
    """A sender, and what passes from one of its addresses to one of the receiver's."""

    port: Port
    address: str
    to_address: str
    allowed: tuple[Allowed, ...]


def sources(
    stored: Stored, check: ConnectionCheck, receiver: Port, senders: Sequence[Port], only: TrafficFilter
) -> Iterator[AllowedSender]:
    """Yield each pair of addresses between which something passes."""
    addresses = addresses_of(stored)
    holders = Counter(address for of_port in addresses.values() for address in of_port)
    prefixes = _Prefixes(stored)
    answers: dict[Hashable, tuple[Allowed, ...]] = {}
    for sender in senders:
        for source, target in product(addresses[sender.id], addresses[receiver.id]):
            family = span(target).version
            if span(source).version != family:
                continue
            subnets = tuple(fixed.subnet for fixed in sender.addresses)
            alike: Hashable = (
                sender.network,
                subnets,
                sender.groups,
                sender.security,
                is_foreign(sender),
                prefixes.narrowest(source),
                target,
            )
            if holders[source] > 1:
                # The address is a member of the groups of all its holders.
                alike = (sender.id, source, target)
            if alike not in answers:
                among = list(kinds(check.rules_of({*sender.groups, *receiver.groups}), family, only))
                answers[alike] = _allowed_between(check, (sender, source), (receiver, target), among)
            if answers[alike]:
                yield AllowedSender(sender, source, target, answers[alike])


def addresses_of(stored: Stored) -> dict[str, list[str]]:
    """Return the addresses of each port by its id, with those that its host announces for it."""
    addresses = {id: list(port.ips) for id, port in stored.ports.items()}
    for claim in stored.claims:
        if claim.port in addresses:
            addresses[claim.port] = list(dict.fromkeys((*addresses[claim.port], *claim.ips, *claim.learned)))
    return addresses


def _allowed_between(
    check: ConnectionCheck, start: tuple[Port, str], end: tuple[Port, str], among: Sequence[Traffic]
) -> tuple[Allowed, ...]:
    """Return the kinds whose first packet arrives, and whose answer comes back."""
    (sender, source), (receiver, target) = start, end
    way_there = cache(lambda: check.route_packet(sender, source, target))
    way_back = cache(lambda: check.route_packet(receiver, target, source))

    def admits(traffic: Traffic) -> Judgement | None:
        attempt = traffic.attempt(source, target)
        # The receiver's rules come first, because they refuse most attempts, and need no route.
        verdict = check.ingress(None, receiver, attempt)
        if not verdict.is_allowed:
            return None
        there = check.request(sender, attempt, routing=way_there())
        arrives = there.passes and any(arrival.port.id == receiver.id for arrival in there.arrivals)
        return verdict if arrives and check.answer(receiver, attempt, routing=way_back()).passes else None

    return allowed(among, admits)


class _Prefixes:
    """All prefixes that rules, subnets and routes name."""

    def __init__(self, stored: Stored) -> None:
        named = [rule.cidr for rule in stored.rules.values() if rule.cidr is not None]
        named += [entry.prefix for entry in stored.entries]
        for subnet in stored.subnets.values():
            named += [subnet.prefix, *(route.destination for route in subnet.routes)]
        for router in stored.routers.values():
            named += [prefix for route in router.routes for prefix in (route.destination, *route.next_hops)]
        self._spans = set(map(span, named))
        self._lengths = sorted({(prefix.version, prefix.bits) for prefix in self._spans}, reverse=True)

    def narrowest(self, address: str) -> Span | None:
        """Return the longest prefix with the address; it determines all the others."""
        host = span(address)
        shifts = (host.bits - bits for version, bits in self._lengths if version == host.version)
        around = (Span(host.version, host.first >> shift << shift, host.bits - shift) for shift in shifts)
        return next((prefix for prefix in around if prefix in self._spans), None)
