"""Every option of a command line takes effect, or gets a warning, or the command is refused."""

import shlex
from collections.abc import Iterator
from itertools import combinations

import click
import pytest
from tests.api.tour import KEY

from plait.cli.commands import check_options
from plait.cli.main import cli
from plait.cli.remote.client import find_command
from plait.cli.repeated_options import (
    CHANGING_NO_OBJECT,
    PRESENTING,
    changes_no_object,
    is_repeatable,
)
from plait.cli.session import Session

from .test_help import ALL


def conflicts(command: click.Command) -> Iterator[list[str]]:
    """Yield each pair of options that sets one value twice."""
    options = [each for each in command.params if isinstance(each, click.Option) and not is_repeatable(each)]
    options = [each for each in options if each.name not in PRESENTING]
    for each in options:
        if not each.is_flag:
            yield [each.opts[0], "1", f"{max(each.opts, key=len)}=2"]
        elif each.secondary_opts:
            yield [each.opts[0], each.secondary_opts[0]]
    for one, other in combinations(options, 2):
        if one.name == other.name:
            yield [one.opts[0], other.opts[0]]


@pytest.mark.ci
def test_two_values_for_one_setting_are_refused_unless_the_command_changes_no_object(capsys) -> None:
    lines = [(path, words) for path, command in ALL.items() for words in conflicts(command)]
    assert len(lines) > 500
    for path, words in lines:
        ctx = click.Context(ALL[path], None, f"plait {path}", obj=Session())
        if changes_no_object(path) and "1" in words:
            check_options(ctx, words)
            assert "only the last one on the line counts" in capsys.readouterr().err
        else:
            with pytest.raises(click.UsageError, match="exclude each other"):
                find_command(cli, [*path.split(), *words], Session())


def test_the_commands_that_are_listed_as_changing_no_object_exist() -> None:
    assert set(CHANGING_NO_OBJECT) - set(ALL) == set()


@pytest.mark.parametrize(
    ("line", "begins", "warning"),
    [
        ("group list -o yaml -o json", "[", ""),
        ("group list -o json -q", "g\n", ""),
        ("-q -o json group list", "[", ""),
        ("rule add g --port 1/tcp --timeout 5 --timeout 6 -o json", "{", "--timeout has no effect without"),
        ("-p other -p default group ls -q", "g\n", "only the last one on the line counts"),
        ("api --rate 5 token list -o json", "[", "--rate is an option of 'plait api' itself"),
        ("controller --name c list -o json", "[", "--name is an option of 'plait controller' itself"),
        ("--store memory: lab list --help", "Usage", "--store has no effect here"),
    ],
)
def test_an_option_that_does_no_harm_gets_at_most_a_warning(plait, line, begins, warning) -> None:
    plait.ok("group", "create", "g")
    answer = plait(*line.split())
    assert (answer.code, answer.out[: len(begins)]) == (0, begins)
    assert (answer.err.count("warning: "), warning in answer.err) == (bool(warning), True)


@pytest.mark.parametrize("options", ["--tap --interface eth1", "--netns x --owner 5"])
def test_port_plug_warns_of_an_option_for_another_kind_of_endpoint(plait, tmp_path, options) -> None:
    answer = plait(*f"port plug p --network n --socket {tmp_path}/none {options}".split())
    assert (answer.code, " has no effect with " in answer.err) == (1, True)


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("rule add g --deny --cidr 10.0.0.0/8 --cidr ::/0", "--cidr '10.0.0.0/8' and --cidr '::/0' exclude"),
        ("rule add g --protocol tcp --deny --allow", "--allow and --deny exclude"),
        ("rule add g --protocol tcp --egress --ingress", "--ingress and --egress exclude"),
        ("-p a -p b group create g", "-p 'a' and -p 'b' exclude"),
        ("-p '' group delete g", "the value is empty"),
        ("group delete g --store ''", "the value is empty"),
        ("host create h --label a=1 --label a=2", "label 'a' has two values"),
        ("host set h --label a=1 --no-label a", "both name 'a'"),
        ("port set p --hostname '' --no-hostname", "exclude each other"),
        ("service set s --timeout 1 --timeout 2", "--timeout '1' and --timeout '2' exclude"),
        ("controller --authority a init --help", "--authority is an option of 'plait controller' itself"),
        ("cluster token --withdraw --manager", "--manager and --withdraw exclude"),
    ],
)
def test_an_option_that_would_be_dropped_is_refused(plait, refused, line, says) -> None:
    plait.ok("group", "create", "g")
    refused(*shlex.split(line), code=2, says=says)


def test_harmless_repetitions_and_values_that_resemble_options_are_taken(plait) -> None:
    line = (
        "-p other group create g -p shop --title --stateless --stateful --stateful --log all --log=all -ojson"
    )
    made = plait.ok(*line.split()).json
    assert (made["project"], made["title"], made["stateful"]) == ("shop", "--stateless", True)
    inner = "lab exec h1 -- ls --name a --name b"
    assert find_command(cli, inner.split(), Session()).name == "lab exec"


def test_every_port_of_a_rule_counts(plait) -> None:
    plait.ok("group", "create", "g")
    line = "rule add g --protocol tcp --port 80 --port 443 -o json"
    assert [each["ports"] for each in plait.ok(*line.split()).json] == ["80", "443"]


def test_the_agent_takes_a_store_that_stands_before_its_name(plait, monkeypatch) -> None:
    async def findings(config):
        return [{"ok": True, "check": "store", "detail": config.store}]

    monkeypatch.setattr("plait.agent.preflight.findings", findings)
    assert "sqlite:///other.db" in plait.ok("--store", "sqlite:///other.db", "agent", "--check").out


def test_metadata_set_names_the_ssh_keys_that_it_replaced(plait, tmp_path) -> None:
    for name in ("ana", "ben"):
        (tmp_path / name).write_text(f"{KEY.rpartition(' ')[0]} {name}")
    plait.ok("network", "create", "n")
    plait.ok("port", "create", "p", "--network", "n", "--ssh-key", str(tmp_path / "ana"))
    answer = plait("metadata", "set", "p", "--ssh-key", str(tmp_path / "ben"))
    assert answer.err.endswith(" ana: the new list replaced the old\n")


def test_set_names_the_items_that_a_new_list_removed(plait) -> None:
    for line in (
        *(f"group create {name}" for name in "abc"),
        "network create n --subnet 10.0.0.0/24",
        "network set n --import-target 65000:1",
        "subnet create 10.1.0.0/24 --network n --name s --dns 192.0.2.1",
        "port create p --network n --group a --group c",
        *(f"port create {name} --network n" for name in "qrtuv"),
        "router create r",
        "router set r --export-target 65000:1",
        "service create svc --network n --port 80",
        "mirror create m --port q --to r",
        "function create f --member t:u",
        "chain create ch --from a --to b --through f",
    ):
        plait.ok(*line.split())
    plait.ok("port", "set", "p", "--group", "a", "--group", "b", "--group", "c")
    for line, says in {
        "port set p --group b --name p2": "port p2 no longer has groups ",
        "network set n --import-target 65000:2": "network n no longer has import targets 65000:1:",
        "subnet set s --dns 192.0.2.2": "subnet s no longer has dns 192.0.2.1:",
        "router set r --export-target 65000:2": "router r no longer has export targets 65000:1:",
        "service set svc --port 443": "service svc no longer has ports 80",
        "mirror set m --port p2": "mirror m no longer has ports q:",
        "function set f --member t:v": "function f no longer has members t:u:",
        "chain set ch --from c": "chain ch no longer has from a:",
    }.items():
        answer = plait(*line.split())
        assert (answer.code, answer.out.count("\n"), answer.err.count("\n")) == (0, 1, 1), answer.err
        assert says in answer.err
        assert "Replaces the whole list." in " ".join(plait.ok(*line.split()[:2], "--help").out.split())
