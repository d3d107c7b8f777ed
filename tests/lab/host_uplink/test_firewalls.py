"""The host uplink beside the real ufw and firewalld, which `make uplink` unpacks into $FIREWALLS_ROOT."""

import json
import re
import socket
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name
from tests.lab.host_uplink.conftest import Servers, connected, problems, soon, state
from tests.lab.host_uplink.edge import PRIVATE, Stage
from tests.lab.host_uplink.judge import HOST_GATEWAY
from tests.lab.host_uplink.packaged import Packages, needs_packages
from tests.lab.host_uplink.servers import is_silent, serving
from tests.lab.host_uplink.test_host import works
from tests.lab.mesh.devices import address_of

from plait.intent.external.publishing import PortNumber
from plait.lab import netns
from plait.lab.engine import start_engines
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

pytestmark = needs_packages

_CLOSE = "from plait.cli.cluster import firewall, steps; firewall.close(steps.options_with({}))"
"""The part of `plait cluster leave` that leaves the lab's host in its cluster."""


@pytest.fixture
def firewalled(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[Servers, Packages]]:
    """Yield servers, and the firewalls' packages on h1."""
    with Lab.up(lab_name(), hosts=2, provider=True, cluster=True) as lab:
        packages = Packages(lab.host("h1"), tmp_path, monkeypatch)
        lab.start_agents(docker=True)
        lab.enable_host_uplink()
        for servers in connected(lab, "10.0.0.0/24", "fd00:10::/64"):
            servers.publish(PortNumber(8080, 80), servers.one, host="h1")
            yield servers, packages


def protects_the_host_and_passes_containers(servers: Servers) -> None:
    with serving(servers.h1.namespace, "host", 7001):
        wait_until(
            lambda: is_silent(servers.far, servers.h1.address, 7001), "the firewall is in force", timeout_s=60
        )
    works(servers)
    wait_until(lambda: state(servers.h1) == "ok", "the agent has no problem")


def test_without_docker_ufw_closes_a_port_until_it_gets_the_rule_from_status(
    firewalled: tuple[Servers, Packages],
) -> None:
    servers, packages = firewalled
    packages.shell("ufw --force enable")
    wait_until(lambda: "ufw route allow" in problems(servers.h1), "status has the rule", timeout_s=60)
    with serving(servers.one.namespace, "one", 80):
        assert is_silent(servers.far, servers.h1.address, 8080)
    for command in (
        re.search("run 'ufw ([^']*)'", problems(servers.h1))[1],
        "reload",
        "default reject routed",
    ):
        packages.shell(f"ufw {command}")
        protects_the_host_and_passes_containers(servers)


def test_ufw_s_rules_for_containers_hold_as_on_docker_s_bridge(firewalled: tuple[Servers, Packages]) -> None:
    """DOCKER-USER is set up as by ufw-docker."""
    servers, run = firewalled[0], firewalled[1].shell
    h1, engines = servers.h1, start_engines([servers.h1])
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


def test_firewalld_lets_it_pass_after_its_start_and_its_reload(firewalled: tuple[Servers, Packages]) -> None:
    servers, packages = firewalled
    packages.start_firewalld()
    protects_the_host_and_passes_containers(servers)
    packages.shell("firewall-cmd --complete-reload")
    protects_the_host_and_passes_containers(servers)


def opens_and_closes(servers: Servers, packages: Packages, *, reload: str, rules: str) -> None:
    """h1 is a manager, with the operator's own rule for TCP 7954. `rules` lists the saved rules."""
    run, h1, h2 = packages.shell, servers.h1, servers.h2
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


def test_ufw_is_opened_for_the_cluster_and_closed_again(firewalled: tuple[Servers, Packages]) -> None:
    firewalled[1].shell("ufw allow from 203.0.113.0/24 to any port 7954 proto tcp; ufw --force enable")
    opens_and_closes(*firewalled, reload="ufw reload", rules="ufw show added")


def test_firewalld_is_opened_for_the_cluster_and_closed_again(firewalled: tuple[Servers, Packages]) -> None:
    firewalled[1].start_firewalld()
    firewalled[1].shell("firewall-cmd --permanent --add-port=7954/tcp; firewall-cmd --reload")
    rules = (
        "for zone in public trusted; do firewall-cmd --permanent --zone=$zone --list-all | tail -n +2; done"
    )
    opens_and_closes(*firewalled, reload="firewall-cmd --reload", rules=rules)
