"""Planned work beside failures, with real Docker and the real waiting times. It takes a quarter of an hour.

The judge is the list of the test's own deeds. Of each kind, h1 and h2 have a project that fails or is worked
on, and h3 has one that only shares the fate of its host. $PLAIT_WEEKS_SEED chooses the history.
"""

import json
import os
import random
import re
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import pytest
from tests.lab.adoption.server import AGENT_OPTIONS, Server
from tests.lab.alerts.projects import KINDS, Project
from tests.lab.conftest import lab_name
from tests.support import power
from tests.support.receiver import Receiver

from plait.lab import netns
from plait.lab.engine import Engine, start_engines
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

SEED = int(os.environ.get("PLAIT_WEEKS_SEED", "0"))
LASTS_S = 120
Deed = Iterator[str | None]
"""Does something, yields the object that a message has to name, and undoes it."""


def crash(project: Project) -> Deed:
    project.docker("kill", "web-1")
    yield f"{project.name}:web"
    project.docker("start", "web-1")


def unhealthy(project: Project) -> Deed:
    project.write("db-1", "/broken", "yes")
    yield f"{project.name}:db"
    project.write("db-1", "/broken", "")


def dead_replica(project: Project) -> Deed:
    project.docker("kill", "worker-2")
    yield f"{project.name}:worker"
    project.docker("start", "worker-2")


def crash_loop(project: Project) -> Deed:
    project.compose("up", "--detach", "web", WEB="exit 1")
    yield f"{project.name}:web"
    project.compose("up", "--detach", "web")


def deployment(project: Project) -> Deed:
    project.compose("up", "--detach", "--force-recreate")
    project.compose("run", "--detach", "web", "sh", "-c", "exit 3")
    yield None


def cold_backup(project: Project) -> Deed:
    project.compose("stop", "db", "web")
    yield None
    project.compose("start", "db", "web")


def down(project: Project) -> Deed:
    project.compose("down")
    yield None
    project.compose("up", "--detach")


def announced_work(project: Project) -> Deed:
    project.server.plait("maintenance", "start", project.name)
    with contextmanager(crash)(project), contextmanager(unhealthy)(project):
        yield None
    project.server.plait("maintenance", "end", project.name)


def dead_host(server: Server) -> Deed:
    power.cut(server.lab, "h3")
    yield "h3"
    power.restore(server.lab, "h3")
    server.start_agent()
    server.engine.start()


def announced_reboot(server: Server) -> Deed:
    server.plait("maintenance", "start", "h3")
    server.engine.kill_dockerd(signal.SIGTERM)
    server.engine.host.kill_agent(signal.SIGTERM)
    with contextmanager(dead_host)(server):
        yield None
    server.plait("maintenance", "end", "h3")


def nothing(server: Server) -> Deed:
    yield None


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=3, provider=True, cluster=True) as lab:
        lab.start_agents(**AGENT_OPTIONS)
        for number, host in enumerate(lab.hosts.values()):
            pools = [{"base": f"172.{20 + number}.0.0/16", "size": 24}]
            Server(lab, Engine(host)).write_configuration({"default-address-pools": pools})
        start_engines(lab.hosts.values())
        yield lab


@pytest.fixture(scope="module")
def underlay() -> None:
    """Not judged in this lab."""


@pytest.fixture(scope="module")
def receiver(lab: Lab) -> Iterator[Receiver]:
    with netns.inside(
        lab.settings.fabric, lambda: Receiver(lab.settings.underlay_address(0))
    ).serving() as own:
        yield own


def named(receiver: Receiver, event: str) -> list[tuple[str, float]]:
    """Return the objects of all starts or ends, with their arrivals. A message about h3 counts once."""
    objects = []
    for request in receiver.requests:
        own = [row["object"].partition("@")[0] for row in json.loads(request.body)[event]]
        objects += [(name, request.at) for name in own if not ("h3" in own and re.match(r"\w+-h3", name))]
    return objects


@pytest.fixture(scope="module")
def rounds(lab: Lab, receiver: Receiver, tmp_path_factory) -> list[list[tuple[Callable, object]]]:
    """Start all projects, and return the deeds of each round with their targets."""
    chance, tmp_path = random.Random(SEED), tmp_path_factory.mktemp("weeks")
    h1, h2, h3 = (Server(lab, Engine(host)) for host in lab.hosts.values())
    rounds: list[list[tuple[Callable, object]]] = [[], [], [], []]
    for kind in KINDS:
        Project(h3, kind, tmp_path, only="web")
        projects = [Project(server, kind, tmp_path) for server in (h1, h2)]
        failures = chance.sample((crash, unhealthy, dead_replica, crash_loop), 4)
        planned = chance.sample((deployment, cold_backup, down, announced_work), 4)
        for deeds, *pair in zip(rounds, failures, planned, strict=True):
            deeds += zip(pair, chance.sample(projects, 2), strict=True)
    # A host that dies again within a minute continues its problem, so its two deeds are a round apart.
    first, second = chance.sample((dead_host, announced_reboot), 2)
    for deeds, deed in zip(rounds, (first, nothing, second, nothing), strict=True):
        deeds.append((deed, h3))
    h1.plait("status", "--wait", "25")
    h1.plait("notify", "set", receiver.url)
    return [chance.sample(deeds, len(deeds)) for deeds in rounds]


@pytest.mark.parametrize("number", range(4))
def test_each_failure_is_sent_and_no_planned_work(lab: Lab, receiver: Receiver, rounds, number: int) -> None:
    h1, before, failed_at = Server(lab, Engine(lab.host("h1"))), len(named(receiver, "started")), {}
    with ExitStack() as undoing:
        for deed, target in rounds[number]:
            print(time.strftime("%X"), deed.__name__, getattr(target, "name", "h3"), flush=True)
            if failed := undoing.enter_context(contextmanager(deed)(target)):
                failed_at[failed] = time.monotonic()
        time.sleep(LASTS_S)
        print(h1.status(), flush=True)
    wait_until(lambda: "all is well" in h1.status(), "all is repaired", timeout_s=90, every_s=2)
    sent = named(receiver, "started")[before:]
    assert sorted(name for name, _ in sent) == sorted(failed_at)
    print(delays_s := {name: round(at - failed_at[name]) for name, at in sent}, flush=True)
    assert max(delays_s.values()) <= LASTS_S


def test_only_the_ends_of_the_failures_follow(receiver: Receiver) -> None:
    starts = named(receiver, "started")
    time.sleep(LASTS_S)
    assert named(receiver, "started") == starts
    assert {name for name, _ in named(receiver, "ended")} >= {name for name, _ in starts}
