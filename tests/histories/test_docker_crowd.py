"""A container's start costs the agent little more on a crowded host, and has the same result."""

import asyncio
import random
import sys
from collections import Counter
from contextlib import contextmanager
from unittest.mock import Mock, patch

import pytest
from tests.histories.test_docker import docker_host, history, restart
from tests.histories.test_docker_faults import on_host, run
from tests.histories.test_stores import rush
from tests.support.tiers import sized

from plait.docker.containers.inventory import Inventory
from plait.docker.driver import starting
from plait.net.docker.engine import DockerEngine

pytestmark = pytest.mark.ci


@pytest.fixture(autouse=True)
def _every_host_is_crowded(monkeypatch):
    monkeypatch.setattr(starting, "CROWD", 0)


@contextmanager
def counted_calls():
    """Count the calls of Python functions by their names, without those of the tests' models."""
    calls = Counter()

    def count(frame, event, argument):
        if event == "call" and not frame.f_globals.get("__name__", "").startswith("tests."):
            calls[frame.f_code.co_qualname] += 1

    sys.setprofile(count)
    try:
        yield calls
    finally:
        sys.setprofile(None)


def of_compose(name):
    labels = {"project": name, "service": "web", "oneoff": "False"}
    return {f"com.docker.compose.{key}": value for key, value in labels.items()}


async def cost_beside(docker, count):
    """Return the calls for a container's start and removal beside so many others: the fewest of three."""
    names = [f"c{number}" for number in range(len(docker.containers), count)]
    await asyncio.gather(*(run(docker, name, of_compose(name), ("wide",)) for name in names))
    await asyncio.sleep(20)
    costs = []
    for name in (f"{count}-{turn}" for turn in range(3)):
        with counted_calls() as calls:
            await docker.stop(await run(docker, name, of_compose(name), ("wide",)), remove=True)
            await asyncio.sleep(2)
        costs.append(calls)
    return min(costs, key=Counter.total)


def test_a_neighbour_adds_few_calls_to_a_start_and_a_removal():
    async def compare():
        async with docker_host(random.Random(0)) as host:
            await host.docker.create_network("wide", "10.64.0.0/20")
            host.docker.on_running = lambda container: None  # That check reads all ports.
            few, many = await cost_beside(host.docker, 10), await cost_beside(host.docker, 110)
            assert len(host.running()) == 110
            assert (many.total() - few.total()) / 100 < 8, (many - few).most_common(8)

    rush(compare())


@on_host
async def test_a_container_gets_its_address_and_groups_without_a_look_at_the_others(host, docker):
    for number in range(4):
        await run(docker, f"other{number}", networks=("front",))
    jailed = await run(docker, "jailed", {"plait.groups": "jail"})
    address, first = jailed.endpoints["back"]["IPAddress"], []
    docker.on_running = lambda _: first.append(host.agent.ports()[jailed.endpoints["back"]["MacAddress"]])
    docker.shown.clear()
    await restart(docker, jailed)
    assert [(port.ips, port.groups) for port in first] == [((address,), host.groups["jail"])]
    assert docker.shown == (set() if docker.version >= 29 else {jailed.id})


@on_host
async def test_a_restart_waits_for_no_inspection_if_all_others_are_in_its_network(host, docker):
    await run(docker, "other")
    web = await run(docker, "web")
    address = web.endpoints["back"]["IPAddress"]
    with patch.object(host.agent.plugin.parts.starting, "_inspect") as inspect:
        await restart(docker, web)
    assert (inspect.call_count, web.endpoints["back"]["IPAddress"]) == (0, address)


@on_host
async def test_only_a_container_with_a_removed_one_s_name_costs_a_list_and_gets_its_address(host, docker):
    await run(docker, "other")
    job = await run(docker, "job")
    address = job.endpoints["back"]["IPAddress"]
    await docker.stop(job, remove=True)
    await asyncio.sleep(2)
    with patch.object(DockerEngine, "stopped_containers", side_effect=OSError) as listed:
        await run(docker, "web")
    assert listed.call_count == 0
    assert (await run(docker, "job")).endpoints["back"]["IPAddress"] == address


def test_a_starting_docker_is_left_with_few_abandoned_lists():
    async def boot():
        engine = Mock(containers=Mock(side_effect=asyncio.Event().wait))
        containers = starting.StartingContainers(engine, Inventory(), lambda id, name: ())
        options = {"sandbox": "", "by_networks": False, "identify": None}
        for _ in range(60):
            assert await containers.candidates("n", "e", {}, None, **options) is None
        assert engine.containers.call_count <= 7

    rush(boot())


@pytest.mark.slow
def test_a_thousand_containers_return_after_a_crash_of_docker():
    async def crash():
        async with docker_host(random.Random(0)) as host:
            docker = host.docker
            await docker.create_network("wide", "10.64.0.0/20")
            docker.on_running = lambda container: None
            for batch in range(50):
                await asyncio.gather(*(run(docker, f"c{batch}-{n}", networks=("wide",)) for n in range(20)))
            docker.crash()
            await asyncio.sleep(300)
            await host.check_settled()
            assert len(host.running()) == 1000

    rush(crash())


@on_host
async def test_a_running_container_gets_its_own_former_address_and_not_a_stopped_one_s(host, docker):
    job = await run(docker, "job")
    web = await run(docker, "web", {"plait.groups": "jail"}, networks=("front",))
    of_job = job.endpoints["back"]["IPAddress"]
    await docker.stop(job)
    addresses = []
    for _ in range(2):
        await docker.connect(web, "back")
        addresses.append(web.endpoints["back"]["IPAddress"])
        await asyncio.sleep(2)
        await docker.disconnect(web, "back")
    assert addresses[0] == addresses[1] != of_job


@on_host
async def test_one_request_is_repeated_for_all_containers_while_docker_takes_no_connection(host, docker):
    containers = [await run(docker, f"c{number}") for number in range(6)]
    with patch.object(docker, "_answer", side_effect=ConnectionRefusedError()) as refused:
        for container in containers:
            container.name += "-renamed"
            docker.emit("container", "rename", container.id)
        await asyncio.sleep(5)
        refused.reset_mock()
        await asyncio.sleep(10)
        assert refused.call_count <= 20
        assert host.status().count("Docker does not answer") == 1
    await host.check_settled()
    assert host.status() == "ok"


@pytest.mark.parametrize("seed", range(sized(60, quick=6)))
def test_random_histories_end_as_on_any_host(seed):
    rush(history(seed))
