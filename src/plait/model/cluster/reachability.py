"""Which hosts are unreachable although their leases last, according to the records of all hosts. Pure.

Each host names in its own record the hosts whose switches stopped answering its probes (`LiveHost.misses`).

Rule 1: a host is unreachable ("lost") when two other hosts report it, or the only other host does. So no
single host and no single broken path removes it from the others.
Rule 2: a host overrules the report of each host that it names in `LiveHost.denies`.
Rule 3: a host that takes no part in probes is never unreachable, because its agent would not deny a report.
Rule 4: agents and commands ignore the reports of confined hosts.
"""

from collections.abc import Container, Iterable

from plait.model.entities import LiveHost

PROBES_HOSTS = "probes hosts"
"""The ability of an agent to probe other hosts, to be probed, and to deny reports about its host."""

PROBED = 3
"""The number of hosts that each host probes; further entries in a record's `misses` are ignored."""
QUORUM = 2


class HostReachability:
    """The leased `records` by name, and the verdicts that follow from them."""

    def __init__(self, records: Iterable[LiveHost] = (), confined: Container[str] = ()) -> None:
        self._confined = confined
        self.records: dict[str, LiveHost] = {}
        self._missed_by: dict[str, set[str]] = {}
        for record in records:
            self.note(record.name, record)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, HostReachability) and vars(self) == vars(other)

    def note(self, name: str, record: LiveHost | None) -> set[str]:
        """Take a host's record, or its removal; return the hosts whose verdict may have changed."""
        quorum, before = self._quorum, self.records.pop(name, None)
        for missed in _missed(before):
            self._missed_by[missed].remove(name)
            if not self._missed_by[missed]:
                del self._missed_by[missed]
        if record is not None:
            self.records[name] = record
        for missed in _missed(record):
            self._missed_by.setdefault(missed, set()).add(name)
        return {
            name,
            *(_missed(before) ^ _missed(record)),
            *(self._missed_by if self._quorum != quorum else ()),
        }

    def missed_by(self, name: str) -> tuple[str, ...]:
        """Return the hosts that report a host as unreachable, sorted."""
        return tuple(sorted(self._missed_by.get(name, ())))

    def lost_by(self, name: str) -> tuple[str, ...]:
        """Return the hosts whose reports make a host unreachable, sorted; none if it is reachable."""
        record = self.records.get(name)
        if record is None or PROBES_HOSTS not in record.abilities:
            return ()
        undenied = (host for host in self.missed_by(name) if host not in record.denies)
        witnesses = tuple(host for host in undenied if host not in self._confined)
        return witnesses if len(witnesses) >= self._quorum else ()

    @property
    def _quorum(self) -> int:
        return min(QUORUM, len(self.records) - 1)


def not_lost(records: Iterable[LiveHost]) -> dict[str, LiveHost]:
    """Return the reachable hosts by name; `records` are those of all hosts."""
    losses = HostReachability(records)
    return {name: record for name, record in losses.records.items() if not losses.lost_by(name)}


def _missed(record: LiveHost | None) -> set[str]:
    return set() if record is None else set(record.misses[:PROBED]) - {record.name}
