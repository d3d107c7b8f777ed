"""The command, the agent or the whole host ends in the middle of a replacement."""

import json
import subprocess
import time
from contextlib import contextmanager

import pytest
from tests.lab.adoption.server import Server

from plait.lab.host import plait_command
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow


@contextmanager
def started(*command):
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def adopting_until(server: Server, action: str, *options: str):
    """Run the block as soon as Docker reports this action on the network, and then kill the command."""
    host = server.engine.host
    there = "ip", "netns", "exec", host.namespace, "env", *(f"{k}={v}" for k, v in host.env.items())
    span = f"--since={time.time():.3f}", f"--until={time.time() + 60:.0f}"
    with (
        started(*there, "docker", "events", *span, "--filter=network=web", "--format={{json .}}") as events,
        started(*there, plait_command(), "docker", "adopt", "web", *options),
    ):
        assert any(json.loads(line)["Action"] == action for line in events.stdout)
        yield


@pytest.fixture
def server(h1: Server) -> Server:
    h1.network("web")
    for number in range(4):
        h1.run(f"c{number}", "web", "--restart=always", f"--network-alias=a{number}", f"-p808{number}:80")
    return h1


def test_the_agent_finishes_the_network_of_a_killed_command(server: Server):
    settings, traffic = server.settings(), server.bridges_traffic()
    with adopting_until(server, "disconnect"):
        pass
    server.engine.host.ask("adopted")
    assert (server.drivers(), server.settings()) == ({"web": "plait"}, settings)
    server.assert_traffic(traffic)


@pytest.mark.parametrize(
    ("action", "first", "second"),
    [
        ("disconnect", [], []),
        ("destroy", [], ["--undo"]),
        ("connect", [], []),
        ("disconnect", ["--undo"], ["--undo"]),
    ],
)
def test_the_work_of_a_killed_agent_is_finished_or_undone(server: Server, action, first, second):
    settings, traffic = server.settings(), server.bridges_traffic()
    if first:
        server.adopt("web")
    with adopting_until(server, action, *first):
        server.engine.host.kill_agent()
    server.start_agent()
    server.lab.wait_ready("h1", timeout_s=60)
    server.adopt("web", *second)
    assert (server.drivers(), server.settings()) == ({"web": "bridge" if second else "plait"}, settings)
    server.assert_traffic(traffic)


def test_containers_return_with_their_names_after_a_power_failure(server: Server):
    with adopting_until(server, "destroy"):
        server.engine.host.kill_agent()
    server.reboot()

    def works():
        seen = server.traffic() if len(server.engine.namespaces()) == 4 else {}
        return all(seen.get(f"far reaches port 808{n}") and seen.get(f"c0 finds a{n} (A)") for n in range(4))

    wait_until(works, "all run, with their aliases and ports", timeout_s=60, every_s=0.5)
    assert server.drivers() == {"web": "plait"}
