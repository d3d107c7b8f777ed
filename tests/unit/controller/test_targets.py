"""The controllers that a switch connects to: learned, kept, and retired."""

import random

import pytest

from plait.controller.targets import Roster, TargetRow, change_of, rosters
from plait.intent.cluster.host_states import Pool
from plait.model.pool import Controller, PoolMember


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
