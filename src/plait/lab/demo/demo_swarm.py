"""`plait lab demo swarm`: a stack on three Docker engines, which outlasts the store and a host."""

import re
from contextlib import suppress
from time import monotonic

from plait.lab import netns
from plait.lab.demo.demo_stage import Check, Stage, soon
from plait.lab.demo.progress import showing_progress
from plait.lab.engine import require_docker
from plait.lab.errors import CommandError
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.swarm import Swarm, Task, answering_host, of_service

STACK = """\
version: "3.8"
services:
  web:
    image: lab
    command: httpd -f -h /etc -p 8000
    hostname: "web-on-{{.Node.Hostname}}"
    deploy: {mode: global, restart_policy: {delay: 1s}}
networks:
  default: {driver: "plait:swarm", ipam: {driver: "plait:swarm"}}
"""
PORT, REQUESTS = 8000, 30


@showing_progress()
def main(name: str | None = None) -> int:
    """Play the demo in a temporary lab, and return the exit code. Raises LabError."""
    require_docker()
    began = monotonic()
    print("Three hosts of an encrypted cluster, whose Docker engines are a swarm: ", end="", flush=True)
    with Lab.up(name, hosts=3, provider=True, cluster=True) as lab:
        lab.start_agents(docker=True, dns_upstreams=FAR_V4)
        stage, swarm = Stage(lab), Swarm(lab)
        swarm.form()
        print(f"up after {monotonic() - began:.0f} s", flush=True)
        client = _deploy(stage, swarm)
        _lose_store(stage, swarm, client)
        _lose_host(stage, swarm, client)
    return stage.summary(began, "docs/how-to/swarm.md")


def _deploy(stage: Stage, swarm: Swarm) -> Task:
    stage.scene("`plait docker swarm` prepares each node, and `docker stack deploy` runs this file")
    stage.show(STACK.splitlines())
    swarm.prepare()
    swarm.deploy("shop", STACK)
    swarm.wait(lambda: len(swarm.tasks()) == 3, "each node has a task")
    client = of_service(swarm.tasks(), "shop_web")[0]
    stage.claims("the name tasks.web has the task of each host", [_finds(swarm, client, 3)])
    stage.show(f"{name}: {', '.join(_addresses(swarm, client, name))}" for name in ("web", "tasks.web"))
    _balances(stage, swarm, client, "h1", "h2", "h3")
    return client


def _lose_store(stage: Stage, swarm: Swarm, client: Task) -> None:
    stage.scene("The store is killed, and then the task on h2")
    stage.lab.storage.stop()
    crashed = swarm.tasks()[1]
    swarm.engines["h2"].docker("kill", crashed.container)
    (successor,) = swarm.wait(lambda: [task for task in swarm.tasks() if task.host == "h2"], "h2 has a task")
    (address,) = successor.addresses.values()
    found = soon(f"tasks.web has {address}", lambda: address in _addresses(swarm, client, "tasks.web"))
    stage.claims(f"its successor gets {address}, and h1 learns that by gossip", [found])
    _balances(stage, swarm, client, "h1", "h2", "h3")


def _lose_host(stage: Stage, swarm: Swarm, client: Task) -> None:
    stage.scene("h3 drops off the network, while the store is still down")
    netns.ip_batch(["link set h3 down"], namespace=stage.lab.settings.fabric)
    stage.claims("gossip notices it, and tasks.web loses its task", [_finds(swarm, client, 2)])
    stage.show(stage.plait("gossip", "members").splitlines())
    _balances(stage, swarm, client, "h1", "h2")


def _addresses(swarm: Swarm, client: Task, name: str) -> list[str]:
    with suppress(CommandError):
        answer = swarm.engines[client.host].docker("exec", client.container, "nslookup", "-type=a", name)
        return sorted(re.findall(r"^Address: ([0-9.]+)$", answer, re.MULTILINE))
    return []


def _finds(swarm: Swarm, client: Task, count: int) -> Check:
    return soon(
        f"tasks.web has {count} addresses", lambda: len(_addresses(swarm, client, "tasks.web")) == count
    )


def _balances(stage: Stage, swarm: Swarm, client: Task, *hosts: str) -> None:
    (address,) = swarm.virtual_addresses("shop_web").values()
    answers: list[str] = []

    def all_answer() -> bool:
        answers[:] = (answering_host(client.namespace, address, PORT) for _ in range(REQUESTS))
        return set(answers) == {f"web-on-{host}" for host in hosts}

    check = soon("no request is lost, and each task gets some", all_answer)
    shares = ", ".join(f"{answers.count(f'web-on-{host}')} on {host}" for host in hosts)
    stage.claims(f"{REQUESTS} requests to web:{PORT} are answered: {shares}", [check])
