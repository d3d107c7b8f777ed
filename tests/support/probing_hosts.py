"""Hosts that probe each other as agents do, without switches, clock or store: for clusters of any size.

The caller carries each record that a round returns to `read`, as soon or as late as its store would.
"""

from collections.abc import Callable, Iterable, Set
from math import ceil

from msgspec.structs import replace

from plait.agent.health.echoes import ROUND_S
from plait.agent.options.cluster import ClusterOptions
from plait.model.cluster.reachability import HostReachability
from plait.model.entities import LiveHost
from plait.protocols.host_probes import Silences, next_on_ring

ROUNDS = ceil(ClusterOptions.host_silence_s / ROUND_S)
"""The rounds of silence after which a host is missed, by default."""


class ProbingHosts:
    """The hosts of `records`, which have all answered each other once."""

    def __init__(self, records: Iterable[LiveHost]) -> None:
        self._losses = HostReachability(records)
        self._unread: set[str] = set()
        self._silences = {name: Silences(name, rounds=ROUNDS) for name in self._losses.records}
        for name, silences in self._silences.items():
            silences.probe(next_on_ring(name, self._losses.records.values()))
            silences.end_round(set(silences.probed))

    def round(self, answers: Callable[[str, str], bool], dead: Set[str] = frozenset()) -> list[LiveHost]:
        """Play a round, and return the records that hosts write; each has one write under way at most.

        `answers` returns whether the first host gets echoes from the second, if that is not `dead`.
        """
        written, records = [], self._losses.records
        for name, silences in self._silences.items():
            if name in dead:
                continue
            silences.probe({each: records[each] for each in silences.probed})
            silences.end_round({each for each in silences.probed if each not in dead and answers(name, each)})
            misses, denies = silences.missed, self._losses.missed_by(name)
            if name not in self._unread and (misses, denies) != (records[name].misses, records[name].denies):
                self._unread.add(name)
                written.append(replace(records[name], misses=misses, denies=denies))
        return written

    def read(self, record: LiveHost) -> None:
        """Have all hosts read a record that one has written."""
        self._unread.remove(record.name)
        self._losses.note(record.name, record)
