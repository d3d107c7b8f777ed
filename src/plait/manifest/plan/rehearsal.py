"""Taking the steps of an order on a copy of the store, by the same intents as the commands.

Rule 1: a step waits for the objects that it needs. A step that is refused is tried again after others.
Rule 2: objects that block a change are lifted: deleted, and created again as soon as possible.
Rule 3: the real store must not stop where an object is lifted, because the files may not describe all of it.
"""

import asyncio
from collections import defaultdict
from collections.abc import Container, Sequence
from dataclasses import replace
from typing import NamedTuple

from plait.intent import Clash, Full, Intent, IntentError, InUse, Taken
from plait.intent.commit import spares
from plait.intent.lookup.names import record_key
from plait.manifest.kinds.endpoints import BackendObject, PortObject, ServiceObject
from plait.manifest.kinds.external import FloatingObject, PublishedObject
from plait.manifest.kinds.objects import ManifestObject, ObjectKey, Objects, owners_of_ports
from plait.manifest.kinds.policy import ConnectionObject
from plait.manifest.kinds.project import RANK
from plait.manifest.kinds.topology import GatewayObject, InterfaceObject, RouteObject, SubnetObject
from plait.manifest.plan.desired import DesiredState
from plait.manifest.plan.orders import Order, PlanStep, Stage
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import Network, Subnet
from plait.model.messages import Message
from plait.model.networks.addresses import mac_of
from plait.store import keys
from plait.store.api import ABSENT, Committed, Compare, Conflict, Delete, KeyAt, Put, Snapshot, Write
from plait.store.memory import MemoryStore

_ADDRESSES = keys.address.prefix("").removesuffix("/")

_BOUND_TO_ADDRESSES = (InterfaceObject, RouteObject, FloatingObject, PublishedObject)
_LIFTABLE = (*_BOUND_TO_ADDRESSES, BackendObject, ConnectionObject)
_CARRIERS = (SubnetObject, InterfaceObject, PortObject, ServiceObject, FloatingObject)
"""The kinds that liftable objects rest on."""


class RehearsedCommit(NamedTuple):
    """A commit on the copy; `undo` are the writes that take it back."""

    compares: Sequence[Compare]
    writes: Sequence[Write]
    undo: Sequence[Write]


class StoreCopy(MemoryStore):
    """A copy of the store in memory, which records its commits and can take them back.

    `reserved` addresses and VNIs (`ManifestObject.claims`) seem taken unless they are `granted`. So Plait
    chooses no value for one object that the files ask for in a later one.
    """

    def __init__(self, snapshot: Snapshot, project: str, reserved: Container[tuple[str, str]]) -> None:
        super().__init__(history_commits=0)
        rows = ((key, item.value, item.revision, None) for key, item in snapshot.items.items())
        self._contents.restore(snapshot.revision, rows)
        self._items = self._contents.items
        self._project = project
        self._reserved = reserved
        self.granted: Container[tuple[str, str]] = ()
        self.commits: list[RehearsedCommit] = []

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        if recalled := [w.key for w in writes if isinstance(w, Put) and w.key.startswith(keys.SPARES)]:
            # No host answers here. `Applier` recalls the address from the real store before it commits.
            return await super().commit((), [*map(Delete, (*recalled, *map(spares.claim_key, recalled)))])
        refused = [each.key for each in writes if isinstance(each, Put) and self._is_reserved(each.key)]
        if refused:
            return Conflict(tuple(KeyAt(key, ABSENT) for key in refused))
        undo = [
            Put(each.key, self._items[each.key].value) if each.key in self._items else Delete(each.key)
            for each in writes
        ]
        outcome = await super().commit(compares, writes)
        if isinstance(outcome, Committed):
            self.commits.append(RehearsedCommit(compares, writes, undo))
        return outcome

    def take_back(self, to: int) -> None:
        """Undo all commits but the first `to`."""
        while len(self.commits) > to:
            self._contents.apply(self.commits.pop().undo)

    async def _turn(self) -> None:
        """No other task uses the copy, and it has no leases."""

    def _is_reserved(self, key: str) -> bool:
        is_taken = key in self._items and self._items[key].value != spares.ENDED_OWNER
        if is_taken or not key.startswith((keys.VNIS, _ADDRESSES)):
            return False
        *_, subnet, value = key.split("/")
        claim = "" if key.startswith(keys.VNIS) else self._network_of(subnet), value
        return claim in self._reserved and claim not in self.granted

    def _network_of(self, subnet: str) -> str:
        """Return the name of a subnet's network, as the files write it."""
        id = decode(Subnet, self._items[record_key(Subnet, subnet) or ""].value).network
        network = decode(Network, self._items[keys.network(id)].value)
        return f"{network.project}/{network.name}".removeprefix(f"{self._project}/")


class Rehearsal:
    """One rehearsal. `intent` writes to `copy`."""

    def __init__(self, intent: Intent, copy: StoreCopy, actual: Objects, desired: DesiredState) -> None:
        self.stops: dict[int, ObjectKey | None] = {}
        """The number of the copy's commits after each step -> an object that is lifted then."""
        self.ends: dict[Stage, int] = {}
        """The number of the copy's commits after each stage."""
        self._intent = intent
        self.copy = copy
        self._desired = desired
        self._present = dict(actual)
        self._owners = owners_of_ports(desired.objects.values())
        self._users: defaultdict[ObjectKey, dict[ObjectKey, None]] = defaultdict(dict)
        for each in (*actual.values(), *desired.objects.values()):
            for needed in each.needs:
                self._users[needed][each.key] = None
        self._waiting: defaultdict[ObjectKey, list[PlanStep]] = defaultdict(list)
        self._refused: dict[ObjectKey, Exception] = {}
        self._lifted: dict[ObjectKey, None] = {}
        self._earlier: dict[ObjectKey, ManifestObject | None] = {}
        """The objects that the present step has changed, as they were before it."""

    async def run(self, order: Order) -> None:
        """Take all steps. Raises Misstated, or Invalid for an object that no file has."""
        made_room: set[ObjectKey] = set()
        for stage, steps in order.items():
            for step in steps:
                await self._take(step)
                await asyncio.sleep(0)  # lets an interrupt in
            await self._retry()
            self.ends[stage] = len(self.copy.commits)
        while self._refused:
            # Objects that swap addresses or names wait for each other, until one of them lets go.
            stuck = next(
                (key for key in self._refused if key not in made_room and self._can_make_room(key)), None
            )
            if stuck is None:
                raise self._first_refusal()
            made_room.add(stuck)
            await self._make_room(stuck)
            await self._retry()
        for needed, steps in self._waiting.items():
            self._refused[steps[0].key] = Invalid(
                f"it waits for {needed}, which waits in turn", "break the cycle"
            )
            raise self._first_refusal()

    def _final(self, key: ObjectKey) -> PlanStep:
        return PlanStep(key, self._desired.objects.get(key))

    def _first_refusal(self) -> Exception:
        """Return the refusal of the first kind and line: later ones may only follow from it."""
        key = next((each for each in self._desired.objects if each in self._refused), None)
        key = key or max(self._refused, key=lambda each: RANK[each.kind])
        error = self._explained(key, self._refused[key])
        error.__cause__ = self._refused[key]
        return error

    def _explained(self, key: ObjectKey, error: Exception) -> Exception:
        if key in self._desired.statements:
            return self._desired.statements[key].error(error)
        if key in self._desired.objects:
            return Invalid(
                Message.quoting(error, after=f"{key} is not in the files, and can't stay as it is: ")
            )
        problem, thing = Message.quoting(error, after=f"{key} can't be deleted: "), self._present[key]
        owner = self._desired.statements.get(ObjectKey(thing.part_of, thing.owner))
        return (
            Invalid(problem) if owner is None else owner.given.get(thing.section, owner.place).error(problem)
        )

    async def _retry(self) -> None:
        """Take the refused steps again, as long as one of them succeeds."""
        while self._refused:
            commits = len(self.copy.commits)
            # Each round turns the order, so steps that wait for each other in a row take two at most.
            for key in list(reversed(self._refused)):
                await self._take(self._final(key))
            if len(self.copy.commits) == commits:
                return

    async def _take(self, step: PlanStep) -> None:
        """Take a step if it can be taken now, and then those that it makes possible."""
        key, target = step.key, step.target
        self._refused.pop(key, None)
        if self._present.get(key) == target:
            return
        needs = (self._owners.get(each, each) for each in (target.needs if target else ()))
        missing = next((each for each in needs if not self._is_ready(each, key)), None)
        if missing is not None:
            if not step.is_interim:
                self._waiting[missing].append(step)
            return
        error = await self._attempt(key, target)
        if error is not None:
            if not step.is_interim:
                self._refused[key] = error
            return
        lifted = [
            self._final(each) for each in reversed(self._earlier) if each in self._lifted and each != key
        ]
        if not step.is_interim:
            self._lifted.pop(key, None)
        self._note_stop()
        for each in (*lifted, *self._waiting.pop(key, ())):
            await self._take(each)

    def _is_ready(self, needed: ObjectKey, by: ObjectKey) -> bool:
        """Whether an object exists; for one that takes addresses from it, in its final state."""
        found = self._present.get(needed)
        if (
            found is not None
            and isinstance(found.own_port or found, _CARRIERS)
            and by.kind != ConnectionObject.kind
        ):
            return found == self._desired.objects.get(needed)
        return found is not None

    def _note_stop(self) -> None:
        self.stops[len(self.copy.commits)] = next(iter(self._lifted), None)

    # -- one step, whole or not at all

    async def _attempt(self, key: ObjectKey, target: ManifestObject | None) -> Exception | None:
        """Bring an object to a state. Return the refusal, if there is one; then nothing has changed."""
        commits, self._earlier = len(self.copy.commits), {}
        self.copy.granted = () if target is None else set(target.claims())
        try:
            await self._change(self._present.get(key), target)
        except (IntentError, Invalid) as error:
            self.copy.take_back(commits)
            for each, thing in list(self._earlier.items()):
                self._set(each, thing)
            return error
        self._lifted |= {
            each: None
            for each in self._earlier
            if each in self._desired.objects
            if each not in self._present or each != key
        }
        return None

    async def _change(self, before: ManifestObject | None, target: ManifestObject | None) -> None:
        if before is not None and target is not None and target.can_update(before):
            await self._update(before, target)
            return
        if before is not None:
            await self._delete(before)
        if target is not None:
            id = await target.create(self._intent)
            self._set(target.key, replace(target, id=id) if id else target)

    async def _update(self, before: ManifestObject, target: ManifestObject) -> None:
        commits = len(self.copy.commits)
        try:
            await target.update(self._intent, before)
        except InUse:
            self.copy.take_back(commits)
            await self._lift_from(before, _BOUND_TO_ADDRESSES)
            await target.update(self._intent, before)
        self._set(target.key, replace(target, id=before.id))

    async def _delete(self, thing: ManifestObject) -> None:
        used = thing.own_port or thing
        await self._lift_from(used, _LIFTABLE)
        await thing.delete(self._intent)
        self._set(thing.key, None)
        returns = thing.key in self._desired.objects
        for user in filter(None, map(self._present.get, self._users[used.key])):
            if used.key in user.needs and (rest := user.without(used.key, returns=returns)) is not None:
                self._set(user.key, rest)

    async def _lift_from(self, thing: ManifestObject, kinds: tuple[type[ManifestObject], ...]) -> None:
        """Delete the objects of these kinds that rest on `thing`, unless they could never come back."""
        if not isinstance(thing, _CARRIERS):
            return
        used = ObjectKey(thing.part_of, thing.owner) if isinstance(thing, InterfaceObject) else thing.key
        for key in self._users[used]:
            user, wanted = self._present.get(key), self._desired.objects.get(key)
            is_lost = (
                thing.key not in self._desired.objects and wanted is not None and thing.key in wanted.needs
            )
            if isinstance(user, kinds) and _rests_on(user, thing) and not is_lost:
                await self._delete(user)

    def _set(self, key: ObjectKey, thing: ManifestObject | None) -> None:
        self._earlier.setdefault(key, self._present.pop(key, None))
        if thing is not None:
            self._present[key] = thing

    # -- steps that wait for each other

    def _can_make_room(self, key: ObjectKey) -> bool:
        is_contested = isinstance(self._refused[key], Taken | Clash | Full)
        kinds = (*_LIFTABLE, GatewayObject, ServiceObject, PortObject, SubnetObject)
        thing = self._present.get(key)
        is_liftable = thing is not None and (isinstance(thing, kinds) or thing.can_be_lifted)
        return is_contested and key in self._desired.objects and is_liftable

    async def _make_room(self, key: ObjectKey) -> None:
        """Free the claims of an object. A port keeps its id, by which its endpoint may be plugged in."""
        thing = self._present[key]
        bare: ManifestObject | None = None
        if isinstance(thing, PortObject):
            for user in self._users[key]:
                if isinstance(self._present.get(user), BackendObject):
                    await self._lift(user, None)
            bare = replace(
                thing,
                mac=mac_of(thing.name),
                addresses=(),
                address_pairs=(),
                aliases=(),
                hostname=None,
                device=None,
                parent=None,
                vlan=None,
            )
        elif isinstance(thing, SubnetObject):
            bare = replace(thing, name=None)
        await self._lift(key, bare)

    async def _lift(self, key: ObjectKey, rest: ManifestObject | None) -> None:
        if await self._attempt(key, rest) is None:
            lifted = [each for each in self._earlier if each in self._desired.objects]
            self._lifted |= dict.fromkeys(lifted)
            self._refused |= {each: self._refused.get(each, Invalid("it is lifted")) for each in lifted}
            self._note_stop()


def _rests_on(user: ManifestObject, thing: ManifestObject) -> bool:
    if isinstance(thing, InterfaceObject):
        return isinstance(user, RouteObject) and user.leaves_by(thing)
    return thing.key in user.needs
