"""Admit busy connections to the fast path, and hand them back to the connection tracker.

    the programs note a busy connection --> its entries are pinned --> it is admitted
    it slows or ends, or the agent stops --> its packets are held --> its entries are replaced

Rule 1: the maps name all pinned entries at any moment, so that another agent can finish the work.
"""

import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from struct import Struct
from typing import NamedTuple, Self

import structlog

from plait.features.fastpath.bpf.entries import Flow, unmapped
from plait.features.fastpath.bpf.libbpf import Map
from plait.net.netfilter.conntrack_entries import Ends, Tracker

log = structlog.get_logger("plait.fastpath")

LEASE_MS = 1000
"""After this time, one packet passes the switch again. That also keeps the datapath's own flows cached."""
IDLE_NS = 10 * 10**9
QUIET_NS = 2 * LEASE_MS * 10**6
"""If the switch sees no packet of a direction for so long, none has gone past it for a lease."""
LONGEST_NS = 86_400 * 10**9
"""A pin can't be renewed, so a connection is handed back after this time, and admitted again."""
_HOLD_NS = 10**9
"""It ends the hold of an agent that was killed."""
_ZONES, _NO_EPOCH = 4, 0xFFFFFFFF
_NUMBER = Struct("=I")
STREAM, ADMISSION = Struct("=QQQ44sII??H"), Struct(f"=QQII{_ZONES}H")


class Stream(NamedTuple):
    """One direction of a busy connection; see kernel.bpf.c."""

    entered_ns: int
    left_ns: int
    remote: int
    back: bytes
    epoch: int
    generation: int
    is_reset: bool
    has_data: bool
    meter: int


class Admission(NamedTuple):
    """It is valid while `epoch` is its stream's. The entries in `zones` were pinned in `generation`."""

    since_ns: int
    held_until_ns: int = 0
    epoch: int = _NO_EPOCH
    generation: int = 0
    zones: tuple[int, ...] = ()

    @classmethod
    def unpack(cls, entry: bytes) -> Self:
        since_ns, held_until_ns, epoch, generation, *zones = ADMISSION.unpack(entry)
        return cls(since_ns, held_until_ns, epoch, generation, tuple(filter(None, zones)))

    def pack(self) -> bytes:
        return ADMISSION.pack(*self[:-1], *self.zones, *[0] * (_ZONES - len(self.zones)))


class Connection(NamedTuple):
    """Both directions by their keys, or only one that was left behind by a port that has moved."""

    streams: Mapping[bytes, Stream]
    admissions: Mapping[bytes, Admission]

    @property
    def is_whole(self) -> bool:
        return len(self.streams) == 2

    @property
    def forms(self) -> tuple[Ends, Ends]:
        """The first direction as it enters the switch, and as it leaves."""
        key, stream = next(iter(self.streams.items()))
        return _ends(key), _ends(stream.back).reversed()

    @property
    def is_reset(self) -> bool:
        return any(stream.is_reset for stream in self.streams.values())

    @property
    def unanswered(self) -> list[int]:
        """The directions that have sent data long after the other one's last packet."""
        earliest_ns = min(stream.entered_ns for stream in self.streams.values())
        return [
            direction
            for direction, stream in enumerate(self.streams.values())
            if stream.has_data and stream.entered_ns > earliest_ns + QUIET_NS
        ]

    @property
    def has_ended(self) -> bool:
        """Whether it was reset, or its admission has ended."""
        return self.is_reset or any(
            each.epoch != self.streams[key].epoch for key, each in self.admissions.items()
        )

    def is_over(self, now_ns: int) -> bool:
        """Whether it is to be handed back."""
        streams, admissions = self.streams, self.admissions
        return (
            all(now_ns > stream.left_ns + IDLE_NS for stream in streams.values())
            or (self.has_ended and all(now_ns > stream.entered_ns + QUIET_NS for stream in streams.values()))
            or any(now_ns > admission.since_ns + LONGEST_NS for admission in admissions.values())
        )

    @property
    def wants_admission(self) -> bool:
        """Whether both directions have passed, and it may have entries that are not pinned."""
        admitted = {key: (each.epoch, each.generation) for key, each in self.admissions.items()}
        present = {key: (each.epoch, each.generation) for key, each in self.streams.items() if each.left_ns}
        return len(present) == 2 and present != admitted and not self.is_reset


class Connections:
    """The connections in the maps of this agent's programs, or of an earlier one's. Calls raise OSError."""

    def __init__(self, maps: Mapping[str, Map], tracker: Tracker) -> None:
        self._streams, self._admissions, self._ways = maps["streams"], maps["admissions"], maps["ways"]
        self._removed = maps["removed"]
        self._tracker = tracker
        self.refusal = ""
        """The kernel's last reason for not replacing an entry."""

    def __iter__(self) -> Iterator[Connection]:
        return self.read(self._streams.all_keys())

    def streams(self) -> dict[bytes, Stream]:
        """Return all streams by their keys, at a small part of the cost of reading their connections."""
        return {key: Stream._make(STREAM.unpack(entry)) for key, entry in self._streams.snapshot().items()}

    def read(self, keys: Iterable[bytes]) -> Iterator[Connection]:
        """Yield each as it is at that moment. A single direction waits while its entries are another's."""
        done: set[bytes] = set()
        for key in keys:
            if key not in done and (connection := self._read(key)) is not None:
                done.update(connection.streams)
                yield connection

    def admit(
        self, connection: Connection, own_zones: Collection[int], shared_zones: Collection[int]
    ) -> None:
        """Admit a connection if it is established. `own_zones`: those of its ports.

        It is refused if a shared zone has such an entry, because that may be another tenant's.
        """
        entries = self._tracker.find(connection.forms, {*own_zones, *shared_zones})
        zones = tuple(own_zones)
        if not all(entry.is_established and entry.zone in zones for entry in entries):
            return
        new = Admission(time.monotonic_ns())
        noted = {key: connection.admissions.get(key, new)._replace(zones=zones) for key in connection.streams}
        for key, admission in noted.items():  # rule 1
            self._admissions.put(key, admission.pack())
        try:
            are_pinned = all(self._tracker.pin(entry) for entry in entries)
        except OSError:
            return  # It was flushed or reopened meanwhile.
        if not are_pinned:
            self.hand_back(connection._replace(admissions=noted))
            return
        for key, stream in connection.streams.items():
            admitted = noted[key]._replace(epoch=stream.epoch, generation=stream.generation)
            self._admissions.put(key, admitted.pack())

    def hand_back(self, connection: Connection) -> None:
        """Give a connection ordinary entries, and forget it."""
        if connection.admissions:
            self._replace_entries(connection)
        for table in (self._admissions, self._streams, self._ways):
            for key in connection.streams:
                table.remove(key)
        for meter in (_NUMBER.pack(stream.meter) for stream in connection.streams.values()):
            (count,) = _NUMBER.unpack(self._removed.get(meter) or bytes(_NUMBER.size))
            self._removed.put(meter, _NUMBER.pack((count + 1) % 2**32))

    def hand_back_all(self) -> None:
        for _ in ("whole connections", "the single directions that have waited for them"):
            for connection in self:
                self.hand_back(connection)

    def _replace_entries(self, connection: Connection) -> None:
        admission = next(iter(connection.admissions.values()))
        # The next agent finds the hold expired, and the admission ended.
        held = admission._replace(held_until_ns=time.monotonic_ns() + _HOLD_NS, epoch=_NO_EPOCH)
        for key in connection.streams:
            self._admissions.put(key, held.pack())
        for entry in self._tracker.find(connection.forms, admission.zones):
            # The tracker may have picked the connection up again, and has then missed packets, too.
            if not entry.is_pinned and not (connection.is_whole and entry.is_established):
                continue
            try:
                self._tracker.replace(entry, is_reset=connection.is_reset, unanswered=connection.unanswered)
            except OSError as error:
                self.refusal = error.strerror or str(error)
                log.warning(
                    "a fast path connection may have lost its conntrack entry",
                    zone=entry.zone,
                    reason=str(error),
                )

    def _read(self, key: bytes) -> Connection | None:
        if (stream := self._stream(key)) is None:
            return None
        streams = {key: stream}
        if (back := self._stream(stream.back)) is not None:
            if back.back != key:
                return None
            streams[stream.back] = back
        admissions = ((each, self._admissions.get(each)) for each in streams)
        return Connection(streams, {each: Admission.unpack(entry) for each, entry in admissions if entry})

    def _stream(self, key: bytes) -> Stream | None:
        entry = self._streams.get(key)
        return None if entry is None else Stream(*STREAM.unpack(entry))


def _ends(key: bytes) -> Ends:
    flow = Flow.unpack(key)
    return Ends(unmapped(flow.source), unmapped(flow.destination), flow.source_port, flow.destination_port)
