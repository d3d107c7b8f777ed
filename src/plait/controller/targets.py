"""Decide which controllers a switch connects to, by one protocol. Pure.

A target is an address like `ssl:192.0.2.1:6640`. A *given* target is one of a switch that no member has: the
address of a NAT in front of a controller, or a retired or former address that the switch may still need.

Rule 1: a switch learns every member, also one that is down. It loses retired targets:
those of retired members, and a member's former one once the switch is connected by the present one.
Rule 2: a switch keeps a target at all times, because Open vSwitch flushes the flows of a bridge that gets its
first controller or loses its last.
Rule 3: a switch gets no second target for one controller, whose connections would replace each other. So a
switch with given targets learns only running controllers that none of these has reached, and it loses the
target of a controller that they reach later.
"""

from collections.abc import Collection, Iterable, Set
from dataclasses import dataclass
from typing import NamedTuple

from plait.intent.cluster.host_states import Pool


@dataclass(frozen=True, slots=True)
class Roster:
    """The pool's targets for one host. It connects to the `called`.

    `running` and `reused` are among `members`. `reused` would be retired, but for a successor.
    `moved`: the former targets of `members`, each with the present one.
    """

    members: frozenset[str] = frozenset()
    running: frozenset[str] = frozenset()
    called: frozenset[str] = frozenset()
    retired: frozenset[str] = frozenset()
    reused: frozenset[str] = frozenset()
    moved: frozenset[tuple[str, str]] = frozenset()


class Rosters(NamedTuple):
    ovsdb: Roster = Roster()
    openflow: Roster = Roster()


@dataclass(frozen=True, slots=True)
class TargetRow:
    """A switch's target. `stands_for`: the members that the switch has reached by its given targets."""

    target: str
    is_connected: bool = False
    stands_for: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class TargetChange:
    """The targets to add and to remove, and the new `stands_for` of the `noted` rows.

    `is_unclear`: beside given targets, a target is not connected although its controller is. Such targets are
    `doubted` if a given one is connected that no other controller explains.
    """

    added: frozenset[str] = frozenset()
    removed: frozenset[str] = frozenset()
    noted: frozenset[str] = frozenset()
    stands_for: frozenset[str] = frozenset()
    is_unclear: bool = False
    doubted: frozenset[str] = frozenset()


def rosters(pool: Pool, hosts: Iterable[str]) -> dict[str, Rosters]:
    """Return the rosters of these hosts."""
    members = pool.present_members()
    running = [members[name].targets for name in pool.controllers]
    active = [member.targets for member in members.values() if not member.is_retired]
    retired = [targets for member in members.values() for targets in member.obsolete]
    moved = [(old, each.targets) for each in members.values() if not each.is_retired for old in each.former]
    called: dict[str, tuple[set[str], set[str]]] = {host: (set(), set()) for host in hosts}
    for controller in pool.controllers.values():
        for host in called.keys() & {*controller.callers, *controller.half_callers}:
            called[host][0].add(controller.ovsdb_target)
        for host in called.keys() & set(controller.callers):
            called[host][1].add(controller.openflow_target)

    def roster(host: str, protocol: int) -> Roster:
        in_use = frozenset(targets[protocol] for targets in active)
        return Roster(
            in_use,
            frozenset(targets[protocol] for targets in running),
            frozenset(called[host][protocol]),
            frozenset(targets[protocol] for targets in retired) - in_use,
            frozenset(targets[protocol] for targets in retired) & in_use,
            frozenset((old[protocol], new[protocol]) for old, new in moved),
        )

    return {host: Rosters(roster(host, 0), roster(host, 1)) for host in called}


def change_of(rows: Collection[TargetRow], roster: Roster, overdue: Set[str]) -> TargetChange:
    """Return the next step for a switch's rows.

    `overdue`: the running members to which the switch has had the time to connect, and has not; and
    the targets that have been `doubted` for that long.
    """
    if not rows:
        return TargetChange()
    present = frozenset(row.target for row in rows)
    connected = {row.target for row in rows if row.is_connected}
    # A retired controller does not run, so a connection to its address leads to another one.
    idle = (present & roster.retired) - connected
    # A former address may be the only path to a member that is down, or has just restarted.
    moving = {old: new for old, new in roster.moved if old in idle and new not in connected}
    unused = idle.difference(moving)
    given = [row for row in rows if row.target not in roster.members | unused]
    reached = roster.called - present
    unclear = frozenset(row.target for row in rows if given and not row.is_connected) & roster.called
    paths = sum(row.is_connected for row in given)
    doubted = unclear if paths > len(reached) else frozenset()
    doubles = doubted & overdue
    stands_for = reached | doubles
    if len(stands_for) < len(present - roster.members):  # Otherwise each given target leads to one of these.
        stands_for = stands_for.union(*(row.stands_for for row in given))
    missing = roster.members - present - reached - stands_for.difference(moving.values())
    # A switch reports a new connection some seconds late, and a retired address may be its only path.
    is_in_use = len(reached) > paths
    return TargetChange(
        added=missing & overdue if given else missing,
        removed=doubles | (unused if present - unused and not is_in_use else frozenset()),
        noted=frozenset(row.target for row in given if row.stands_for != stands_for),
        stands_for=stands_for,
        is_unclear=bool(unclear),
        doubted=doubted,
    )
