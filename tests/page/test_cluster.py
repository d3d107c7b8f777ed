"""The web UI over TLS on the manager of a real `plait cluster`, whose agent keeps the history."""

import socket
import subprocess
import sys
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect
from tests.lab.installed.conftest import installed
from tests.lab.installed.test_membership import init, one_link

from plait.lab.errors import LabError, require
from plait.lab.waiting import wait_until

__all__ = ["installed"]
pytestmark = [pytest.mark.lab, pytest.mark.slow]


@pytest.fixture
def manager(installed):
    try:
        require()
    except LabError as error:
        pytest.skip(str(error))
    with one_link(installed) as boot:
        (machine := boot()).shell("""
            ip -4 address flush dev eth0
            mkdir -p /run/openvswitch /var/lib/plait; ovsdb-tool create /run/conf.db
            ovsdb-server /run/conf.db --remote=punix:/run/openvswitch/db.sock --detach --pidfile &>/dev/null
            ovs-vsctl --no-wait init; ovs-vswitchd --detach --pidfile &>/dev/null
            ovs-vsctl add-br br-ex -- set bridge br-ex datapath_type=netdev
            ip link set br-ex up; ip address add 192.0.2.1/24 dev br-ex
            ip route add default via 192.0.2.254
        """)
        init(machine, "--address 192.0.2.1")
        machine.shell("""
            plait agent --datapath netdev &>/run/agent.log &
            plait api --listen 127.0.0.1:8443 &>/run/api.log &
            until plait status -o json | grep -q '"underlay": "192.0.2.1"'; do [ $SECONDS -lt 120 ]; done
        """)
        wait_until(lambda: "listening" in machine.path("/run/api.log").read_text(), "the API", timeout_s=120)
        yield machine


@contextmanager
def tunnel(machine, port):
    """Lend a port of loopback that leads to the machine's, as SSH's option -L does."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        relay = sys.executable, "-m", "plait.lab.relay", str(listener.fileno()), "127.0.0.1", str(port)
        command = "nsenter", f"--net=/proc/{machine.pid}/ns/net", *relay
        with subprocess.Popen(command, pass_fds=[listener.fileno()]) as process:
            try:
                yield listener.getsockname()[1]
            finally:
                process.terminate()


def test_a_problem_stays_in_the_history_after_its_end(manager, visit):
    token = manager.run(
        "plait", "api", "token", "create", "me", "--role=reader", "--all-projects"
    ).stdout.strip()
    with tunnel(manager, 8443) as port:
        page = visit(SimpleNamespace(url=f"https://127.0.0.1:{port}"), token=token, view="events")
        manager.shell("plait application create pad; plait application place pad db h1")
        problem = page.locator(".history tr", has_text="application-down")
        expect(problem.locator("[data-head=Ended]")).to_have_text("not yet", timeout=180_000)
        expect(page.locator(".problems li", has_text="pad")).to_contain_text("since")
        manager.shell("plait application delete pad")
        expect(problem.locator("[data-head=Ended]")).to_contain_text("(", timeout=180_000)
        expect(page.locator(".history")).not_to_contain_text("no agent has kept")
