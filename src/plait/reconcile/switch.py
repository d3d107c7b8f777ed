"""One switch's flows, groups and meters: which differ from what is desired, and the next portion to send.

Only the keys that differ are held; everywhere else actual equals desired. A key that is out of step is sent
as "add, or replace" where it is desired and as "delete" where it is not; both are idempotent, so a repeated,
coalesced or spurious event costs at most a message and never a wrong state.

    touched by the compiler --+
    dump after connecting   --+--> out of step --take--> in flight --committed--> in step
    changed by others       --+        ^                     |
                                       +------ failed -------+

Meters are not part of bundles. They are sent before the flows that name them and removed after these, because
the switch removes a flow with its meter. After a refused bundle its other flows are sent again; until then,
flows may be installed without one that belongs to them.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import TypeVar

import msgspec

from plait.compile import EntryKey, FlowEntry, GroupEntry, MeterEntry, Touched
from plait.flows.flow import Flow, Group, Meter, MeterKey
from plait.flows.pipeline import Table

K = TypeVar("K")
CanWait = Callable[[bytes, FlowEntry], bool]

POSTPONED_AT_ONCE = 250
"""The postponed flows in one portion, about 5 ms: a hastened flow waits for two portions."""


class Backlog:
    """Flow keys that wait to be sent, by table. The cost of taking keys does not depend on how many wait."""

    def __init__(self) -> None:
        self._tables: dict[int, set[bytes]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._tables.values()))

    def __contains__(self, key: object) -> bool:
        return isinstance(key, bytes) and key in self._tables.get(key[0], ())

    def __iter__(self) -> Iterator[bytes]:
        for keys in self._tables.values():
            yield from keys

    def add(self, key: bytes) -> None:
        if (keys := self._tables.get(key[0])) is None:
            keys = self._tables[key[0]] = set()
        keys.add(key)

    def discard(self, key: bytes) -> None:
        keys = self._tables.get(key[0])
        if keys is not None:
            keys.discard(key)
            if not keys:
                del self._tables[key[0]]

    def clear(self) -> None:
        self._tables.clear()

    def take(self, limit: int, *, last_table_first: bool) -> list[bytes]:
        """Remove and return at most `limit` keys, table by table; those of PEERS when there are no others."""
        taken: list[bytes] = []
        towards = -1 if last_table_first else 1
        for table in sorted(self._tables, key=lambda table: (table == Table.PEERS, towards * table)):
            keys = self._tables[table]
            while keys and len(taken) < limit:
                taken.append(keys.pop())
            if not keys:
                del self._tables[table]
            if len(taken) >= limit:
                break
        return taken


class PutFlow(msgspec.Struct, frozen=True, gc=False):
    """Add the flow, or replace the flow with the same key."""

    flow: Flow
    cookie: int


class DeleteFlow(msgspec.Struct, frozen=True, gc=False):
    """Remove exactly this flow; a missing flow is not an error."""

    key: bytes


class PutGroup(msgspec.Struct, frozen=True, gc=False):
    """Add the group, or replace its type and buckets."""

    group: Group


class DeleteGroup(msgspec.Struct, frozen=True, gc=False):
    """Remove the group and every flow that sends to it; a missing group is not an error."""

    id: int


class PutMeter(msgspec.Struct, frozen=True, gc=False):
    """Add the meter, or replace its rates."""

    meter: Meter


class DeleteMeter(msgspec.Struct, frozen=True, gc=False):
    """Remove the meter and every flow that uses it; a missing meter is not an error."""

    key: MeterKey


Mod = PutFlow | DeleteFlow | PutGroup | DeleteGroup | PutMeter | DeleteMeter


class ActualFlow(msgspec.Struct, frozen=True, gc=False):
    """A flow as the switch printed it."""

    key: bytes
    instructions: bytes
    cookie: int


class Refusal(msgspec.Struct, frozen=True):
    """A modification that the switch refuses; it is left out until the desired entry changes."""

    mod: Mod
    reason: str


class SwitchState:
    """The difference between one switch's desired and actual entries, and the portion in flight.

    The desired entries belong to the compiler: this class only reads them.
    """

    def __init__(
        self,
        flows: Mapping[bytes, FlowEntry],
        groups: Mapping[int, GroupEntry],
        meters: Mapping[MeterKey, MeterEntry],
    ) -> None:
        self._flows = flows
        self._groups = groups
        self._meters = meters
        self._puts = Backlog()
        self._postponed = Backlog()
        self._drops = Backlog()
        self._loose_groups: set[int] = set()
        self._loose_meters: set[MeterKey] = set()
        self._flying: tuple[Mod, ...] = ()
        self._flying_keys: set[EntryKey] = set()
        self._refused: dict[EntryKey, Refusal] = {}

    # -- inputs

    def desired_changed(self, touched: Touched) -> None:
        """Note that the compiler changed these entries."""
        # A flow may have been refused for lack of a group or meter, so a new one is a reason to retry all.
        is_other = touched.groups or touched.meters
        self.try_again(set(self._refused) if is_other else self._refused.keys() & touched.flows)
        self._loosen_all(touched)

    def try_again(self, refused: Collection[EntryKey]) -> None:
        """Send these refused entries once more."""
        for key in refused:
            del self._refused[key]
        self._loosen(refused)

    def dumped(
        self,
        flows: Iterable[ActualFlow],
        groups: Iterable[Group],
        meters: Iterable[Meter],
        *,
        can_wait: CanWait = lambda key, entry: False,
    ) -> Touched:
        """Replace the known state with a dump of the switch, and return what differs.

        Missing flows that `can_wait` are postponed: they are added after all others (`refill.py`).
        """
        self._puts.clear()
        self._postponed.clear()
        self._drops.clear()
        self._refused.clear()
        self._land()
        wrong, missing = set(), dict(self._flows)
        for flow in flows:
            missing.pop(flow.key, None)
            if not self._is_desired(flow):
                wrong.add(flow.key)
        for key, entry in missing.items():
            (self._postponed if can_wait(key, entry) else self._puts).add(key)
        has_groups = {group.id: group for group in groups}
        wants_groups = {id: entry.group for id, entry in self._groups.items()}
        has_meters = {meter.key: meter for meter in meters}
        wants_meters = {key: entry.meter for key, entry in self._meters.items()}
        difference = Touched(
            wrong, differing_keys(has_groups, wants_groups), differing_keys(has_meters, wants_meters)
        )
        self._loose_groups.clear()
        self._loose_meters.clear()
        self._loosen_all(difference)
        difference.flows.update(missing)
        return difference

    def changed_by_others(self, key: bytes, now: ActualFlow | None) -> bool:
        """Note that another program added, changed or removed (`None`) a flow; True if that needs repair."""
        wrong = key in self._flows if now is None else not self._is_desired(now)
        if wrong:
            self._loosen((key,))
        return wrong

    def _is_desired(self, flow: ActualFlow) -> bool:
        desired = self._flows.get(flow.key)
        return (
            desired is not None
            and desired.instructions == flow.instructions
            and desired.cookie == flow.cookie
        )

    def _loosen_all(self, touched: Touched) -> None:
        self._loosen(touched.flows)
        self._loosen(touched.groups)
        self._loosen(touched.meters)

    def _loosen(self, keys: Iterable[EntryKey]) -> None:
        for key in keys:
            if key in self._refused:
                continue
            if isinstance(key, MeterKey):
                self._loose_meters.add(key)
            elif isinstance(key, int):
                self._loose_groups.add(key)
            elif key in self._flows:
                self._drops.discard(key)
                self._postponed.discard(key)
                self._puts.add(key)
            else:
                self._puts.discard(key)
                self._postponed.discard(key)
                self._drops.add(key)

    # -- portions to send

    def hasten(self, keys: Iterable[EntryKey]) -> None:
        """Send these with the next portion, if they are postponed."""
        self._loosen([key for key in keys if key in self._postponed])

    def take(self, limit: int) -> tuple[Mod, ...]:
        """Return the next portion, at most `limit` modifications, in an order that is safe when it ends
        early.

        Meters are portions of their own, because they are not part of bundles: wanted ones come before flows
        that use them, the others when no flow does. New groups come before flows that use them; flows are
        added from the last table to the first, so that no flow sends packets to a table that is not ready,
        and removed from the first to the last; groups are removed at the end. By the flows of PEERS other
        hosts see that this one can be used: they are added once all others are there. The portion is in
        flight until `committed`, `refused` or `failed`.
        """
        if self._flying:
            raise RuntimeError("a portion is in flight already")
        mods = self._wanted_meters(limit) or self._of_flows(limit) or self._unwanted_meters(limit)
        self._flying = tuple(mods)
        self._flying_keys = {key_of(mod) for mod in mods}
        self._loose_meters -= self._flying_keys
        self._loose_groups -= self._flying_keys
        return self._flying

    def _wanted_meters(self, limit: int) -> list[Mod]:
        wanted = sorted(key for key in self._loose_meters if key in self._meters)
        return [PutMeter(self._meters[key].meter) for key in wanted[:limit]]

    def _unwanted_meters(self, limit: int) -> list[Mod]:
        unwanted = sorted(key for key in self._loose_meters if key not in self._meters)
        return [DeleteMeter(key) for key in unwanted[:limit]]

    def _of_flows(self, limit: int) -> list[Mod]:
        put_groups = sorted(id for id in self._loose_groups if id in self._groups)
        mods: list[Mod] = [PutGroup(self._groups[id].group) for id in put_groups[:limit]]
        keys = self._puts.take(limit - len(mods), last_table_first=True)
        room = min(limit - len(mods) - len(keys), POSTPONED_AT_ONCE)
        for key in keys + self._postponed.take(room, last_table_first=True):
            entry = self._flows[key]
            mods.append(PutFlow(Flow(key, entry.instructions), entry.cookie))
        if self._postponed:
            return mods
        mods.extend(map(DeleteFlow, self._drops.take(limit - len(mods), last_table_first=False)))
        if not self._drops:
            drop_groups = sorted(id for id in self._loose_groups if id not in self._groups)
            mods.extend(map(DeleteGroup, drop_groups[: limit - len(mods)]))
        return mods

    def committed(self) -> None:
        """The switch confirmed the portion, barrier included."""
        self._land()

    def failed(self) -> None:
        """Note that the portion's outcome is unknown: everything in it is out of step."""
        keys = self._flying_keys
        self._land()
        self._loosen(keys)

    def refused(self, reasons: Mapping[int, str]) -> None:
        """Note the modifications of the portion that the switch refused (index -> reason).

        Whether it applied the rest is unknown, so the rest is tried again. A refused removal is not tried
        again either: the switch does not have an entry that it can't even parse.
        """
        for index, reason in reasons.items():
            mod = self._flying[index]
            key = key_of(mod)
            # The desired entry has changed since: the switch has not refused the new one.
            if self._is_loose(key):
                continue
            if isinstance(mod, DeleteFlow | DeleteGroup | DeleteMeter):
                self._flying_keys.discard(key)
            else:
                self._refused[key] = Refusal(mod, reason)
        self.failed()

    def _land(self) -> None:
        self._flying, self._flying_keys = (), set()

    # -- status

    @property
    def refusals(self) -> Mapping[EntryKey, Refusal]:
        """Entries that the switch refuses, and why."""
        return self._refused

    @property
    def pending(self) -> int:
        """Modifications that are still to be sent or confirmed; refused ones don't count."""
        loose = len(self._loose_groups) + len(self._loose_meters)
        return len(self._puts) + len(self._postponed) + len(self._drops) + loose + len(self._flying)

    def in_step(self, keys: Iterable[EntryKey]) -> bool:
        """Whether the switch has confirmed all of these."""
        return not any(
            key in self._flying_keys or key in self._refused or self._is_loose(key) for key in keys
        )

    def _is_loose(self, key: EntryKey) -> bool:
        is_loose_flow = key in self._puts or key in self._postponed or key in self._drops
        return is_loose_flow or key in self._loose_groups or key in self._loose_meters


def differing_keys(has: Mapping[K, object], wants: Mapping[K, object]) -> set[K]:
    return {id for id in has.keys() | wants.keys() if has.get(id) != wants.get(id)}


def key_of(mod: Mod) -> EntryKey:
    """Return the entry that a modification changes: a flow's key, a group's id or a meter's key."""
    match mod:
        case PutFlow():
            return mod.flow.key
        case DeleteFlow(key):
            return key
        case PutGroup(group):
            return group.id
        case DeleteGroup(id):
            return id
        case PutMeter(meter):
            return meter.key
        case DeleteMeter(key):
            return key
