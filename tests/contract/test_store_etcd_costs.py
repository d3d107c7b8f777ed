"""The operations and messages that bulk work and commands cost on etcd."""

import asyncio
import json
import subprocess
import sys
from contextlib import aclosing

from tests.support.daemons.etcd import EtcdServer
from tests.support.stores import FaultyStore

from plait.agent.feeds.known_store import KnownStore
from plait.lab.recipes import ServerTls
from plait.store.api import ABSENT, Committed, Conflict, Delete, KeyAt, Put, Revision
from plait.store.etcd.driver import EtcdStore

WRITER = """
import asyncio, sys
from plait.store.api import Put
from plait.store.etcd.driver import EtcdStore

async def write(endpoint, commits, *prefixes):
    store = EtcdStore([endpoint])
    for number in range(int(commits)):
        await store.commit([], [Put(f"{prefix}{number}", bytes(300)) for prefix in prefixes])
    await store.close()

asyncio.run(write(*sys.argv[1:]))
"""

STATUS = """
import json, ssl, sys
from plait.cli.main import run
from plait.store.etcd import client

costs, unary = [], client.unary
client.unary = lambda endpoint, method, *rest: costs.append(method.path) or unary(endpoint, method, *rest)
ssl.SSLContext.load_default_certs = lambda *_: costs.append("system's CAs")
assert run(["--store", sys.argv[1], "status"]) == 3
print(json.dumps([costs, list(sys.modules)]), file=sys.stderr)
"""


def test_status_makes_few_requests_and_imports_no_unused_library(tmp_path, authority):
    server = EtcdServer(tmp_path / "etcd", tls=ServerTls(*authority.issue("server")))
    server.start()
    try:
        command = [sys.executable, "-c", STATUS, f"{server.url}?ca={authority.ca}"]
        costs, modules = json.loads(subprocess.run(command, capture_output=True, check=True).stderr)
    finally:
        server.kill()
    assert "system's CAs" not in costs
    assert len(costs) <= 11, costs
    assert {"structlog", "google.protobuf.text_format"}.isdisjoint(modules)


async def test_a_large_commit_carries_reads_only_after_a_conflict(server, opened):
    store = opened(EtcdStore([server.endpoint]))
    reads: list[int] = []
    ask_once = store._client.ask_once

    async def counted(method, question):
        reads.append(len(question.failure))
        return await ask_once(method, question)

    store._client.ask_once = counted
    absent = [KeyAt(f"k{number}", ABSENT) for number in range(100)]
    assert isinstance(await store.commit(absent, [Put("k7", b"first")]), Committed)
    assert reads == [0]
    for compares in (absent, absent[:10]):
        assert await store.commit(compares, [Put("k7", b"second")]) == Conflict((absent[7],))
    assert reads == [0, 0, 100, 10]
    assert (await store.get(["k7"])).items["k7"].value == b"first"


async def test_hosts_that_are_lost_together_cost_an_agent_a_few_reads(server, opened):
    etcd = opened(EtcdStore([server.endpoint]))
    counted, names = FaultyStore(etcd), [f"hosts/{number}" for number in range(100)]
    store = KnownStore(counted, "h1", boot="", needed_keys=list)
    await store.commit([], [Put(name, b"") for name in names])
    async with (
        aclosing(store.watch("hosts/", Revision(1))) as watch,
        aclosing(etcd.watch("end", Revision(1))) as other,
    ):
        await anext(watch)
        reads, end = counted.count("get"), asyncio.ensure_future(anext(other))
        for name in names:
            await etcd.commit([], [Delete(name)])
        await etcd.commit([], [Put("end", b"")])
        await end
        removed = []
        while len(removed) < len(names):
            removed += [change.key for change in (await anext(watch)).changes]
    assert removed == names
    assert counted.count("get") - reads <= 10


async def test_a_busy_client_receives_many_commits_in_one_message(server, opened):
    store = opened(EtcdStore([server.endpoint]))
    prefixes, commits = [f"{number}/" for number in range(50)], 100
    watching = asyncio.Barrier(len(prefixes) + 1)

    async def messages(prefix: str) -> int:
        received, count = [], 0
        async with aclosing(store.watch(prefix, Revision(1))) as watch:
            await anext(watch)
            await watching.wait()
            while len(received) < commits:
                received += [change.key for change in (await anext(watch)).changes]
                count += 1
        assert received == [f"{prefix}{number}" for number in range(commits)]
        return count

    await store.commit([], [Put(prefix, b"") for prefix in prefixes])
    counts = asyncio.gather(*map(messages, prefixes))
    await watching.wait()
    # The writer blocks this event loop, as compiling does in an agent.
    subprocess.run([sys.executable, "-c", WRITER, server.endpoint, str(commits), *prefixes], check=True)
    assert sum(await counts) < commits * len(prefixes) / 2
