"""A stack on three managers serves again without a human, and its updates lose no request."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import permutations

import pytest
from tests.lab.docker.test_rolling_updates import CHECKED, SERVER, requests
from tests.lab.swarm.judge import PLAIT, STACK, resolve, with_drivers
from tests.lab.swarm.nodes import (
    AGENT,
    assert_serves,
    assert_well,
    install_plait,
    kill_task,
    problems,
    rented_swarm,
    start_store,
)
from tests.support import power

from plait.lab.errors import LabError
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.swarm import Swarm, of_service

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def swarm() -> Iterator[Swarm]:
    with rented_swarm(hosts=3, managers=3) as swarm:
        install_plait(swarm)
        swarm.deploy("s", with_drivers(STACK, PLAIT))
        assert_serves(swarm)
        yield swarm


@pytest.fixture(scope="module", autouse=True)
def lab(swarm: Swarm) -> Lab:
    return swarm.lab


def _leader(swarm: Swarm) -> str:
    with suppress(LabError, OSError):
        for node in swarm.manager.ask("GET", "/nodes"):
            if node["ManagerStatus"].get("Leader"):
                return node["Description"]["Hostname"]
    return ""


def _assert_recovered(swarm: Swarm) -> None:
    """Wait until all tasks serve, and `api` is at the address that the swarm has now."""
    assert_serves(swarm)
    client = of_service(swarm.tasks(), "s_db")[0]
    swarm.wait(
        lambda: resolve(client.namespace, "api") == [swarm.virtual_addresses("s_api")["s_back"]],
        "the name leads to the swarm's virtual address",
    )
    assert_well(swarm)


def test_crashing_tasks_are_a_problem_until_an_update_fixes_them(swarm: Swarm) -> None:
    docker, options = swarm.manager.docker, ("--detach", "--no-resolve-image")
    settings = "--name=mailer", "--network=s_front", "--restart-delay=1s", "--constraint=node.hostname==h2"
    docker("service", "create", *options, *settings, IMAGE, "sh", "-c", "exit 9")
    try:
        text = "its tasks keep crashing on h2 (exit code 9, at "
        swarm.wait(lambda: any(text in each for each in problems(swarm)), "the loop is a problem")
        docker("service", "update", *options, "--args=sh -c 'sleep 999'", "mailer")
        assert_well(swarm)
    finally:
        docker("service", "rm", "mailer")


def test_a_rolling_update_and_a_drain_lose_no_request(swarm: Swarm) -> None:
    docker = swarm.manager.docker
    options = ("--name=shop", "--network=s_front", "--replicas=3", "--update-order=start-first", *CHECKED)
    labels = ("--label=plait.service=site:80", "--label=plait.publish=8090:80", "--update-monitor=1s")
    docker(
        "service", "create", "--detach", "--no-resolve-image", *options, *labels, IMAGE, "sh", "-c", SERVER
    )
    client = of_service(swarm.tasks(), "s_web")[0]
    targets = {
        "virtual": (client.namespace, swarm.virtual_addresses("shop")["s_front"]),
        "published": (swarm.lab.provider.far, f"{swarm.lab.host(client.host).address}:8090"),
    }
    with requests(targets) as lost:
        docker("service", "update", "--force", "--quiet", "shop", timeout_s=300)
        drained = next(task.host for task in of_service(swarm.tasks(), "shop") if task.host != client.host)
        docker("node", "update", "--availability=drain", drained)
        swarm.tasks(without=[drained])
        swarm.wait(lambda: not swarm.engines[drained].ask("GET", "/containers/json"), "the node is empty")
    docker("node", "update", "--availability=active", drained)
    docker("service", "rm", "shop")
    assert lost == []
    _assert_recovered(swarm)


def test_the_status_names_tasks_that_wait_for_an_address(swarm: Swarm) -> None:
    docker = swarm.manager.docker
    docker("network", "create", f"--driver={PLAIT['driver']}", "--opt=plait.netwrk=x", "misspelt")

    def wait_for_problem(waiting):
        swarm.wait(
            lambda: any(waiting in text and "did you mean plait.network" in text for text in problems(swarm)),
            f"the status has {waiting} and the reason",
        )

    wait_for_problem("network misspelt")
    # Docker 29 itself refuses a service in a network without addresses.
    if int(docker("version", "--format={{.Server.Version}}").partition(".")[0]) < 29:
        docker(
            "service", "create", "--detach", "--no-resolve-image", "--name=late", "--network=misspelt", IMAGE
        )
        wait_for_problem("task late.1")
        docker("service", "rm", "late")
    docker("network", "rm", "misspelt")
    assert_well(swarm)


@pytest.mark.parametrize("absent", ["store", "agents"])
def test_tasks_serve_after_a_change_of_leader(swarm: Swarm, absent: str) -> None:
    lab, former = swarm.lab, _leader(swarm)
    others = [engine for host, engine in swarm.engines.items() if host != former]
    swarm.manager = others[0]

    def failed_inits() -> int:
        return sum(engine.log.read_text().count("failed allocating network") for engine in others)

    before = failed_inits()
    if absent == "store":
        lab.storage.stop()
    else:
        for engine in others:
            engine.host.kill_agent()
    power.cut(lab, former)
    swarm.wait(lambda: _leader(swarm) not in ("", former), "another manager leads")
    if absent == "agents":
        swarm.wait(lambda: failed_inits() > before, "the new leader has given up")
        for engine in others:
            engine.host.start_agent(**AGENT)
    kill_task(swarm, "s_api", without=[former])
    assert_serves(swarm, without=[former])
    if absent == "store":
        start_store(lab)
    power.restore(lab, former)
    lab.host(former).start_agent(**AGENT)
    swarm.engines[former].start()
    swarm.wait(lambda: len(of_service(swarm.tasks(), "s_web")) == 3, "the former leader has a task")
    _assert_recovered(swarm)


@pytest.mark.parametrize("order", [*permutations(("dockerd", "agent", "store"))], ids="-".join)
def test_tasks_serve_after_a_power_cut(swarm: Swarm, order: tuple[str, ...]) -> None:
    lab = swarm.lab
    lab.storage.stop()
    for host in lab.hosts:
        power.cut(lab, host)
    for host in lab.hosts:
        power.restore(lab, host)
    for index, program in enumerate(order):
        if program == "store":
            if index == 2:
                assert_serves(swarm)  # A swarm needs only its own managers.
            start_store(lab)
        elif program == "agent":
            for host in lab.hosts.values():
                host.start_agent(**AGENT)
            sockets = [host.directory / "swarm.sock" for host in lab.hosts.values()]
            swarm.wait(
                lambda sockets=sockets: all(socket.exists() for socket in sockets), "the agents listen"
            )
        else:
            with ThreadPoolExecutor() as pool:
                list(pool.map(lambda engine: engine.start(), swarm.engines.values()))
            swarm.wait(lambda: _leader(swarm), "the swarm has a leader")
    swarm.wait(lambda: len(of_service(swarm.tasks(), "s_web")) == 3, "every node has a task")
    _assert_recovered(swarm)
