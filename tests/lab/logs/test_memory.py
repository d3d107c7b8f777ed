"""The memory of a real agent that sends logs of real containers. `-s` prints the figures."""

import re
from contextlib import ExitStack
from pathlib import Path

import pytest
from tests.lab.forward.laptop import PATIENCE_S
from tests.lab.logs.conftest import Operator

from plait.features.logs.agent import MAX_LOGS
from plait.lab.image import IMAGE
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow
MOST_BYTES, LOG_BYTES = 10_000_000, 1_000_000_000


class Memory:
    """The growth of the peak of an agent's resident memory. Source: proc(5), clear_refs."""

    def __init__(self, host):
        self._process = Path(f"/proc/{host.agent.id.pid}")
        (self._process / "clear_refs").write_text("5")
        self._before = self._read("VmRSS")

    def assert_bounded(self, case):
        grown = self._read("VmHWM") - self._before
        print(f"{case}: the agent has grown by {grown / 1e6:.1f} MB")
        assert grown <= MOST_BYTES

    def _read(self, field):
        return 1024 * int(re.search(rf"{field}:\s+(\d+)", (self._process / "status").read_text())[1])


def test_an_endless_line_of_a_gigabyte_costs_the_agent_little(lab, operator, engines):
    script = rf"busybox head -c {LOG_BYTES} /dev/zero | busybox tr '\0' x"
    engines["h2"].docker("run", "-d", "--name=endless", "--network=web", IMAGE, "sh", "-c", script)
    engines["h2"].docker("wait", "endless", timeout_s=600)
    operator.await_listed("endless@h2")
    memory = Memory(lab.host("h2"))
    with operator.running("endless") as reader:
        size = sum(map(len, iter(lambda: reader.stdout.read(1 << 20), b"")))
        assert (reader.wait(PATIENCE_S), size) == (0, LOG_BYTES)
    memory.assert_bounded("one line of 1 GB")
    engines["h2"].docker("rm", "endless")


def test_a_container_starts_while_all_readers_of_its_host_stall(lab, operator, engines):
    engine, host, names = engines["h2"], lab.host("h2"), [f"loud-{n}" for n in range(MAX_LOGS // 6)]
    script = "busybox yes $(busybox seq -s, 300) | busybox head -c 30000000; sleep 600"
    for name in names:
        engine.docker("run", "-d", f"--name={name}", "--network=web", IMAGE, "sh", "-c", script)
    operator.await_listed(*(f"{name}@h2" for name in names))

    def stalled():
        """The agent's connections to callers whose windows are full."""
        return host.run("ss", "-Hnto", "dport", ">=", "61820").count("persist")

    memory = Memory(host)
    with ExitStack() as stack:
        for _ in range(6):
            stack.enter_context(Operator(operator.site).running("--follow", *names))
        wait_until(lambda: stalled() == MAX_LOGS, "all logs stall", timeout_s=3 * PATIENCE_S)
        memory.assert_bounded(f"{MAX_LOGS} stalled logs")
        assert f"sends {MAX_LOGS} logs already" in operator.logs("loud-0").stderr.decode()
        assert engine.docker("run", "--rm", "--network=web", IMAGE, "echo", "started") == "started"
    wait_until(
        lambda: operator.logs("loud-0", "-n1").returncode == 0, "places are free", timeout_s=PATIENCE_S
    )
    engine.docker("rm", "--force", *names)
