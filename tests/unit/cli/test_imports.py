"""Commands answer at once as long as they import little: counted here, since time depends on the machine."""

import json
import os
import subprocess
import sys

import pytest
from tests.unit.cli.conftest import Cli

from plait.cli.main import COMMANDS

LISTS = ("network", "subnet", "port", "group", "service", "addresses", "host")
LISTS += ("router", "floating", "published", "mirror", "chain", "function")

PROGRAM = """
import json, sys
from plait.cli.main import run
COSTLY = ("asyncio", "_hashlib", "logging")
code = run(["network", "list"])
plait = {name: module for name, module in sys.modules.items() if name.startswith("plait.")}
first = sorted(name for name, module in plait.items() if not hasattr(module, "__path__"))
assert code == 0
assert all(run([kind, "list"]) == 0 for kind in json.loads(sys.argv[1]))
print(json.dumps([first, [name for name in COSTLY if name in sys.modules]]), file=sys.stderr)
"""

INTENT = {
    "cluster.silent_hosts",
    "closing",
    "errors",
    "intent",
    "lookup.known_hosts",
    "lookup.listing",
    "ports.dhcp_options",
    "ports.port_spec",
}
"""Modules of `plait.intent` that a listing of networks may import: small ones. Rooms don't count."""


@pytest.mark.ci
def test_a_listing_imports_neither_what_writes_nor_an_event_loop(plait: Cli) -> None:
    plait.ok("network", "create", "web", "--subnet", "10.1.0.0/24")
    plait.ok("port", "create", "web-1", "--network", "web")
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, json.dumps(LISTS)], capture_output=True, check=True, text=True
    )
    imported, costly = json.loads(done.stderr)
    assert "web-1" in done.stdout
    of_intent = {name.removeprefix("plait.intent.") for name in imported if name.startswith("plait.intent.")}
    assert of_intent <= INTENT
    assert len(imported) <= 36, imported
    assert costly == []


COUNTED = """
import atexit, sys
atexit.register(lambda: print("\\n", *sys.modules, file=sys.stderr))
from plait.cli.main import run
run(sys.argv[1:])
"""
OF_DAEMONS = ("structlog", "cryptography", "plait.agent.engine", "plait.compile")


def started(*args: str, **variables: str) -> tuple[str, set[str]]:
    """Return the output of a command in a new process, and the modules that it has loaded."""
    command = [sys.executable, "-c", COUNTED, *args]
    done = subprocess.run(command, capture_output=True, check=True, text=True, env=os.environ | variables)
    return done.stdout, set(done.stderr.splitlines()[-1].split())


def completed(line: str) -> tuple[list[str], set[str]]:
    """Return the words that bash offers at the end of a line, and the modules that were loaded for them."""
    position = str(line.count(" "))
    output, loaded = started(_PLAIT_COMPLETE="bash_complete", COMP_WORDS=line, COMP_CWORD=position)
    return [word.removeprefix("plain,") for word in output.split()], loaded


def below(loaded: set[str], *packages: str) -> set[str]:
    return {name for name in loaded for package in packages if f"{name}.".startswith(f"{package}.")}


@pytest.mark.ci
@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("plait ", [name for name in COMMANDS if name != "load-flows"]),
        ("plait st", ["store", "status"]),
        ("plait --he", ["--help-all", "--help"]),
    ],
)
def test_the_completion_of_a_first_word_loads_no_command(line: str, words: list[str]) -> None:
    offered, loaded = completed(line)
    assert offered == words
    assert below(loaded, "plait") <= started("--help")[1]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("line", "word", "most"),
    [
        ("plait docker ", "deploy", 22),
        ("plait network ", "list", 48),
        ("plait network create --", "--mtu", 48),
    ],
)
def test_the_completion_within_a_group_loads_only_its_declarations(line: str, word: str, most: int) -> None:
    offered, loaded = completed(line)
    assert word in offered
    assert len(below(loaded, "plait")) <= most
    assert not below(loaded, "asyncio", "sqlite3", "grpc", "plait.flows")


@pytest.mark.ci
@pytest.mark.parametrize(
    ("command", "printed", "most", "unused"),
    [
        ("ps", "RESTARTS", 90, ("asyncio", "plait.model.view")),
        (
            "status",
            "0 of 1 hosts alive",
            195,
            ("plait.flows", "plait.wire.openflow", "plait.model.view.view"),
        ),
        ("logs web-1", "", 125, ("http.client", "plait.flows")),
        ("why web-1 web-2 --port 80", "out of web-1: allowed", 345, ()),
    ],
)
def test_a_command_loads_only_what_it_uses(
    plait: Cli, command: str, printed: str, most: int, unused: tuple[str, ...]
) -> None:
    plait.ok("host", "create", "h1")
    plait.ok("network", "create", "web", "--subnet", "10.1.0.0/24")
    plait.ok("port", "create", "web", "--network", "web", "--count", "2")
    output, loaded = started(*command.split())
    assert printed in output
    assert "sqlite3" in loaded
    assert not below(loaded, *OF_DAEMONS, *unused)
    assert len(below(loaded, "plait")) <= most


@pytest.mark.ci
def test_a_deployment_loads_neither_the_agent_nor_the_compiler() -> None:
    modules = "plait.features.https.label, plait.docker.compose.moving, plait.docker.deploy.deploying"
    program = f"import sys, plait.cli.engines.docker, {modules}; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True, text=True)
    assert not below(set(done.stdout.split()), *OF_DAEMONS, "plait.apps", "plait.flows.tables")
