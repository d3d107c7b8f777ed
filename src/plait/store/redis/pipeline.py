"""Concurrent commands on one socket to Redis, whose answers come in order.

redis-py's `Redis` and `PubSub` reconnect and repeat commands unnoticed, so only its connection is used.
"""

import asyncio
import ssl
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any

from redis import exceptions
from redis.asyncio import Connection

from plait.store.api import StoreError, StoreUnavailable
from plait.store.remote.connection import reason_of
from plait.store.remote.servers import WRONG_LOGIN
from plait.store.url import Address, Tls

_WAYS_OUT = {
    "maxmemory": "it is full, raise maxmemory",
    "NOREPLICAS": "start its replicas, or lower min-replicas-to-write",
    "MISCONF": "free space on its disk",
    "DAMAGED": "set maxmemory-policy noeviction, and load a backup into an empty database",
    "'sentinel": "give the Sentinels' user the right +sentinel|get-master-addr-by-name",
    "permissions": "give the user the rights that docs/reference/stores.md lists",
    "DB index": "correct the number in the store's URL",
}


class _Socket(Connection):
    """A connection with Plait's TLS context: redis-py's own also trusts all CAs of the system."""

    context: ssl.SSLContext | None = None

    def _connection_arguments(self) -> Mapping[str, Any]:
        return {**super()._connection_arguments(), "ssl": self.context}


class Pipeline:
    """After `connect`, commands go by `ask_alone`; while `receive` runs, by `ask`."""

    def __init__(self, address: Address, tls: Tls | None, *, user: str = "", password: str = "") -> None:
        self._socket = _Socket(
            host=address.host,
            port=address.port,
            username=user if user and password else None,
            password=password or None,
            protocol=2,
            socket_timeout=None,
        )
        self._socket.context = tls.context() if tls else None
        self._answers: deque[asyncio.Future[Any]] = deque()
        self._sending = asyncio.Lock()

    async def connect(self) -> None:
        """Raises StoreError for a wrong login."""
        try:
            await self._socket.connect()  # type: ignore[no-untyped-call]
            await self.ask_alone("PING")
        except exceptions.AuthenticationError as error:
            raise StoreError(reason_of(error), WRONG_LOGIN) from None

    async def ask_alone(self, *command: str | bytes | int) -> Any:
        await self._send(command)
        return _result(await self._read())

    async def ask(self, *command: str | bytes | int) -> Any:
        answer = asyncio.get_running_loop().create_future()
        async with self._sending:
            self._answers.append(answer)
            await self._send(command)
        return _result(await answer)

    async def receive(self, on_message: Callable[[bytes, bytes], None]) -> None:
        """Deliver answers, and messages with their channels, until the socket fails."""
        while True:
            match await self._read():
                case [b"message", channel, message]:
                    on_message(channel, message)
                case answer:
                    self._answers.popleft().set_result(answer)

    async def close(self) -> None:
        await self._socket.disconnect(nowait=True)

    async def _send(self, command: tuple[str | bytes | int, ...]) -> None:
        if not self._socket.is_connected:
            raise StoreUnavailable("the connection was closed")
        await self._socket.send_command(*command)

    async def _read(self) -> Any:
        try:
            return await self._socket.read_response()
        except exceptions.ResponseError as error:
            return error


def _result(answer: Any) -> Any:
    if not isinstance(answer, exceptions.ResponseError):
        return answer
    reason = reason_of(answer)
    is_demoted = isinstance(answer, exceptions.ReadOnlyError | exceptions.MasterDownError)
    if is_demoted or isinstance(answer, exceptions.NoScriptError) or reason.startswith(("BUSY", "UNBLOCKED")):
        raise StoreUnavailable(reason)
    way_out = next((way for sign, way in _WAYS_OUT.items() if sign in reason), "see the server's log")
    raise StoreError(reason, way_out)
