"""The agent's side of `callback.py`: it follows its requests in the store, and connects to their callers.

Rule 1: the agent listens at no port. Without a request it has only the watch of an empty prefix.
Rule 2: a host in the mesh connects only to addresses in the mesh, so no byte travels unencrypted.
"""

import asyncio
import hmac
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import aclosing, asynccontextmanager, closing
from ipaddress import ip_address
from typing import Any

from plait.agent.driver import Driver
from plait.features.forward.records import CALLBACK_TIMEOUT_S, CallbackRequest, digest_of
from plait.features.forward.relay import DATA, Broken, StreamChannel
from plait.store.follow import Changes, Full, follow


async def answer_requests(
    driver: Driver, prefix: str, answer: Callable[[str, bytes], Coroutine[Any, Any, None]]
) -> None:
    """Run `answer` in a task for each request under a prefix, with its id and its record, for ever."""
    await driver.engine.gate.opened()
    async with asyncio.TaskGroup() as tasks, aclosing(follow(driver.store, prefix)) as events:
        async for event in events:
            for key, record in event.items.items() if isinstance(event, Full | Changes) else ():
                if record is not None:
                    tasks.create_task(answer(key.removeprefix(prefix), record))


@asynccontextmanager
async def called_back(driver: Driver, id: str, request: CallbackRequest) -> AsyncIterator[StreamChannel]:
    """Lend a channel from the address of the tunnels to a request's own caller. Raises Broken, OSError."""
    vtep, address = driver.vtep, request.callback_address
    if vtep.address != vtep.outside and ip_address(address) not in driver.config.mesh:
        raise Broken(f"the caller's address {address} is outside the mesh")
    async with asyncio.timeout(CALLBACK_TIMEOUT_S):
        streams = await asyncio.open_connection(address, request.callback_port, local_addr=(vtep.address, 0))
    with closing(StreamChannel("the caller", *streams)) as channel:
        await channel.send(DATA, id.encode())
        _, secret = await channel.receive()
        if not hmac.compare_digest(digest_of(secret).encode(), request.digest.encode()):
            raise Broken("the caller does not know the request's secret")
        yield channel
