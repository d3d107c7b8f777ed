"""An application on three hosts, with real Docker engines and the real waiting times. It takes ten minutes.

The store is in the lab's fabric, and so is the receiver. A manager's death is that of h1 and of the store.
"""

import json
import signal
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.conftest import create_network
from tests.support import power
from tests.support.receiver import SECRET, Receiver, news

from plait.lab import netns
from plait.lab.engine import start_engines
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

SERVER = "image: lab, stop_signal: SIGKILL, restart: always"
COMPOSE = f"""\
name: polls
services:
  app: {{{SERVER}, command: [httpd, -f]}}
  db:
    {{{SERVER}, command: [httpd, -f],
     healthcheck: {{test: [CMD, sh, -c, "test ! -e /broken"], interval: 3s, retries: 1}}}}
  worker: {{{SERVER}, command: [sh, -c, "$WORK"]}}
  migrate: {{image: lab, command: [sh, -c, "exit 0"]}}
networks: {{default: {{name: polls, external: true}}}}
"""
PLACEMENT = {"app": ("h1", "h2"), "db": ("h1",), "worker": ("h3",), "migrate": ("h2", "--mode", "job")}


class Cluster:
    def __init__(self, lab: Lab, receiver: Receiver, file: Path) -> None:
        self.lab, self.receiver, self.file = lab, receiver, file
        self.engines = start_engines(lab.hosts.values())
        self._read = 0

    def plait(self, *words: str) -> str:
        return self.lab.host("h2").run(plait_command(), "--store", self.lab.settings.agents_store_url, *words)

    def deploy(self, host: str, work: str = "exec httpd -f") -> None:
        services = [name for name, hosts in PLACEMENT.items() if host in hosts]
        self.engines[host].compose(
            f"--file={self.file}", "up", "-d", "--force-recreate", *services, env={"WORK": work}
        )

    def boot(self, host: str) -> None:
        power.restore(self.lab, host)
        self.lab.host(host).start_agent(docker=True)
        self.engines[host].start()

    def unread(self) -> list[bytes]:
        return [request.body for request in self.receiver.requests if request.body][self._read :]

    def next_message(self) -> set[str]:
        began = time.monotonic()
        wait_until(self.unread, "a message arrives", timeout_s=120)
        body = self.unread()[0]
        self._read += 1
        print(f"after {time.monotonic() - began:.0f} s:", json.loads(body)["message"], flush=True)
        return news(body)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=3, cluster=True) as lab:
        lab.start_agents(docker=True)
        yield lab


@pytest.fixture(scope="module")
def underlay() -> None:
    """Not judged in this lab."""


@pytest.fixture(scope="module")
def cluster(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    (file := tmp_path_factory.mktemp("polls") / "compose.yaml").write_text(COMPOSE)
    with netns.inside(
        lab.settings.fabric, lambda: Receiver(lab.settings.underlay_address(0))
    ).serving() as receiver:
        cluster = Cluster(lab, receiver, file)
        cluster.plait("application", "create", "polls")
        for service, hosts in PLACEMENT.items():
            cluster.plait("application", "place", "polls", service, *hosts)
        for host, engine in cluster.engines.items():
            create_network("polls", engine)
            cluster.deploy(host)
        cluster.plait("status", "--wait", "25")
        cluster.plait("notify", "set", receiver.url, "--heartbeat", receiver.url)
        assert cluster.next_message() == set()
        yield cluster
        assert not cluster.unread()
        assert not any(SECRET in host.agent_log.read_text() for host in lab.hosts.values())


def ends_of(starts: set[str]) -> set[str]:
    return {f"-{event[1:]}" for event in starts}


def test_the_status_is_well_while_a_new_container_waits_for_its_start(cluster: Cluster) -> None:
    compose = partial(cluster.engines["h2"].compose, f"--file={cluster.file}", env={"WORK": ""})
    compose("create", "--force-recreate", "app")
    cluster.plait("status")
    compose("start", "app")


def test_failing_services_are_reported_but_no_deployment_and_no_restart(lab: Lab, cluster: Cluster) -> None:
    for number in range(10):
        cluster.deploy(f"h{number % 3 + 1}")
    cluster.plait("status", "--wait", "25")
    cluster.engines["h1"].docker("exec", "polls-db-1", "sh", "-c", ": >/broken")
    cluster.engines["h2"].docker("kill", "polls-app-1")
    cluster.deploy("h3", work="exit 1")
    starts = cluster.next_message()
    assert starts == {
        "+application-service-unhealthy polls:db@h1",
        "+application-replica-stopped polls:app@h2",
        "+application-service-restarts polls:worker@h3",
    }
    for name, host in lab.hosts.items():
        host.kill_agent(signal.SIGTERM)
        host.start_agent(docker=True)
        lab.wait_ready(name)
    for name in lab.hosts:
        cluster.deploy(name)
    assert cluster.next_message() == ends_of(starts)


def test_a_dead_member_is_one_message_with_its_consequences(lab: Lab, cluster: Cluster) -> None:
    power.cut(lab, "h3")
    starts = cluster.next_message()
    assert starts == {"+host-dead h3", "+application-service-stopped polls:worker"}
    cluster.boot("h3")
    assert cluster.next_message() == ends_of(starts)


def test_a_dead_manager_is_one_message_from_a_survivor(lab: Lab, cluster: Cluster) -> None:
    lab.storage.stop()
    power.cut(lab, "h1")
    before = len(cluster.receiver.requests)
    assert cluster.next_message() == {"+store-unreachable store"}
    lab.storage.start()
    cluster.boot("h1")
    assert cluster.next_message() == {"-store-unreachable store"}
    assert "GET" in {request.method for request in cluster.receiver.requests[before:]}
    history = json.loads(cluster.plait("problem", "history", "-o", "json"))
    (outage,) = (row for row in history if row["code"] == "store-unreachable")
    assert outage["text"] == "store: h2 can't reach the store, and has lost contact with 1 host (h1)"
    assert outage["ended"]
