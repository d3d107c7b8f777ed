"""The host uplink beside the real ufw and firewalld, which `make firewalls` unpacks into $FIREWALLS_ROOT."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name
from tests.lab.host_uplink.conftest import Servers, connected, state
from tests.lab.host_uplink.servers import is_silent, serving
from tests.lab.host_uplink.test_host import works

from plait.intent.external.publishing import PortNumber
from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until

ROOT = os.environ.get("FIREWALLS_ROOT")
pytestmark = pytest.mark.skipif(
    ROOT is None, reason="ufw and firewalld are not unpacked: see `make firewalls`"
)

# The packages lie over this machine's files, in mounts of their own. Nothing is written to the machine.
_MAKE = """
set -e
mount -t tmpfs tmpfs "$2"
for each in usr etc; do
    mkdir "$2/$each" "$2/$each.work"
    mount -t overlay -o "lowerdir=/$each:$1/$each,upperdir=$2/$each,workdir=$2/$each.work" overlay "/$each"
done
cp -rn "$1/lib/." /usr/lib/
cp /usr/share/ufw/ufw.conf /usr/share/ufw/iptables/*.rules /etc/ufw/
touch "$3"
for each in /run /var/log; do mount -t tmpfs tmpfs $each; done
exec sleep infinity
"""
_BUS = """<busconfig><listen>unix:path=/run/bus</listen><policy context="default">
<allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>"""


@pytest.fixture
def firewalled(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[Servers, str]]:
    """Yield servers, and a program that runs its arguments on h1 with the firewalls' files."""
    with Lab.up(lab_name(), hosts=2, provider=True, encryption=True) as lab:
        h1, made, layers = lab.host("h1"), tmp_path / "made", tmp_path / "layers"
        layers.mkdir()
        enter = ["nsenter", f"--net={netns.RUN_NETNS / h1.namespace}"]
        command = [*enter, "unshare", "--mount", "sh", "-c", _MAKE, "sh", ROOT, str(layers), str(made)]
        box = spawn(command, name="h1/firewalls", journal=lab.journal.path, log=tmp_path / "log")
        wait_until(made.exists, "the firewalls' files are there")
        there = f"nsenter --target {box.id.pid} --mount --net env DBUS_SYSTEM_BUS_ADDRESS=unix:path=/run/bus"
        for name, program in (("on-h1", ""), ("firewall-cmd", "/usr/bin/firewall-cmd")):
            (tmp_path / name).write_text(f'#!/bin/sh\nexec {there} {program} "$@"\n')
            (tmp_path / name).chmod(0o755)
        monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
        lab.start_agents()
        lab.enable_host_uplink()
        for servers in connected(lab, "10.0.0.0/24", "fd00:10::/64"):
            servers.publish(PortNumber(8080, 80), servers.one, host="h1")
            yield servers, str(tmp_path / "on-h1")


def protects_the_host_and_passes_containers(servers: Servers) -> None:
    with serving(servers.h1.namespace, "host", 7001):
        wait_until(
            lambda: is_silent(servers.far, servers.h1.address, 7001), "the firewall is in force", timeout_s=60
        )
    works(servers)
    wait_until(lambda: state(servers.h1) == "ok", "the agent has no problem")


def test_ufw_lets_it_pass_after_its_start_and_its_reload(firewalled: tuple[Servers, str]) -> None:
    servers, on_h1 = firewalled
    for command in ("--force enable", "reload", "default reject routed"):
        subprocess.run([on_h1, "ufw", *command.split()], check=True)
        protects_the_host_and_passes_containers(servers)


def test_firewalld_lets_it_pass_after_its_start_and_its_reload(
    firewalled: tuple[Servers, str], tmp_path: Path
) -> None:
    servers, on_h1 = firewalled
    (tmp_path / "bus.conf").write_text(_BUS)

    def start(*command: str):
        return spawn(
            [on_h1, *command], name=f"h1/{command[0]}", journal=servers.lab.journal.path, log=tmp_path / "log"
        )

    start("dbus-daemon", "--nofork", f"--config-file={tmp_path / 'bus.conf'}")
    wait_until(lambda: not subprocess.run([on_h1, "test", "-S", "/run/bus"], check=False).returncode, "a bus")
    start("firewalld", "--nofork", "--nopid")
    protects_the_host_and_passes_containers(servers)
    subprocess.run(["firewall-cmd", "--complete-reload"], check=True)
    protects_the_host_and_passes_containers(servers)
