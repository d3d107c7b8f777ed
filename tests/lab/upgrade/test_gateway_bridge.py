"""A host without an agent is upgraded while its containers have Docker's gateway bridge."""

import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.earlier import unpack
from tests.lab.conftest import lab_name
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import says, start, status

from plait.lab.engine import Engine, start_engines
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

WITH_BRIDGE, WITH_GUARD = "65159631", "1aa4a6bc"
"""The last release that gave containers the bridge, and the last one that let them keep it."""
PREINST = Path(__file__).parents[3] / "packaging/deb/preinst"


@contextmanager
def as_released(lab: Lab, commit: str, folder: Path) -> Iterator[None]:
    """The controllers and relays that start in the block are those of the release."""
    host = lab.host("h1")
    places = f"--ovsdb=unix:{host.switch.db_socket}", f"--plugins={host.directory / 'plugins'}"
    relay = [plait_command(), "docker", "relay", *places, f"--engine={host.docker_socket}"]
    where = {"journal": host.journal.path, "log": host.directory / "relay.log", "namespace": host.namespace}
    (folder / commit).mkdir()
    with pytest.MonkeyPatch.context() as patched:
        patched.setenv("PYTHONPATH", str(unpack(commit, folder / commit)))
        if commit == WITH_BRIDGE:  # Its relay has no --state-dir.
            patched.setattr(type(lab.pool), "start_relay", lambda *_: spawn(relay, name="h1/relay", **where))
        yield


def upgrade_relay(lab: Lab) -> None:
    lab.journal.process("h1/relay").kill(signal.SIGTERM)
    lab.pool.start_relay(lab.host("h1"))


def upgrade_controller(lab: Lab) -> None:
    lab.pool.kill("c1", signal.SIGTERM)
    lab.pool.start_controller("c1")
    # Open vSwitch waits up to 8 s before it calls again, and the relay may be back earlier.
    wait_until(
        lambda: any("h1" in controller.callers for controller in lab.pool.records().controllers.values()),
        "the switch has called by both protocols",
        timeout_s=60,
    )


def has_egress(engine: Engine, container: str) -> bool:
    return bool(says(engine, "exec", container, "ping", "-c", "1", "-W", "1", FAR_V4))


def refusal(lab: Lab) -> str:
    """Return the package's objection to an upgrade of the host."""
    host = lab.host("h1")
    script = f"DOCKER_HOST=unix://{host.docker_socket} sh {PREINST} upgrade 0.5.0 2>&1 || true"
    return host.run("sh", "-c", script)


@pytest.mark.parametrize("steps", [(upgrade_controller, upgrade_relay), (upgrade_relay, upgrade_controller)])
def test_a_container_on_the_bridge_is_detached_and_nothing_opens(tmp_path: Path, steps: Sequence) -> None:
    with Lab.up(lab_name(), hosts=2, provider=True) as lab:
        lab.enable_host_uplink()
        with as_released(lab, WITH_BRIDGE, tmp_path):
            lab.pool.start("h1", docker=True)
            lab.pool.add(lab.host("h2"))
            lab.pool.wait_settled("h1", "h2")
        lab.frontend.run(lambda intent: intent.groups.create("closed"))
        engine = start_engines([lab.host("h1")])["h1"]
        create_network("web", engine)
        create_network("chosen", "--opt=plait.gateway=docker", engine)
        start(engine, "web", "open")
        start(engine, "web", "closed", "-lplait.groups=closed")
        start(engine, "chosen", "chosen")
        with as_released(lab, WITH_GUARD, tmp_path):
            upgrade_relay(lab)
            upgrade_controller(lab)
        wait_until(lambda: "'open' still uses" in status(lab), "it keeps the bridge", timeout_s=60)
        assert has_egress(engine, "open")
        assert refusal(lab).splitlines()[2:] == ["    docker restart open"]

        steps[0](lab)
        wait_until(lambda: "'open' has no egress" in status(lab), "it is reported", timeout_s=60)
        assert ("docker restart open" if steps[0] is upgrade_controller else "restart it") in status(lab)
        assert (has_egress(engine, "open"), has_egress(engine, "chosen")) == (False, True)
        engine.docker("restart", "--time=0", "open", "closed", "chosen")
        assert refusal(lab) == ""
        for step in (lambda _: None, steps[1]):
            step(lab)
            wait_until(lambda: has_egress(engine, "open"), "it has the host uplink", timeout_s=60)
            assert (has_egress(engine, "closed"), has_egress(engine, "chosen")) == (False, True)
        engine.docker("restart", "--time=0", "closed")
        start(engine, "web", "later", "-lplait.groups=closed")
        assert (has_egress(engine, "closed"), has_egress(engine, "later")) == (False, True)
        assert "plait-relay" not in lab.host("h1").run("nft", "list tables")
        assert "Traceback" not in lab.pool.log("c1").read_text()
