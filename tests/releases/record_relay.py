"""Record a floating IP that the gateway host h1 relays, because its endpoint's host h2 has no uplink.

store.json.gz   all records of the store, with those of the running agents
answers.json    the floating IP and its router, as commands print them
HOST.gz         the state cache of each host
"""

import json
import os
import signal
import subprocess
from pathlib import Path
from unittest.mock import patch

from tests.lab.conftest import lab_name
from tests.releases.running import store_as_json

from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

FLOATING = "203.0.113.50"
_INTENT = (
    "network create outside --external out",
    "subnet create 203.0.113.0/24 --network outside --pool 203.0.113.20-203.0.113.99",
    "network create web --subnet 10.1.0.0/24",
    "router create edge",
    "router interface add edge --network web",
    "router set-gateway edge outside --via-host h1",
)
_READING = ("floating show shop", "router show edge")
_PATIENCE_S = 180


def record_relay(source: Path, scratch: Path) -> dict[str, bytes]:
    """Return the files by name. `source`: the release's."""
    with patch.dict(os.environ, PYTHONPATH=str(source)), Lab.up(lab_name(), hosts=2, outside=True) as lab:
        h1, h2 = lab.hosts.values()

        def run(line: str) -> str:
            # Not by `h1.run`, whose private mounts would hide the namespace of a new endpoint.
            command = [plait_command(), *line.split()]
            return subprocess.check_output(command, env=os.environ | h1.env, text=True)

        h1.start_agent(self_checks=True)
        h2.start_agent(self_checks=True, bridge_mappings="")
        lab.wait_ready("h1", "h2", timeout_s=_PATIENCE_S)
        for line in _INTENT:
            run(line)
        run(f"lab endpoint add web-2 --network web --host h2 --name {lab.name}")
        lab.find_endpoint("web-2").exec("ip", "route", "replace", "default", "via", "10.1.0.1")
        run(f"floating create --network outside --name shop --address {FLOATING} --port web-2")

        def is_relayed() -> bool:
            states = lab.frontend.run(lambda intent: intent.hosts.list())
            has_gateway = any(state.live and state.live.answering_uplinks for state in states)
            return has_gateway and not lab.outside.ping(FLOATING).lost

        wait_until(is_relayed, "h1 reaches its gateway and relays the floating IP", timeout_s=_PATIENCE_S)
        answers = {line: json.loads(run(f"{line} -o json")) for line in _READING}
        files = {
            "answers.json": json.dumps(answers, indent=1).encode() + b"\n",
            "store.json.gz": store_as_json(lab),
        }
        for host in (h1, h2):
            host.kill_agent(signal.SIGTERM)
            files[f"{host.name}.gz"] = (host.directory / "state/view").read_bytes()
        return files
