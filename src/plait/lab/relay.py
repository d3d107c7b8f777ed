"""Carries TCP connections from one namespace into another: `python -m plait.lab.relay FD ADDRESS PORT`.

The listening socket FD was opened outside and inherited; the process runs, and connects, in the other one.
"""

import asyncio
import contextlib
import socket
import sys
from pathlib import Path

from plait.lab.processes import spawn
from plait.runtime.own_modules import environment

_CHUNK_BYTES = 1 << 16


def start(
    listener: socket.socket, address: str, port: int, *, namespace: str, journal: Path, log: Path
) -> None:
    """Start a process of the lab that carries the connections of `listener` into `namespace`."""
    spawn(
        [sys.executable, "-m", __name__, str(listener.fileno()), address, str(port)],
        name=f"relay-{port}",
        journal=journal,
        log=log,
        namespace=namespace,
        env={"PYTHONPATH": environment()["PYTHONPATH"]},
        inherited=(listener.fileno(),),
    )


async def relay(listener: socket.socket, address: str, port: int) -> None:
    """Serve `listener` until cancelled; every connection gets one of its own to `address`."""

    async def carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            to_reader, to_writer = await asyncio.open_connection(address, port)
        except OSError:
            # The caller sees the same as at the far end: no server.
            writer.close()
            return
        async with asyncio.TaskGroup() as both:
            both.create_task(_pour(reader, to_writer))
            both.create_task(_pour(to_reader, writer))

    server = await asyncio.start_server(carry, sock=listener)
    try:
        await asyncio.Event().wait()
    finally:
        # Not `serve_forever`: since Python 3.12.1 its end waits for all connections.
        server.close()


async def _pour(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while data := await source.read(_CHUNK_BYTES):
            sink.write(data)
            await sink.drain()
    sink.close()


if __name__ == "__main__":
    fd, address, port = sys.argv[1:]
    asyncio.run(relay(socket.socket(fileno=int(fd)), address, int(port)))
