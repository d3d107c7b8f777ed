"""gRPC without its own log.

Its C core writes lines of its own to stderr (a failed TLS handshake, for one), in the midst of a command's
output; Plait receives the same information as an exception. The variable counts only before gRPC's first
import, so all modules of this layer import gRPC from here.
"""

import asyncio
import os

os.environ.setdefault("GRPC_VERBOSITY", "NONE")

import grpc
import grpc.aio

__all__ = ["grpc", "settled"]

_SETTLING_S = 0.1


async def settled() -> None:
    """Returns when gRPC has ended its tasks for calls that were cancelled, a moment after these.

    If the event loop ends before, Python writes to standard error that tasks are pending. Calls of other
    channels may go on: they are not waited for longer than that moment.
    """
    names = ((task, getattr(task.get_coro(), "__qualname__", "")) for task in asyncio.all_tasks())
    if left := [task for task, name in names if name.startswith("_AioCall.")]:
        await asyncio.wait(left, timeout=_SETTLING_S)
