"""The connections of a deleted host to etcd, here to a server on loopback."""

import asyncio
import os
import shutil
import socket

from tests.cluster.conftest import until

from plait.cluster.etcd import users
from plait.diagnose.problems import reported_problems
from plait.store.memory import MemoryStore


async def test_a_connection_that_can_not_be_ended_is_a_problem_until_it_ends(tmp_path, monkeypatch) -> None:
    # As on a kernel without CONFIG_INET_DIAG_DESTROY, where `ss --kill` does nothing and exits with 0.
    (tmp_path / "ss").write_text(f'#!/bin/sh\n[ "$1" = --kill ] || exec {shutil.which("ss")} "$@"\n')
    (tmp_path / "ss").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(users, "CHECK_S", 0.02)
    monkeypatch.setattr(users, "REPORT_TTL_S", 1.0)
    store, texts = MemoryStore(), []

    async def is_reported() -> bool:
        texts[:] = [each.text for each in await reported_problems(store)]
        return bool(texts)

    async def is_well() -> bool:
        return not await is_reported()

    with socket.create_server(("127.0.0.1", 0)) as etcd:
        removed = users.RemovedHosts(store, etcd_port=etcd.getsockname()[1])
        running = asyncio.create_task(removed.run())
        with socket.create_connection(etcd.getsockname()), etcd.accept()[0]:
            await removed.disconnect("h2", "127.0.0.1")
            await until(is_reported)
            assert texts[0].startswith("the deleted host h2 can still read the store")
        with socket.create_connection(etcd.getsockname()), etcd.accept()[0]:  # A new one has no rights.
            await until(is_well)
        running.cancel()
