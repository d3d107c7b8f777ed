"""A stopped container keeps its groups, its address and its service, and a removed one does not."""

import asyncio
import random
from unittest.mock import patch

import pytest
from tests.histories.test_docker import Host, docker_host
from tests.histories.test_docker_faults import on_host, run
from tests.histories.test_stores import rush
from tests.support.tiers import sized

from plait.diagnose.status import overview


@on_host
@pytest.mark.ci
async def test_containers_start_with_their_recorded_groups_while_dockerd_answers_nothing(host, docker):
    await run(docker, "plain")
    await run(docker, "jailed", {"plait.groups": "jail"})
    first = {}

    def note_groups(container):
        first[container.name] = host.agent.ports()[container.endpoints["back"]["MacAddress"]].groups

    host.devices, host.disk.saved = {}, dict(host.disk.synced)
    host.restart_agent()
    docker.create("unknown", {"plait.groups": "jail"}, ("back",)).state = "running"
    with patch.object(docker, "on_running", note_groups):
        docker.crash()
        await host.check_settled()
    assert first == {"plain": (), "jailed": host.groups["jail"], "unknown": host.groups["missing"]}


@on_host
@pytest.mark.ci
async def test_new_containers_leave_a_stopped_one_its_address_during_an_outage(host, docker):
    job, old = await run(docker, "job"), await run(docker, "old")
    address = job.endpoints["back"]["IPAddress"]
    await docker.stop(job)
    host.set_cut(True)
    host.restart_agent()
    await asyncio.sleep(5)
    for number in range(20):
        if (new := await run(docker, f"new{number}")).error:
            break
    assert "does not hold a free address" in new.error
    await docker.stop(old, remove=True)
    assert (await run(docker, "successor")).state == "running"
    await docker.start(job)
    assert (job.error, job.endpoints["back"]["IPAddress"]) == ("", address)


async def history(seed):
    chance = random.Random(seed)
    async with docker_host(chance) as h1:
        await h1.intent.hosts.create("h2")
        hosts = h1, Host(h1.intent, chance, h1.groups, 28, name="h2")
        await hosts[1].docker.create_network("back", "10.1.0.0/24")
        alive = [(host, await run(host.docker, host.name, {"plait.service": "shop:80"})) for host in hosts]

        async def check():
            for host in hosts:
                host.set_cut(False)
            await asyncio.sleep(10)
            codes = {p.code for p in (await overview(h1.intent.store)).verdict if p.name == "shop"}
            is_down = bool(alive) and not any(host.running() for host in hosts)
            assert ("service-empty" in codes) == is_down

        while alive:
            host, container = chance.choice(alive)
            match chance.choice(("stop", "stop", "start", "remove", "agent", "store")):
                case "start":
                    await host.docker.start(container)
                case "stop":
                    await host.docker.stop(container)
                case "remove":
                    await host.docker.stop(container, remove=True)
                    alive.remove((host, container))
                case "agent":
                    host.restart_agent()
                case "store":
                    host.set_cut(True)
            if chance.random() < 0.5:
                await check()
        chance.choice(hosts).restart_agent()
        await check()
        await asyncio.gather(*(host.check_quiet() for host in hosts))
        hosts[1].agent.kill()


@pytest.mark.parametrize("seed", range(sized(100, quick=6)))
@pytest.mark.ci
def test_a_service_without_backends_is_a_problem_until_its_last_container_is_removed(seed):
    rush(history(seed))
