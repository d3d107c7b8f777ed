"""Validating, planning and applying files.

Rule 1: the whole change is rehearsed on a copy of the store, so a file that is refused changes nothing.
Rule 2: no run depends on an earlier one, so an interrupted one is finished by repeating it.
Rule 3: a plan ends at its first pause for the hosts, or when subnets have grown. The rest is planned anew.
Rule 4: expectations are checked on the end of the rehearsal, before the first commit. The connections
that must never pass are stored after the last one, so that their drops send no notification.
"""

from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from plait.fields.table import fields_of
from plait.intent import Intent, IntentError, Stale, label_objects
from plait.intent.policy.barriers import confirming_hosts, not_confirmed, wait_all_in_force, wait_for_members
from plait.intent.policy.expected_drops import restate
from plait.intent.policy.rules import record_sources
from plait.manifest.kinds.endpoints import ServiceObject
from plait.manifest.kinds.external import FloatingObject, PublishedObject
from plait.manifest.kinds.objects import HOST_UPLINK, Entities, ManifestObject, ObjectKey
from plait.manifest.kinds.policy import GroupObject
from plait.manifest.kinds.project import StoredProject
from plait.manifest.plan import expectations
from plait.manifest.plan.changes import (
    Report,
    SubnetGrowth,
    add_growths,
    growths,
    is_destructive,
    key_of,
    report,
)
from plait.manifest.plan.commits import MergedCommit, Schedule, commit_all, schedule
from plait.manifest.plan.desired import DesiredState, Prune, desired
from plait.manifest.plan.expectations import is_expectation
from plait.manifest.plan.orders import PAUSES, HostPause, Order, Regrouping, orders, regrouping_order
from plait.manifest.plan.rehearsal import Rehearsal, StoreCopy
from plait.manifest.plan.verdicts import ProjectJudge
from plait.manifest.plan.warnings import of_placements, of_reviews
from plait.manifest.text.reading import Entry, SourceFile, Statement
from plait.model.checks import Invalid
from plait.model.entities import MAX_VNI, Port
from plait.model.routing import host_uplink
from plait.model.security.expected_drops import MAX_EXPECTED, ExpectedDrop
from plait.model.security.policy import Group
from plait.model.services import Service
from plait.store import keys
from plait.store.api import ABSENT, Snapshot, Store
from plait.store.memory import MemoryStore

ATTEMPTS = 16
"""Plans that other writers may spoil before applying gives up."""
PAUSE_S = 10.0
"""The longest wait for a host in one pause."""


class Disturbing(IntentError):
    """A change takes an address from a port on a host, or every order of its commits disturbs others."""


class Unexpected(IntentError):
    """The project would not meet an expectation of the files."""


class Unapproved(IntentError):
    """The change in `report` is destructive beyond what the user has approved."""

    def __init__(self, report: Report) -> None:
        super().__init__("the change deletes objects or removes addresses", "approve it")
        self.report = report


class ApplyPlan(NamedTuple):
    """A difference, and the commits that remove it from the store as it was in `snapshot`, up to `pause`.

    `before`: the project at that time. `rehearsed`: the commits of the whole change. `sources`: see
    `DesiredState`; they are no difference, and are stored after the last commit.
    """

    report: Report
    before: Entities
    rehearsed: Sequence[MergedCommit] = ()
    commits: Sequence[MergedCommit] = ()
    snapshot: Snapshot = Snapshot(ABSENT, {})
    pause: HostPause | None = None
    expected_drops: Mapping[str, Sequence[ExpectedDrop]] = {}
    sources: Mapping[str, tuple[str, ...]] = {}

    def after(self) -> Entities:
        """Return the project as the whole change leaves it."""
        return self.before.after(write for each in self.rehearsed for write in each.writes.values())

    def refuse_unexpected(self) -> None:
        if failed := [each for each in self.report.get("expectations", ()) if each["failure"]]:
            first, more = failed[0], f" ('plait diff' lists {len(failed) - 1} more)" if failed[1:] else ""
            raise Unexpected(
                f"{first['place']}: expected that {first['text']}, but {first['failure']}{more}",
                "correct the rules or the expectation",
            )

    def refuse_disturbance(self) -> None:
        if lost := self.report["readdressed"]:
            more = f", and {len(lost) - 1} more ports lose addresses" if lost[1:] else ""
            raise Disturbing(
                f"{lost[0]}, which its endpoint may be using{more}",
                "keep its network, subnet and addresses in the files, or accept the loss with --force",
            )
        if (found := self.report["disturbance"]) is not None:
            count = "several" if self.pause else len(self.commits)
            raise Disturbing(
                f"the change needs {count} commits, and between two of them {found}",
                "apply it in smaller parts, or accept the brief disruption with --force",
            )

    def refuse_unapproved(self, approved: Container[ObjectKey]) -> None:
        if any(is_destructive(each) and key_of(each) not in approved for each in self.report["changes"]):
            raise Unapproved(self.report)


@dataclass(frozen=True, slots=True)
class Applier:
    """Files for the project of `intent`. `guard` gives a copy of the store the real one's checks of rights.

    `check` receives the report of each plan before its first commit, and may refuse it by an error.
    The methods raise Invalid (Misstated, if a file is to blame), IntentError and StoreError.
    """

    intent: Intent
    statements: Sequence[Entry]
    prune: Prune = Prune.NOTHING
    guard: Callable[[Store], Store] = lambda store: store
    check: Callable[[Report], None] = lambda report: None

    async def apply(
        self,
        *,
        force: bool = False,
        approved: Container[ObjectKey] | None = None,
        count: Callable[[int, int], None] = lambda made, planned: None,
        wait_s: float | None = None,
    ) -> Report:
        """Make the project as the files describe it; with `force` even if that disturbs a connection.

        `approved`: the only objects whose changes may be destructive; for others it raises Unapproved.
        `count` receives the numbers of the made and planned commits, before and after each commit.
        `wait_s`: how long it waits until hosts obey the project's groups; then it raises NotConfirmed.
        """
        first: Report | None = None
        for _ in range(ATTEMPTS):
            if first is None or not first["commits"]:
                plan = await self.plan()
                plan.refuse_unexpected()
                before, expected_drops = plan.before, plan.expected_drops
            else:
                plan = await self._changes()
            if not force:
                plan.refuse_disturbance()
            if approved is not None:
                plan.refuse_unapproved(approved)
            first = plan.report if first is None or not first["commits"] else _joined(first, plan.report)
            done = await self._commit(plan, first["commits"], count)
            first["commits"] += done
            if done < len(plan.commits):
                continue
            if plan.pause is None:
                first["warnings"] += await self._store_expected(expected_drops)
                await self._keep_stated(plan.after())
                await record_sources(self.intent.store, plan.sources)
                if wait_s is not None:
                    await self._wait_in_force(before, wait_s)
                return first
            first["unconfirmed"] = sorted({*first["unconfirmed"], *await self._wait(plan.pause)})
        raise Stale(
            f"other clients changed the same objects during {ATTEMPTS} attempts", "apply the files again"
        )

    async def _store_expected(self, drops: Mapping[str, Sequence[ExpectedDrop]]) -> list[str]:
        """Return a warning if some have no room."""
        is_whole = self.prune is Prune.PROJECT
        if not (drops or is_whole):
            return []
        excess = await restate(self.intent.store, self.intent.project, drops, is_whole=is_whole)
        lack = (
            f"only {MAX_EXPECTED} expectations with 'never' are kept, so drops of {excess} more send alerts"
        )
        return [f"{lack}: name groups instead of their members"] if excess else []

    async def _keep_stated(self, entities: Entities) -> None:
        """A service or group that the files describe stays, although a label may have created it."""
        objects = [given.object for given in self.statements if isinstance(given, Statement)]
        stated = {thing.key for thing in objects if isinstance(thing, ServiceObject | GroupObject)}
        await label_objects.keep(
            self.intent,
            [own for own in entities.own(Service) if ObjectKey(ServiceObject.kind, own.name) in stated],
            [own for own in entities.own(Group) if ObjectKey(GroupObject.kind, own.name) in stated],
        )

    async def _commit(self, plan: ApplyPlan, earlier: int, count: Callable[[int, int], None]) -> int:
        planned = earlier + len(plan.commits) + (plan.pause is not None)
        return await commit_all(
            self.intent.store, plan.commits, plan.snapshot, lambda made: count(earlier + made, planned)
        )

    async def plan(self) -> ApplyPlan:
        """Find and rehearse the change, and check the expectations; write nothing."""
        plan = await self._changes()
        self.check(plan.report)
        # This follows the check, because `--strict` has to accept the files that a release accepted.
        plan.report["warnings"] += of_reviews(self.statements, self.intent, plan.before)
        plan.report["warnings"] += await of_placements(self.statements, self.intent)
        if any(map(is_expectation, self.statements)):
            judge = ProjectJudge(plan.after())
            plan.report["expectations"] = list(expectations.checked(self.statements, judge))
            plan.report["warnings"] += expectations.warnings(self.statements, judge)
            return plan._replace(expected_drops=expectations.expected_drops(self.statements, judge))
        return plan

    async def _changes(self) -> ApplyPlan:
        store, name = self.intent.store, self.intent.project
        project = StoredProject(await Entities.read(store, name))
        if not growths(self.statements, project.objects):
            wanted = desired(self.statements, project, prune=self.prune)
            if wanted.objects == project.objects:
                return ApplyPlan(report(project.objects, wanted), project.entities, sources=wanted.sources)
        # Only a rehearsal needs the claims and indexes, which are most of the store.
        snapshot = await store.snapshot(keys.ROOT)
        project = StoredProject(Entities(name, snapshot.items))
        if not (grown := growths(self.statements, project.objects)):
            return await self._plan(snapshot, project)
        try:
            return await self._until_grown(snapshot, project, grown)
        except Invalid:
            # Pruning may replace a subnet that can't grow.
            with suppress(Invalid):
                return await self._plan(snapshot, project)
            raise

    async def _until_grown(
        self, snapshot: Snapshot, project: StoredProject, grown: Sequence[SubnetGrowth]
    ) -> ApplyPlan:
        """Return the plan that widens subnets, with the report of the whole change."""
        copy = StoreCopy(snapshot, self.intent.project, ())
        for each in grown:
            await each.make(self.intent.on(self.guard(copy)))
        later = await copy.snapshot(keys.ROOT)
        rest = await self._plan(later, StoredProject(Entities(self.intent.project, later.items)))
        add_growths(rest.report, grown)
        commits = [MergedCommit([each]) for each in copy.commits]
        pause = HostPause((), ()) if rest.commits else None
        whole = (*commits, *rest.rehearsed)
        return ApplyPlan(rest.report, project.entities, whole, commits, snapshot, pause, sources=rest.sources)

    async def _plan(self, snapshot: Snapshot, project: StoredProject) -> ApplyPlan:
        wanted = desired(self.statements, project, prune=self.prune)
        if wanted.objects == project.objects:
            return ApplyPlan(report(project.objects, wanted), project.entities, sources=wanted.sources)
        if (paused := await self._until_pause(snapshot, project, wanted)) is not None:
            return paused
        found = await self._best(snapshot, project, wanted)
        result = report(project.objects, wanted)
        result["disturbance"] = found.disturbance
        # Another plan finds the containers that have started since the snapshot.
        names_containers = any(each["after"].get("containers") for each in result["changes"])
        pause = HostPause((), ()) if names_containers else None
        return ApplyPlan(
            result, project.entities, found.commits, found.commits, snapshot, pause, sources=wanted.sources
        )

    async def _wait(self, pause: HostPause) -> set[str]:
        if not pause.groups:
            return set()
        return await wait_for_members(
            self.intent.store, self.intent.project, groups=pause.groups, ports=pause.ports, timeout_s=PAUSE_S
        )

    async def _wait_in_force(self, before: Entities, timeout_s: float) -> None:
        """Wait for the ports that have changed groups since `before`, and then for all groups with members.

        Unchanged groups count, so that a repeated command waits for the changes of an interrupted one.
        """
        store, project = self.intent.store, self.intent.project
        now = await Entities.read(store, project)
        former, present = (StoredProject(each).objects for each in (before, now))
        groups, ports = Regrouping(former, present, await confirming_hosts(store)).pause_at(now)
        if late := await wait_for_members(store, project, groups=groups, ports=ports, timeout_s=timeout_s):
            raise not_confirmed(late, timeout_s)
        used = {id for port in now.own(Port) if port.host is not None for id in port.groups}
        await wait_all_in_force(store, project, sorted(used), timeout_s=timeout_s)

    async def _until_pause(
        self, snapshot: Snapshot, project: StoredProject, wanted: DesiredState
    ) -> ApplyPlan | None:
        """Return the plan up to the first pause that disturbs nothing, if running ports change groups."""
        regrouping = Regrouping(project.objects, wanted.objects, await confirming_hosts(self.intent.store))
        if not regrouping.ports(project.entities):
            return None
        try:
            order = regrouping_order(project.objects, wanted.objects)
            rehearsal = await self._rehearse(order, snapshot, project, wanted)
        except Invalid:
            return None  # The first order decides on refusals.
        commits = rehearsal.copy.commits
        for end in sorted({rehearsal.ends[stage] for stage in PAUSES} - {0, len(commits)}):
            found = await schedule(commits, rehearsal.stops, project.entities, pause=end)
            if found.disturbance is None:
                then = project.entities.after(write for each in commits[:end] for write in each.writes)
                result, whole = report(project.objects, wanted), [MergedCommit(commits)]
                pause = regrouping.pause_at(then)
                return ApplyPlan(result, project.entities, whole, found.commits, snapshot, pause)
        return None

    async def _best(self, snapshot: Snapshot, project: StoredProject, wanted: DesiredState) -> Schedule:
        """Return the schedule of the first order that disturbs nothing, or else of the very first."""

        async def scheduled(order: Order) -> Schedule:
            rehearsal = await self._rehearse(order, snapshot, project, wanted)
            return await schedule(rehearsal.copy.commits, rehearsal.stops, project.entities)

        first, *others = orders(project.objects, wanted.objects)
        closing = await scheduled(first)
        for order in others if closing.disturbance is not None else ():
            with suppress(Invalid):
                other = await scheduled(order)
                if other.disturbance is None:
                    return other
        return closing

    async def _rehearse(
        self, order: Order, snapshot: Snapshot, project: StoredProject, wanted: DesiredState
    ) -> Rehearsal:
        reserved = {claim for each in wanted.objects.values() for claim in each.claims()}
        copy = StoreCopy(snapshot, self.intent.project, reserved)
        rehearsal = Rehearsal(self.intent.on(self.guard(copy)), copy, project.objects, wanted)
        await rehearsal.run(order)
        return rehearsal


def _joined(first: Report, later: Report) -> Report:
    """Add the changes that other writers have made necessary since the first commit."""
    known = {(key_of(each), each["action"]) for each in first["changes"]}
    created = {key for key, action in known if action == "create"}
    first["changes"] += (
        each
        for each in later["changes"]
        if (key_of(each), each["action"]) not in known and key_of(each) not in created
    )
    return first


async def validate(read: Sequence[Entry], project: str) -> Report:
    """Return the report of creating the objects of files in an empty project in memory. Raises Misstated.

    The hosts that the files name and the host uplink are taken to exist. Other projects can't be known, so
    the objects that refer to them are only read.
    """
    statements = [
        each._replace(object=each.object.without_cluster())
        for each in read
        if isinstance(each, Statement) and not is_expectation(each)
    ]
    intent = Intent(MemoryStore(), project=project)
    for host in sorted({host for each in statements for host in _hosts(each.object)}):
        await intent.hosts.create(host)
    await Intent(intent.store, project=host_uplink.PROJECT).networks.create(
        host_uplink.NAME,
        vni=MAX_VNI,
        subnets=tuple(host_uplink.SUBNETS.values()),
        physical=host_uplink.PHYSICAL,
    )
    has_foreign_address = any(
        isinstance(each.object, FloatingObject) and _is_foreign(each.object) for each in statements
    )
    checked: list[Statement] = []
    unchecked: list[Statement] = []
    for each in statements:
        is_at_foreign = (
            has_foreign_address and isinstance(each.object, PublishedObject) and each.object.address
        )
        (unchecked if is_at_foreign or _is_foreign(each.object) else checked).append(each)
    plan = await Applier(intent, [*checked, *(each for each in read if isinstance(each, SourceFile))]).plan()
    report = plan.report
    if any(map(is_expectation, read)):
        judge = ProjectJudge(plan.after(), knows_outside=not unchecked)
        report["expectations"] = list(expectations.checked(read, judge))
        report["warnings"] += expectations.warnings(read, judge)
    report["warnings"] += (
        f"{each.place}: this depends on another project, so only 'plait diff' can check it"
        for each in unchecked
    )
    return report


def _hosts(thing: ManifestObject) -> Iterator[str]:
    yield from filter(None, (getattr(thing, "host", None), *getattr(thing, "via_hosts", ())))
    yield from getattr(thing, "hosts", ())
    yield from getattr(thing, "default_hosts", ())


def _is_foreign(thing: ManifestObject) -> bool:
    values = (getattr(thing, each.attribute) for each in fields_of(type(thing)).values() if each.refers_to)
    return any(isinstance(each, str) and "/" in each and each != HOST_UPLINK for each in values)
