"""The sockets of a connectivity test."""

import asyncio
import socket
import subprocess
from contextlib import closing

import pytest

from plait.frontends.connectivity import exchanges
from plait.lab.waiting import wait_until
from plait.net.devices.namespaces import PrivateNamespace


async def test_closed_connections_release_their_namespace_when_the_peer_is_gone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(exchanges, "_CONNECTION_S", 0.5)
    with closing(PrivateNamespace()) as namespace:
        await namespace.open()

        def run(*command: str) -> str:
            return subprocess.check_output(["nsenter", f"--net={namespace.path}", *command], text=True)

        run("ip", "link", "set", "lo", "up")
        with await exchanges.listen(namespace, socket.SOCK_STREAM, 80) as listener:
            client = await exchanges.connect(namespace, "127.0.0.1", 80)
            server, _ = await asyncio.get_running_loop().sock_accept(listener)
        with client, server:
            assert len(run("ss", "-Ht").splitlines()) == 2
            run("nft", "add table t; add chain t c { type filter hook input priority 0; policy drop; }")
        wait_until(lambda: not run("ss", "-Ht"), "the kernel has ended both sockets")
