"""Finding commands: examples, other names, and suggestions after a slip."""

import shlex
from collections.abc import Iterator

import click
import pytest

from plait.cli.declare import examples_of
from plait.cli.document import commands
from plait.cli.files import FileContent
from plait.cli.main import cli
from plait.cli.session import Session

ALL = {"": cli, **dict(commands("", cli))}


def calls(example: str) -> Iterator[list[str]]:
    """Yield the arguments of each `plait` in a line for a shell."""
    lexer = shlex.shlex(example, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    words = None
    for word in (*lexer, ";"):
        if words is None:
            words = [] if word == "plait" else None
        elif word and not word.strip(lexer.punctuation_chars):
            yield words
            words = None
        else:
            words.append(word)


def parsed(words: list[str]) -> str:
    """Parse a call without running it, and return the path of its command. Raises UsageError."""
    ctx = click.Context(cli, info_name="", obj=Session())
    while isinstance(group := ctx.command, click.Group) and (
        rest := click.Command.parse_args(group, ctx, words)
    ):
        name, command, words = group.resolve_command(ctx, rest)
        assert command is not None
        ctx = click.Context(command, ctx, name, **command.context_settings)
    if not isinstance(ctx.command, click.Group):
        ctx.command.parse_args(ctx, words)
    return ctx.command_path.strip()


@pytest.mark.parametrize("path", ALL)
def test_every_help_has_examples_that_parse(plait, monkeypatch, path) -> None:
    # The files that examples name do not exist here.
    for kind in (FileContent, click.Path):
        monkeypatch.setattr(kind, "convert", lambda *_: None)
    lines = examples_of(ALL[path])
    called = [parsed(words) for line in lines for words in calls(line)]
    assert any(each.startswith(path) for each in called), "give it epilog=examples(...)"
    shown = plait.ok(*path.split(), "--help").out
    assert all(line in shown for line in lines)


@pytest.mark.parametrize("wrong", ["port lost", "port list --stat up", "port show", "port list --state x"])
def test_a_wrong_example_is_noticed(wrong) -> None:
    with pytest.raises(click.UsageError):
        parsed(wrong.split())


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("port ls", "port list"),
        ("network inspect web", "network show"),
        ("addresses rm a", "addresses delete"),
        ("addresses remove a", "addresses remove"),
        ("rule rm g r", "rule remove"),
        ("rule delete g r", "rule remove"),
        ("router peer ls r", "router peer list"),
        ("lab ls", "lab list"),
    ],
)
def test_commands_have_the_names_of_other_tools_too(written, meant) -> None:
    assert parsed(written.split()) == meant


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("netwrok list", "network"),
        ("ports", "port"),
        ("port lsit", "list"),
        ("router peer ad", "add"),
        ("network add web", "create"),
        ("get ports", "port list"),
        ("describe network web", "network show"),
    ],
)
def test_a_slip_in_a_command_gets_a_suggestion(refused, written, meant) -> None:
    refused(*written.split(), code=2, says=f"did you mean {meant!r}?")


def test_a_slip_in_a_name_gets_a_suggestion(plait, refused) -> None:
    for made in (
        "network create web",
        "port create db-1 --network web",
        "group create front",
        "rule add front --name https --protocol tcp",
        "host create rack1",
        "addresses create office",
    ):
        plait.ok(*made.split())
    for written, meant in {
        "network show wbe": "web",
        "port list --network Web": "web",
        "port rm db1": "db-1",
        "port create x --network web --group fornt": "front",
        "rule rm front http": "https",
        "host show rakc1": "rack1",
        "addresses show ofice": "office",
        "connect front db-2": "db-1",
        "why db-1 db-2": "db-1",
    }.items():
        refused(*written.split(), says=f"did you mean {meant!r}?")
    assert "did you mean" not in plait("network", "show", "storage").err


def test_a_name_is_suggested_among_more_than_are_compared(plait, refused, monkeypatch) -> None:
    monkeypatch.setattr("plait.intent.lookup.suggestions._MOST", 2)
    for name in ("a", "b", "c", "storage"):
        plait.ok("group", "create", name)
    refused("group", "show", "storgae", says="did you mean 'storage'?")


def test_no_name_of_another_project_is_suggested(plait) -> None:
    plait.ok("-p", "other", "router", "create", "secret")
    plait.ok("router", "create", "main")
    for written in ("router show secert", "router peer add main other/secert"):
        answer = plait(*written.split())
        assert "there is no router 'secert'" in answer.err
        assert "secret" not in answer.err
