"""The kernel's datapath with and without the fast path, by instructions, beside Docker's networks.

    bench/run fast-path [--runs 5] [--suite bookworm]        needs redis-server, nginx and PostgreSQL

It is counted as in `bench/run instructions`, in one boot, so this machine may be busy. Two hosts run Docker:
its bridge without `br_netfilter`, bridges that are routed over plain WireGuard, and the virtual address of an
unencrypted overlay. Two others run Plait, and they and their endpoints get copies of Docker's firewall rules.
On Plait, the client and the server are in a security group, and the client asks a service's address.

A small program repeats one request on an open connection, so a real client's own work would move each ratio
towards 1. The agents admit the connections, and are stopped during the count, like Docker's daemons.
"""

import argparse
import os
import signal
import subprocess
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from frame.applications import APPLICATIONS, connect, create_database, start_servers
from frame.counting import CONNECTION, Contender, agents_stopped, count, emulate, report
from frame.pair import take_large_packets
from frame.record import Record
from peers import plain_wireguard
from plait.intent import Intent, egress
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.engine import Engine
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.swarm import Swarm
from plait.lab.waiting import wait_until
from plait.model.policy import Direction, Protocol
from plait.model.services import ServicePort
from swarm import ECHO_PORT, STACK

BRIDGE, WIREGUARD, OVERLAY = "Docker's bridge", "plain WireGuard", "Docker's overlay"
PEERS = {"off": (OVERLAY,), "wireguard": (BRIDGE, WIREGUARD)}
"""By Plait's encryption."""
PATHS = {BRIDGE: "within a host", WIREGUARD: "encrypted", OVERLAY: "unencrypted"}
SETTINGS = {"auto": "Plait", "on": "Plait with the fast path"}
PORTS = {ECHO_PORT, *(application.port for application in APPLICATIONS)}
SETTLE_S = 10
DATABASE = Path(".venv/bench-database").resolve()

Costs = dict[str, list[float]]


def container(engine: Engine, name: str) -> tuple[str, str]:
    """Return the address and the namespace of a new container on the routed bridge."""
    engine.docker(
        "run", "--detach", "--name", name, "--network", plain_wireguard.NETWORK, IMAGE, "sleep", "1d"
    )
    (end,) = engine.ask("GET", f"/containers/{name}/json")["NetworkSettings"]["Networks"].values()
    return end["IPAddress"], str(engine.namespaces()[name])


def on_docker(lab: Lab, stack: ExitStack) -> dict[str, Contender]:
    for host in lab.hosts.values():
        host.switch.kill_vswitchd()
    swarm = Swarm(lab)
    swarm.form()
    first, second = swarm.engines.values()
    one_task = STACK.replace("replicas: 0", "replicas: 1")
    swarm.deploy("theirs", one_task.format(image=IMAGE, driver="overlay", ipam="default", options=""))
    tasks = [task.namespace for task in swarm.tasks()]
    (address,) = swarm.virtual_addresses("theirs_web").values()
    contenders = {OVERLAY: Contender(address, ECHO_PORT, tasks)}
    plain_wireguard.route_over_wireguard([first, second], stack)
    _, client = container(first, "client")
    for peer, engine in ((BRIDGE, first), (WIREGUARD, second)):
        address, server = container(engine, "server")
        contenders[peer] = Contender(address, ECHO_PORT, (client, server))
    return contenders


def copy_firewall(source: str, target: str) -> None:
    rules = netns.inside(source, partial(subprocess.check_output, "iptables-save"))
    netns.inside(target, partial(subprocess.run, "iptables-restore", input=rules, check=True))


def on_plait(lab: Lab, like_container: str) -> dict[str, Contender]:
    """Return the counterpart of each peer."""
    network = lab.network("web", "10.0.0.0/24")

    async def prepare(intent: Intent) -> None:
        uplink = await egress.enable_host_uplink(intent.store)
        await egress.connect(intent, network, router=None, external=uplink.id)
        await intent.networks.set("web", mtu_bytes=1370)  # It fits into WireGuard, too.
        await intent.groups.create("app")
        for port in PORTS:
            await intent.rules.add("app", Direction.INGRESS, protocol=Protocol.TCP, ports=(port, port))

    async def offer(backend: str, intent: Intent) -> Contender:
        ports = tuple(ServicePort(Protocol.TCP, port, port) for port in PORTS)
        service = await intent.services.create(ServiceSpec(name=f"to-{backend}", network="web", ports=ports))
        await intent.backends.add(service.id, backend)
        return Contender(service.ips[0], ECHO_PORT, (ends["client"].namespace, ends[backend].namespace))

    lab.frontend.run(prepare)
    restart_agents(lab, "off", "auto")
    homes = {"client": "h1", "near": "h1", "across": "h2"}
    ends = {
        name: lab.endpoint(name, network="web", host=host, groups=("app",)) for name, host in homes.items()
    }
    for end in ends.values():
        copy_firewall(like_container, end.namespace)
    near, across = (lab.frontend.run(partial(offer, backend)) for backend in ("near", "across"))
    return {BRIDGE: near, WIREGUARD: across, OVERLAY: across}


def restart_agents(lab: Lab, encryption: str, fast_path: str) -> None:
    for host in lab.hosts.values():
        if host.agent is not None:
            host.kill_agent(signal.SIGTERM)
    lab.start_agents(dns=False, encryption=encryption, fast_path=fast_path, lease_ttl_s=300, timeout_s=300)


def costs_of(lab: Lab, contender: Contender, program: str, runs: int, *, is_fast: bool = False) -> Costs:
    replay, costs = Path(program).with_name("replay"), defaultdict(list)
    with ExitStack() as stack:
        conversations = list(connect(contender, stack))

        def are_admitted() -> bool:
            for conversation in reversed(conversations):
                conversation.count(replay)
            return not is_fast or len(lab.host("h1").ask("fast_path")["ways"]) == 2 * len(conversations)

        wait_until(are_admitted, "the connections take the fast path", timeout_s=60, every_s=3)
        with agents_stopped(lab):
            for conversation in conversations * runs:
                costs[conversation.application.what].append(conversation.count(replay))
    time.sleep(SETTLE_S)  # The agents hand these connections back.
    costs[CONNECTION.what] = [
        count(lab, program, CONNECTION, contender)[0] / CONNECTION.units for _ in range(runs)
    ]
    return costs


def set_up(stack: ExitStack) -> tuple[Lab, dict[str, Contender], dict[str, Contender]]:
    """Return Plait's lab, the peers, and their counterparts."""
    # With `encryption`, the address of a host is on its NIC, and not on a bridge.
    docker = stack.enter_context(Lab.up("docker", hosts=2, provider=True, encryption=True))
    theirs = on_docker(docker, stack)
    lab = stack.enter_context(Lab.up("counted", hosts=2, provider=True, encryption=True))
    for each in (docker, lab):
        take_large_packets(each)
        each.provider.remove_filter()
        netns.configure(each.settings.fabric, {"bridge/bridge-nf-call-iptables": 0})
    for pid in subprocess.check_output(["pidof", "dockerd", "containerd"]).split():  # The machine is ours.
        os.kill(int(pid), signal.SIGSTOP)
        stack.callback(os.kill, int(pid), signal.SIGCONT)
    for name, host in lab.hosts.items():
        copy_firewall(docker.host(name).namespace, host.namespace)
    ours = on_plait(lab, theirs[BRIDGE].namespaces[0])
    for server in {contender.namespaces[1] for contender in (*theirs.values(), *ours.values())}:
        start_servers(server, DATABASE, stack)
    return lab, theirs, ours


def measure(program: str, runs: int) -> None:
    with ExitStack() as stack:
        lab, theirs, ours = set_up(stack)
        for encryption, peers in PEERS.items():
            if OVERLAY not in peers:  # Only a swarm needs it.
                subprocess.run(["rmmod", "br_netfilter"], check=True)
            costs = {peer: {peer: costs_of(lab, theirs[peer], program, runs)} for peer in peers}
            for setting, who in SETTINGS.items():
                restart_agents(lab, encryption, setting)
                time.sleep(SETTLE_S)
                for peer in peers:
                    costs[peer][who] = costs_of(lab, ours[peer], program, runs, is_fast=setting == "on")
            for peer, everyone in costs.items():
                for what in everyone[peer]:
                    report(f"{what}, {PATHS[peer]}", {who: own[what] for who, own in everyone.items()})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--suite", default="bookworm", help="a release of Debian")
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        measure(options.inside, options.runs)
        return
    if not DATABASE.exists():
        with tempfile.TemporaryDirectory() as folder:
            create_database(Path(folder))
            subprocess.run(["cp", "-aT", folder, DATABASE], check=True)
    os.environ.setdefault("MEMORY", "4G")
    emulate(Record("fast-path"), options.suite, __file__, options.runs)


if __name__ == "__main__":
    main()
