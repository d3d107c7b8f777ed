"""A sound lab stays well while ports, published ports, services and backends come and go.

    python -m tests.soak.churn [--minutes 60] [--seed 1] [--pause 0] [--encrypted]

One user deploys and deletes, and the verdict of `plait status` is read twice a second. Agents run their
self-checks. Status 1: a verdict was not well; each such one is printed.
"""

import argparse
import os
import random
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing
from itertools import cycle

from tests.soak.threads import exit_code_of

from plait.diagnose.problems import line_of
from plait.diagnose.status import settled_overview
from plait.intent import Intent
from plait.intent.external.publishing import PortNumber
from plait.intent.services.service_spec import ServiceSpec
from plait.lab.answering import TCP_PORT, Answering
from plait.lab.endpoint import Endpoint
from plait.lab.frontend import Frontend
from plait.lab.host import PHYSICAL
from plait.lab.lab import Lab
from plait.model.security.policy import Protocol
from plait.model.services import Check, HealthCheck, ServicePort
from plait.store.open import open_store

MOST_APPS = 6
READ_EVERY_S = 0.5


class App:
    """A service with a health check, and its endpoints, which listen at a published port each."""

    def __init__(self, lab: Lab, name: str, host: str, numbers: Iterator[int]) -> None:
        self._lab = lab
        self._numbers = numbers
        self._name = name
        self._count = 0
        self._backends: list[tuple[Endpoint, Answering]] = []
        first = self._start(host)
        ports = (ServicePort(Protocol.TCP, 80, TCP_PORT),)
        spec = ServiceSpec(name=name, network="blue", ports=ports, health=HealthCheck(Check.TCP))
        lab.frontend.run(lambda intent: intent.services.create(spec))
        lab.frontend.run(lambda intent: intent.backends.add(name, first))

    def replace_backend(self, host: str) -> None:
        new = self._start(host)
        self._lab.frontend.run(lambda intent: intent.backends.add(self._name, new))
        self._stop_oldest()

    def delete(self) -> None:
        """Stop the backend first, so that the service is empty for a moment."""
        self._stop_oldest()
        self._lab.frontend.run(lambda intent: intent.services.delete(self._name))

    def _start(self, host: str) -> str:
        self._count += 1
        name = f"{self._name}-{self._count}"
        endpoint = self._lab.endpoint(name, network="blue", host=host)
        published = PortNumber(next(self._numbers), TCP_PORT)
        self._lab.frontend.run(lambda intent: intent.ports.set(name, namespace=endpoint.namespace))
        self._lab.frontend.run(
            lambda intent: intent.published.publish(published, name=name, network="office", port=name)
        )
        self._backends.append((endpoint, Answering(endpoint).__enter__()))
        return name

    def _stop_oldest(self) -> None:
        endpoint, server = self._backends.pop(0)
        server.stop()
        self._lab.frontend.run(lambda intent: intent.published.unpublish(endpoint.name))
        endpoint.delete()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--minutes", type=float, default=60.0)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--pause", type=float, default=0.0, help="seconds between two deployments")
    parser.add_argument("--encrypted", action="store_true", help="with the mesh, as 'plait cluster' has it")
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)
    counts, stop = Counter[str](), threading.Event()
    with ExitStack() as ending:
        name = f"churn-{os.getpid()}"
        lab = ending.enter_context(Lab.up(name, hosts=3, outside=True, encryption=options.encrypted))
        lab.start_agents(self_checks=True, reach="watch,gossip")
        lab.network("blue", "10.0.0.0/22", "fd00::/64")
        lab.frontend.run(_connect_to_the_outside)
        reader = threading.Thread(target=_read, args=(lab.settings.store_url, counts, stop))
        reader.start()
        ending.callback(reader.join)
        ending.callback(stop.set)
        until = time.monotonic() + 60 * options.minutes
        _work(lab, random.Random(options.seed), counts, until=until, pause_s=options.pause)
        assert reader.is_alive(), "the reader of verdicts has failed"
    print(
        ", ".join(
            f"{what}: {counts[what]}" for what in ("created", "replaced", "deleted", "well", "not well")
        )
    )
    return int(counts["not well"] > 0 or not counts["well"])


async def _connect_to_the_outside(intent: Intent) -> None:
    await intent.networks.create("office", physical=PHYSICAL)
    await intent.subnets.create("office", "203.0.113.0/24", gateway="203.0.113.1")
    await intent.routers.create("edge")
    for subnet in await intent.subnets.list(network="blue"):
        await intent.interfaces.add("edge", subnet.id)
    await intent.gateways.set("edge", "office")


def _work(lab: Lab, choose: random.Random, counts: Counter[str], *, until: float, pause_s: float) -> None:
    apps: list[App] = []
    numbers = cycle(range(10_000, 20_000))
    while time.monotonic() < until:
        host = choose.choice(list(lab.hosts))
        if choose.randrange(MOST_APPS) >= len(apps):
            apps.append(App(lab, f"app{counts['created']}", host, numbers))
            counts["created"] += 1
        elif choose.random() < 0.5:
            choose.choice(apps).replace_backend(host)
            counts["replaced"] += 1
        else:
            apps.pop(choose.randrange(len(apps))).delete()
            counts["deleted"] += 1
        time.sleep(pause_s)
    for app in apps:
        app.delete()


def _read(store_url: str, counts: Counter[str], stop: threading.Event) -> None:
    with closing(Frontend(lambda: open_store(store_url))) as frontend:
        while not stop.wait(READ_EVERY_S):
            verdict = frontend.run(lambda intent: settled_overview(intent.store)).verdict
            counts["not well" if verdict else "well"] += 1
            for each in verdict:
                print(time.strftime("%H:%M:%S"), line_of(each), flush=True)


if __name__ == "__main__":
    sys.exit(exit_code_of(main))
