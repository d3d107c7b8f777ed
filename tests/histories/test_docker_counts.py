"""The steps of a start, a restart and a removal. A figure here may fall, and must not rise unnoticed."""

import asyncio
from collections import Counter
from contextlib import ExitStack, asynccontextmanager
from unittest.mock import patch

from tests.histories.test_docker import restart
from tests.histories.test_docker_faults import on_host, run

from plait.model.view.view import View

_UNDER_LOCK = ("RequestAddress", "CreateEndpoint")
_OF_THREADS = ("make_veth", "set_alias", "remove", "aliases", "reached")
"""The methods of `HostLinks` that wait for a thread."""


@asynccontextmanager
async def counted(host):
    """Count the agent's steps in the block, and until it is at rest again."""
    agent, docker, counts = host.agent, host.docker, Counter()
    clock, answer = asyncio.get_running_loop().time, agent.plugin.answer
    locking = set()

    def count(target, method, name):
        def counting(*arguments):
            counts[name] += 1
            counts[f"{name} under Docker's lock"] += asyncio.current_task() in locking
            return original(*arguments)

        original = getattr(target, method)
        patches.enter_context(patch.object(target, method, counting))

    async def timed(path, body):
        if not path.endswith(_UNDER_LOCK):
            return await answer(path, body)
        locking.add(asyncio.current_task())
        began, asked = clock(), docker.asked["list"]
        reply = await answer(path, body)
        # Every thread and every request takes virtual time. A restart waits for Docker's list.
        counts["waits under Docker's lock"] += clock() > began and docker.asked["list"] == asked
        return reply

    await asyncio.sleep(20)
    with ExitStack() as patches:
        patches.enter_context(patch.object(agent.plugin, "answer", timed))
        patches.enter_context(patch.object(View, "mtu_bytes", return_value=1450))  # No host is live here.
        count(agent.own.records, "commit", "replica commits")
        count(agent.engine, "change", "changes of the view")
        count(agent.links, "set_mtu", "MTUs set")
        for method in _OF_THREADS:
            count(agent.links, method, "jobs for threads")
        count(host.disk, "sync", "syncs")
        count(agent.link, "commit", "store commits")
        for method in ("get", "snapshots"):
            count(agent.link, method, "store reads")
        docker.asked.clear()
        yield counts
        await asyncio.sleep(20)
    counts["Docker's lists"] = docker.asked["list"]


def check(counts, *, commits, changes, threads, lists, syncs, store_reads, store_commits):
    """All other steps must not happen at all."""
    limits = {
        "replica commits": commits,
        "changes of the view": changes,
        "jobs for threads": threads,
        "Docker's lists": lists,
        "syncs": syncs,
        "store reads": store_reads,
        "store commits": store_commits,
    }
    assert {name: count for name, count in counts.items() if count > limits.get(name, 0)} == {}


@on_host
async def test_a_start_writes_its_port_and_then_its_names(host, docker):
    await run(docker, "first")
    async with counted(host) as counts:
        await run(docker, "web", {"plait.groups": "jail"})
    check(counts, commits=2, changes=4, threads=1, lists=0, syncs=2, store_reads=2, store_commits=1)


@on_host
async def test_a_restart_asks_docker_only_for_its_former_address(host, docker):
    web = await run(docker, "web", {"plait.groups": "jail"})
    async with counted(host) as counts:
        await restart(docker, web)
    check(counts, commits=2, changes=8, threads=2, lists=1, syncs=4, store_reads=4, store_commits=2)


@on_host
async def test_a_removal_commits_nothing_in_the_replica(host, docker):
    await run(docker, "first")
    web = await run(docker, "web", {"plait.groups": "jail"})
    async with counted(host) as counts:
        await docker.stop(web, remove=True)
    check(counts, commits=0, changes=3, threads=1, lists=0, syncs=2, store_reads=2, store_commits=2)


@on_host
async def test_no_start_of_a_new_project_waits_under_docker_s_lock(host, docker):
    await docker.create_network("shop", "10.3.0.0/24", prefix_v6="fd00:3::/64")
    async with counted(host) as counts:
        containers = []
        for number in range(20):  # Compose creates all containers first.
            containers.append(docker.create(f"c{number}", {}, ("shop",)))
            await asyncio.sleep(0.02)
        await asyncio.gather(*map(docker.start, containers))
    assert len(host.running()) == 20
    check(counts, commits=40, changes=70, threads=20, lists=0, syncs=9, store_reads=22, store_commits=9)


@on_host
async def test_a_start_lists_the_containers_if_docker_s_files_can_t_be_read(host, docker):
    docker.has_files = False
    async with counted(host) as counts:
        await run(docker, "web", {"plait.groups": "jail"})
    assert counts["Docker's lists"] == 1
    assert [port.groups for port in host.agent.ports().values()] == [host.groups["jail"]]


@on_host
async def test_join_sets_an_mtu_that_the_link_lacks(host, docker):
    with patch.object(host.agent.plugin.parts.endpoints._attachments, "link_mtu", return_value=1280):
        async with counted(host) as counts:
            await run(docker, "web")
    assert counts["MTUs set"] == 1
