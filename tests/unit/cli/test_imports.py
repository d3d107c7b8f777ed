"""Commands answer at once as long as they import little: counted here, since time depends on the machine."""

import json
import subprocess
import sys

import pytest
from tests.unit.cli.conftest import Cli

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
