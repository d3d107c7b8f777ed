"""The forms of answers: their declared types, tables in a terminal, progress, and text that stays text."""

import json
import os
import pty
import random
import subprocess
import sys

import click
import msgspec
import pytest
import yaml

from plait.cli.daemons.config import SettingRow
from plait.cli.output import FORMS, cell, table
from plait.manifest.text.yaml_text import to_yaml
from plait.model.codec import encode
from plait.model.entities import Health, PortState, PortStatus
from plait.operations.results import to_json
from plait.store import keys
from plait.store.api import Put

from .living import port_of
from .test_help import ALL, parsed
from .test_why_services_and_outside import world

__all__ = ["world"]

CONTROLS = "\x1b]0;title\x07\x1b[2J\x9b31m\r\u202e\x7f"
WRITES = (
    "floating create --network wan --port a --name f",
    "publish b 8080:80 --network wan",
    "connect a b",
    "addresses create office 192.0.2.0/24",
    "addresses add office 192.0.3.1",
    "qos set port a --egress 1mbit",
    "metadata set a --instance i",
    "router route add r 10.7.0.0/16 --next-hop 10.0.0.9",
    "backend drain shop b",
    "port create many --network web --count 2",
    "port rm many-1",
)
LISTS = (
    *(
        f"{kind} list"
        for kind in (
            "network",
            "subnet",
            "port",
            "router",
            "floating",
            "published",
            "group",
            "rule",
            "addresses",
            "service",
            "host",
            "project",
        )
    ),
    "connections",
)
READS = (
    *LISTS,
    "port show a",
    "router show r",
    "group show servers",
    "service show shop",
    "status",
    "why a d",
    "trace a d",
    "who d",
    "config show",
    "audit",
)


@pytest.mark.ci
def test_answers_are_of_their_declared_types_and_alike_in_yaml(world) -> None:
    for line in (*WRITES, *READS):
        answer, command = world(*line.split(), "-o", "json").json, ALL[parsed(line.split())]
        kind = command.operation.value_type if hasattr(command, "operation") else list[SettingRow]
        # Converting drops the fields that are not declared.
        assert msgspec.convert(answer, kind) == answer, line
        assert msgspec.json.schema(kind)
        if line in READS:
            assert yaml.safe_load(world(*line.split(), "-o", "yaml").out) == answer, line


def test_quiet_commands_print_names_or_nothing(world) -> None:
    assert world.ok("-q", "port", "create", "n", "--network", "web", "--count", "2").out == "n-1\nn-2\n"
    assert world.ok("port", "inspect", "n-1", "-o", "name").out == "n-1\n"
    assert world.ok("port", "rm", "n-1", "n-2", "-q").out == "n-1\nn-2\n"
    refused = world("why", "b", "d", "-q")
    assert (refused.code, refused.out) == (1, "")


@pytest.fixture
def terminal(monkeypatch) -> None:
    """A terminal of 80 columns, for which click leaves escape sequences in."""
    monkeypatch.setattr("plait.cli.session.Session.width", 80)
    monkeypatch.setitem(ALL[""].context_settings, "color", True)


def test_tables_fit_the_terminal_unless_they_are_wide(world, terminal) -> None:
    for line in (*WRITES, f"host set h1 --label note={'long' * 15}"):
        world.ok(*line.split())
    for line in (*LISTS, "who a"):
        assert max(map(len, click.unstyle(world(*line.split()).out).splitlines())) <= 80, line
    assert "10.0.1.2,fd00:0:0:1::2" in world.ok("port", "ls").out
    wide = world.ok("host", "ls", "-o", "wide").out
    assert "long" * 15 in wide
    assert "DATAPATH" in wide


def test_wide_characters_take_two_columns() -> None:
    rows = [{"title": "网络网络网络", "n": 1}, {"title": "e\u0301", "n": 2}]
    assert table(rows, ("title", "n"), width=11) == ["TITLE     N", "网络...   1", "e\u0301         2"]


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.ci
def test_no_control_character_reaches_the_terminal(world, terminal, tmp_path, form) -> None:
    (tmp_path / "data").write_text(CONTROLS)
    world.ok("metadata", "set", "a", "--user-data", str(tmp_path / "data"))
    port = port_of(world, "d")
    status = PortStatus(
        port=port.id, host="h2", state=PortState.ERROR, sequence=port.sequence, reason=CONTROLS
    )
    world.put(Put(keys.status("h2", port.id), encode(status)))
    world.put(Put(keys.health("h2"), encode(Health(host="h2", components=(("switch", CONTROLS),)))))
    for line in (
        "port ls",
        "port show d",
        "status",
        "host show h2",
        "service show shop",
        "why a d",
        "trace a d",
        "who d",
        "metadata show a --user-data",
        f"port ls {CONTROLS}",
        f"port ls --store sqlite://{tmp_path}/{CONTROLS}",
    ):
        answer = world(*line.split(" "), "-o", form)
        text = answer.out + answer.err
        for own in ("\n", *(f"\x1b[{code}m" for code in (0, 1, 31, 32, 33))):
            text = text.replace(own, "")
        assert text.isprintable(), line
        # The other forms leave the text out, or cut it.
        assert form in ("name", "table") or "]0;" in text, line


@pytest.mark.parametrize("text", ["=1+1", "+1", "-1+1", "@SUM(A1)", " =A1"])
def test_a_cell_is_no_formula(plait, text) -> None:
    plait.ok("network", "create", "web", "--title", text)
    assert f"'{text}" in plait.ok("network", "ls").out
    assert f"'{text}" in plait.ok("network", "show", "web").out
    assert plait.ok("network", "show", "web", "-o", "json").json["title"] == text


def test_any_text_comes_back_from_json_and_yaml() -> None:
    rng, pieces = random.Random(1), (*CONTROLS, *"\n\t\"'\\: #&*!é网\x85\U000e0001", "no", "null", "1e3")
    for _ in range(300):
        text = "".join(rng.choices(pieces, k=rng.randrange(4)))
        value = {text: [text]}
        assert json.loads(to_json(value)) == yaml.safe_load(to_yaml(value)) == value
        assert ((to_json(value) + to_yaml(value)).replace("\n", "") + cell(text)).isprintable()


def test_nested_data_comes_back_from_yaml() -> None:
    rng = random.Random(2)
    leaves = (None, True, 0, -7, 1.5, 1e-05, 1e22, "", "a: b", "a #b", "a:", "a ", "On", "~", "a,[b]", [], {})

    def data(depth: int):
        if depth == 0 or rng.random() < 0.3:
            return rng.choice(leaves)
        items = [data(depth - 1) for _ in range(rng.randrange(1, 4))]
        keys = rng.sample(("a", "no", "", "<<", "- b", "k" * 1100), len(items))
        return items if rng.random() < 0.5 else dict(zip(keys, items, strict=True))

    for value in (data(3) for _ in range(200)):
        assert yaml.load(to_yaml(value), yaml.CSafeLoader) == value


def test_yaml_has_the_usual_layout() -> None:
    rows = [{"name": f"p-{n}", "groups": ["a", "b"], "qos": {"dscp": n}, "host": None} for n in range(100)]
    assert to_yaml(rows) + "\n" == yaml.safe_dump(rows, sort_keys=False)


@pytest.mark.ci
def test_a_long_command_shows_its_progress_on_a_terminal_and_erases_it(world) -> None:
    ours, theirs = pty.openpty()
    words = ("port", "create", "n", "--network", "web", "--host", "h1", "--count", "2", "--wait")
    command, seen = [sys.executable, "-m", "plait.cli.main", *words], b""
    with (
        subprocess.Popen(command, stderr=theirs, env={**os.environ, "TERM": "xterm"}) as process,
        open(ours, "rb", buffering=0) as screen,
    ):
        os.close(theirs)
        while b"0/2 ports up (" not in seen:
            seen += screen.read(1000)
        process.terminate()
        while not seen.endswith(b"interrupted\r\n"):
            seen += screen.read(1000)
    assert seen.endswith(b" s)\r\x1b[K\r\nplait: interrupted\r\n")
