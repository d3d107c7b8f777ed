"""Finds the few rules of a long chain that may concern a packet. Pure.

fail2ban and lists of countries add thousands of rules that differ only in one address. Such an *address list*
is searched by that address, so its other rules are never parsed.
"""

import re
import socket
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from plait.model.routing.topology import Span, span
from plait.net.firewall.matches import Condition, Packet, Unnamed, without_comments

_SHORTEST = 16
_ADDRESS = re.compile(r"(?<!\S)(?<!! )(?:-([sd])|ip6? ([sd])addr) ([0-9a-f.:]+)(?:/([0-9]{1,3}))?(?!\S)")
_OTHER_MEANING = re.compile(r" \. |ct (?:original|reply) ip")


class Candidate(NamedTuple):
    """A rule's `number` in its chain. If it stands for a whole list, `conditions` identify that list."""

    number: int
    conditions: frozenset[Condition] = frozenset()


class _Entry(NamedTuple):
    """A rule with an address. `shape`: the rest of its text."""

    shape: str
    is_source: bool
    prefix: Span


class _AddressList:
    """Rules of one shape, by their numbers."""

    def __init__(self, entries: dict[int, _Entry]) -> None:
        self._prefixes = {number: entry.prefix for number, entry in entries.items()}
        self._is_source = entries[min(entries)].is_source
        identity = frozenset({Condition(f"list {hash(frozenset(self._prefixes.values()))}", is_likely=True)})
        # For a packet with any address, the first and the last rule stand for all.
        self._found: dict[str | Unnamed | None, list[Candidate]] = {
            None: [Candidate(min(entries), identity), Candidate(max(entries), identity)]
        }

    def candidates(self, packet: Packet) -> list[Candidate]:
        address = packet.source if self._is_source else packet.destination
        if address is not None and address not in self._found:
            self._found[address] = list(self._search(address))
        return self._found[address]

    def _search(self, address: str | Unnamed) -> Iterator[Candidate]:
        if isinstance(address, Unnamed):
            wanted, matches = span(address.prefix), Span.covers
        else:
            wanted, matches = span(address), Span.overlaps
        return (Candidate(number) for number, prefix in self._prefixes.items() if matches(prefix, wanted))


class RuleIndex:
    """The rules of one chain."""

    def __init__(self, rules: Sequence[str]) -> None:
        self._single: list[Candidate] = []
        self._lists: list[_AddressList] = []
        # A rule without an address ends all lists, because it may decide between two of their rules.
        for _, run in groupby(enumerate(map(_entry, rules)), lambda numbered: numbered[1] is None):
            by_shape: dict[str, dict[int, _Entry]] = {}
            for number, entry in run:
                if entry is None:
                    self._single.append(Candidate(number))
                else:
                    by_shape.setdefault(entry.shape, {})[number] = entry
            for entries in by_shape.values():
                if len(entries) < _SHORTEST:
                    self._single += map(Candidate, entries)
                else:
                    self._lists.append(_AddressList(entries))

    def candidates(self, packet: Packet) -> list[Candidate]:
        """Return the rules that may match a packet, in their order."""
        listed = (candidate for addresses in self._lists for candidate in addresses.candidates(packet))
        return sorted((*self._single, *listed))


def _entry(rule: str) -> _Entry | None:
    text = without_comments(rule)
    found = _ADDRESS.search(text)
    if found is None or _OTHER_MEANING.search(text):
        return None
    version, family = (6, socket.AF_INET6) if ":" in found[3] else (4, socket.AF_INET)
    try:
        packed = socket.inet_pton(family, found[3])
    except OSError:
        return None
    bits = min(int(found[4] or 128), 8 * len(packed))
    shape = text[: found.start(3)] + text[found.end() :]
    return _Entry(shape, (found[1] or found[2]) == "s", Span(version, int.from_bytes(packed), bits))
