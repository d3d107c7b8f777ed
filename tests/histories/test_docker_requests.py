"""The store's requests while Docker waits for a network or a removal."""

import asyncio
from collections import Counter
from contextlib import contextmanager
from unittest.mock import patch

from tests.histories.test_docker_faults import on_host, run

from plait.intent import audit


@contextmanager
def requests(host):
    counts, link = Counter(), host.agent.link

    def counted(name, kind):
        plain = getattr(link, name)

        async def call(*arguments):
            counts[kind] += 1
            return await plain(*arguments)

        return patch.object(link, name, call)

    with counted("get", "reads"), counted("snapshots", "reads"), counted("commit", "commits"):
        yield counts


def within(counts, *, reads, commits):
    return 0 < counts["reads"] <= reads and 0 < counts["commits"] <= commits


@on_host
async def test_a_new_network_takes_one_commit_and_its_spare_addresses_another(host, docker):
    with requests(host) as counts:
        await docker.create_network("new", "10.9.0.0/24")
    assert within(counts, reads=30, commits=2), counts
    assert not (await host.intent.networks.get("new")).is_unfinished
    assert await audit(host.intent.store) == []


@on_host
async def test_networks_that_are_created_at_once_don_t_disturb_each_other(host, docker):
    with requests(host) as counts:
        await asyncio.gather(*(docker.create_network(f"n{n}", f"10.{n}.0.0/24") for n in (7, 8, 9)))
    assert within(counts, reads=90, commits=6), counts


@on_host
async def test_a_container_is_removed_in_one_commit_and_its_network_in_two(host, docker):
    container = await run(docker, "web")
    await asyncio.sleep(5)
    with requests(host) as counts:
        await docker.stop(container, remove=True)
    assert within(counts, reads=2, commits=1), counts
    await asyncio.sleep(5)
    with requests(host) as counts:
        await docker.remove_network("back")
    assert within(counts, reads=24, commits=2), counts
    assert [network.name for network in await host.intent.networks.list()] == ["front"]
    assert await audit(host.intent.store) == []
