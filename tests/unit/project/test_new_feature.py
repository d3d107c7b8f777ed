"""The walk "How to add a feature" of CONTRIBUTING.md, in a copy of the source."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

from tests.unit.cli.conftest import Cli, plait  # noqa: F401 - a fixture
from tests.unit.cli.living import say_up

from plait import features
from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Put

STEPS = {
    "features/__init__.py": (
        "FEATURES = (",
        'Feature("blackholes", (RECORDS, VIEW, API), (Command("blackhole", "Block packets.", _SECURITY),)),',
    ),
    "apps/catalogue.py": (
        "APPS: tuple[App, ...] = (",
        'App(200, "blackholes", "station", load("blackholes.flows:endpoint"), is_local=True),',
    ),
}
"""File -> a declaration, and the line that it gains."""

USE = """
from plait.api.resources import RESOURCES
from plait.cli.main import run

for line in ("--help", "trace a b --icmp", "blackhole web 10.0.0.12", "trace a b --icmp -v", "audit"):
    print(f"exit code {run(line.split())}\\f")
print(*(each.path for each in RESOURCES if each.command == "blackhole"), end="")
"""


def test_a_new_feature_takes_a_folder_and_two_lines(plait: Cli, tmp_path: Path) -> None:  # noqa: F811
    source = shutil.copytree(Path(features.__file__).parents[1], tmp_path / "plait")
    guide = (Path(__file__).parents[3] / "CONTRIBUTING.md").read_text()
    walk = guide.partition("## How to add a feature")[2].partition("\n## ")[0]
    assert re.findall(r"In `(\S+\.py)`", walk) == list(STEPS)
    shutil.copytree(Path(__file__).with_name("blackholes"), source / "features/blackholes")
    for file, (declaration, line) in STEPS.items():
        before, found, after = (source / file).read_text().partition(f"\n{declaration}\n")
        (source / file).write_text(f"{before}{found}    {line}\n{after}")
    plait.put(Put(keys.host("h1"), encode(LiveHost(name="h1", vtep="192.0.2.1", underlay_mtu_bytes=1500))))
    plait.ok("network", "create", "web", "--subnet", "10.0.0.0/24")
    for name, address in (("a", "10.0.0.11"), ("b", "10.0.0.12")):
        plait.ok("port", "create", name, "--network", "web", "--host", "h1", "--address", address)
        say_up(plait, name)

    done = subprocess.run([sys.executable, "-c", USE], cwd=tmp_path, capture_output=True, text=True)

    assert done.returncode == 0, done.stderr
    helped, delivered, _, dropped, _, route = done.stdout.split("\f")
    assert re.findall(r"exit code (\d+)", done.stdout) == ["0", "0", "0", "4", "0"], done.stderr
    assert re.search(r"blackhole +Block packets", helped)
    assert "blackholes" not in delivered
    assert "blackholes" in dropped
    assert route.strip() == "/projects/{project}/networks/{network}/blackholes"
