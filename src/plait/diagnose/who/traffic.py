"""The kinds of traffic that some rules distinguish. Pure.

Rules treat all packets of one kind alike, so one attempt answers for a whole range of ports.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from plait.model.policy import Protocol, Rule
from plait.model.verdict import ECHO_REQUEST, MAX_NUMBER, Attempt, Judgement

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
        ping = ECHO_REQUEST[6 if ":" in target else 4] if self.protocol is Protocol.ICMP else 0
        kind, code = self.icmp or (ping, 0)
        return Attempt(
            source=source,
            target=target,
            protocol=self.protocol,
            number=self.ports[0],
            icmp_type=kind,
            icmp_code=code,
        )


class Allowed(NamedTuple):
    """Traffic that passes, and the receiver's rule that lets it in; None: a default does."""

    traffic: Traffic
    rule: Rule | None


def kinds(rules: Sequence[Rule], family: int, only: TrafficFilter) -> Iterator[Traffic]:
    """Yield the kinds in question, ports in ascending order."""
    named = (*_USUAL, *sorted({rule.exact_protocol for rule in rules} - {*_USUAL, Protocol.ANY}))
    for protocol in named if only.protocol is None else (only.protocol,):
        of_it = [rule for rule in rules if rule.exact_protocol is protocol]
        if only.number is not None:
            yield Traffic(protocol, (only.number, only.number))
            continue
        cuts = {cut for rule in of_it if rule.ports for cut in (rule.ports[0], rule.ports[1] + 1)}
        for first, beyond in pairwise(sorted({0, *cuts, MAX_NUMBER + 1})):
            yield Traffic(protocol, (first, beyond - 1))
        messages = {
            (kind, rule.icmp_code or 0) for rule in of_it if (kind := rule.icmp_type_of(family)) is not None
        }
        yield from (Traffic(protocol, icmp=each) for each in sorted(messages - {(ECHO_REQUEST[family], 0)}))
    if only.protocol is None:
        others = (Protocol(str(number)) for number in reversed(range(256)))
        yield Traffic(next(each for each in others if each not in named), besides=named)


def allowed(among: Sequence[Traffic], admits: Callable[[Traffic], Judgement | None]) -> tuple[Allowed, ...]:
    """Return the kinds that pass, in few entries. `admits` returns the receiver's verdict on such a kind."""
    passing = [Allowed(each, verdict.rule) for each in among if (verdict := admits(each)) is not None]
    if len(passing) == len(among) and among[-1].besides and len({each.rule for each in passing}) == 1:
        return (Allowed(Traffic(Protocol.ANY), passing[0].rule),)
    joined: list[Allowed] = []
    for traffic, rule in passing:
        first, last = traffic.ports
        if joined and _leads_on(joined[-1], traffic, rule):
            first = joined.pop().traffic.ports[0]
        joined.append(Allowed(traffic._replace(ports=(first, last)), rule))
    return tuple(joined)


def _leads_on(before: Allowed, traffic: Traffic, rule: Rule | None) -> bool:
    is_alike = before.traffic.protocol is traffic.protocol and before.rule == rule
    return is_alike and before.traffic.ports[1] + 1 == traffic.ports[0]
