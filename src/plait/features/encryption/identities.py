"""The records of the mesh that count, if two hosts name one address or key. No sockets, no clock.

Rule 1: this host keeps its own. Otherwise the managers' pin decides (`cluster/admission/pins.py`), then the
record that counted before, and then the name.
Rule 2: pins are read only after a first conflict. Until they arrive, no new record wins a conflict.
Rule 3: a confined host has only the address that managers have confirmed, by which its packets are known.
"""

from collections import Counter
from collections.abc import Iterable

from plait.model.entities import LiveHost
from plait.model.underlay.mesh import MeshHost, holders


class Identities:
    """Other hosts' `records` as the store has them, and the `accepted` ones, by name.

    `refused` has the reason for each of the others.
    """

    def __init__(self, here: MeshHost, known: Iterable[MeshHost]) -> None:
        self.records = {record.name: record for record in known}
        self.accepted = dict(self.records)
        self.refused: dict[str, str] = {}
        self.pins: dict[str, tuple[str, ...]] | None = None
        self.confined: dict[str, str] = {}
        """The addresses of rule 3, by host."""
        self._holders: dict[str, str] = {}
        self.decide(here)

    def decide(self, here: MeshHost) -> None:
        """Update the verdicts, after a change of `records`, `pins` or `confined`."""
        moved = {
            name: address
            for name, address in self.confined.items()
            if name in self.records and self.records[name].address != address
        }
        records = [record for name, record in sorted(self.records.items()) if name not in moved]
        former = {name: record.address_and_key for name, record in self.accepted.items()}
        self._holders = holders([here, *records], {here.name: here.address_and_key}, self.pins or {}, former)
        claimants = Counter(value for record in records for value in record.address_and_key)
        self.refused = {name: f"it is confined to the address {at}" for name, at in moved.items() if at}
        for record in records:
            for value, what in zip(record.address_and_key, (f"address {record.address}", "key"), strict=True):
                if (holder := self._holders[value]) != record.name:
                    self.refused[record.name] = f"its {what} belongs to host {holder}"
                elif self.pins is None and claimants[value] > 1 and value not in former.get(record.name, ()):
                    self.refused[record.name] = f"another host names its {what}, too"
        self.accepted = {record.name: record for record in records if record.name not in self.refused}

    def objection_to(self, host: LiveHost) -> str:
        """Return why a host's tunnels can't end where its live record claims; "" if they can."""
        for address in host.vteps:
            if (holder := self._holders.get(address, host.name)) != host.name:
                return f"its address {address} belongs to host {holder}"
        return ""
