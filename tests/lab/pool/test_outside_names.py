"""A host without an agent resolves outside names by its own DNS servers, which its controller can't reach."""

import json
import shlex
import socket

import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import says
from tests.lab.docker.dns_server import OWN_ANSWER, OWN_NAMES, dns_server
from tests.support.hangs import notices

from plait.controller.docker.relay import HUNG_FILE
from plait.lab import netns
from plait.lab.engine import Engine
from plait.lab.host import plait_command
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.pool import LabPool
from plait.lab.waiting import wait_until
from plait.model.networks.host_address import LINK_LOCAL_V4

pytestmark = pytest.mark.slow


def test_the_servers_are_those_of_daemon_json_or_else_the_hosts_own(monkeypatch) -> None:
    with (
        Lab.up(lab_name(), hosts=1, provider=True) as lab,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd,
    ):
        engine = Engine(host := lab.host("h1"))
        engine.resolv_conf.write_text("nameserver 127.0.0.53\n")
        engine.start()
        # In the engine's box, the relay finds the files of a server.
        places = f"--ovsdb=unix:{host.switch.db_socket}", f"--engine={host.docker_socket}"
        relay = shlex.join(
            [plait_command(), "docker", "relay", *places, f"--state-dir={host.directory}/state"]
        )
        (host.directory / "state").mkdir(exist_ok=True)
        (host.directory / "state" / HUNG_FILE).touch()  # As the unit does after systemd's watchdog.
        systemd.bind(notify := str(host.directory / "notify"))
        start = f"NOTIFY_SOCKET={notify} WATCHDOG_USEC=60000000 {relay} >{host.directory}/relay.log 2>&1 &"
        monkeypatch.setattr(LabPool, "start_relay", lambda *_: engine.inside("sh", "-c", start))
        lab.enable_host_uplink()
        lab.pool.start(docker=True, dns_upstream="")
        create_network("web", "--subnet=10.7.0.0/24", engine)

        # Only Plait's resolver is asked, because Docker's fallback would hide a fault.
        run = "run", "--rm", "--net=web", f"--dns={LINK_LOCAL_V4}"
        lookup = *run, IMAGE, "nslookup", "-type=A", OWN_NAMES[0]
        with dns_server(netns.RUN_NETNS / host.namespace, "127.0.0.53"):
            assert OWN_ANSWER in engine.docker(*lookup)

        with dns_server(netns.RUN_NETNS / lab.provider.far) as clients:
            engine.inside("sh", "-c", f"echo '{json.dumps({'dns': [FAR_V4]})}' >/etc/docker/daemon.json")
            wait_until(
                lambda: OWN_ANSWER in says(engine, *lookup) and clients,
                "the server of daemon.json answers",
                timeout_s=60,
            )

        engine.docker("run", "--detach", "--net=web", "--label=plait.traefik=8099", IMAGE, "sleep", "600")
        wait_until(
            lambda: "its host has no agent" in notices(lab, host), "a notice has Traefik's port", timeout_s=60
        )
        wait_until(
            lambda: "the relay for Docker hung" in notices(lab, host), "a notice has the hang", timeout_s=60
        )
        assert [systemd.recv(100, socket.MSG_DONTWAIT) for _ in range(2)] == [b"READY=1", b"WATCHDOG=1"]
