"""The options that all lists share."""

import json
import random
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import click
import pytest

from plait.model.checks import Invalid
from plait.operations.selection import Selection

from .living import say_up
from .made_once import made_once


@pytest.fixture
@made_once
def world(plait):
    for line in (
        "host create h1 --label rack=1 --label gpu=yes",
        "host create h2 --label rack=2",
        "network create web --subnet 10.0.0.0/24 --subnet fd00::/64",
        "network create data --subnet 10.0.1.0/24 --mtu 1400",
        "group create front",
        "port create w-2 --network web --group front --host h1 --address 10.0.0.100 --address fd00::a",
        "port create w-10 --network web --group front --address 10.0.0.9 --mac 02:00:00:00:00:0a",
        "port create db --network data --disabled",
        "router create r",
        "-p blue network create web --subnet 10.9.0.0/24",
        "-p blue port create x --network web",
        "-p blue router create r",
    ):
        plait.ok(*line.split())


@pytest.mark.parametrize(
    ("line", "names"),
    [
        ("port ls --state DOWN", "db,w-10"),
        ("port ls --state down --state silent", "db,w-10,w-2"),
        ("port ls --group front --state down", "w-10"),
        ("port ls --host h1", "w-2"),
        ("port ls --address 10.0.0.10", ""),
        ("port ls --address FD00:0::A", "w-2"),
        ("port ls --address 10.0.0.0/25", "w-10,w-2"),
        ("port ls --mac 02-00-00-00-00-0A", "w-10"),
        ("port ls -f name=w-* -f name!=w-2", "w-10"),
        ("port ls -f enabled=false", "db"),
        ("port ls -f host!= -f group=front", "w-2"),
        ("port ls --sort name", "db,w-2,w-10"),
        ("port ls --sort -address", "db,w-2,w-10"),
        ("port ls --sort host,-name", "w-2,w-10,db"),
        ("network ls --address 10.0.1.7", "data"),
        ("network ls --sort -MTU", "data,web"),
        ("host ls --label rack=2", "h2"),
        ("host ls --label rack --label gpu", "h1"),
        ("host ls --state alive", ""),
        ("project ls --sort -ports", "default,blue"),
        ("project ls -f ports=1", "blue"),
        ("port ls -A --network web", "blue x,default w-10,default w-2"),
        ("port ls -A --group front --host h1", "default w-2"),
        ("router ls -A", "blue r,default r"),
        ("-p blue port ls --state up", ""),
        ("-p empty service ls -A", ""),
    ],
)
def test_a_list_is_filtered_and_sorted(world, line, names) -> None:
    assert ",".join(world.ok(*line.split(), "-q").out.splitlines()) == names


@pytest.mark.parametrize(
    ("line", "code", "says"),
    [
        ("port ls --sort nmae", 2, "did you mean 'name'?"),
        ("port ls -f xyz=1", 2, "choose one of name, "),
        ("port ls -f up", 2, "write it like name=VALUE"),
        ("port ls --state running", 2, "'running' is not one of"),
        ("port ls --address 10.0.0", 1, "'10.0.0'"),
        ("port ls --mac 02:00", 1, "'02:00'"),
        ("port ls --group back", 1, "no group 'back'"),
        ("port ls -A --network no", 1, "no project has a network 'no'"),
        ("port ls --network a\udcff", 1, "is not a name"),
        ("rule rm front \udcff", 1, "is not a name"),
        ("rule ls front -A", 2, "--filter group=front"),
        ("status --watch --wait 1", 2, "exclude each other"),
        ("port ls --watch --network no", 1, "no network 'no'"),
    ],
)
def test_a_wrong_selection_is_refused(world, refused, line, code, says) -> None:
    refused(*line.split(), code=code, says=says)


def test_any_filter_selects_rows_or_is_refused(world) -> None:
    rows, rng, accepted = world.ok("port", "ls", "-o", "json").json, random.Random(1), 0
    pieces = ("=", "!", "*", "[", "]", "?", ",", " ", "\n", "\\", "10.0.0.0", "/8", "::", "%", "²", "w")
    for _ in range(1000):
        text = rng.choice(list(rows[0])) + rng.choice(("=", "!=", "")) + "".join(rng.sample(pieces, 2))
        with suppress(click.UsageError, Invalid):
            chosen = Selection(
                list(rows[0]), {}, {"filter": [text], "sort": rng.sample(list(rows[0]), 2)}
            ).of(rows)
            accepted += all(row in rows for row in chosen)
    assert accepted > 500


def test_a_table_of_all_projects_names_them(world) -> None:
    lines = world.ok("network", "ls", "-A").out.splitlines()
    assert [line.split()[:2] for line in lines[:2]] == [["PROJECT", "NAME"], ["blue", "web"]]


@contextmanager
def watching(line: str) -> Iterator[Callable[[], str]]:
    """Run a command with --watch, and yield the function that waits for its next line."""
    command = [sys.executable, "-m", "plait.cli.main", *shlex.split(line), "--watch"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            yield process.stdout.readline
        finally:
            process.terminate()
        assert process.communicate() == ("", "\nplait: interrupted\n")


@pytest.mark.ci
def test_a_watch_prints_a_line_of_json_whenever_the_list_differs(world) -> None:
    with watching("port ls --host h1 -o json") as line:
        assert [row["state"] for row in json.loads(line())] == ["silent"]
        world.ok("port", "rm", "db")
        say_up(world, "w-2")
        assert json.loads(line()) == world.ok("port", "ls", "--host", "h1", "-o", "json").json


@pytest.mark.ci
def test_a_watched_table_shows_the_rows_that_changed(world) -> None:
    with watching("router ls") as line:
        assert [line().split()[:2] for _ in range(2)] == [["CHANGE", "NAME"], ["present", "r"]]
        for change, shown in (
            ("create s", "added s"),
            ("set s --name t", "changed t"),
            ("rm r", "removed r"),
        ):
            world.ok("router", *change.split())
            assert line().split()[:2] == shown.split()


@pytest.mark.ci
def test_the_status_is_watched(world) -> None:
    with watching("status -o json") as line:
        assert len(json.loads(line())["hosts"]) == 2
        world.ok("host", "rm", "h2")
        assert len(json.loads(line())["hosts"]) == 1


def test_flows_are_filtered_and_sorted(world) -> None:
    rows = world.ok(*shlex.split("flows --from-store --host h1 -f table!=0 --sort -table -o json")).json
    tables = [row["table"] for row in rows]
    assert tables == sorted(tables, reverse=True)
    assert tables[0] > tables[-1] > 0
