"""The walk "How to add a feature" of CONTRIBUTING.md, in a copy of the source."""

import re
import shutil
from pathlib import Path

import pytest
from tests.support.walks import follow_walk, run_on_copy
from tests.unit.cli.conftest import Cli, plait  # noqa: F401 - a fixture
from tests.unit.cli.living import say_up

from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Put

STEPS = {
    "features/__init__.py": {
        "FEATURES = (": 'Feature("blackholes", (RECORDS, VIEW, PRIORITIES, API), '
        '(Command("blackhole", "Block packets.", _SECURITY),)),',
    },
    "apps/catalogue.py": {
        "APPS: tuple[App, ...] = (": 'App(200, "blackholes", "station", '
        'load("blackholes.flows:endpoint"), is_local=True),',
    },
}
"""File -> a declaration, and the line that it gains."""

USE = """
from plait.api.resources import RESOURCES
from plait.cli.main import run

for line in ("--help-all", "trace a b --icmp", "blackhole web 10.0.0.12", "trace a b --icmp -v", "audit"):
    print(f"exit code {run(line.split())}\\f")
print(*(each.path for each in RESOURCES if each.command == "blackhole"), end="")
"""


@pytest.mark.ci
def test_a_new_feature_takes_a_folder_and_two_lines(plait: Cli, tmp_path: Path) -> None:  # noqa: F811
    source = follow_walk("How to add a feature", STEPS, tmp_path)
    shutil.copytree(Path(__file__).with_name("blackholes"), source / "features/blackholes")
    plait.put(Put(keys.host("h1"), encode(LiveHost(name="h1", vtep="192.0.2.1", underlay_mtu_bytes=1500))))
    plait.ok("network", "create", "web", "--subnet", "10.0.0.0/24")
    for name, address in (("a", "10.0.0.11"), ("b", "10.0.0.12")):
        plait.ok("port", "create", name, "--network", "web", "--host", "h1", "--address", address)
        say_up(plait, name)

    printed = run_on_copy(USE, tmp_path)

    helped, delivered, _, dropped, _, route = printed
    assert re.findall(r"exit code (\d+)", "".join(printed)) == ["0", "0", "0", "4", "0"], printed
    assert re.search(r"blackhole +Block packets", helped)
    assert "blackholes" not in delivered
    assert "blackholes" in dropped
    assert "the address is blocked" in dropped
    assert route.strip() == "/projects/{project}/networks/{network}/blackholes"
