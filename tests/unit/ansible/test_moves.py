"""The moves of `plait_move`: their plan, their copies, and an interruption at each step."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import product
from typing import Any

import pytest
from tests.unit.ansible.collection import moves

NAMES = {"one": "h1", "two": "h2", "three": "h3"}


def row(belongs_to: str = "h1", data_on: str = "h1") -> dict[str, list[str]]:
    return {"belongs_to": belongs_to.split(), "data_on": data_on.split()}


def planned(named: object, wanted: str, *, in_play: str = "one two three", **stored: Any) -> list[str]:
    placement = {word.partition(":")[0]: word.partition(":")[2].split(",") for word in wanted.split()}
    found = moves.moves_of(named, placement, stored, NAMES, in_play.split())
    return [" ".join((move["source"], move["target"], *move["services"])) for move in found]


@pytest.mark.parametrize("belongs_to", ["h1", "", "h2", "h1 h2"])
@pytest.mark.parametrize("named", [["db"], "db", ["db", "db"]])
def test_a_move_is_due_while_the_data_is_elsewhere_whatever_the_placement(
    named: object, belongs_to: str
) -> None:
    assert planned(named, "db:two", db=row(belongs_to)) == ["one two db"]


@pytest.mark.parametrize(
    ("wanted", "stored"),
    [
        ("db:two", {"db": row("h2", "h2")}),
        ("db:two", {"db": row(data_on="")}),
        ("db:two", {}),
        ("db:one,two", {"db": row("h1 h2", "h1 h2")}),
        ("db:silent", {"db": row()}),
    ],
)
def test_an_entry_does_nothing_without_data_to_move(wanted: str, stored: dict[str, Any]) -> None:
    assert planned(["db"], wanted, in_play="three", **stored) == []


def test_services_of_one_pair_of_hosts_move_together_with_their_readers() -> None:
    stored = {"db": row(), "files": row(), "web": row("", ""), "queue": row("h2", "h2"), "api": row("h3", "")}
    wanted = "db:two files:two web:two queue:one api:two"
    assert planned("db, queue files,web api", wanted, **stored) == ["one two db files web", "two one queue"]


@pytest.mark.parametrize(
    ("named", "wanted", "stored", "in_play", "words"),
    [
        ({"db": "h2"}, "db:two", row(), "one two", "write a list of services"),
        (["dbs"], "db:two", row(), "one two", "names 'dbs': .* choose from db"),
        (["db"], "db:two,three", row(), "one two three", "from h1 to h2, h3, but only from one host to one"),
        (["db"], "db:two", row("h1 h2", "h1 h2"), "one two", "only from one host to one"),
        (["db"], "db:two", row(), "two", "without h1"),
        (["db"], "db:two", row(), "one", "without h2"),
        (["db"], "db:two", row("h9", "h9"), "one two", "without h9: .* restore a backup"),
    ],
)
def test_a_wrong_move_is_refused(named: object, wanted: str, stored: Any, in_play: str, words: str) -> None:
    with pytest.raises(moves.MoveError, match=words):
        planned(named, wanted, in_play=in_play, db=stored)


def mount(source: str = "rows", **facts: object) -> dict[str, Any]:
    return {
        "service": "db",
        "path": f"/{source}",
        "source": source,
        "host_path": f"/srv/{source}",
        "kind": "data",
        "type": "folder",
        "is_remote": False,
        "is_in_use": False,
        "foreign_writers": [],
        "data_on": ["h1"],
        "files": 3,
        "digest": "new",
        "owners": "same",
        "used_bytes": 60,
        "disk": "/",
        "free_bytes": 100,
        **facts,
    }


def empty(source: str = "rows", **facts: object) -> dict[str, Any]:
    return mount(source, **{"files": 0, "digest": "empty", **facts})


ANONYMOUS = {"source": "", "path": "/rows"}


@pytest.mark.parametrize(
    ("old", "new", "copied"),
    [
        ([mount()], [empty()], "rows"),
        ([mount()], [mount(digest="stale")], "rows"),
        ([mount()], [mount(owners="other")], "rows"),
        ([mount(digest="")], [mount(digest="")], "rows"),
        ([mount()], [mount()], ""),
        ([empty(type="")], [empty(type="", host_path="")], ""),
        ([mount(foreign_writers=["other"])], [mount()], ""),
        ([mount()], [mount(owners="other", is_in_use=True)], ""),
        ([mount()], [mount(data_on=["h1", "h2"])], ""),
        ([mount()], [empty(kind="no-data")], ""),
        ([mount()], [empty(kind="read-only")], "rows"),
        ([mount(kind="read-only")], [empty(kind="read-only")], ""),
        ([mount(is_remote=True)], [empty(is_remote=True)], ""),
        ([mount(**ANONYMOUS)], [empty()], "rows"),
        ([empty(**ANONYMOUS)], [empty(**ANONYMOUS)], ""),
        ([mount()], [empty("logs", path="/rows"), empty(path="/new")], "rows"),
        ([mount(), mount(service="job")], [empty(), empty(service="job")], "rows"),
        ([mount(), mount("rows/in")], [empty(), empty("rows/in")], "rows"),
        ([mount(), mount("rows2")], [empty(), empty("rows2", disk="/mnt")], "rows rows2"),
    ],
)
def test_each_place_with_data_is_copied_once_unless_it_is_equal(old: Any, new: Any, copied: str) -> None:
    assert [one["source"] for one in moves.copies(old, new, "h2")] == copied.split()


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ([mount(), mount("more")], [empty(), empty("more")], "but / on h2 has only"),
        ([mount(**ANONYMOUS)], [empty(**ANONYMOUS)], "name no volume for '/rows' of db"),
        ([mount()], [], "name no volume"),
        ([mount()], [empty(is_in_use=True)], "h2 uses rows itself"),
        ([mount()], [mount(digest="other", data_on=["h1", "h2"])], "h2 uses rows itself"),
        ([mount(foreign_writers=["other"])], [empty()], "container other would go on writing"),
        ([mount()], [empty(type="", host_path="")], "in memory"),
        ([empty(type="device")], [empty(type="device")], "on a device"),
        ([mount()], [empty(is_remote=True)], "remote storage"),
    ],
)
def test_a_copy_that_would_lose_data_is_refused(old: Any, new: Any, words: str) -> None:
    with pytest.raises(moves.MoveError, match=words):
        moves.copies(old, new, "h2")


class Killed(BaseException):
    """The playbook ends at once."""


@dataclass
class World:
    """A database that writes a row at each start and each step. Its guard compares, as Plait's does.

    `fault`: the number of a call, whether that has its effect first, and what it raises.
    """

    rows: dict[str, int]
    holder: str = "h1"
    running: set[str] = field(default_factory=lambda: {"h1"})
    starts: dict[str, list[str]] = field(default_factory=lambda: {"h1": [], "h2": ["before an earlier move"]})
    incoming: int = 0
    set_aside: list[int] = field(default_factory=list)
    calls: list[str] = field(default_factory=list)
    fault: tuple[int, bool, type[BaseException]] | None = None
    unreachable: str = ""
    free_bytes: int = 100

    def move(self) -> str:
        return str(moves.carry_out(["db"], Server(self, "h1"), Server(self, "h2"), self.calls.append))


@dataclass
class Server:
    world: World
    name: str

    def take(self, step: str, _services: Sequence[str], mounts: Sequence[Any] = ()) -> Mapping[str, Any]:
        world = self.world
        number, has_effect, error = world.fault or (-1, True, Killed)
        is_faulty = number == len(world.calls)
        world.calls.append(f"{step} {self.name}")
        if self.name == world.unreachable and len(world.calls) > number + 1:
            raise moves.MoveError("unreachable")
        if has_effect or not is_faulty:
            self._apply(step, mounts)
        for host in world.running:
            world.rows[host] += 1
        if is_faulty:
            raise error("the fault")
        seen = mount(digest=str(world.rows[self.name]), data_on=[world.holder], free_bytes=world.free_bytes)
        down_s = 500 if world.holder == self.name and not world.running else None
        lines = ["had files"] if step == "clear" and mounts else []
        return {"mounts": [seen], "starts": [*world.starts[self.name]], "down_s": down_s, "set_aside": lines}

    def send(self, one: Any, _target: object) -> None:
        self.take("send", [], [one])

    def _apply(self, step: str, mounts: Sequence[Any]) -> None:
        world, name = self.world, self.name
        if step == "stop":
            world.running.discard(name)
        elif step == "clear" and mounts:
            assert world.holder != name
            world.set_aside.append(world.rows[name])
            world.rows[name] = 0
        elif step == "send":
            assert not world.running
            world.incoming = world.rows[name]
        elif step == "install" and mounts:
            assert not world.rows[name]
            world.rows[name] = world.incoming
        elif step == "start":
            if world.running - {name} or world.rows[name] != world.rows[world.holder]:
                raise moves.MoveError("the guard refuses")
            world.holder, world.running = name, {name}
            world.starts[name].append(str(len(world.calls)))


STEPS = [
    *("prepare h2", "look h1", "check h1", "stop h1"),
    *("clear h2", "h2 had files", "send h1", "install h2", "start h2"),
]
FAULTS = [(number, has_effect) for number, has_effect in product(range(9), (False, True)) if number != 5]


def with_stale_copy(**facts: Any) -> World:
    return World({"h1": 10, "h2": 7}, **facts)


def test_a_move_checks_before_the_stop_and_keeps_both_former_copies() -> None:
    world = with_stale_copy()
    assert "moved db from h1 to h2, with a downtime of " in world.move()
    assert world.calls == STEPS
    assert (world.running, world.set_aside, world.rows) == ({"h2"}, [7], {"h1": 13, "h2": 14})


def test_a_full_disk_stops_nothing() -> None:
    world = with_stale_copy(free_bytes=59)
    with pytest.raises(moves.MoveError, match="Nothing has stopped on h1"):
        world.move()
    assert world.calls == STEPS[:3]


@pytest.mark.parametrize("error", [Killed, moves.MoveError])
@pytest.mark.parametrize("unreachable", ["", "h1", "h2"])
@pytest.mark.parametrize(("number", "has_effect"), FAULTS)
def test_the_next_run_finishes_an_interrupted_move(
    number: int, has_effect: bool, unreachable: str, error: type[BaseException]
) -> None:
    world = with_stale_copy(fault=(number, has_effect, error))
    if unreachable:
        world.unreachable = unreachable
    with pytest.raises((error, moves.MoveError)):
        world.move()
    world.fault, world.unreachable = None, ""
    world.move()
    assert world.running == {"h2"}
    assert world.rows["h2"] > world.rows["h1"] >= 10
    assert world.set_aside[0] == 7


@pytest.mark.parametrize(("number", "has_effect"), FAULTS)
def test_a_failed_move_goes_back_only_until_the_service_has_started(number: int, has_effect: bool) -> None:
    world = with_stale_copy(fault=(number, has_effect, moves.MoveError))
    with pytest.raises(moves.MoveError, match="the fault") as failure:
        world.move()
    has_started = STEPS[number] == "start h2" and has_effect
    assert world.running == {"h2" if has_started else "h1"}
    assert ("has started on h2, and stays there" in str(failure.value)) == has_started
    assert ("stop h2" in world.calls) == (STEPS[number] == "start h2" and not has_effect)


@pytest.mark.parametrize(("step", "running"), [("send h1", {"h1"}), ("start h2", set())])
def test_a_silent_target_allows_no_way_back_once_it_may_have_started(step: str, running: set[str]) -> None:
    world = with_stale_copy(fault=(STEPS.index(step), False, moves.MoveError), unreachable="h2")
    with pytest.raises(moves.MoveError, match="runs on h1 again" if running else "may be down"):
        world.move()
    assert world.running == running


def test_the_downtime_of_a_continued_move_begins_at_the_first_stop() -> None:
    assert "a downtime of 50" in with_stale_copy(running=set()).move()


def test_a_move_that_has_finished_meanwhile_touches_nothing() -> None:
    world = with_stale_copy(holder="h2", running={"h2"})
    assert world.move() == ""
    assert world.calls == STEPS[:2]
