"""`plait doctor` as an operator runs it on a host of a lab."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import combinations

from tests.lab.conftest import lab_name
from tests.lab.gossip.meeting import wait_until_hosts_meet

from plait.doctor.examination import Report
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until


def run_doctor(lab: Lab, *arguments: str, on: str = "h1") -> subprocess.CompletedProcess[str]:
    namespace, env = lab.namespace_of(on)
    assert "PLAIT_CONFIG" in env, "without it the doctor would examine this machine"
    # The file alone names the store and the socket, as on a real host.
    env = {name: value for name, value in (os.environ | env).items() if not name.startswith("PLAIT_")}
    command = [plait_command(), "doctor", "--config", str(lab.host(on).agent_options), *arguments]
    inside = ["ip", "netns", "exec", namespace]
    return subprocess.run(
        [*inside, *command], env=env, text=True, capture_output=True, check=False, timeout=150
    )


def doctor(lab: Lab, *arguments: str, on: str = "h1") -> Report:
    done = run_doctor(lab, "-o", "json", *arguments, on=on)
    assert done.stderr == ""
    report: Report = json.loads(done.stdout)
    assert done.returncode == (0 if report["well"] else 3)
    return report


def assert_well(lab: Lab, on: str = "h1") -> Report:
    report = doctor(lab, on=on)
    assert report["findings"] == []
    assert [each for each in report["checks"] if each["state"] != "ok"] == []
    return report


@contextmanager
def healthy(agents: dict[str, str] | None = None, **options) -> Iterator[Lab]:
    """Two hosts, unless `options` of the lab say otherwise, with an endpoint each in the network blue."""
    with Lab.up(lab_name(), **{"hosts": 2, **options}) as lab:
        lab.start_agents(**agents or {})
        lab.network("blue", "10.0.0.0/24")
        ends = [lab.endpoint(f"on-{name}", network="blue", host=name) for name in lab.hosts]
        # Hosts behind two NATs meet last, because they try a direct path before the relay.
        pairs = list(combinations(ends, 2))
        wait_until(lambda: all(a.reaches(b.address) for a, b in pairs), "endpoints meet", timeout_s=60)
        if "gossip" in (agents or {}).get("reach", ""):
            wait_until_hosts_meet(lab)
        yield lab
