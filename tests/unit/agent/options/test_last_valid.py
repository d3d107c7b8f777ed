"""An agent that systemd starts outlives a mistake in the operator's file."""

from pathlib import Path

import pytest

from plait.agent.options import config, last_valid
from plait.agent.options.last_valid import FILE, Loaded, load_or_last_valid
from plait.agent.options.option import ConfigError


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A host whose agent has started once."""
    monkeypatch.setattr(config, "DEFAULT_FILE", tmp_path / "plait.toml")
    for module in (config, last_valid):
        monkeypatch.setattr(module, "CLUSTER_FILE", tmp_path / "cluster.toml")
    (tmp_path / "plait.toml").write_text('bridge = "br-a"\nlease_ttl_s = 9')
    (tmp_path / "cluster.toml").write_text('host = "h1"')
    assert start(tmp_path).refusal is None
    return tmp_path


def start(folder: Path) -> Loaded:
    return load_or_last_valid({}, file=None, environment={"STATE_DIRECTORY": str(folder)})


@pytest.mark.parametrize(
    "mistake", [b"lease_tl_s = 20", b"lease_ttl_s = 0", b'ovsdb = "ssl:h:1"', b"lease_ttl_s =", b"\xff"]
)
def test_no_line_of_a_refused_file_applies_however_often_the_agent_starts(
    folder: Path, mistake: bytes
) -> None:
    (folder / "plait.toml").write_bytes(b'bridge = "br-b"\n' + mistake)
    with pytest.raises(ConfigError) as by_hand:
        load_or_last_valid({}, file=None, environment={})
    for options, refusal in (start(folder), start(folder)):
        assert (options.bridge, options.lease_ttl_s, str(refusal)) == ("br-a", 9, str(by_hand.value))


def test_an_agent_whose_file_is_utf_16_starts_with_its_options_and_reports_the_cause(folder: Path) -> None:
    (folder / "plait.toml").write_text((folder / "plait.toml").read_text(), encoding="utf-16")
    options, refusal = start(folder)
    assert (options.bridge, options.lease_ttl_s) == ("br-a", 9)
    assert "plait.toml can't be read: it is UTF-16" in str(refusal)


def test_the_last_valid_options_are_those_of_the_last_start_and_private(folder: Path) -> None:
    (folder / "plait.toml").write_text('bridge = "br-b"')
    start(folder)
    (folder / "plait.toml").write_text("bridge")
    assert start(folder).config.bridge == "br-b"
    assert (folder / FILE).stat().st_mode & 0o777 == 0o600


def test_the_file_of_the_cluster_always_applies_as_it_is(folder: Path) -> None:
    (folder / "plait.toml").write_text("bridge")
    (folder / "cluster.toml").write_text('host = "h2"')
    assert start(folder).config.host == "h2"
    (folder / "plait.toml").write_text("")
    (folder / "cluster.toml").write_text("host")
    with pytest.raises(ConfigError, match=r"cluster\.toml is not TOML"):
        start(folder)


def test_the_refusal_stands_if_the_copy_is_cut_short_anywhere(folder: Path) -> None:
    whole = (folder / FILE).read_bytes()
    (folder / "plait.toml").write_text("brige = 1")
    for length in range(len(whole)):
        (folder / FILE).write_bytes(whole[:length])
        with pytest.raises(ConfigError, match="unknown option 'brige'"):
            start(folder)


def test_an_agent_that_an_operator_starts_keeps_no_options(folder: Path, monkeypatch) -> None:
    monkeypatch.chdir(folder)
    (folder / "plait.toml").write_text("brige = 1")
    with pytest.raises(ConfigError, match="unknown option 'brige'"):
        load_or_last_valid({}, file=None, environment={})
