"""A swarm's service on Plait and on Docker's overlay, in turns in one swarm of two nodes.

    bench/run swarm [--turns 15] [--docker sid]

The overlay needs IPVS; without it, use `scripts/kernel -- bench/run swarm`. Neither network is encrypted. The
client is on one node, and the tasks are on the other. A turn scales the service from none to three tasks, and
waits until each has answered at the virtual address. When both nodes are at rest, it sends requests of 64
bytes there, each by a new connection, and then all by one. The two networks alternate in 25 short slices,
because the machine's speed varies by a third within seconds. The CPU time is that of the whole machine.
"""

import argparse
import os
import selectors
import socket
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

from frame.meters import processor_s, wait_calm
from frame.record import Record
from peers.docker_release import NEWEST, use_docker_of
from plait.docker.swarm.setup import PLUGIN
from plait.lab import netns
from plait.lab.image import IMAGE
from plait.lab.lab import Lab, uses_kernel_datapath
from plait.lab.outside import FAR_V4
from plait.lab.swarm import HAS_IPVS, Swarm, answering_host, of_service
from plait.lab.waiting import wait_until

PLAIT, OVERLAY = "Plait", "Docker's overlay"
STACKS = {PLAIT: ("ours", PLUGIN, PLUGIN), OVERLAY: ("theirs", "overlay", "default")}
STACK = """\
version: "3.8"
services:
  client:
    image: {image}
    command: sleep 36000
    deploy: {{placement: {{constraints: [node.hostname==h1]}}}}
  web:
    image: {image}
    command: httpd -f -h /etc
    stop_signal: SIGKILL
    deploy: {{replicas: 0, placement: {{constraints: [node.hostname==h2]}}}}
networks:
  default: {{driver: "{driver}", driver_opts: {{{options}}}, ipam: {{driver: "{ipam}"}}}}
"""
TASKS, ECHO_PORT, REQUEST = 3, 7000, bytes(64)
LOADS = {"requests by new connections": (100, 1), "requests by one connection": (1, 500)}
"""The connections of one slice, and the requests of each."""
SLICES = 25


def scale(swarm: Swarm, service: str, client: str, address: str) -> None:
    answered = {""}

    def have_answered() -> bool:
        answered.add(answering_host(client, address, timeout_s=0.2))
        return len(answered) > TASKS

    swarm.manager.docker("service", "scale", "--detach", f"{service}={TASKS}")
    wait_until(have_answered, "all tasks answer", timeout_s=120, every_s=0.02)


def exchange(listeners: selectors.BaseSelector, address: str, connections: int, requests: int) -> None:
    """One thread is the client and the servers, so no scheduling is measured."""
    for _ in range(connections):
        with socket.create_connection((address, ECHO_PORT), timeout=10) as client:
            ((ready, _),) = listeners.select(10)
            with ready.data.accept()[0] as server:
                for _ in range(requests):
                    client.send(REQUEST)
                    server.send(server.recv(len(REQUEST)))
                    assert client.recv(len(REQUEST)) == REQUEST


def turn(lab: Lab, swarm: Swarm, order: list[str]) -> Iterator[tuple[str, str, str, float]]:
    """Yield each figure with its unit, its contender and its value."""
    clients = {}
    with ExitStack() as opened:
        for who in order:
            stack = STACKS[who][0]
            service, client = f"{stack}_web", of_service(swarm.tasks(), f"{stack}_client")[0].namespace
            (address,) = swarm.virtual_addresses(service).values()
            began, before = time.monotonic(), processor_s()
            scale(swarm, service, client, address)
            yield "time until a scaled service answers", "s", who, time.monotonic() - began
            yield "CPU until a scaled service answers", "s", who, processor_s() - before
            listeners = opened.enter_context(selectors.DefaultSelector())
            for task in of_service(swarm.tasks(), service):
                listener = netns.inside(task.namespace, partial(socket.create_server, ("", ECHO_PORT)))
                listeners.register(opened.enter_context(listener), selectors.EVENT_READ, listener)
            clients[who] = client, partial(exchange, listeners, address)
            wait_calm([lab], timeout_s=10)
        for client, send in clients.values():
            netns.inside(client, partial(send, 200, 1))
        for what, (connections, requests) in LOADS.items():
            took_s = dict.fromkeys(order, 0.0)
            for who in order * SLICES:
                client, send = clients[who]
                before = processor_s()
                netns.inside(client, partial(send, connections, requests))
                took_s[who] += processor_s() - before
            for who in order:
                yield what, "a CPU second", who, SLICES * connections * requests / took_s[who]
    swarm.manager.docker("service", "scale", "--detach", *(f"{STACKS[who][0]}_web=0" for who in order))
    swarm.wait(lambda: not swarm.engines["h2"].ask("GET", "/containers/json?all=true"), "the tasks are gone")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--turns", type=int, default=15)
    parser.add_argument("--docker", default=NEWEST, help="a Debian release, or `installed`")
    options = parser.parse_args()
    if not HAS_IPVS:
        parser.error("this kernel has no IPVS: use scripts/kernel")
    use_docker_of(options.docker)
    figures: defaultdict[tuple[str, str], dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    with Lab.up(f"b{os.getpid()}", hosts=2, provider=True, store="etcd") as lab:
        lab.provider.remove_filter()
        lab.start_agents(docker=True, reach="watch,gossip", dns_upstreams=FAR_V4)
        swarm = Swarm(lab)
        swarm.form()
        swarm.prepare()
        version = swarm.manager.docker("version", "--format", "{{.Server.Version}}").partition("+")[0]
        for stack, driver, ipam in STACKS.values():
            swarm.deploy(stack, STACK.format(image=IMAGE, driver=driver, ipam=ipam, options=""))
        for number in range(options.turns):
            for what, unit, who, value in turn(lab, swarm, sorted(STACKS, reverse=bool(number % 2))):
                figures[what, unit][who].append(value)
    record = Record("swarm", part="kernel" if uses_kernel_datapath() else "")
    for (what, unit), values in figures.items():
        for who in STACKS:
            record.add(what, values[who], who=who, at=f"Docker {version}", unit=unit)
        ratios = [ours / theirs for ours, theirs in zip(values[PLAIT], values[OVERLAY], strict=True)]
        record.add(f"{what}, ratio", ratios, unit="x")


if __name__ == "__main__":
    main()
