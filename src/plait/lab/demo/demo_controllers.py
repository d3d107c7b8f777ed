"""`plait lab demo controllers`: servers that run only a switch carry two tenants without tunnels."""

import socket
from pathlib import Path
from time import monotonic

from plait.controller.enrolment import SCRIPT
from plait.flows.pipeline import Table
from plait.lab import netns
from plait.lab.answering import TCP_PORT, Answering, connect
from plait.lab.demo.demo_stage import Check, Stage, soon
from plait.lab.demo.progress import showing_progress
from plait.lab.endpoint import Endpoint
from plait.lab.engine import Engine, require_docker
from plait.lab.errors import LabError, require
from plait.lab.host import BRIDGE, LabHost
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.swarm import answering_host
from plait.lab.switch import run
from plait.lab.waiting import wait_until

_SUBNETS = "--subnet=10.0.0.0/24", "--subnet=fd00::/64"
_PING_BYTES = 1000
_HEADERS_BYTES = 14 + 20 + 8
"""Ethernet, IPv4 and ICMP. VXLAN would add 50."""
_BACKENDS = "web-1", "web-2"
_ALLOWED_PORT = 443


@showing_progress()
def main(name: str | None = None) -> int:
    """Play the demo in a lab of its own, and return the exit code. Raises LabError."""
    require("tcpdump")
    began = monotonic()
    print("One controller, and three servers without an agent: ", end="", flush=True)
    with Lab.up(name, hosts=3, direct=True, provider=True) as lab:
        lab.pool.start("h1", "h2")
        print(f"up after {monotonic() - began:.0f} s", flush=True)
        stage = Stage(lab)
        _only_switches(stage)
        near, far = _two_tenants(stage)
        _capture(stage, near, far)
        _add_host(stage, near, far)
        _first_packet(stage)
        _replace_controller(stage, near, far, _gateway(stage))
    return stage.summary(began, "docs/how-to/controllers.md")


def _only_switches(stage: Stage) -> None:
    stage.scene("h1 and h2 know only the address of their controller")
    stage.show(stage.plait("controller", "list").splitlines())
    checks = []
    for host in stage.lab.hosts.values():
        pids = run(("ip", "netns", "pids", host.namespace)).split()
        programs = {Path("/proc", pid, "comm").read_text().strip() for pid in pids}
        checks.append((f"{host.name} runs {sorted(programs)}", programs == {"ovs-vswitchd", "ovsdb-server"}))
    stage.claims("the servers run ovsdb-server and ovs-vswitchd, and nothing else", checks)


def _two_tenants(stage: Stage) -> tuple[Endpoint, Endpoint]:
    stage.scene("Two tenants have equal addresses, and are isolated")
    red, blue = (_tenant(stage, name, "--transport", "direct") for name in ("red", "blue"))
    checks = [(f"both servers have {red[1].v4}", red[1].v4 == blue[1].v4)]
    with Answering(red[1]), Answering(blue[1]):
        for client, server in (red, blue):
            _wait_direct(client, server)
            answer = connect(client, server.v4, TCP_PORT)
            checks.append((f"{client.name} is answered by {answer}", answer == server.name))
    stage.claims(f"at {red[1].v4}, red-1 finds red-2, and blue-1 finds blue-2", checks)
    only_blue = stage.lab.endpoint("blue-9", network="blue", host="h2", addresses=("10.0.0.9",))
    _wait_direct(blue[0], only_blue)
    checks = [_pings(blue[0], only_blue), ("red-1 does not", not red[0].reaches(only_blue.v4))]
    stage.claims(f"only blue reaches {only_blue.v4}, which only blue has", checks)
    return red


def _capture(stage: Stage, near: Endpoint, far: Endpoint) -> None:
    stage.scene(f"red-1 pings red-2 with {_PING_BYTES} bytes, and tcpdump reads h1's link")
    with stage.capturing(near.host, "-elnt", f"greater {_PING_BYTES} and not tcp") as log:
        near.exec("ping", "-c", "1", "-W", "10", "-s", str(_PING_BYTES), far.v4)
        wait_until(lambda: log.read_text().count("ethertype") >= 2, "tcpdump has both frames", timeout_s=60)
    frames = [line.partition("), ")[2] for line in log.read_text().splitlines() if "ethertype" in line]
    stage.show(frame.partition(", id")[0] for frame in frames)
    plain = f"length {_PING_BYTES + _HEADERS_BYTES}:"
    checks = ((frame, frame.startswith(plain) and far.v4 not in frame) for frame in frames)
    stage.claims("the frames have no tunnel header, and no address of the tenant", checks)


def _add_host(stage: Stage, near: Endpoint, far: Endpoint) -> None:
    stage.scene("h3 joins by one script, under a running ping")
    lab, host = stage.lab, stage.lab.host("h3")
    with stage.without_loss(near, far):
        print(f"  $ plait host add h3 --underlay-address {host.address} …", flush=True)
        stage.prepare("host", "add", *lab.pool.add_arguments(host))
        print(f"  h3# sh {SCRIPT}", flush=True)
        stage.show(host.run("sh", str(host.pki / SCRIPT)).splitlines()[:1])
        lab.pool.wait_settled(*lab.hosts)
        _new_container(stage, "red-3", host, far)


def _first_packet(stage: Stage) -> None:
    stage.scene("In a network with tunnels, a switch can ask its controller about a first packet")
    near, far = _tenant(stage, "green", "--reach", "ask")
    stage.claim("h1's switch has no flow to green-2", holds=not _flows_to(near, far))
    stage.claims("the first ping waits for the answer, and is not lost", [_pings(near, far)])
    stage.claim("now the switch has the flow", holds=bool(_flows_to(near, far)))


def _gateway(stage: Stage) -> str | None:
    """Return the network namespace of a container; None without Docker."""
    stage.scene("h3 gets Docker and Plait's relay, and is firewall, gateway and load balancer")
    try:
        require_docker()
    except LabError as error:
        stage.show([f"This scene is left out: {error}"])
        return None
    lab, host = stage.lab, stage.lab.host("h3")
    lab.enable_host_uplink()
    lab.pool.add(host, docker=True, replaces=True)
    lab.pool.start_relay(host)
    (engine := Engine(host)).start()
    lab.pool.wait_settled(*lab.hosts)
    stage.plait("group", "create", "web", "--isolated", "--egress", "deny")
    stage.plait("rule", "add", "web", "--protocol", "tcp", "--port", "80", "--cidr", f"{FAR_V4}/32")
    stage.plait("rule", "add", "web", "--egress", "--protocol", "tcp", "--port", str(_ALLOWED_PORT))
    labels = "-l plait.groups=web -l plait.service=site:80 -l plait.publish=8080:80"
    for command in (
        "network create -d plait --ipam-driver plait shop",
        *(f"run -d -h {name} --network shop {labels} {IMAGE} httpd -f -h /etc" for name in _BACKENDS),
    ):
        stage.show([f"h3# docker {command}"])
        engine.docker(*command.split())
    namespace = str(min(engine.namespaces().values()))
    stage.claims(f"web-1 and web-2 answer a client outside at {host.address}:8080", [_is_balanced(lab)])
    stage.claims(f"they reach {FAR_V4}:{_ALLOWED_PORT} from h3's own address", [_leaves(lab, namespace)])
    stage.claims("their group blocks other clients and other egress", _is_filtered(lab, namespace))
    return namespace


def _replace_controller(stage: Stage, near: Endpoint, far: Endpoint, namespace: str | None) -> None:
    stage.scene("A controller is added with no command on any server, and the first one is killed")
    lab, pool = stage.lab, stage.lab.pool
    with stage.without_loss(near, far):
        print("  $ plait controller --name c2 …", flush=True)
        pool.start_controller("c2")
        pool.wait_settled(*lab.hosts)
        print("  $ kill -9 c1", flush=True)
        pool.kill("c1")
        if namespace is not None:
            checks = _is_balanced(lab), _leaves(lab, namespace), *_is_filtered(lab, namespace)
            stage.claims("the published port, the egress and the group go on", checks)
        pool.wait_settled(*lab.hosts)
        stage.show(stage.plait("controller", "list", "--all").splitlines())
        _new_container(stage, "red-4", near.host, far)


def _is_balanced(lab: Lab) -> Check:
    answered: set[str | None] = set()

    def have_all_answered() -> bool:
        answered.update(answering_host(lab.provider.far, lab.host("h3").address, 8080) for _ in range(4))
        return answered >= set(_BACKENDS)

    return soon("both containers answer", have_all_answered)


def _leaves(lab: Lab, namespace: str) -> Check:
    address = lab.host("h3").address
    return soon("the source is h3's", lambda: _source_outside(lab, namespace, _ALLOWED_PORT) == address)


def _is_filtered(lab: Lab, namespace: str) -> list[Check]:
    published = lab.host("h3").address, 8080
    return [
        ("the provider's gateway gets no answer", not _connects(lab.settings.fabric, published)),
        ("another port is not reached", not _source_outside(lab, namespace, _ALLOWED_PORT + 1)),
    ]


def _source_outside(lab: Lab, namespace: str, port: int) -> str:
    """Return the address from which a server outside gets a namespace's connection; "" if none arrives."""
    with netns.inside(lab.provider.far, lambda: socket.create_server((FAR_V4, port))) as server:
        if not _connects(namespace, (FAR_V4, port)):
            return ""
        connection, (source, _) = server.accept()
        connection.close()
        return str(source)


def _connects(namespace: str, server: tuple[str, int]) -> bool:
    try:
        netns.inside(namespace, lambda: socket.create_connection(server, 0.5)).close()
    except OSError:
        return False
    return True


def _tenant(stage: Stage, name: str, *options: str) -> tuple[Endpoint, Endpoint]:
    stage.plait("network", "create", name, *_SUBNETS, *options)
    near = stage.lab.endpoint(f"{name}-1", network=name, host="h1")
    return near, stage.lab.endpoint(f"{name}-2", network=name, host="h2")


def _new_container(stage: Stage, name: str, host: LabHost, far: Endpoint) -> None:
    new = stage.lab.endpoint(name, network="red", host=host.name)
    _wait_direct(new, far)
    stage.claims(f"a new container on {host.name} reaches {far.name}", [_pings(new, far)])


def _pings(source: Endpoint, target: Endpoint) -> Check:
    report = source.ping(target.v4, count=1, wait_s=10)
    return f"{source.name} pings {target.name}: {report}", report.lost == 0


def _flows_to(source: Endpoint, target: Endpoint) -> str:
    flows = source.host.switch.ofctl("dump-flows", BRIDGE, f"table={Table.L2.value}").splitlines()
    return "".join(flow for flow in flows if target.mac in flow)


def _wait_direct(one: Endpoint, other: Endpoint) -> None:
    direct = f"goto_table:{Table.DIRECT_SENDER.value}"
    wait_until(
        lambda: direct in _flows_to(one, other) and direct in _flows_to(other, one),
        f"the hosts of {one.name} and {other.name} know their underlay addresses",
        timeout_s=60,
    )
