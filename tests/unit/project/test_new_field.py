"""The walk "How to add a field" of CONTRIBUTING.md, in a copy of the source."""

import json
from pathlib import Path

import pytest
from tests.support.walks import follow_walk, run_on_copy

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


@pytest.mark.ci
def test_a_new_property_of_a_port_takes_three_files(tmp_path: Path) -> None:
    follow_walk("How to add a field", STEPS, tmp_path)
    (tmp_path / "port.yaml").write_text("ports: {p: {network: n, rack: r2}}")
    settings = {"PLAIT_STORE": f"sqlite://{tmp_path}/plait.db", "PLAIT_CONFIG": "/dev/null"}
    settings["PLAIT_SOCKET"] = str(tmp_path / "agent.sock")

    printed = run_on_copy(USE, tmp_path, settings)

    _, created, exported, cleared, _, applied, schema, request = map(json.loads, printed)
    assert (created["rack"], cleared["rack"], applied["rack"], request["rack"]) == ("r1", None, "r2", "r3")
    assert exported["ports"]["p"]["rack"] == "r1"
    assert schema["definitions"]["ports"]["properties"]["rack"]["description"] == "Rack."
