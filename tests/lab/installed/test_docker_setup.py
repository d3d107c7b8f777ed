"""`plait docker setup`, `cluster leave` and the package's removal, with a real Docker at its usual paths."""

import json
import re
from collections.abc import Iterator

import pytest
from tests.lab.installed.conftest import ROOT, Machine

from plait.lab.errors import LabError, require
from plait.lab.image import write_image
from plait.lab.waiting import wait_until
from plait.model.networks.host_address import RESOLVERS

DAEMON_JSON = "/etc/docker/daemon.json"
BEFORE = '{ "dns": ["192.0.2.53"] }'

# Stands in for systemd: it runs dockerd, with more flags from /run/flags, and logs all calls.
SYSTEMCTL = """#!/bin/bash
echo "$*" >>/run/systemctl.log
case "$*" in
"restart docker.service")
    ! pid=$(cat /run/docker.pid 2>/dev/null) || { kill $pid; tail -s 0.02 --pid=$pid -f /dev/null; }
    ! grep -qsf /run/refuses /etc/docker/daemon.json || { echo "it has failed" >&2; exit 1; }
    dockerd --bridge=none --iptables=false --data-root=/run/images --storage-driver=vfs --cgroup-parent=/ \\
        --exec-opt=native.cgroupdriver=cgroupfs $(cat /run/flags 2>/dev/null) &>/run/dockerd.log </dev/null &
    until /usr/bin/docker version &>/dev/null; do kill -0 $! || exit 1; done ;;
esac
"""


@pytest.fixture
def host(machine: Machine) -> Iterator[Machine]:
    """A machine with Plait's package and Docker, which does not run yet."""
    try:
        require("dockerd")
    except LabError as error:
        pytest.skip(str(error))
    machine.shell(
        "mkdir -p /run/bin /run/systemd/system /etc/plait /etc/docker; ln -s /usr/bin/docker /run/bin"
    )
    machine.shell(f"cp {ROOT}/packaging/deb/plait.toml /etc/plait")
    machine.path("/run/bin/systemctl").write_text(SYSTEMCTL)
    machine.path("/run/bin/systemctl").chmod(0o755)
    machine.path(DAEMON_JSON).write_text(BEFORE)
    yield machine
    # A container's cgroup would outlive the machine.
    machine.run("docker", "rm", "--force", "users")


def start_docker(host: Machine) -> None:
    host.shell("systemctl restart docker.service; rm /run/systemctl.log")


def servers_of_a_new_container(host: Machine) -> list[str]:
    lines = host.shell("docker run --rm --network none lab cat /etc/resolv.conf").splitlines()
    return [line.split()[1] for line in lines if line.startswith("nameserver")]


def to_do(host: Machine, *flags: str) -> str:
    return str(json.loads(host.shell(f"plait docker setup -o json {' '.join(flags)}"))["to do"])


def restarts(host: Machine) -> list[str]:
    lines = host.path("/run/systemctl.log").read_text().splitlines()
    return [line.split()[1] for line in lines if line.startswith("restart")]


def join(host: Machine) -> None:
    host.shell("plait host create h1 --store sqlite:///run/plait.db")
    host.path("/etc/plait/cluster.toml").write_text('host = "h1"\nstore = "sqlite:///run/plait.db"\n')


@pytest.mark.slow
def test_docker_is_restarted_only_while_no_container_runs(host: Machine) -> None:
    start_docker(host)
    write_image(host.path("/run"))
    host.shell("docker import /run/image.tar lab; docker run -d --name users --network none lab sleep 600")
    for _ in range(2):
        assert to_do(host) == "restart Docker with 'systemctl restart docker', which stops its 1 container"
    assert host.shell("docker ps --format '{{.Names}}'") == "users\n"
    assert restarts(host) == ["plait-agent.service"]
    assert json.loads(host.shell("plait config show docker -o json"))[0]["value"] is True

    host.shell("docker rm --force users")
    for _ in range(2):
        assert to_do(host) == "-"
    assert restarts(host) == ["plait-agent.service", "docker.service"]
    assert servers_of_a_new_container(host) == [*RESOLVERS, "192.0.2.53"]

    join(host)
    assert "remove Plait's resolver from Docker" in host.shell("plait cluster leave")
    assert servers_of_a_new_container(host) == ["192.0.2.53"]
    assert host.path(DAEMON_JSON).read_text() == BEFORE


def test_a_docker_that_fails_with_the_new_file_gets_its_former_one(host: Machine) -> None:
    start_docker(host)
    host.path("/run/refuses").write_text(RESOLVERS[0])
    done = host.run("plait", "docker", "setup")
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert host.path(DAEMON_JSON).read_text() == BEFORE
    host.shell("docker version")


@pytest.mark.slow
def test_the_file_stays_if_dockerd_has_servers_as_a_flag(host: Machine) -> None:
    """dockerd does not start with an option in both places."""
    host.shell(f"rm {DAEMON_JSON}; echo --dns=192.0.2.53 >/run/flags")
    start_docker(host)
    assert "dockerd runs with --dns" in host.run("plait", "docker", "setup").stderr
    assert not host.path(DAEMON_JSON).exists()


@pytest.mark.slow
def test_a_member_gets_the_option_in_the_clusters_file_and_a_stopped_docker_stays_off(host: Machine) -> None:
    join(host)
    assert to_do(host) == "-"
    assert "docker = true" in host.path("/etc/plait/cluster.toml").read_text()
    assert "docker" not in host.path("/etc/plait/plait.toml").read_text()
    assert restarts(host) == ["plait-agent.service"]


def test_init_sets_docker_up_only_on_an_old_kernel(host: Machine) -> None:
    init = "plait cluster init --address 192.0.2.1 --dry-run"
    assert "Docker" not in host.shell(init)
    init = f"setarch --uname-2.6 {init}"
    assert "would add Plait's resolver to Docker's DNS servers" in host.shell(init)
    assert "Docker" not in host.shell(f"{init} --no-docker")
    assert host.path(DAEMON_JSON).read_text() == BEFORE


@pytest.mark.slow
def test_the_package_stays_on_a_member_and_leaves_nothing_on_another_host(host: Machine) -> None:
    prerm = ("sh", str(ROOT / "packaging/deb/prerm"), "remove")
    host.shell("""
        mkdir /usr/lib/plait /var/lib/plait
        mkdir /run/openvswitch; ovsdb-tool create /run/conf.db
        ovsdb-server /run/conf.db --remote=punix:/run/openvswitch/db.sock --detach --pidfile &>/dev/null
        ovs-vsctl --no-wait init; ovs-vswitchd --detach --pidfile &>/dev/null
        ovs-vsctl add-br br-ex -- set bridge br-ex datapath_type=netdev
        ip address add 192.0.2.1/24 dev br-ex; ip link set br-ex up
        printf '%s\\n' 'underlay_address = "192.0.2.1"' 'datapath = "netdev"' 'host_networks = "web"' \\
            'bridge_mappings = ["office:br-ex"]' >>/etc/plait/plait.toml
    """)
    look = "ovs-vsctl list-br; ovs-vsctl list-ports br-ex; ip netns; ip -br link; tail -v /etc/docker/*"
    before = host.shell(look)
    host.shell("""
        plait network create web --subnet 10.0.0.0/24
        plait agent &>/run/agent.log &
        plait status --wait 60; kill $!; wait; plait docker setup
    """)
    assert {"br-int", "to-web"} <= set(re.split(r"[\s@]", host.shell(look)))

    host.path("/etc/plait/cluster.toml").touch()
    refused = host.run(*prerm)
    assert (refused.returncode, refused.stderr.count("\n")) == (1, 1)
    assert "'plait cluster leave'" in refused.stderr
    assert "disable" not in host.path("/run/systemctl.log").read_text()

    host.path("/etc/plait/cluster.toml").unlink()
    said = host.shell(" ".join(prerm))
    assert (
        said == "remove Plait's resolver from Docker's DNS servers, and restart Docker if no container runs\n"
    )
    # The kernel removes the devices of a deleted namespace a moment later.
    wait_until(lambda: "plait-" not in host.shell("ip -br link"), "the veth of the host's services is gone")
    assert host.shell(look) == before
