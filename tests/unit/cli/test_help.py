"""Finding commands: examples, other names, and suggestions after a slip."""

import re
import shlex
from collections.abc import Iterator

import click
import pytest
from docgen.commands import commands

from plait.cli.main import HEADINGS, cli
from plait.cli.session import Session
from plait.cli.suggestions import _COMMANDS
from plait.operations.operation import examples_of
from plait.operations.parameters import FileContent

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
        monkeypatch.setattr(kind, "convert", lambda *_: [])
    lines = examples_of(ALL[path])
    called = [parsed(words) for line in lines for words in calls(line)]
    assert any(each.startswith(path) for each in called), "give it epilog=examples(...)"
    shown = plait.ok(*path.split(), "--help" if path else "--help-all").out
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
        ("port rename a b", "set --name"),
        ("rename port a b", "port set --name"),
        ("group add g p", "group member add"),
        ("group add g --isolated", "group create"),
        ("log", "logs"),
        ("endpoint list", "port"),
        ("backup", "store dump"),
        ("ui", "api"),
        ("backend ls", "service show SERVICE"),
        ("group member list", "group show GROUP"),
        ("router route list", "router show ROUTER"),
        ("port help", "--help"),
    ],
)
def test_a_slip_in_a_command_gets_a_suggestion(refused, written, meant) -> None:
    refused(*written.split(), code=2, says=f"did you mean {meant!r}?")


def test_every_suggested_command_exists() -> None:
    for meant in _COMMANDS.values():
        assert " ".join(word for word in meant.split() if word.islower() and word[0] != "-") in ALL


@pytest.mark.parametrize(
    ("written", "harmful"),
    [
        ("network set n --external", "--internal"),
        ("rule add g --no-log", "--log"),
        ("floating rename a b", "create"),
        ("backend redrain s p", "'drain'"),
        ("port ls --sort disabled", "did you mean"),
    ],
)
def test_a_similar_word_with_another_meaning_is_not_suggested(plait, written, harmful) -> None:
    answer = plait(*written.split())
    assert answer.code == 2
    assert harmful not in answer.err.replace("--no-log", "")


def test_a_wrong_option_or_a_missing_command_leads_on(refused) -> None:
    refused("port", "list", "--stat", "up", code=2, says="--state")
    refused("rule", "add", "g", "--action", "deny", code=2, says="--deny")
    refused("project", "rm", "shop", code=2, says="ends with its last object")


def test_the_help_has_a_start_and_every_command_under_one_heading(plait) -> None:
    assert sorted(name for names in HEADINGS.values() for name in names) == sorted(
        path for path in ALL if path and " " not in path
    )
    shown = plait.ok("--help-all").out
    places = [shown.index(each) for each in ("Start here:", *(f"\n{heading}:\n" for heading in HEADINGS))]
    assert places == sorted(places)


def test_the_first_help_fits_one_screen_and_names_the_whole_one(plait) -> None:
    lines = plait.ok("--help").out.splitlines()
    assert len(lines) < 24
    assert max(map(len, lines)) <= 80
    assert "--help-all" in lines[-1]


def test_the_first_help_and_that_of_ps_lead_to_the_logs(plait) -> None:
    for words in (["--help"], ["ps", "--help"]):
        assert "'plait logs" in " ".join(plait.ok(*words).out.split())


@pytest.mark.parametrize("path", [path for path in ALL if path and isinstance(ALL[path], click.Group)])
def test_a_group_lists_the_whole_first_sentence_of_each_command(plait, path) -> None:
    shown = "".join(plait.ok(*path.split(), "--help").out.split())
    for name, command in ALL[path].commands.items():
        sentence = re.match(r".*?[.?](?=\s|$)", command.help, re.DOTALL)[0]
        assert command.hidden or name + "".join(sentence.split()) in shown


def test_help_and_version_are_also_commands(plait) -> None:
    for word, flag in (("help", "--help"), ("help port set", "port set --help"), ("version", "--version")):
        assert plait.ok(*word.split()).out == plait.ok(*flag.split()).out


def test_a_port_is_shown_by_its_address(plait, refused) -> None:
    plait.ok("network", "create", "a", "--subnet", "10.1.0.0/24", "--subnet", "fd00::/64")
    plait.ok("port", "create", "p", "--network", "a", "--address", "10.1.0.3", "--address", "fd00::3")
    for address in ("10.1.0.3", "FD00:0::3"):
        assert plait.ok("port", "show", address, "-q").out == "p\n"
    refused("port", "show", "10.1.0.4", says="port list -A --address 10.1.0.4")
    plait.ok("network", "create", "b", "--subnet", "10.1.0.0/24")
    plait.ok("port", "create", "q", "--network", "b", "--address", "10.1.0.3")
    refused("port", "show", "10.1.0.3", says="2 ports (p, q) have 10.1.0.3")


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
