"""A host without an agent is the gateway of its containers, with a real Docker."""

import signal
import socket
from collections.abc import Iterator

import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import SERVE, page, says, start

from plait.controller.docker.gateway_bridge import TABLE
from plait.lab import netns
from plait.lab.engine import AS_INSTALLED, Engine, start_engines
from plait.lab.errors import CommandError
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.net import namespaces


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=1, provider=True) as lab:
        lab.enable_host_uplink()
        lab.pool.start(docker=True)
        lab.frontend.run(lambda intent: intent.groups.create("closed"))
        yield lab
        assert "Traceback" not in lab.pool.log("c1").read_text()


@pytest.fixture(scope="module")
def engine(lab: Lab) -> Engine:
    engine = start_engines(lab.hosts.values(), AS_INSTALLED)["h1"]
    create_network("web", engine)
    create_network("inner", "--internal", engine)
    start(engine, "web", "open", "--restart=always", "-p8080:80", command=(*SERVE, "80"))
    engine.docker("network", "connect", "inner", "open")
    start(engine, "web", "closed", "--restart=always", "-lplait.groups=closed")
    start(engine, "inner", "inner", "--restart=always")
    return engine


def has_egress(engine: Engine, container: str) -> bool:
    return bool(says(engine, "exec", container, "ping", "-c", "1", "-W", "1", FAR_V4))


def is_published(lab: Lab) -> bool:
    return bool(page(lab.provider.far, f"{lab.host('h1').address}:8080"))


def check_only_one_is_open(lab: Lab, engine: Engine) -> None:
    wait_until(lambda: is_published(lab) and has_egress(engine, "open"), "it is open", timeout_s=60)
    for container in ("closed", "inner"):
        assert engine.docker("exec", container, "cat", "/proc/net/dev").count("eth") == 1
        assert not has_egress(engine, container)


def test_only_an_unfiltered_container_has_the_gateway_also_after_a_restart(lab: Lab, engine: Engine) -> None:
    check_only_one_is_open(lab, engine)
    with pytest.raises(CommandError, match="would bypass its security groups"):
        start(engine, "web", "refused", "-lplait.groups=closed", "-p8081:80")
    engine.docker("rm", "refused")
    engine.kill_dockerd(signal.SIGTERM)
    engine.start_dockerd(AS_INSTALLED)
    check_only_one_is_open(lab, engine)


def test_a_group_closes_a_running_container_and_no_other(lab: Lab, engine: Engine) -> None:
    start(engine, "web", "other")
    lab.frontend.run(lambda intent: intent.groups.set("closed", containers=("open",)))
    wait_until(lambda: not is_published(lab) and not has_egress(engine, "open"), "it is closed", timeout_s=60)
    assert has_egress(engine, "other")
    lab.frontend.run(lambda intent: intent.groups.set("closed", containers=()))
    for port in lab.frontend.run(lambda intent: intent.ports.list()):
        if port.workload == "open":
            lab.frontend.run(lambda intent, id=port.id: intent.ports.set(id, groups=()))
    wait_until(lambda: is_published(lab), "it is open again", timeout_s=60)


def test_the_tunnel_port_stays_closed_to_containers_after_a_flush(lab: Lab, engine: Engine) -> None:
    def udp() -> socket.socket:
        return socket.socket(type=socket.SOCK_DGRAM)

    host, far = lab.host("h1"), lab.provider.far
    port = lab.frontend.run(lambda intent: intent.hosts.get("h1")).live.vxlan_port
    host.run("nft", f"delete table {TABLE}")
    wait_until(lambda: TABLE in host.run("nft", "list tables"), "the relay restores its rules", timeout_s=60)
    client = namespaces.inside(engine.namespaces()["open"], udp)
    with client, netns.inside(far, udp) as tunnel, netns.inside(far, udp) as control:
        for server, number in ((tunnel, port), (control, 7000)):
            server.bind((FAR_V4, number))
            client.sendto(b"hello", (FAR_V4, number))
        control.settimeout(30)
        assert control.recvfrom(16)[1][0] == host.address
        with pytest.raises(BlockingIOError):
            tunnel.recv(16, socket.MSG_DONTWAIT)


def test_the_bridge_leads_to_no_other_tenant_and_no_link_local_server(lab: Lab, engine: Engine) -> None:
    host, link_local = lab.host("h1"), "169.254.77.1"
    netns.ip_batch([f"addr add {link_local}/32 dev lo"], namespace=lab.settings.fabric)
    create_network("blue", engine)
    start(engine, "blue", "blue")
    members = engine.ask("GET", "/networks/docker_gwbridge")["Containers"]
    neighbour = members[engine.ask("GET", "/containers/blue/json")["Id"]]["IPv4Address"].partition("/")[0]
    wait_until(
        lambda: "isolated off" not in host.run("ip", "-d", "link", "show", "master", "docker_gwbridge"),
        "all links are isolated",
        timeout_s=60,
    )
    host.run("iptables", "-I", "FORWARD", "-j", "ACCEPT")  # Docker's own rules must not be needed.
    assert has_egress(engine, "open")
    for address in (neighbour, link_local):
        host.run("ping", "-c", "1", "-W", "10", address)
        assert not says(engine, "exec", "open", "ping", "-c", "1", "-W", "1", address)
