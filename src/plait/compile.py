"""Compiles a view into desired flows: everything at once, or only the owners whose inputs changed.

    owner     a key of the view (an endpoint, a network, the switch) whose apps produce flows
    reads     the keys that those apps read; when one of them changes, the owner is run again
    desired   key -> entry, of all owners together

Rule 1: desired is a function of the current view alone; `compile_all` is the oracle for `Compiler.update`.
Rule 2: there is no delete code: what an owner no longer produces is gone.
Rule 3: if two owners claim the same flow, the owner with the lower key gets it, whichever came first. Claims
are merged only if all are clauses of conjunctions (two members share an address), or if all do the same.
Rule 4: an app that meets a value that does not fit its OpenFlow field produces no flow at all for that owner,
and the reason is kept in `failures`. Other apps and other owners are not touched by it.
Rule 5: while the view has observations, more apps run, and flows that decide get a tap (`apps/taps.py`).
Rule 6: when rules begin or cease to refer to a group, its members run only the app `MEMBERS`. The others
would take three times as long, and there may be 10,000 members.
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from hashlib import blake2b
from struct import error as StructError  # noqa: N812 - a class of that name
from typing import Any

import msgspec

from plait.apps.catalogue import APP_NAMES, APPS_BY_KIND, MEMBERS, OBSERVING, REMOTE_APPS_BY_KIND
from plait.apps.observing import affected_owners, taps_wanted
from plait.apps.taps import Tap, tapped_instructions
from plait.flows.clauses import merge_clauses
from plait.flows.flow import Flow, Group, Meter, MeterKey
from plait.flows.pipeline import table_name
from plait.model.entities import Port
from plait.model.view.indexes import Readers, slot_and_policy
from plait.model.view.lens import Lens
from plait.model.view.records import Attachment, Key, Observed
from plait.model.view.view import CONJUNCTION, View

COOKIE_MARK = 0x504C << 48
_UNFIT = (ValueError, StructError, OverflowError)
"""Errors of a value that does not fit its OpenFlow field."""


class FlowEntry(msgspec.Struct, frozen=True, gc=False):
    """The instructions of a flow and its owner; `cookie` is made of our mark, the app and the owner."""

    instructions: bytes
    cookie: int
    owner: Key


class GroupEntry(msgspec.Struct, frozen=True, gc=False):
    """A group of the switch and its owner."""

    group: Group
    owner: Key


class MeterEntry(msgspec.Struct, frozen=True, gc=False):
    """A meter of the switch and the owner whose packets it limits."""

    meter: Meter
    owner: Key


class Touched(msgspec.Struct, frozen=True):
    """The changes of a compile: keys of flows, ids of groups and keys of meters, added, replaced or removed.

    `replaced`: those that were there before. `failures`: owners whose failure has appeared, changed or ended.
    """

    flows: set[bytes]
    groups: set[int]
    meters: set[MeterKey] = msgspec.field(default_factory=set)
    failures: set[Key] = msgspec.field(default_factory=set)
    replaced: set["EntryKey"] = msgspec.field(default_factory=set)

    def __bool__(self) -> bool:
        return bool(self.flows or self.groups or self.meters or self.failures)


Entry = FlowEntry | GroupEntry | MeterEntry
EntryKey = bytes | int | MeterKey
"""A flow's key, a group's id or a meter's key."""


def cookie(app: int, owner: Key) -> int:
    """64 bits: our mark (16), the app (8), a digest of the owner (40). The same on every run."""
    return COOKIE_MARK | app << 40 | _digest(owner)


@lru_cache(maxsize=1)  # The apps of an owner run one after the other.
def _digest(owner: Key) -> int:
    # A slot has one cookie in all policies. Another one would make an upgrade replace its flows.
    id = slot_and_policy(owner.id)[0] if owner.kind == "slot" else owner.id
    return int.from_bytes(blake2b(f"{owner.kind}/{id}".encode(), digest_size=5).digest(), "big")


def app_of(cookie: int) -> int | None:
    """The number of the app that a cookie of ours names; None for a foreign one."""
    return cookie >> 40 & 0xFF if cookie >> 48 == COOKIE_MARK >> 48 else None


def cookies_of(app: int) -> tuple[int, int]:
    """Return the common beginning of the cookies of an app's flows, and its mask."""
    return COOKIE_MARK | app << 40, 0xFFFFFF << 40


def flow_row(flow: Flow, entry: FlowEntry, match: str, actions: str) -> dict[str, Any]:
    """Return a flow with its app and owner, as commands show it."""
    return {
        "table": flow.table,
        "table_name": table_name(flow.table),
        "priority": flow.priority,
        "match": match,
        "actions": actions,
        "app": APP_NAMES.get(app_of(entry.cookie) or 0, "?"),
        "owner_kind": entry.owner.kind,
        "owner": entry.owner.id,
    }


class Compiler:
    """Desired flows, groups and meters of one view, kept current by `update`."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._flows: dict[bytes, FlowEntry] = {}
        self._groups: dict[int, GroupEntry] = {}
        self._meters: dict[MeterKey, MeterEntry] = {}
        self._made: dict[Key, tuple[EntryKey, ...]] = {}
        self._readers: Readers[Key] = Readers()
        self._rivals: dict[EntryKey, dict[Key, Entry]] = {}
        self._failures: dict[Key, str] = {}
        self._is_membership_due: dict[Key, bool] = {}
        """The affected owners that have not run yet, and whether rule 6 applies to them."""

    @property
    def flows(self) -> Mapping[bytes, FlowEntry]:
        return self._flows

    @property
    def groups(self) -> Mapping[int, GroupEntry]:
        return self._groups

    @property
    def meters(self) -> Mapping[MeterKey, MeterEntry]:
        return self._meters

    @property
    def failures(self) -> Mapping[Key, str]:
        """Owners for which an app can't make flows, and why; see rule 4."""
        return self._failures

    def made_by(self, owner: Key) -> tuple[EntryKey, ...]:
        """Keys of what `owner` produced last."""
        return self._made.get(owner, ())

    def readers(self, key: Key) -> Iterable[Key]:
        """The owners whose flows follow from `key`."""
        return self._readers.at(key)

    def conflicts(self) -> dict[EntryKey, tuple[Key, ...]]:
        """Flows, groups and meters that several owners claim and only the first has."""
        return {key: tuple(sorted(rivals)) for key, rivals in self._rivals.items() if not _agree(rivals)}

    def update_all(self) -> Touched:
        """Run every owner there is."""
        self._is_membership_due.clear()
        return self.run(self.owners())

    def update(self, dirty: Iterable[Key]) -> Touched:
        """Run the owners that are dirty themselves or read something dirty."""
        return self.run(self.affected(dirty))

    def owners(self) -> list[Key]:
        """Return every present or former owner: `update_all` runs these."""
        owners = dict.fromkeys(self._view.owners())
        return [*owners, *{*self._readers, *self._made} - owners.keys()]

    def affected(self, dirty: Iterable[Key]) -> set[Key]:
        """Return the owners that have to run after these changes."""
        owners: set[Key] = set()
        referred: set[Key] = set()
        for key in dirty:
            if key.kind == "ranks" or (key.kind == "number" and key.id.startswith(f"{CONJUNCTION}/")):
                referred.update(self._readers.at(key))
                continue
            if key.kind in APPS_BY_KIND:
                owners.add(key)
            elif key.kind == "observed":
                owners.update(affected_owners(self._view))
            elif key.kind == "port" and self._view.count(Observed):
                owners.add(Key("station", key.id))  # A disabled port has no endpoint, but its drops count.
            owners.update(self._readers.at(key))
        self._is_membership_due |= dict.fromkeys(owners, False)
        for owner in referred:
            self._is_membership_due.setdefault(owner, owner.kind == MEMBERS.kind)
        return owners | referred

    def run(self, owners: Iterable[Key]) -> Touched:
        """Run these owners.

        Running all affected owners, in any order and with other work in between, ends like `compile_all`.
        """
        touched = Touched(set(), set())
        taps = taps_wanted(each.observation for each in self._view.all(Observed)) or None
        for owner in owners:
            is_enough = self._is_membership_due.pop(owner, False) and taps is None
            if not (is_enough and owner not in self._failures and self._run_membership(owner, touched)):
                self._run(owner, touched, taps)
        return touched

    def _run_membership(self, owner: Key, touched: Touched) -> bool:
        """Run `MEMBERS` alone; return False if it fails. Former reads stay, which costs a run at most."""
        lens = Lens(self._view)
        try:
            produced = _entries(
                MEMBERS.produce(lens, owner.id), cookie(MEMBERS.number, owner), lens, owner, None
            )
        except _UNFIT:
            return False
        kept = []
        for key in self._made.get(owner, ()):
            entry = self._rivals[key][owner] if key in self._rivals else self._standing(key)
            if not isinstance(entry, FlowEntry) or app_of(entry.cookie) != MEMBERS.number:
                kept.append(key)
            elif key not in produced:
                self._release(key, owner, touched)
        self._take(owner, produced, kept, touched)
        lens.reads.discard(owner)
        self._readers.remember(owner, self._readers.reads_of(owner) | lens.reads)
        return True

    def _run(self, owner: Key, touched: Touched, taps: Tap | None) -> None:
        lens = Lens(self._view)
        produced: dict[EntryKey, Entry] = {}
        failed = self._failures.pop(owner, None)
        kind, id = owner
        is_plugged_in = self._view.get(Attachment, id) is not None
        apps = (APPS_BY_KIND if is_plugged_in else REMOTE_APPS_BY_KIND)[kind]
        if taps is not None:
            apps += tuple(app for app in OBSERVING if app.kind == kind)
        for app in apps:
            try:
                if items := [*app.produce(lens, id)]:
                    produced |= _entries(items, cookie(app.number, owner), lens, owner, taps)
            except _UNFIT as error:
                self._failures[owner] = f"{app.name} of {kind} {id}: {error}"
        if failed != self._failures.get(owner):
            touched.failures.add(owner)
        for key in self._made.get(owner, ()):
            if key not in produced:
                self._release(key, owner, touched)
        self._take(owner, produced, (), touched)
        # A removed owner is dirty itself when it returns. Remembering its reads would cost memory for ever.
        is_gone = not produced and not self._exists(owner, is_observed=taps is not None)
        lens.reads.discard(owner)
        self._readers.remember(owner, () if is_gone else lens.reads)

    def _exists(self, owner: Key, *, is_observed: bool) -> bool:
        """Whether the owner will run again when it ends. A port without an endpoint does only if observed."""
        if owner.kind != "station":
            return self._view.is_owner(owner)
        has_port = is_observed and self._view.get(Port, owner.id) is not None
        return has_port or self._view.endpoint(owner.id) is not None

    def _take(
        self, owner: Key, produced: Mapping[EntryKey, Entry], kept: Iterable[EntryKey], touched: Touched
    ) -> None:
        for key, entry in produced.items():
            self._claim(key, entry, touched)
        if made := (*kept, *produced):
            self._made[owner] = made
        else:
            self._made.pop(owner, None)

    # -- one key, one owner

    def _claim(self, key: EntryKey, entry: Entry, touched: Touched) -> None:
        if isinstance(entry, FlowEntry) and isinstance(key, bytes) and key not in self._flows:
            # Nearly all claims of bulk work are of new flows.
            self._flows[key] = entry
            touched.flows.add(key)
            return
        standing = self._standing(key)
        if standing == entry and key not in self._rivals:
            return
        if standing is not None and (standing.owner != entry.owner or key in self._rivals):
            rivals = self._rivals.setdefault(key, {standing.owner: standing})
            rivals[entry.owner] = entry
            entry = _resolved(rivals)
        self._stand(key, entry, touched)

    def _release(self, key: EntryKey, owner: Key, touched: Touched) -> None:
        rivals = self._rivals.get(key)
        if rivals is None:
            self._stand(key, None, touched)
            return
        rivals.pop(owner, None)
        self._stand(key, _resolved(rivals), touched)
        if len(rivals) == 1:
            del self._rivals[key]

    def _standing(self, key: EntryKey) -> Entry | None:
        if isinstance(key, bytes):
            return self._flows.get(key)
        return self._groups.get(key) if isinstance(key, int) else self._meters.get(key)

    def _stand(self, key: EntryKey, entry: Entry | None, touched: Touched) -> None:
        if (before := self._standing(key)) == entry:
            return
        if before is not None:
            touched.replaced.add(key)
        if isinstance(key, bytes):
            touched.flows.add(key)
            if isinstance(entry, FlowEntry):
                self._flows[key] = entry
            else:
                del self._flows[key]
        elif isinstance(key, int):
            touched.groups.add(key)
            if isinstance(entry, GroupEntry):
                self._groups[key] = entry
            else:
                del self._groups[key]
        else:
            touched.meters.add(key)
            if isinstance(entry, MeterEntry):
                self._meters[key] = entry
            else:
                del self._meters[key]


def _entries(
    items: Iterable[Flow | Group | Meter], mark: int, lens: Lens, owner: Key, taps: Tap | None
) -> dict[EntryKey, Entry]:
    """Return what one app made for `owner` by its keys; `mark` is the cookie. Raises what encoding raises."""
    produced: dict[EntryKey, Entry] = {}
    for item in items:
        if isinstance(item, Flow):
            instructions = item.instructions if taps is None else tapped_instructions(lens, owner, item, taps)
            produced[item.key] = FlowEntry(instructions, mark, owner)
        elif isinstance(item, Group):
            produced[item.id] = GroupEntry(item, owner)
        else:
            produced[item.key] = MeterEntry(item, owner)
    return produced


def _resolved(rivals: Mapping[Key, Entry]) -> Entry:
    """Return the entry that several claims result in: see rule 3."""
    first, all_clauses = rivals[min(rivals)], _together(rivals)
    if isinstance(first, FlowEntry) and all_clauses is not None:
        return FlowEntry(all_clauses, first.cookie, first.owner)
    return first


def _agree(rivals: Mapping[Key, Entry]) -> bool:
    """Whether one entry meets all claims."""
    groups = {entry.group for entry in rivals.values() if isinstance(entry, GroupEntry)}
    meters = {entry.meter for entry in rivals.values() if isinstance(entry, MeterEntry)}
    return len(groups) == 1 or len(meters) == 1 or _together(rivals) is not None


def _together(rivals: Mapping[Key, Entry]) -> bytes | None:
    """Return the instructions that meet all claims; None if there are none."""
    flows = [entry.instructions for entry in rivals.values() if isinstance(entry, FlowEntry)]
    if len(flows) != len(rivals):
        return None
    return flows[0] if len(set(flows)) == 1 else merge_clauses(flows)


def compile_all(view: View) -> Compiler:
    """Compile everything from scratch: the result that an incremental compile has to equal."""
    compiler = Compiler(view)
    compiler.update_all()
    return compiler
