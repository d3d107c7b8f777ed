"""The ports that may reach a port. Pure.

Senders that neither rules nor routes distinguish get one answer, so ten thousand cost little more than ten.
"""

from collections import Counter
from collections.abc import Hashable, Iterator, Sequence
from functools import partial
from itertools import product
from typing import NamedTuple

from plait.diagnose.connection import ConnectionCheck
from plait.diagnose.who.traffic import Allowed, Traffic, TrafficFilter, allowed, kinds
from plait.intent.lookup.stored_view import Stored
from plait.model.entities import Port
from plait.model.topology import Span, span
from plait.model.verdict import Judgement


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
            subnets = tuple(each.subnet for each in sender.addresses)
            alike: Hashable = (
                sender.network,
                subnets,
                sender.groups,
                sender.security,
                prefixes.narrowest(source),
                target,
            )
            if holders[source] > 1:
                # The address is a member of the groups of all its holders.
                alike = (sender.id, source, target)
            if alike not in answers:
                groups = {*sender.groups, *receiver.groups}
                rules = [rule for rule in stored.rules.values() if rule.group in groups]
                admits = partial(_admits, check, (sender, source), (receiver, target))
                answers[alike] = allowed(list(kinds(rules, family, only)), admits)
            if answers[alike]:
                yield AllowedSender(sender, source, target, answers[alike])


def addresses_of(stored: Stored) -> dict[str, list[str]]:
    """Return the addresses of each port by its id, with those that its host announces for it."""
    found = {id: list(port.ips) for id, port in stored.ports.items()}
    for claim in stored.claims:
        if claim.port in found:
            found[claim.port] = list(dict.fromkeys((*found[claim.port], *claim.ips, *claim.learned)))
    return found


def _admits(
    check: ConnectionCheck, start: tuple[Port, str], end: tuple[Port, str], traffic: Traffic
) -> Judgement | None:
    """Return the receiver's verdict if the first packet arrives and its answer comes back."""
    (sender, source), (receiver, target) = start, end
    attempt = traffic.attempt(source, target)
    there = check.request(sender, attempt)
    arrival = next((each for each in there.arrivals if each.port.id == receiver.id), None)
    if arrival is None or not there.passes or not check.answer(receiver, attempt).passes:
        return None
    return arrival.judgement


class _Prefixes:
    """All prefixes that rules, subnets and routes name."""

    def __init__(self, stored: Stored) -> None:
        named = [rule.cidr for rule in stored.rules.values() if rule.cidr is not None]
        named += [entry.prefix for entry in stored.entries]
        for subnet in stored.subnets.values():
            named += [subnet.prefix, *(route.destination for route in subnet.routes)]
        for router in stored.routers.values():
            named += [each for route in router.routes for each in (route.destination, *route.next_hops)]
        self._spans = set(map(span, named))
        self._lengths = sorted({(each.version, each.bits) for each in self._spans}, reverse=True)

    def narrowest(self, address: str) -> Span | None:
        """Return the longest prefix with the address; it determines all the others."""
        own = span(address)
        shifts = (own.bits - bits for version, bits in self._lengths if version == own.version)
        around = (Span(own.version, own.first >> shift << shift, own.bits - shift) for shift in shifts)
        return next((each for each in around if each in self._spans), None)
