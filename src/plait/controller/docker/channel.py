"""Calls in both directions on one connection, between Docker's relay on a host and a controller.

    frame   length (4) · MessagePack of a `_Call` or a `_Result`

Rule 1: a frame that is too long or can't be read ends the connection, and so do too many open calls.
Rule 2: once the connection has ended, every call raises ConnectionError, which is never a handler's result.
"""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Mapping
from itertools import count
from typing import Any, TypeVar, get_type_hints

import msgspec

from plait.net.devices.links import LinkUnusable
from plait.net.http.unix_http import MAX_BODY_BYTES, HttpError
from plait.net.transport.stream import cut

T = TypeVar("T")
Handlers = Mapping[str, Callable[..., Awaitable[object]]]
"""The calls that one side answers. Arguments are checked against the handler's annotations."""

PROTOCOL = "plait-docker/1"
"""The ALPN name (RFC 7301) that identifies a relay, rather than a database, on the OVSDB port."""
MAX_FRAME_BYTES = 2 * MAX_BODY_BYTES
MAX_ORDER_BYTES = 64 * MAX_BODY_BYTES
"""A relay takes longer frames, because an order of the host uplink names every published port."""
MAX_OPEN_CALLS = 1024
_LENGTH_BYTES = 4


class _Call(msgspec.Struct, array_like=True, tag=0):
    number: int
    name: str
    arguments: list[Any]


class _Result(msgspec.Struct, array_like=True, tag=1):
    """`error`: the name of an exception; `value` is its text then, and `status` that of an HttpError."""

    number: int
    value: Any
    error: str = ""
    status: int = 0


_decoder = msgspec.msgpack.Decoder(_Call | _Result)


class Channel:
    """One side of a connection. `run` has to run for calls to be answered, in either direction."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, max_bytes: int = MAX_FRAME_BYTES
    ) -> None:
        self._max_bytes = max_bytes
        self.handlers: Handlers = {}
        self.ended = asyncio.Event()
        self._reader = reader
        self._writer = writer
        self._numbers = count()
        self._waiting: dict[int, asyncio.Future[_Result | None]] = {}
        self._answering: set[asyncio.Task[None]] = set()

    async def call(self, name: str, *arguments: object, returns: type[T] | None = None) -> T:
        """Return the other side's answer. Raises OSError, and its LinkUnusable and HttpError."""
        number = next(self._numbers)
        waiting = self._waiting[number] = asyncio.get_running_loop().create_future()
        try:
            await self._send(_Call(number, name, list(arguments)))
            result = await waiting
        finally:
            del self._waiting[number]
        if result is None:
            raise ConnectionError(f"the connection ended before the answer to {name}")
        if result.error:
            raise _exception_of(result)
        try:
            return msgspec.convert(result.value, returns)
        except msgspec.ValidationError as error:
            raise OSError(f"the answer to {name} can't be read: {error}") from None

    async def run(self) -> None:
        """Run until the connection ends."""
        try:
            while len(self._answering) <= MAX_OPEN_CALLS:
                length = int.from_bytes(await self._reader.readexactly(_LENGTH_BYTES))
                if length > self._max_bytes:
                    break
                self._take(_decoder.decode(await self._reader.readexactly(length)))
        except (OSError, EOFError, ValueError, RecursionError, msgspec.DecodeError):
            pass  # Rule 1.
        finally:
            self.close()
            for task in self._answering:
                task.cancel()
            await asyncio.gather(*self._answering, return_exceptions=True)

    def close(self) -> None:
        self.ended.set()
        cut(self._writer.transport)
        for waiting in self._waiting.values():
            if not waiting.done():
                waiting.set_result(None)

    def _take(self, message: _Call | _Result) -> None:
        if isinstance(message, _Call):
            task = asyncio.create_task(self._answer(message))
            self._answering.add(task)
            task.add_done_callback(self._answering.discard)
        elif (waiting := self._waiting.get(message.number)) is not None and not waiting.done():
            waiting.set_result(message)

    async def _answer(self, call: _Call) -> None:
        try:
            handler = self.handlers.get(call.name)
            if handler is None:
                raise OSError(f"no call {call.name[:40]!r} is answered here now")
            result = _Result(call.number, await handler(*_checked(handler, call.arguments)))
        except (OSError, ValueError, msgspec.ValidationError, LinkUnusable, HttpError) as error:
            result = _Result(call.number, str(error), type(error).__name__, getattr(error, "status", 0))
        try:
            await self._send(result)
        except OSError:
            self.close()

    async def _send(self, message: _Call | _Result) -> None:
        if self.ended.is_set():
            raise ConnectionError("the connection has ended")
        frame = msgspec.msgpack.encode(message)
        self._writer.write(len(frame).to_bytes(_LENGTH_BYTES) + frame)
        await self._writer.drain()


def is_unknown_call(error: OSError) -> bool:
    """Return whether the other side lacks a call, because it has another version."""
    return str(error).startswith("no call ")


def _checked(handler: Callable[..., object], arguments: list[Any]) -> list[Any]:
    """Return the arguments in the types of the handler's parameters. Raises ValueError, ValidationError."""
    hints = get_type_hints(handler)
    names = inspect.signature(handler).parameters
    return [msgspec.convert(value, hints[name]) for name, value in zip(names, arguments, strict=True)]


def _exception_of(result: _Result) -> Exception:
    text = str(result.value)
    if result.error == HttpError.__name__:
        return HttpError(result.status, text)
    return LinkUnusable(text) if result.error == LinkUnusable.__name__ else OSError(text)
