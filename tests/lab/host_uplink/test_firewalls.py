"""The host uplink beside the real ufw and firewalld, which `make uplink` unpacks into $FIREWALLS_ROOT."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name
from tests.lab.host_uplink.conftest import Servers, connected, soon, state
from tests.lab.host_uplink.edge import PRIVATE, Stage
from tests.lab.host_uplink.judge import HOST_GATEWAY
from tests.lab.host_uplink.servers import is_silent, serving
from tests.lab.host_uplink.test_host import works
from tests.lab.mesh.devices import address_of

from plait.intent.external.publishing import PortNumber
from plait.lab import netns
from plait.lab.engine import AS_INSTALLED, start_engines
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until

ROOT = os.environ.get("FIREWALLS_ROOT")
pytestmark = pytest.mark.skipif(ROOT is None, reason="ufw and firewalld are not unpacked: see `make uplink`")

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
mkdir "$2/lab" && mount --bind "$4" "$2/lab"  # The lab may be below /run.
for each in /run /var/log; do mount -t tmpfs tmpfs $each; done
mkdir -p "$4" && mount --bind "$2/lab" "$4"
touch "$3"
exec sleep infinity
"""
_CLOSE = "from plait.cli.cluster import firewall, steps; firewall.close(steps.options_with({}))"
"""The part of `plait cluster leave` that leaves the lab's host in its cluster."""
_BUS = """<busconfig><listen>unix:path=/run/bus</listen><policy context="default">
<allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>"""


@pytest.fixture
def firewalled(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[Servers, str]]:
    """Yield servers, and a program that runs its arguments on h1 with the firewalls' files."""
    with Lab.up(lab_name(), hosts=2, provider=True, cluster=True) as lab:
        h1, made, layers = lab.host("h1"), tmp_path / "made", tmp_path / "layers"
        layers.mkdir()
        enter = ["nsenter", f"--net={netns.RUN_NETNS / h1.namespace}"]
        paths = map(str, (ROOT, layers, made, lab.directory))
        command = [*enter, "unshare", "--mount", "sh", "-c", _MAKE, "sh", *paths]
        box = spawn(command, name="h1/firewalls", journal=lab.journal.path, log=tmp_path / "log")
        wait_until(made.exists, "the firewalls' files are there")
        there = f"nsenter --target {box.id.pid} --mount --net env DBUS_SYSTEM_BUS_ADDRESS=unix:path=/run/bus"
        for name, program in (("on-h1", ""), ("firewall-cmd", "/usr/bin/firewall-cmd")):
            (tmp_path / name).write_text(f'#!/bin/sh\nexec {there} {program} "$@"\n')
            (tmp_path / name).chmod(0o755)
        monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
        lab.start_agents(docker=True)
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


def test_ufw_s_rules_for_containers_hold_as_on_docker_s_bridge(firewalled: tuple[Servers, str]) -> None:
    """DOCKER-USER is set up as by ufw-docker."""
    servers, run = firewalled[0], partial(shell, *firewalled)
    h1, engines = servers.h1, start_engines([servers.h1], AS_INSTALLED)
    run("ufw allow from 203.0.113.0/24; ufw --force enable")
    for each in PRIVATE:
        run(f"ufw allow from {each} to any port 7001")
        run(f"iptables -I DOCKER-USER -m conntrack --ctstate NEW -d {each} -j DROP")
    run("iptables -I DOCKER-USER -j ufw-user-forward")
    for port, name in enumerate(("bridged", "moved"), 8001):
        stage = Stage(servers.lab, engines, is_plait=name == "moved")
        stage.network(name)
        box = stage.start(name, name, f"-p{port}:80")
        with serving(box.namespace, name, 80), serving(h1.namespace, "host", 7001, 7002):
            assert soon(box.namespace, HOST_GATEWAY, 7001)
            assert is_silent(box.namespace, HOST_GATEWAY, 7002)
            assert is_silent(servers.far, h1.address, port)
            run(f"ufw route allow proto tcp to {box.address} port 80")
            assert soon(servers.far, h1.address, port).server == name


def start_firewalld(servers: Servers, on_h1: str, tmp_path: Path) -> None:
    (tmp_path / "bus.conf").write_text(_BUS)

    def start(*command: str):
        return spawn(
            [on_h1, *command], name=f"h1/{command[0]}", journal=servers.lab.journal.path, log=tmp_path / "log"
        )

    start("dbus-daemon", "--nofork", f"--config-file={tmp_path / 'bus.conf'}")
    wait_until(lambda: not subprocess.run([on_h1, "test", "-S", "/run/bus"], check=False).returncode, "a bus")
    start("firewalld", "--nofork", "--nopid")


def test_firewalld_lets_it_pass_after_its_start_and_its_reload(
    firewalled: tuple[Servers, str], tmp_path: Path
) -> None:
    servers, on_h1 = firewalled
    start_firewalld(servers, on_h1, tmp_path)
    protects_the_host_and_passes_containers(servers)
    subprocess.run(["firewall-cmd", "--complete-reload"], check=True)
    protects_the_host_and_passes_containers(servers)


def shell(servers: Servers, on_h1: str, commands: str) -> str:
    """Run commands on h1 beside its firewalls; return all of their output."""
    path = f"{Path(plait_command()).parent}:/usr/sbin:/usr/bin"
    environment = f"PATH={path}", f"PLAIT_CONFIG={servers.h1.agent_options}"
    done = subprocess.run(
        [on_h1, *environment, "sh", "-ec", f"exec 2>&1; {commands}"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    return done.stdout


def opens_and_closes(servers: Servers, on_h1: str, *, reload: str, rules: str) -> None:
    """h1 is a manager, with the operator's own rule for TCP 7954. `rules` lists the saved rules."""
    run, h1, h2 = partial(shell, servers, on_h1), servers.h1, servers.h2
    needed = (address_of(servers.lab, h1), 7947), (h1.address, 7950)
    run("mkdir -p /etc/plait/pki; touch /etc/plait/pki/ca.key")
    before = run(rules)

    def connects(to: tuple[str, int]) -> bool:
        with netns.inside(h2.namespace, socket.socket) as client:
            client.settimeout(1)
            return client.connect_ex(to) == 0

    # The agent's gossip has the same port in the mesh.
    public = netns.inside(h1.namespace, partial(socket.create_server, (h1.address, 7947)))
    with public, serving(h1.namespace, "host", 7950):
        assert not any(map(connects, needed))
        printed = json.loads(run("plait cluster firewall --dry-run -o json 2>/dev/null"))["commands"]
        assert run(rules) == before
        opened = run("plait cluster firewall")
        assert [each for each in printed if each not in opened] == []
        assert "firewall drops" not in opened
        assert "7954" not in "".join(printed)
        assert "open the firewall" not in run(f"{reload}; plait cluster firewall")
        wait_until(lambda: all(map(connects, needed)), "the cluster's ports are open", timeout_s=30)
        assert not connects((h1.address, 7947))
        run(f"{sys.executable} -c '{_CLOSE}'")
        assert run(rules) == before


def test_ufw_is_opened_for_the_cluster_and_closed_again(firewalled: tuple[Servers, str]) -> None:
    shell(*firewalled, "ufw allow from 203.0.113.0/24 to any port 7954 proto tcp; ufw --force enable")
    opens_and_closes(*firewalled, reload="ufw reload", rules="ufw show added")


def test_firewalld_is_opened_for_the_cluster_and_closed_again(
    firewalled: tuple[Servers, str], tmp_path: Path
) -> None:
    start_firewalld(*firewalled, tmp_path)
    wait_until(
        lambda: "running" in shell(*firewalled, "firewall-cmd --state || true").split()[:1],
        "firewalld runs",
        timeout_s=60,
    )
    shell(*firewalled, "firewall-cmd --permanent --add-port=7954/tcp; firewall-cmd --reload")
    rules = (
        "for zone in public trusted; do firewall-cmd --permanent --zone=$zone --list-all | tail -n +2; done"
    )
    opens_and_closes(*firewalled, reload="firewall-cmd --reload", rules=rules)
