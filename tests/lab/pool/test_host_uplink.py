"""Hosts without an agent are firewall, gateway and load balancer at once, with a real Docker."""

import signal
import socket
from collections.abc import Iterator

import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker import successors
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import logs, page, says, start, status
from tests.lab.host_uplink import test_gateways as gateways
from tests.lab.host_uplink.edge import Stage
from tests.support.flowwatch import FlowWatch

from plait.lab import netns
from plait.lab.engine import Engine, start_engines
from plait.lab.errors import CommandError
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.waiting import wait_until

Engines = dict[str, Engine]
SERVE = ("httpd", "-f", "-vv", "-h", "/etc")


def plait(lab: Lab, command: str) -> str:
    return lab.host("h1").run("sh", "-c", f"{plait_command()} {command} || true")


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, provider=True) as lab:
        lab.enable_host_uplink()
        lab.pool.start(docker=True)
        plait(lab, "group create web --isolated --egress deny")
        for far in (f"{FAR_V4}/32", f"{FAR_V6}/128"):
            plait(lab, f"rule add web --protocol tcp --port 80 --cidr {far}")
            plait(lab, f"rule add web --egress --cidr {far}")
        yield lab
        logs = lab.pool.log("c1"), *(host.directory / "relay.log" for host in lab.hosts.values())
        assert not any("Traceback" in log.read_text() for log in logs)


@pytest.fixture(scope="module")
def engines(lab: Lab) -> Engines:
    engines = start_engines(lab.hosts.values())
    for number, (host, engine) in enumerate(engines.items(), 11):
        create_network("red", "--subnet=10.0.0.0/24", "--ipv6", "--subnet=fd00:10::/64", engine)
        labels = "-lplait.groups=web", "-lplait.service=site:80", "-lplait.publish=80:80"
        options = f"--ip=10.0.0.{number}", f"--hostname={host}", "-p8080:80"
        start(engine, "red", f"web-{host}", *options, *labels, command=SERVE)
    create_network("blue", "--subnet=10.0.0.0/24", engines["h1"])
    options = "--ip=10.0.0.11", "--hostname=twin", "-p8081:80", "--cap-add=NET_ADMIN"
    start(engines["h1"], "blue", "twin", *options, command=SERVE)
    return engines


def answer(lab: Lab, address: str, port: int) -> str:
    """Return the name of the container that answers the client outside; "" if none does."""
    at = f"[{address}]" if ":" in address else address
    return page(lab.provider.far, f"{at}:{port}/hostname?").strip()


def pings(engine: Engine, container: str, address: str) -> bool:
    return bool(says(engine, "exec", container, "ping", "-c", "1", "-W", "2", address))


def check_traffic(lab: Lab, engines: Engines) -> None:
    h1, h2 = lab.hosts.values()
    expected = {(h1.address, 8080): "h1", (h2.address, 8080): "h2", (h1.address, 8081): "twin"}
    for at, name in expected.items():
        wait_until(lambda at=at, name=name: answer(lab, *at) == name, f"{name} answers", timeout_s=60)
    for host in (h1, h2):
        backends: set[str] = set()
        wait_until(
            lambda host=host, backends=backends: (
                backends.add(answer(lab, host.address, 80)) or backends >= {"h1", "h2"}
            ),
            "both backends answer",
            timeout_s=60,
        )
    wait_until(lambda: pings(engines["h1"], "web-h1", FAR_V4), "the rule's egress passes", timeout_s=60)
    assert pings(engines["h1"], "twin", h2.address)
    assert not pings(engines["h1"], "web-h1", h2.address)
    assert not page(h2.namespace, f"{h1.address}:8080/hostname?")


def test_a_filtered_container_has_egress_ports_and_a_balanced_service(lab: Lab, engines: Engines) -> None:
    check_traffic(lab, engines)
    assert FAR_V4 in logs(engines["h1"], "web-h1")
    assert "docker_gwbridge" not in engines["h1"].docker("network", "ls")
    wait_until(lambda: "all is well" in status(lab), "all is well", timeout_s=60)


def test_ipv6_has_egress_and_ports_with_the_clients_address(lab: Lab, engines: Engines) -> None:
    wait_until(lambda: pings(engines["h1"], "web-h1", FAR_V6), "IPv6 leaves", timeout_s=60)
    addresses = lab.frontend.run(lambda intent: intent.hosts.get("h1")).live.addresses
    assert answer(lab, next(address for address in addresses if ":" in address), 8080) == "h1"
    assert FAR_V6 in logs(engines["h1"], "web-h1")


def test_why_knows_the_published_port_and_the_egress(lab: Lab, engines: Engines) -> None:
    h1, h2 = (host.address for host in lab.hosts.values())
    host = lab.host("h1")
    host.run(plait_command(), "why", f"--from-outside={FAR_V4}", f"{h1}:8080")
    with pytest.raises(CommandError):
        host.run(plait_command(), "why", f"--from-outside={h2}", f"{h1}:8080")
    assert h1 in host.run(plait_command(), "why", "web-h1", f"{FAR_V4}:443")


def test_observe_shows_the_egress(lab: Lab, engines: Engines) -> None:
    engines["h1"].docker("exec", "--detach", "web-h1", "ping", "-c", "60", FAR_V4)
    assert FAR_V4 in plait(lab, "observe --from web-h1 --for 10s")


def test_a_programs_port_is_refused_and_a_containers_is_held(lab: Lab, engines: Engines) -> None:
    with netns.inside(lab.host("h1").namespace, socket.socket) as program:
        with pytest.raises(OSError, match="in use"):
            program.bind(("", 8080))
        program.bind(("", 8099))
        program.listen()
        with pytest.raises(CommandError, match="port 8099/tcp of this host can't be published"):
            start(engines["h1"], "red", "late", "-p8099:80")
    engines["h1"].docker("rm", "late")


def test_the_hosts_firewall_stays_in_force_and_is_reported(lab: Lab, engines: Engines) -> None:
    host = lab.host("h1")
    rule = "DOCKER-USER", "-s", "10.0.0.0/24", "-j", "DROP"
    host.run("iptables", "-I", *rule)
    try:
        assert not pings(engines["h1"], "web-h1", FAR_V4)
        wait_until(lambda: "-s 10.0.0.0/24 -j DROP" in status(lab), "the rule is reported", timeout_s=60)
    finally:
        host.run("iptables", "-D", *rule)


def test_traffic_needs_no_controller_and_a_takeover_changes_no_flow(lab: Lab, engines: Engines) -> None:
    host = lab.host("h1")
    watch = FlowWatch.start(host)
    lab.pool.kill("c1")
    lab.journal.process("h1/relay").kill()
    check_traffic(lab, engines)

    host.run("nft", "delete table inet plait-host")
    for holder in lab.journal.relays("h1"):
        holder.signal(signal.SIGKILL)
        assert holder.wait_gone(30)
    lab.pool.start_relay(host)  # It has only its disk.
    check_traffic(lab, engines)

    lab.pool.start_controller("c1")
    lab.pool.wait_settled("h1", "h2")
    assert watch.stop() == []
    check_traffic(lab, engines)


@pytest.mark.slow
def test_a_start_takes_over_from_a_dead_endpoint_and_from_no_live_one(lab: Lab, engines: Engines) -> None:
    create_network("heirs", successors.SUBNET, engines["h1"])
    successors.check_takeover(
        lab,
        engines["h1"],
        "heirs",
        lambda: lab.journal.process("h1/relay").kill(),
        lambda: lab.pool.start_relay(lab.host("h1")),
    )
    engines["h1"].docker("network", "rm", "heirs")


@pytest.mark.slow
@pytest.mark.parametrize("driver", ["plait", "bridge"])
def test_each_gateway_publishes_its_ip_version(lab: Lab, engines: Engines, driver: str) -> None:
    stage = Stage(lab, engines)
    if gateways.major(stage) < 28:
        pytest.skip("Docker before version 28 has one gateway")
    gateways.create(stage, "a", "plait", "4")
    gateways.create(stage, "b", driver, "46")
    stage.start("web", "a", f"--publish={gateways.PORT}:80")
    for step, last in (("connect --gw-priority=-1", "b"), ("disconnect", "a")):
        stage.engine.docker("network", *step.split(), "b", "web")
        gateways.expect(stage, {4: "a", 6: last}, step)
    stage.engine.docker("rm", "--force", "web")
    stage.engine.docker("network", "rm", "a", "b")


def test_a_stopped_relay_removes_all_of_it(lab: Lab, engines: Engines) -> None:
    host = lab.host("h2")
    lab.journal.process("h2/relay").kill()
    host.run(plait_command(), "docker", "relay", "--remove", f"--state-dir={host.directory / 'state'}")
    assert "plait-host" not in host.run("sh", "-c", "ip link; nft list ruleset; iptables-save")
    wait_until(lambda: not list(lab.journal.relays("h2")), "the ports are free")


def test_a_host_that_has_lost_docker_publishes_nothing(lab: Lab, engines: Engines) -> None:
    host = lab.host("h1")
    assert answer(lab, host.address, 8080) == "h1"
    lab.pool.add(host, replaces=True)
    wait_until(lambda: not list(lab.journal.relays("h1")), "the ports are free", timeout_s=60)
    wait_until(lambda: "8080" not in host.run("nft", "list", "ruleset"), "no rule has the port")
