"""The hosts that one host probes, and which of them it misses. No sockets, no clock: time passes in rounds.

Rule 1: hosts form a ring by the hashes of their names, and each probes the next three. So a host's cost does
not grow with the cluster, and the hosts of one rack seldom probe each other.
Rule 2: only a host that has answered can be missed: a firewall may drop all probes.
Rule 3: a round counts against a host only if another one answered in it, where there is one: else the fault
may be this host's.
Rule 4: a host that denies is not missed again before it has answered.
"""

from collections.abc import Iterable, Mapping, Set
from zlib import crc32

from plait.model.cluster.reachability import PROBED, PROBES_HOSTS
from plait.model.entities import LiveHost


def next_on_ring(here: str, hosts: Iterable[LiveHost]) -> dict[str, LiveHost]:
    """Return the hosts that `here` probes among those that probe, by name."""
    return next_among(here, (host for host in hosts if PROBES_HOSTS in host.abilities))


def candidates(
    probed: Mapping[str, LiveHost], records: Mapping[str, LiveHost], changed: Set[str]
) -> Iterable[LiveHost]:
    """Return the records that may be next on the ring after some have changed.

    Many hosts report at once when a rack fails, and a sort of all records after each report would cost
    each agent hosts x reports.
    """
    if any(records.get(name) is not host for name, host in probed.items()):
        return records.values()
    return [records[name] for name in {*probed, *changed} if name in records]


def next_among(here: str, hosts: Iterable[LiveHost]) -> dict[str, LiveHost]:
    """Return the hosts that follow `here` on a ring of `hosts`, by name."""

    def order(host: LiveHost) -> tuple[bool, tuple[int, str]]:
        place = crc32(host.name.encode()), host.name
        return place < own, place

    own = crc32(here.encode()), here
    others = (each for each in hosts if each.name != here)
    return {each.name: each for each in sorted(others, key=order)[:PROBED]}


class Silences:
    """The host `here` misses another one after `rounds` without an answer."""

    def __init__(self, here: str, *, rounds: int) -> None:
        self.probed: Mapping[str, LiveHost] = {}
        self._here = here
        self._rounds = rounds
        self._silent_rounds: dict[str, int] = {}
        """For each host that has answered, the rounds that count against it since."""

    @property
    def missed(self) -> tuple[str, ...]:
        """The hosts that have been silent for too long, sorted."""
        return tuple(sorted(name for name, rounds in self._silent_rounds.items() if rounds >= self._rounds))

    def probe(self, hosts: Mapping[str, LiveHost]) -> None:
        """Set the hosts that are probed. One with another address or port has not answered yet."""
        self._silent_rounds = {
            name: rounds
            for name, rounds in self._silent_rounds.items()
            if name in hosts and _tunnel_end(hosts[name]) == _tunnel_end(self.probed[name])
            if rounds < self._rounds or self._here not in hosts[name].denies
        }
        self.probed = hosts

    def end_round(self, answered: Set[str]) -> bool:
        """Count a round; return whether the next one is urgent, because an expected answer did not come."""
        answered &= self.probed.keys()
        silent = self._silent_rounds.keys() - answered
        if answered or len(self.probed) == 1:
            for name in silent:
                self._silent_rounds[name] += 1
        self._silent_rounds |= dict.fromkeys(answered, 0)
        return bool(silent)


def _tunnel_end(host: LiveHost) -> tuple[str, dict[str, int]]:
    return host.vtep, host.ports
