"""Fixtures for all tests: a strict simulator, and a real Open vSwitch for each worker."""

import itertools
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path

import hypothesis
import pytest
from tests.support.overlaps import StrictTable
from tests.support.privileges import skip_unless_privileged
from tests.support.tiers import sized

from plait.flows import trace
from plait.lab.switch import SCHEMA
from plait.net.ovs.vswitch.types import USERSPACE

# Examples have no deadline, because a busy machine can take longer for any of them. Every run draws the same
# examples; `make check TESTS="tests/unit --hypothesis-profile=search"` draws others each time.
UNTIMED = hypothesis.settings(deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow])
hypothesis.settings.register_profile("search", UNTIMED)
hypothesis.settings.register_profile("plait", UNTIMED, derandomize=True, max_examples=sized(100))
hypothesis.settings.load_profile("plait")

START_TIMEOUT_S = 20.0
LEAST = 19
"""The lowest priority of nice(1)."""
COMPUTING = {Path(__file__).parent / name for name in ("histories", "trace")}
UNIT = Path(__file__).parent / "unit"


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Have one process compute for long while others have labs, which mostly wait.

    The largest group is handed out first.
    """
    for item in items:
        if _only_computes(item):
            item.add_marker(pytest.mark.xdist_group("computing"))


def _only_computes(item: pytest.Item) -> bool:
    return item.path.parent in COMPUTING


@cache
def _may_raise_priority() -> bool:
    """Root in a container may only lower its priority, like any user."""
    priority = os.getpriority(os.PRIO_PROCESS, 0)
    try:
        os.setpriority(os.PRIO_PROCESS, 0, -1)
    except PermissionError:
        return False
    os.setpriority(os.PRIO_PROCESS, 0, priority)
    return True


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Give tests that only compute the lowest priority, because labs beside them count packets."""
    if "PYTEST_XDIST_WORKER" in os.environ and _may_raise_priority():
        os.setpriority(os.PRIO_PROCESS, 0, LEAST if _only_computes(item) or UNIT in item.path.parents else 0)
    return (yield)


@pytest.fixture(autouse=True, scope="session")
def _strict_tables() -> Iterator[None]:
    """No packet that any test simulates may match two flows of one priority with different actions."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(trace, "FlowTable", StrictTable)
        yield


class OpenVSwitch:
    """An ovsdb-server and an ovs-vswitchd on a folder, in a namespace of their own."""

    def __init__(self, rundir: Path) -> None:
        self.rundir = rundir
        self.env = {**os.environ, **dict.fromkeys(("OVS_RUNDIR", "OVS_DBDIR", "OVS_LOGDIR"), str(rundir))}
        self._processes: list[subprocess.Popen[bytes]] = []
        self._numbers = itertools.count()

    def start(self) -> None:
        self._run("ovsdb-tool", "create", f"{self.rundir}/conf.db", str(SCHEMA))
        self._spawn("ovsdb-server", f"{self.rundir}/conf.db", f"--remote=punix:{self.rundir}/db.sock")
        self._wait_for(lambda: (self.rundir / "db.sock").exists(), "ovsdb-server's socket")
        self.vsctl("--no-wait", "init")
        self._spawn("unshare", "--net", "ovs-vswitchd", f"unix:{self.rundir}/db.sock")
        self._wait_for(lambda: (self.rundir / "ovs-vswitchd.ctl").exists(), "ovs-vswitchd's socket")

    def stop(self) -> None:
        for process in reversed(self._processes):
            process.terminate()
        for process in reversed(self._processes):
            try:
                process.wait(10)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    def bridge(self, datapath: str = USERSPACE) -> str:
        """The name of a new, empty bridge.

        It refuses the flows that Open vSwitch refuses on a Linux kernel's datapath. Kernels lack one
        feature that flows need (`ovs-appctl dpif/show-dp-features`): IPv6 ND extensions.
        """
        name = f"br{next(self._numbers)}"
        settings = (f"datapath_type={datapath}", "fail_mode=secure")
        self.vsctl("add-br", name, "--", "set", "bridge", name, *settings)
        self.appctl("dpif/set-dp-features", name, "nd_ext", "false")
        return name

    def openflow(self, bridge: str) -> str:
        """Where the bridge answers OpenFlow."""
        return f"unix:{self.rundir}/{bridge}.mgmt"

    def ofctl(self, *arguments: str) -> str:
        return self._run("ovs-ofctl", "-O", "OpenFlow14", *arguments)

    def vsctl(self, *arguments: str) -> str:
        return self._run("ovs-vsctl", f"--db=unix:{self.rundir}/db.sock", "--timeout=20", *arguments)

    def appctl(self, *arguments: str) -> str:
        return self._run("ovs-appctl", "-t", f"{self.rundir}/ovs-vswitchd.ctl", *arguments)

    @property
    def namespace(self) -> Path:
        """The network namespace that the switch is in."""
        return Path(f"/proc/{self._processes[-1].pid}/ns/net")

    def in_namespace(self, *command: str) -> str:
        """Run a program in the network namespace that the switch is in."""
        return self._run("nsenter", f"--net={self.namespace}", *command)

    def _spawn(self, *command: str) -> None:
        name = "ovs-vswitchd" if "ovs-vswitchd" in command else command[0]
        files = (
            f"--unixctl={self.rundir}/{name}.ctl",
            f"--log-file={self.rundir}/{name}.log",
            "-vconsole:off",
        )
        self._processes.append(subprocess.Popen([*command, *files], env=self.env))

    def _run(self, *command: str) -> str:
        done = subprocess.run(command, env=self.env, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, f"{' '.join(command)}: {done.stdout}{done.stderr}"
        return done.stdout

    def _wait_for(self, condition: Callable[[], bool], what: str) -> None:
        deadline = time.monotonic() + START_TIMEOUT_S
        while not condition():
            assert all(process.poll() is None for process in self._processes), f"ended before {what} came"
            assert time.monotonic() < deadline, f"{what} did not come within {START_TIMEOUT_S} s"
            time.sleep(0.01)


@pytest.fixture(scope="session")
def ovs() -> Iterator[OpenVSwitch]:
    """One Open vSwitch for all tests of the run; each takes a `bridge()` of its own."""
    with running() as switch:
        yield switch


@pytest.fixture(scope="module")
def ovs_of_hosts() -> Iterator[dict[str, OpenVSwitch]]:
    """Three of them, as many hosts have."""
    with ExitStack() as switches:
        yield {host: switches.enter_context(running()) for host in ("h1", "h2", "h3")}


@contextmanager
def running() -> Iterator[OpenVSwitch]:
    """An Open vSwitch in a folder of its own; skips the test where there can be none."""
    for program in ("ovs-vswitchd", "ovsdb-server", "unshare"):
        if shutil.which(program) is None:
            pytest.skip(f"{program} is not installed: apt-get install openvswitch-switch util-linux")
    skip_unless_privileged()
    # Not in pytest's folder: a unix socket's path has at most 107 bytes.
    rundir = Path(tempfile.mkdtemp(prefix="plait-ovs-"))
    switch = OpenVSwitch(rundir)
    try:
        switch.start()
        yield switch
    finally:
        switch.stop()
        shutil.rmtree(rundir, ignore_errors=True)
