"""The controllers that a switch connects to: learned, kept, and retired."""

import asyncio
import random
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from tests.histories.test_stores import rush

from plait.controller.switch_targets import SwitchTargets
from plait.controller.targets import Roster, Rosters, TargetRow, change_of, rosters
from plait.intent.cluster.host_states import Pool
from plait.model.cluster.pool import Controller, PoolMember
from plait.wire.ovsdb.values import Uuid


def roster(members: str, running: str, called: str, retired: str = "") -> Roster:
    """Each letter is a target."""
    return Roster(*map(frozenset, (members, running, called, retired)))


def rows(connected: str, others: str = "", stands_for: str = "") -> list[TargetRow]:
    return [TargetRow(each, each in connected, frozenset(stands_for)) for each in connected + others]


CASES = {
    "a new member is added": (rows("a"), roster("ab", "ab", "a"), "", "b", ""),
    "so is one that is down": (rows("a"), roster("ab", "a", "a"), "", "b", ""),
    "one that is down stays": (rows("a", "b"), roster("ab", "a", "a"), "", "", ""),
    "one that the store has lost stays": (rows("a", "b"), roster("a", "a", "a"), "", "", ""),
    "a retired one is removed": (rows("a", "b"), roster("a", "a", "a", "b"), "", "", "b"),
    "its address stays while another answers there": (rows("ab"), roster("ac", "ac", "ac", "b"), "", "", ""),
    "the last target goes only after another came": (rows("", "b"), roster("a", "a", "", "b"), "", "a", ""),
    "a bridge gets no first controller": ([], roster("a", "a", ""), "a", "", ""),
    "a given target may yet reach the new member": (rows("x", "y"), roster("ab", "ab", "a"), "", "", ""),
    "it has not": (rows("x", "y"), roster("ab", "ab", "a"), "b", "b", ""),
    "it did before": (rows("x", "y", stands_for="ab"), roster("ab", "ab", "a"), "b", "", ""),
    "it leads elsewhere now": (rows("x", stands_for="a"), roster("ab", "ab", "b"), "a", "a", ""),
    "it reaches a learned member after all": (rows("x", "a"), roster("a", "a", "a"), "a", "", "a"),
    "the switch may yet report that connection": (rows("x", "a"), roster("a", "a", "a"), "", "", ""),
    "it reaches only another member": (rows("x", "a"), roster("ab", "ab", "ab"), "a", "", ""),
    "a retired address may be the only path": (rows("", "fb"), roster("ab", "a", "a", "f"), "", "", ""),
    "also beside a given one that is down": (rows("", "fx"), roster("ab", "a", "a", "f"), "", "", ""),
    "but not beside one that explains the call": (rows("x", "f"), roster("a", "a", "a", "f"), "", "", "f"),
}


@pytest.mark.parametrize("case", CASES)
def test_the_next_step_of_a_switch(case: str) -> None:
    present, pool, overdue, added, removed = CASES[case]
    change = change_of(present, pool, set(overdue))
    assert (change.added, change.removed) == (set(added), set(removed))


def test_only_given_rows_note_the_members_that_they_reach() -> None:
    change = change_of(rows("xb"), roster("ab", "ab", "ab"), set())
    assert (change.noted, change.stands_for) == ({"x"}, {"a"})
    assert not change_of(rows("xb", stands_for="a"), roster("ab", "ab", "ab"), set()).noted


def test_the_address_of_a_retired_member_stays_for_its_successor() -> None:
    successor = Controller(name="new", address="192.0.2.1", authority="", half_callers=("h1",))
    retired = PoolMember(name="old", targets=PoolMember.of(successor, None).targets, is_retired=True)
    ovsdb, openflow = rosters(Pool({}, {"new": successor}, {}, {}, {"old": retired}), ["h1"])["h1"]
    assert (ovsdb.retired, ovsdb.called, openflow.called) == (set(), {successor.ovsdb_target}, set())


def test_a_member_that_has_moved_is_followed_like_any_other() -> None:
    before, moved = (Controller(name="c1", address=f"192.0.2.{last}", authority="") for last in (1, 2))
    down = PoolMember.of(Controller(name="c2", address="192.0.2.3", authority=""), None)
    pool = Pool({}, {"c1": moved}, {}, {}, {"c1": PoolMember.of(before, None), "c2": down})
    present = [TargetRow(before.ovsdb_target), TargetRow(moved.ovsdb_target, is_connected=True)]
    change = change_of(present, rosters(pool, ["h1"])["h1"].ovsdb, set())
    assert (change.added, change.removed) == ({down.targets[0]}, {before.ovsdb_target})


@pytest.mark.parametrize("was_connected", [True, False])
@pytest.mark.parametrize("state", ["down", "restarted", "overdue"])
def test_a_former_address_stays_until_the_new_one_is_connected(state: str, was_connected: bool) -> None:
    before, moved = (Controller(name="c1", address=f"192.0.2.{last}", authority="") for last in (1, 2))
    other = Controller(name="c2", address="192.0.2.3", authority="", callers=("h1",))
    running = {"c2": other} | ({} if state == "down" else {"c1": moved})
    pool = Pool({}, running, {}, {}, {"c1": PoolMember.of(moved, PoolMember.of(before, None))})
    note = frozenset([moved.ovsdb_target] * was_connected)
    present = [TargetRow(before.ovsdb_target, False, note), TargetRow(other.ovsdb_target, True)]
    overdue = {moved.ovsdb_target} if state == "overdue" else set()
    change = change_of(present, rosters(pool, ["h1"])["h1"].ovsdb, overdue)
    assert (change.added, change.removed) == (overdue, set())


def test_a_switch_loses_a_double_at_the_second_sight_and_reports_what_it_lacks() -> None:
    ids = {target: Uuid(f"00000000-0000-0000-0000-00000000000{n}") for n, target in enumerate("xa")}
    found = [{"_uuid": id, "target": target, "is_connected": target == "x"} for target, id in ids.items()]
    removals, lacked = [], []

    async def transact(*operations):
        removals.extend(
            each for each in operations if "manager_options" in str(each) and "delete" in str(each)
        )
        return Mock(rows=[{"manager_options": frozenset(ids.values())}]), Mock(rows=found)

    async def in_virtual_time() -> None:
        access = Mock(database=AsyncMock(return_value=Mock(transact=transact)))
        targets = SwitchTargets(access, "br-int", grace_s=15)
        targets.on_lacking = lacked.append
        targets.follow(Rosters(roster("a", "a", "a", "r")))
        for expected in (0, 0, 1):
            assert (await targets.reconcile(), len(removals), lacked[-1]) == (False, expected, {"r"})
            await asyncio.sleep(10)

    rush(in_virtual_time())


@pytest.mark.parametrize("seed", range(30))
def test_a_switch_has_one_target_for_each_running_controller_in_any_history(seed: int) -> None:
    """A capital letter is a NAT's address for the controller with that letter."""
    rng = random.Random(seed)
    first = [rng.choice((name, name.upper())) for name in rng.sample("abcde", 2)]
    table = {target: frozenset[str]() for target in first}
    running = {target.lower() for target in first}
    members, retired = set(running), set[str]()
    for _ in range(40):
        for _ in range(2):
            up = {target for target in table if target.lower() in running and rng.random() < 0.8}
            up |= {target for target in first if target.isupper() and not table[target]}
            if called := {target.lower() for target in up}:
                present = [TargetRow(target, target in up, table[target]) for target in table]
                pool = Roster(*map(frozenset, (members, running, called, retired)))
                change = change_of(present, pool, running - called)
                assert change.removed <= retired
                table |= dict.fromkeys(change.added, frozenset()) | dict.fromkeys(
                    change.noted, change.stands_for
                )
                table = {target: noted for target, noted in table.items() if target not in change.removed}
                assert running <= {target.lower() for target in table}
            assert len({target.lower() for target in table}) == len(table) > 0
        name = rng.choice("abcde")
        if name in running:
            running.remove(name)
        elif name in members and rng.random() < 0.5:
            members, retired = members - {name}, retired | {name}
        else:
            running, members, retired = running | {name}, members | {name}, retired - {name}


async def test_a_switch_lacks_a_reused_target_but_no_retired_one_that_it_has_to_keep() -> None:
    id, lacked = Uuid("00000000-0000-0000-0000-000000000000"), []
    found = Mock(rows=[{"_uuid": id, "target": "r", "is_connected": True}])
    transact = AsyncMock(return_value=(Mock(rows=[{"manager_options": id}]), found))
    targets = SwitchTargets(Mock(database=AsyncMock(return_value=Mock(transact=transact))), "b", grace_s=15)
    targets.on_lacking = lacked.append
    targets.follow(Rosters(replace(roster("a", "a", "a", "rs"), reused=frozenset("a"))))
    assert (await targets.reconcile(), lacked) == (False, [{"a", "s"}])
