"""Connectivity tests in labs."""

import json
import signal
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, redirect_stdout
from functools import partial
from io import StringIO
from typing import Any

from tests.lab.names.test_resolver import resolver_of
from tests.lab.outside.ways import Inside, exit_of, external

from plait.cli.main import run
from plait.intent import Intent, audit
from plait.lab.host import LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.codec import decode
from plait.model.health.connectivity import Request, Stage
from plait.net.processes.process_id import ProcessId
from plait.store import keys


def plait(lab: Lab, *args: str) -> tuple[int, str]:
    """Run a command in this process; return its exit code and its output."""
    with redirect_stdout(StringIO()) as out:
        return run(["--store", lab.settings.store_url, *args]), out.getvalue()


def conducted(lab: Lab, *options: str) -> dict[str, Any]:
    """Run a test, and return its answer once nothing is left of it."""
    code, out = plait(lab, "connectivity-test", "-o", "json", *options)
    answer: dict[str, Any] = json.loads(out)
    assert code == (0 if answer["passed"] else 3)
    wait_removed(lab)
    return answer


def checks(answer: dict[str, Any], outcome: str) -> set[tuple[str, str, str, int]]:
    """Return check, sender's host, receiver's host and family of the checks with an outcome."""
    found = (each for each in answer["checks"] if each["outcome"] == outcome)
    return {(each["check"], each["host"], each["to"], each["family"]) for each in found}


def records(lab: Lab) -> list[str]:
    """Return the keys of the records that a test may have made."""

    async def read(intent: Intent) -> list[str]:
        items = (await intent.store.snapshot(keys.ROOT)).items
        return [
            key
            for key, item in items.items()
            if key.startswith((keys.TESTS, keys.LEFTOVERS, keys.OBSERVED))
            or any(mark in key.encode() + item.value for mark in (b"connectivity-", b"198.18."))
        ]

    return lab.frontend.run(read)


def links(lab: Lab) -> list[str]:
    """Return the hosts that have a link of a test."""
    return [name for name, host in lab.hosts.items() if "connectivity/" in host.run("ip", "link")]


def wait_removed(lab: Lab) -> None:
    wait_until(lambda: not records(lab) and not links(lab), "nothing is left of the test", timeout_s=90)
    wait_until(lambda: not lab.frontend.run(lambda intent: audit(intent.store)), "the store has no faults")


def lead_outside(lab: Lab) -> None:
    """Give the cluster a way out, as its users would have one."""
    internet = external(lab)
    inside = Inside(lab, internet)
    for host in lab.hosts:
        inside.endpoint(host)
        wait_until(partial(exit_of, lab, host, internet), f"{host} has its addresses outside")


@contextmanager
def paused(process: ProcessId) -> Iterator[None]:
    process.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.signal(signal.SIGCONT)


def without_resolver(host: LabHost) -> AbstractContextManager[None]:
    """Pause the host's resolver."""
    return paused(ProcessId.of(resolver_of(host)))


def held_by(host: LabHost) -> AbstractContextManager[None]:
    """Pause an agent: a test waits for its endpoints meanwhile."""
    assert host.agent is not None
    return paused(host.agent.id)


@contextmanager
def command(lab: Lab) -> Iterator[subprocess.Popen[str]]:
    """Run a test in a process of its own."""
    line = [plait_command(), "--store", lab.settings.store_url, "connectivity-test", "-o", "json"]
    with subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def request(lab: Lab) -> Request | None:
    found = lab.frontend.run(lambda intent: intent.store.snapshot(keys.TESTS)).items
    return next((decode(Request, each.value) for each in found.values()), None)


def wait_stage(lab: Lab, stage: Stage) -> Request:
    """Return the request once it is at a stage, and h1 has its endpoints."""
    wait_until(lambda: (now := request(lab)) and now.stage is stage and "h1" in links(lab), f"stage {stage}")
    found = request(lab)
    assert found is not None
    return found
