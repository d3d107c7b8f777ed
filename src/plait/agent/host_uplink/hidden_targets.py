"""The published ports whose targets the host's firewall can't see, such as those of services.

The host translates such a port to the switch's address, so a rule for the containers' subnet or for their own
port misses it, although it blocks `-p`.

Rule 1: the host drops the forwarded clients of a port if its firewall would drop them at the real target.
Rule 2: a port that this host served before its upgrade stays open, and is a problem instead. The host notes
that on its disk, because the store's record of a label's port ends with each stop of its containers.
Rule 3: while a tool fails to list rules that it has listed before, the former rules count.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from plait.agent.faults import first_faults
from plait.agent.host_uplink.desired import HostPort
from plait.agent.host_uplink.ports import EXEMPT_FILE
from plait.migrations.exemptions import has_held_ports
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.routing.host_uplink import EVERY_ADDRESS, version_of
from plait.net.disk.files import write_secret
from plait.net.firewall import closures, listing
from plait.net.firewall.closures import Evasion, Published
from plait.net.firewall.listing import Table
from plait.net.host_uplink import link

_MOST_FAULTS = 64


def _failing_tools(tables: Sequence[Table]) -> set[str]:
    return {table.tool for table in tables if table.error}


class HiddenTargets:
    """`closed`: the ports of rule 1. `faults`: one for each of these, and for each port of rule 2."""

    def __init__(self, state_dir: Path) -> None:
        self.closed = frozenset[HostPort]()
        self.faults: Sequence[Fault] = ()
        self._state_dir = state_dir
        self._exempt: set[str] | None = None
        """The ids of the published ports of rule 2, and their `HiddenTarget.name`."""
        self._tables: Sequence[Table] = ()
        self._is_stale = True
        self._devices: Mapping[int, str] = {}
        self._evasions: dict[HostPort, Evasion | None] = {}

    def judge(self, wanted: Sequence[HostPort], *, is_suspect: bool) -> None:
        """Judge ports before they are held. `is_suspect`: the firewall may have changed.

        Blocks, and raises `UNUSABLE` of `machine.py`.
        """
        exempt = self._note_exempt(wanted)
        hidden = [port for port in wanted if port.hidden and not port.listener.address.startswith("127.")]
        self._is_stale |= is_suspect
        if hidden and self._is_stale:
            self._devices, tables = link.internet_devices(), listing.read()
            if not self._tables or _failing_tools(tables) <= _failing_tools(self._tables):
                self._tables, self._evasions, self._is_stale = tables, {}, False
        self._evasions = {
            port: self._evasions[port] if port in self._evasions else self._evasion(port) for port in hidden
        }
        evading = (port for port, evasion in self._evasions.items() if evasion)
        self.closed = frozenset(port for port in evading if port.publication not in exempt)
        self.faults = first_faults(self._faults(), _MOST_FAULTS)

    def forget(self) -> None:
        """Note that the host uplink is removed, with its files."""
        self.closed, self.faults, self._exempt = frozenset(), (), None

    def _evasion(self, port: HostPort) -> Evasion | None:
        assert port.hidden is not None
        version = version_of(port.listener.address)
        device = self._devices.get(version) if port.listener.address == EVERY_ADDRESS[version] else None
        seen = Published(port.listener, port.target.address, port.target.number, device)
        return closures.evasion(self._tables, seen, port.hidden.prefix, port.hidden.number)

    def _faults(self) -> Iterator[Fault]:
        for port, evasion in self._evasions.items():
            if evasion is not None:
                kind = fault_kinds.PORT_BLOCKED if port in self.closed else fault_kinds.PORT_EVADES_RULE
                number, version = f"{port.listener.number}/{port.listener.protocol}", port.listener.address
                yield kind(port=number, version=version_of(version), **evasion._asdict())

    def _note_exempt(self, wanted: Sequence[HostPort]) -> set[str]:
        """Return the ids of the ports of rule 2."""
        file, stored = self._state_dir / EXEMPT_FILE, self._exempt
        if stored is None:
            with suppress(FileNotFoundError):
                stored = set(file.read_text(errors="replace").splitlines())
        exempt = set(stored or ())
        if stored is None and has_held_ports(self._state_dir):
            exempt = {port.publication for port in wanted}
        names = {port.publication: port.hidden.name for port in wanted if port.hidden}
        exempt |= {name for id, name in names.items() if id in exempt}
        if exempt != stored:
            with suppress(OSError):  # A full disk must not end the host uplink.
                write_secret(file, "".join(f"{key}\n" for key in sorted(exempt)).encode())
        self._exempt = exempt
        return {id for id, name in names.items() if name in exempt}
