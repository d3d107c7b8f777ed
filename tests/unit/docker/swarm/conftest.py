import asyncio
from collections.abc import AsyncIterator

import pytest
from tests.unit.docker.swarm.swarms import Node, Swarm


@pytest.fixture
def swarm() -> Swarm:
    return Swarm()


@pytest.fixture
async def nodes(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[list[Node]]:
    nodes = [Node(swarm, host, monkeypatch) for host in ("h1", "h2")]
    working = asyncio.gather(*(node.queue.run() for node in nodes))
    yield nodes
    working.cancel()
    with pytest.raises(asyncio.CancelledError):
        await working


@pytest.fixture
def leader(nodes: list[Node]) -> Node:
    return nodes[0]


@pytest.fixture
def worker(nodes: list[Node]) -> Node:
    return nodes[1]
