"""`plait agent --check` with a real database of Open vSwitch."""

import json
import subprocess

import pytest

from plait.cli.main import run


@pytest.fixture
def failed(database, tmp_path, capsys):
    """Return the checks that fail with some more flags, and see that nothing was made."""
    file, folder = tmp_path / "plait.toml", tmp_path / "new"
    file.touch()

    def check(*flags: str) -> dict[str, str]:
        good = f"--config {file} --store sqlite://{folder}/db --ovsdb {database.target} --state-dir {folder}"
        more = f"--socket {folder}/sock --underlay-address 127.0.0.1"
        words = [*good.split(), *more.split(), *flags]
        options = dict(zip(words[::2], words[1::2], strict=True))
        code = run(
            ["agent", "--check", "-o", "json", *(f"{name}={value}" for name, value in options.items())]
        )
        found = {
            each["check"]: each["detail"] for each in json.loads(capsys.readouterr().out) if not each["ok"]
        }
        assert code == bool(found)
        assert not folder.exists()
        return found

    return check


def test_a_host_is_ready_once_its_mapped_bridge_exists(failed, database) -> None:
    assert failed() == {}
    assert "br-ex" in failed("--bridge-mappings", "public:br-ex")["switch"]
    subprocess.run(
        ["ovs-vsctl", f"--db={database.target}", "--no-wait", "init", "--", "add-br", "br-ex"], check=True
    )
    assert failed("--bridge-mappings", "public:br-ex") == {}


def test_all_problems_are_reported_at_once(failed, tmp_path) -> None:
    file = tmp_path / "text"
    file.write_text("no database " * 100)
    flags = f"--store sqlite://{file} --ovsdb unix:{file}.sock --state-dir {file}/x"
    assert set(failed(*flags.split(), "--underlay-address", "192.0.2.77")) == {
        "store",
        "switch",
        "state_dir",
        "underlay",
    }
