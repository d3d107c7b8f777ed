"""The walk "How to add a field" of CONTRIBUTING.md, in a copy of the source."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import plait

STEPS = {
    "model/entities.py": {"class Port(": "rack: str | None = None"},
    "intent/ports/port_spec.py": {
        "class PortSettings(": "rack: str | None",
        "class PortSpec(": "rack: str | None = None",
        "_PLAIN: ": '"rack": None,',
    },
    "fields/ports.py": {
        "class PortFields:": 'rack: str | None = option(None, "Rack.", '
        'Flag("--rack RACK", "The rack.", clear=("--no-rack", "Remove the rack.")))',
        "class PortRow(": "rack: str | None",
    },
}
"""File -> the line that each of its declarations gains."""

USE = """
import json
from plait.api.resources import RESOURCES
from plait.api.rest.operations import RestOperation
from plait.cli.main import run

for line in (
    "network create n -o json",
    "port create p --network n --rack r1 -o json",
    "export -o json",
    "port set p --no-rack -o json",
    "apply -f port.yaml -o json",
    "port show p -o json",
    "schema",
):
    assert run(line.split()) == 0, line
    print("\\f")
[patch] = (RestOperation(each) for each in RESOURCES if each.command == "port set")
print(json.dumps(patch.values(patch.given({"port": "p"}, {"rack": "r3"}))))
"""


def test_a_new_property_of_a_port_takes_three_files(tmp_path: Path) -> None:
    source = shutil.copytree(Path(plait.__file__).parent, tmp_path / "plait")
    guide = (Path(__file__).parents[3] / "CONTRIBUTING.md").read_text()
    walk = guide.partition("## How to add a field")[2].partition("\n## ")[0]
    assert re.findall(r"In `(\S+\.py)`", walk) == list(STEPS)
    for file, additions in STEPS.items():
        text = (source / file).read_text()
        for declaration, line in additions.items():
            start = text.index("\n", text.index(f"\n{declaration}") + 1) + 1
            text = f"{text[:start]}    {line}\n{text[start:]}"
        (source / file).write_text(text)
    (tmp_path / "port.yaml").write_text("ports: {p: {network: n, rack: r2}}")
    settings = {"PLAIT_STORE": f"sqlite://{tmp_path}/plait.db", "PLAIT_CONFIG": "/dev/null"}
    settings["PLAIT_SOCKET"] = str(tmp_path / "agent.sock")

    done = subprocess.run(
        [sys.executable, "-c", USE], cwd=tmp_path, env=settings, capture_output=True, text=True
    )

    assert done.returncode == 0, done.stderr
    _, created, exported, cleared, _, applied, schema, request = map(json.loads, done.stdout.split("\f"))
    assert (created["rack"], cleared["rack"], applied["rack"], request["rack"]) == ("r1", None, "r2", "r3")
    assert exported["ports"]["p"]["rack"] == "r1"
    assert schema["definitions"]["ports"]["properties"]["rack"]["description"] == "Rack."
