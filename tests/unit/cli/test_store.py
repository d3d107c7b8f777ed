"""Which store commands use, what they say of one that is not there, and hosts that do not follow it."""

from pathlib import Path

import pytest

from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Put
from plait.store.identity import HeldHost


@pytest.fixture
def config(tmp_path: Path, plait, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The configuration file, which names the store."""
    monkeypatch.delenv("PLAIT_STORE")
    return tmp_path / "plait.toml"


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ('stroe = "{url}"', "unknown option 'stroe' in {config}: did you mean 'store'?"),
        (
            'porject = "mine"\nstore = "{url}"',
            "unknown option 'porject' in {config}: did you mean 'project'?",
        ),
        ('[plait]\nstore = "{url}"', "{config} has a table [plait]: options belong at the top level"),
    ],
)
def test_a_configuration_that_the_agent_refuses_is_refused(plait, refused, config, text, says) -> None:
    config.write_text(text.replace("{url}", plait.url))
    refused("network", "list", says=says.format(config=config))


def test_a_configuration_file_that_was_named_has_to_be_there(refused, config) -> None:
    config.unlink()
    refused("network", "list", says=f"{config} can't be read: No such file")


def test_a_configuration_is_read_as_editors_save_it_with_options_of_the_agent(plait, config) -> None:
    text = f'store = "{plait.url}" \t\n\ndocker = true\nport_io = "packet"\n'
    config.write_text(text, encoding="utf-8-sig", newline="\r\n")
    plait.ok("network", "list")


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("store = “sqlite:///x”", "line 1 has '“': write a straight quote"),
        ('host = "h1"\nstore\N{NO-BREAK SPACE}= "sqlite:///x"', "line 2 has '\\xa0': write a plain space"),
    ],
)
def test_characters_of_a_word_processor_are_named(refused, config, text, says) -> None:
    config.write_text(text)
    refused("network", "list", says=says)


def test_a_configuration_in_another_encoding_is_refused_with_the_line(refused, config) -> None:
    config.write_text('host = "h1"\n# für das Büro\n', encoding="cp1252")
    refused("network", "list", says=f"{config} can't be read: line 2 is not UTF-8: save it as UTF-8")


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_a_configuration_in_utf_16_is_refused_with_the_cause(refused, config, encoding) -> None:
    config.write_text('host = "h1"', encoding=encoding)
    refused("network", "list", says=f"{config} can't be read: it is UTF-16 or binary: save it as UTF-8")


@pytest.mark.parametrize(
    "command",
    [
        ("network", "list"),
        ("network", "delete", "web"),
        ("status",),
        ("status", "--wait", "0.01"),
        ("audit",),
    ],
)
def test_a_command_that_creates_nothing_makes_no_store(plait, tmp_path, command) -> None:
    answer = plait("--store", f"sqlite://{tmp_path}/slip.db", *command)
    assert (answer.code, answer.out) == (1, "")
    assert f"there is no store at {tmp_path}/slip.db" in answer.err
    assert not list(tmp_path.glob("slip.db*"))


def test_the_first_command_that_creates_something_makes_the_store(plait, tmp_path) -> None:
    url = f"sqlite://{tmp_path}/new.db"
    plait.ok("--store", url, "network", "create", "web")
    assert "web" in plait.ok("--store", url, "network", "list").out


def test_hosts_that_do_not_follow_the_store_are_named_with_the_way_out(plait) -> None:
    plait.ok("host", "create", "h3")
    plait.ok("host", "create", "h4")
    plait.put(
        Put(keys.held("h1"), encode(HeldHost(host="h1", reason="it is another store", ports=2))),
        Put(keys.host("h3"), encode(LiveHost(name="h3", vtep="192.0.2.3"))),
    )
    answer = plait("status")
    assert answer.code == 3
    assert (
        "h1: keeps its flows and does not follow this store: it is another store, and lacks 2 ports"
        in answer.out
    )
    assert "plait store accept h1" in answer.out
    refused = plait("store", "accept", "h3")
    assert (refused.code, refused.err) == (
        1,
        "plait: host 'h3' does not wait for this store: 2 hosts (h1, h4) do\n",
    )
    assert plait.ok("store", "accept", "h1").out == "host h1 accepts this store\n"
    assert [row["host"] for row in plait.ok("store", "accept", "--all", "-o", "json").json] == ["h1", "h4"]
    identity = plait.stored()[keys.STORE_IDENTITY].value
    assert plait.stored()[keys.accepted("h4")].value in identity


def test_without_an_agent_here_hosts_have_to_be_named(plait, tmp_path) -> None:
    answer = plait("store", "accept", "--socket", f"{tmp_path}/none.sock")
    assert answer.code == 1
    assert "name hosts, or give --all" in answer.err
