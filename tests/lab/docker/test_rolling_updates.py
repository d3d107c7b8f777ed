"""A container gets connections while Docker calls it healthy, so a rolling update loses no request."""

import threading
from collections import Counter
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from tests.lab.docker.conftest import PLUGIN, Engines, MakeNetwork
from tests.lab.docker.containers import fetch, page, start, taking
from tests.lab.outside.ways import exit_of
from tests.support.tiers import sized

from plait.lab.daemons.engine import Engine
from plait.lab.daemons.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.store import keys

UPDATES = sized(20, quick=2)
SERVER = "sleep 1; httpd -f -h / -p 80 & trap 'sleep 1; kill $!; sleep 1; exit' TERM; wait"
"""Listens from 1 s after its start until 1 s after SIGTERM, and ends another second later."""
ABRUPT = "sleep 1; httpd -f -h / -p 80 & trap 'kill $!; sleep 2; exit' TERM; wait"
"""Closes its port at SIGTERM."""
CHECKED = ("--health-cmd=wget -qO- http://127.0.0.1/", "--health-interval=500ms", "--health-retries=100")
SERVED = ("plait.service=shop:80", "plait.publish=8080:80", "plait.health=tcp")


@contextmanager
def requests(targets: Mapping[str, tuple[str, str]]) -> Iterator[Counter[str]]:
    """Count the answered and the lost requests of clients, each a namespace and an address, 20 a second."""
    counts, is_done = Counter[str](), threading.Event()

    def ask(name: str) -> None:
        while not is_done.wait(0.05):
            try:
                counts[f"{name} {'answered' if fetch(*targets[name]) else 'lost'}"] += 1
            except OSError as error:
                counts[f"{name} lost: {error!r}"] += 1

    for name, target in targets.items():
        wait_until(lambda target=target: page(*target), f"{name} is answered")
    with ThreadPoolExecutor(len(targets)) as pool:
        asking = [pool.submit(ask, name) for name in targets]
        try:
            yield counts
        finally:
            is_done.set()
    for each in asking:
        each.result()
    print(dict(counts))


def address_of(lab: Lab, service: str) -> str:
    return lab.frontend.run(lambda intent: intent.services.get(service)).ips[0]


@pytest.mark.parametrize(
    "server",
    [pytest.param(ABRUPT, marks=pytest.mark.slow), SERVER],
    ids={ABRUPT: "abrupt", SERVER: "late"}.get,
)
def test_rolling_updates_lose_no_request(
    lab: Lab, engines: Engines, network: MakeNetwork, internet: Network, server: str
) -> None:
    web = network("--opt", f"plait.external={internet.name}")
    hosts = engines["h1"], engines["h2"]

    def release(number: int) -> None:
        engine, name = hosts[number % 2], f"v{number}"
        options = (*CHECKED, "--stop-signal=TERM", *(f"--label={each}" for each in SERVED))
        start(engine, web, name, *options, command=("sh", "-c", server))
        wait_until(
            lambda: engine.ask("GET", f"/containers/{name}/json")["State"]["Health"]["Status"] == "healthy",
            f"{name} is healthy",
        )

    release(0)
    start(engines["h3"], web, "client")
    wait_until(lambda: taking(lab, "shop"), "the first release serves")
    outside = wait_until(lambda: exit_of(lab, "h3", internet), "h3 is outside").address(4)
    targets = {
        "service": (str(engines["h3"].namespaces()["client"]), address_of(lab, "shop")),
        "published": (lab.outside.far, f"{outside}:8080"),
    }
    with requests(targets) as counts:
        for number in range(UPDATES):
            release(number + 1)
            hosts[number % 2].docker("stop", f"v{number}")
    assert set(counts) == {"service answered", "published answered"}, counts


@pytest.mark.slow
def test_a_container_is_drained_while_it_is_paused_or_unhealthy_but_not_by_a_reload(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web, h1 = network(hosts=("h1",)), engines["h1"]
    label, check = "--label=plait.service=shop:80", "--health-cmd=cat /index.html"
    start(h1, web, "checked", label, check, "--health-interval=300ms", "--health-retries=1")
    start(h1, web, "plain", label, "--stop-signal=USR1")

    def only(*names: str) -> None:
        wait_until(lambda: taking(lab, "shop") == set(names), f"connections go to {names}")

    only("checked", "plain")
    # As process 1, `sleep` ignores these signals.
    h1.docker("kill", "--signal=HUP", "plain")
    h1.docker("pause", "plain")
    only("checked")
    h1.docker("unpause", "plain")
    only("checked", "plain")
    h1.docker("kill", "--signal=USR1", "plain")
    only("checked")
    h1.docker("restart", "-t", "0", "plain")
    only("checked", "plain")
    h1.docker("exec", "checked", "busybox", "rm", "/index.html")
    only("plain")


@pytest.mark.slow
def test_a_swarm_loses_no_request_while_it_starts_new_tasks_first(
    lab: Lab, engines: Engines, manager: Engine, internet: Network
) -> None:
    drivers = ("--driver", PLUGIN, "--ipam-driver", PLUGIN)
    options = ("--opt", "plait.network=tasks", "--opt", f"plait.external={internet.name}")
    manager.docker("network", "create", *drivers, *options, "tasks")
    create = ("service", "create", "--detach", "--network=tasks")
    manager.docker(*create, "--name=client", "--mode=global", "--stop-signal=KILL", IMAGE, "sleep", "600")
    labels = [f"--container-label={each}" for each in SERVED]
    rolling = ("--name=web", "--replicas=2", "--update-order=start-first", "--update-monitor=1s")
    manager.docker(*create, *rolling, *CHECKED, *labels, IMAGE, "sh", "-c", SERVER)
    wait_until(lambda: len(taking(lab, "web.tasks")) == 2, "both tasks serve", timeout_s=60)
    (client,) = [at for name, at in engines["h3"].namespaces().items() if name.startswith("client")]
    outside = wait_until(lambda: exit_of(lab, "h3", internet), "h3 is outside").address(4)
    targets = {
        "virtual": (str(client), address_of(lab, "web.tasks")),
        "published": (lab.outside.far, f"{outside}:8080"),
    }
    with requests(targets) as counts:
        for _ in range(2):
            before = taking(lab, "web.tasks")
            manager.docker("service", "update", "--force", "--quiet", "web", timeout_s=120)
            # The command may return before Docker stops the last old task.
            wait_until(lambda old=before: old.isdisjoint(taking(lab, "web.tasks")), "old tasks are drained")
    manager.docker("service", "rm", "web", "client")
    wait_until(lambda: not any(each.docker("ps", "-q") for each in engines.values()), "all end", timeout_s=60)
    manager.docker("network", "rm", "tasks")
    wait_until(
        lambda: not lab.frontend.run(lambda intent: intent.store.snapshot(keys.SWARM)).items,
        "no address is given any more",
    )
    assert set(counts) == {"virtual answered", "published answered"}, counts
