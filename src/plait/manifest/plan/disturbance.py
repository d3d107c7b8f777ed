"""Whether a state between two others disturbs a connection: cuts one that both allow, or opens one that both
deny.

A connection passes if there is a path between its ends, and the filters of both allow it
(`model/verdict.py`). All connections are compared, but not one by one. Addresses that are treated alike count
once, and a set of packets is a number with one bit for each range that the rules distinguish.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address
from itertools import product

from plait.manifest.plan.traffic import ALL_PACKETS, BITS, Clause, End, ExternalPath, Packets, Traffic
from plait.model.policy import Protocol

_History = tuple[End | None, ...]
"""An address before, between and after; None while it does not exist."""
_INSIDE = (ExternalPath(""),)


def disturbance(before: Traffic, between: Traffic, after: Traffic) -> str | None:
    """Return a description of one disturbed connection; None if there is none."""
    if lost := (before.offers & after.offers) - between.offers:
        return f"{min(lost)} has no endpoint"
    if any(between.ends == each.ends and between.prefixes == each.prefixes for each in (before, after)):
        return None
    for version in BITS:
        names = _histories((before, between, after), version)
        packets = _PacketSets(end for history in names for end in history if end is not None)
        for source, target in _suspects(names):
            if found := packets.disturbed(source, target):
                return f"{names[source][0]} -> {names[target][-1]} {found}"
    return None


def _histories(moments: Sequence[Traffic], version: int) -> dict[_History, list[str]]:
    """Return the names of ports and of addresses outside, by their histories."""
    before, between, after = moments
    found: dict[_History, list[str]] = {}
    for key in sorted(between.ends.keys() | (before.ends.keys() & after.ends.keys())):
        name, of_version, _ = key
        if of_version == version:
            found.setdefault(tuple(each.ends.get(key) for each in moments), []).append(name)
    if not any(end is not None and end.ways_out for history in found for end in history):
        return found
    edges = {0}
    for prefix in {prefix for each in moments for prefix in each.prefixes if prefix.version == version}:
        edges |= {prefix.first, (prefix.first + (1 << BITS[version] - prefix.bits)) % (1 << BITS[version])}
    outside = {tuple(each.labels(version, edge) for each in moments): edge for edge in sorted(edges)}
    for labels, edge in outside.items():
        name = str((IPv4Address if version == 4 else IPv6Address)(edge)) if edge else "outside"
        found[tuple(map(End, labels))] = [name]
    return found


def _suspects(names: Mapping[_History, list[str]]) -> Iterator[tuple[_History, _History]]:
    """Yield the pairs that are neither as before nor as after.

    A port that is deleted and one that is created are no pair, because neither state has a verdict on them.
    """
    begun = [each for each in names if each[1] != each[0]]
    unfinished = [each for each in names if each[1] != each[2]]
    halfway = [each for each in begun if each[1] != each[2]]
    for pairs in (product(begun, unfinished), product(halfway, names)):
        for one, other in pairs:
            is_pair = one is not other or len(names[one]) > 1
            if is_pair and ((one[0] and other[0]) or (one[2] and other[2])):
                yield from ((one, other), (other, one))


class _PacketSets:
    """The sets of packets that pass between some ends."""

    def __init__(self, ends: Iterable[End]) -> None:
        deciding = {each for end in ends for each in (end.ingress, end.egress, end.ways_in)}
        self._edges = sorted(
            {*ALL_PACKETS, *(edge for some in deciding for each in some for edge in each.packets)}
        )
        self._bit = {edge: 1 << index for index, edge in enumerate(self._edges)}
        self._allowed: dict[tuple[frozenset[Clause], frozenset[str]], int] = {}

    def disturbed(self, source: _History, target: _History) -> str | None:
        """Return a packet between two addresses that is disturbed, and how."""
        moments = [self._passing(*ends) for ends in zip(source, target, strict=True)]
        for external_path in sorted({external_path for each in moments for external_path in each}):
            before, between, after = (each.get(external_path, 0) for each in moments)
            for verb, packets in (("open", between & ~before & ~after), ("cut", before & after & ~between)):
                if packets:
                    return f"({self._example(packets)}{external_path and ', by '}{external_path}) is {verb}"
        return None

    def _passing(self, source: End | None, target: End | None) -> dict[str, int]:
        """Return the packets that pass, by the name of their external path."""
        found: dict[str, int] = {}
        if source is None or target is None:
            return found
        for external_path in _external_paths(source, target):
            allowed = self._filtered(source.egress, target.labels) & self._filtered(
                target.ingress, source.labels
            )
            found[external_path.name] = found.get(external_path.name, 0) | allowed & self._set(
                external_path.packets
            )
        return found

    def _filtered(self, clauses: frozenset[Clause], labels: frozenset[str]) -> int:
        if (clauses, labels) not in self._allowed:
            allowed = self._set(ALL_PACKETS)
            for each in sorted(each for each in clauses if not each.other or each.other in labels):
                matched = self._set(each.packets)
                allowed = allowed | matched if each.allows else allowed & ~matched
            self._allowed[clauses, labels] = allowed
        return self._allowed[clauses, labels]

    def _set(self, packets: Packets) -> int:
        return self._bit[packets[1]] - self._bit[packets[0]]

    def _example(self, packets: int) -> str:
        number, port = divmod(self._edges[(packets & -packets).bit_length() - 1], 1 << 16)
        protocol = Protocol(str(number))
        return (
            "any protocol"
            if not number
            else f"{port}/{protocol}"
            if protocol.has_ports and port
            else str(protocol)
        )


def _external_paths(source: End, target: End) -> Iterable[ExternalPath]:
    if not source.network:
        return target.ways_in
    if not target.network:
        return source.ways_out
    return _INSIDE if source.network == target.network or target.subnet in source.reaches else ()
