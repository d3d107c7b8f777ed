"""`plait lab demo swarm`: a stack on three hosts is closed by a label, and outlasts the store and a host."""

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
  db:
    image: lab
    command: httpd -f -h /etc -p 5432
    deploy: {placement: {constraints: [node.hostname == h2]}}
  blog:
    image: lab
    command: sleep 3600
    deploy: {placement: {constraints: [node.hostname == h1]}}
networks:
  default: {driver: "plait:swarm", ipam: {driver: "plait:swarm"}}
"""
PORT, DB_PORT, REQUESTS = 8000, 5432, 30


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
        _close_database(stage, swarm, client)
        _lose_store(stage, swarm, client)
        _lose_host(stage, swarm, client)
    return stage.summary(began, "docs/how-to/swarm.md")


def _deploy(stage: Stage, swarm: Swarm) -> Task:
    stage.scene("`plait docker swarm` prepares each node, and `docker stack deploy` runs this file")
    stage.show(STACK.splitlines())
    swarm.prepare()
    swarm.deploy("shop", STACK)
    swarm.wait(lambda: len(swarm.tasks()) == 5, "all tasks run")
    client = of_service(swarm.tasks(), "shop_web")[0]
    stage.claims("the name tasks.web has the task of each host", [_finds(swarm, client, 3)])
    stage.show(f"{name}: {', '.join(_addresses(swarm, client, name))}" for name in ("web", "tasks.web"))
    _balances(stage, swarm, client, "h1", "h2", "h3")
    return client


def _close_database(stage: Stage, swarm: Swarm, web: Task) -> None:
    stage.scene("A label closes the database to all services but web, in the same network")
    (blog,) = of_service(swarm.tasks(), "shop_blog")
    (address,) = swarm.virtual_addresses("shop_db").values()

    def connects(task: Task) -> bool:
        return bool(answering_host(task.namespace, address, DB_PORT))

    stage.claims(
        f"as on an overlay, blog reaches db:{DB_PORT}", [soon("it connects", lambda: connects(blog))]
    )
    stage.plait("group", "create", "web", "--ingress", "allow")
    stage.plait("group", "create", "db", "--isolated")
    stage.plait("rule", "add", "db", "--protocol", "tcp", "--port", str(DB_PORT), "--group", "web")
    for name in ("web", "db"):
        update = "service", "update", "-d", "--label-add", f"plait.groups={name}", f"shop_{name}"
        print(f"  $ docker {' '.join(update)}", flush=True)
        swarm.manager.docker(*update)
    is_closed = soon("only web connects", lambda: not connects(blog) and connects(web))
    stage.claims("blog is blocked, and web still connects", [is_closed])
    why = stage.plait("why", "shop_blog", "shop_db", "--port", str(DB_PORT), status=1)
    stage.show(line for line in why.splitlines() if "denied" in line)


def _lose_store(stage: Stage, swarm: Swarm, client: Task) -> None:
    stage.scene("The store is killed, and then web's task on h2")
    stage.lab.storage.stop()
    crashed = of_service(swarm.tasks(), "shop_web")[1]
    swarm.engines["h2"].docker("kill", crashed.container)
    (successor,) = swarm.wait(
        lambda: [task for task in of_service(swarm.tasks(), "shop_web") if task.host == "h2"], "h2 has a task"
    )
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
