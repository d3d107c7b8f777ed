"""`plait metadata`, and the options of `plait port create` that it shares."""

from collections.abc import Callable
from pathlib import Path

import pytest
from tests.unit.cli.conftest import Cli

KEY, OTHER = "ssh-ed25519 AAAAC3Nz anna@laptop", "ssh-rsa AAAAB3Nz"


@pytest.fixture(autouse=True)
def port(plait: Cli) -> None:
    plait.ok("network", "create", "web", "--subnet", "10.0.0.0/24")
    plait.ok("port", "create", "vm", "--network", "web")


def test_metadata_is_set_shown_and_removed(plait: Cli, tmp_path: Path) -> None:
    data, keys = tmp_path / "user-data", tmp_path / "id.pub"
    data.write_text("#cloud-config\nä: ö\n")
    keys.write_text(f"# mine\n{KEY}\n\n{OTHER}\n{KEY}\n")
    assert plait.ok("metadata", "set", "vm", "--user-data", str(data), "--ssh-key", str(keys)).out == "vm\n"
    row = plait.ok("metadata", "set", "vm", "--instance", "i-1", "--tenant", "t", "-o", "json").json
    assert (row["user_data_bytes"], row["ssh_keys"]) == (data.stat().st_size, [KEY, OTHER])
    assert plait.ok("metadata", "show", "vm", "-o", "json").json == row
    assert plait.ok("metadata", "show", "vm", "--user-data").out == data.read_text()
    row = plait.ok("metadata", "unset", "vm", "--ssh-keys", "-o", "json").json
    assert (row["user_data_bytes"], row["ssh_keys"], row["instance"]) == (data.stat().st_size, [], "i-1")
    assert plait.ok("metadata", "unset", "vm").out == "vm\n"
    assert plait("metadata", "show", "vm").err == (
        "plait: port 'vm' has no metadata: 'plait metadata set vm' gives it some\n"
    )
    assert plait.audit() == []


def test_new_ports_have_the_metadata_that_they_are_made_with(plait: Cli, tmp_path: Path) -> None:
    data = tmp_path / "data"
    data.write_bytes(b"\x1f\x8b\x00\xff")
    plait.ok(
        *("port", "create", "many", "--network", "web", "--count", "3"),
        *("--user-data", str(data), "--ssh-key", KEY),
    )
    for number in (1, 2, 3):
        row = plait.ok("metadata", "show", f"many-{number}", "-o", "json").json
        assert (row["user_data_bytes"], row["ssh_keys"]) == (4, [KEY])
    assert plait.audit() == []


def test_file_in_the_place_of_another_is_refused(
    refused: Callable[..., None], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("empty").touch()
    Path("large").write_bytes(bytes(1 << 20))
    Path("id").write_text("-----BEGIN OPENSSH PRIVATE KEY-----\nAAAA\n")
    Path("binary").write_bytes(b"\xff\xfe\xfd\x00\x80")
    for option, value, code, says in (
        ("--user-data", "nowhere", 2, "No such file"),
        ("--user-data", "empty", 2, "user data 'empty' is empty"),
        ("--user-data", "large", 1, "more than 65536 bytes: compress it"),
        ("--user-data", ".", 2, "Is a directory"),
        ("--ssh-key", "nowhere", 2, "SSH key file 'nowhere' can't be read: No such file"),
        ("--ssh-key", "id", 2, "'id' is a private key, which must not be shared: name id.pub"),
        ("--ssh-key", "empty", 2, "SSH key file 'empty' has no key"),
        ("--ssh-key", "binary", 2, "'binary' can't be read: "),
        ("--ssh-key", "ssh-nonsense", 2, "SSH key file 'ssh-nonsense' can't be read"),
        ("--ssh-key", "dsa AAAA", 1, "'dsa AAAA' is not a public SSH key"),
    ):
        refused("metadata", "set", "vm", option, value, code=code, says=says)
        refused("port", "create", "b", "--network", "web", option, value, code=code, says=says)
    refused("metadata", "set", "nobody", says="there is no port 'nobody'")
