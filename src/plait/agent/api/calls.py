"""The agent's socket, for this host's command line. Each request and response is one line of JSON.

    {"call": "status"}                     ->  {"ok": ...}
    {"call": "flows", "network": "web"}    ->  {"error": "PROBLEM: REMEDY", "remedy": "REMEDY"}

Rule 1: the file's mode decides which users may connect: it is 0600.
Rule 2: a client's input costs bounded work and memory, and an error ends only that client's connection.
Rule 3: a second agent with the same socket is refused. A running agent holds a lock beside the socket. The
kernel releases it with the process, so a socket without a lock is a leftover and is replaced.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import msgspec

from plait.model.messages import Message, PlaitError, remedy_of
from plait.net.transport.unix_socket import bound_at, sole_owner
from plait.runtime import agentless

MAX_REQUEST_BYTES = 2 * 1024 * 1024
"""Large enough for CNI's GC, which names all containers of a host."""
MAX_REPLY_BYTES = 64 * 1024 * 1024
"""Large enough for the flows of 50,000 ports."""
MAX_CONNECTIONS = 256
"""The number of containers that a booting host may plug in at once."""
IDLE_TIMEOUT_S = 60.0
CALL_TIMEOUT_S = 30.0
_BUSY, _SEE_LOG, _ASK_LESS = _OWN_REMEDIES = (
    "try again when one has disconnected",
    "see its log",
    "ask for less",
)
"""The socket's own refusals have no field `remedy`, because installed copies of `plait-cni` expect none."""

Handler = Callable[[dict[str, Any]], Awaitable[object]]


class NotNow(PlaitError):
    """Raised by a handler that can't answer. The client gets the message unchanged."""


class CallFailed(PlaitError):
    """A call has failed. The message is one line and includes the remedy."""


class NoAgent(CallFailed):
    """No agent can be reached at the socket."""


@asynccontextmanager
async def listening(path: str | Path, handlers: Mapping[str, Handler]) -> AsyncIterator[None]:
    """Calls at `path` are answered inside the block. Raises SocketUnusable on entering."""
    path = Path(path)
    with sole_owner(path), bound_at(path) as bound:
        clients = _Clients(handlers)
        server = await asyncio.start_unix_server(
            clients.serve, sock=bound, limit=MAX_REQUEST_BYTES, backlog=MAX_CONNECTIONS, start_serving=False
        )
        try:
            # Inside the block: a cancellation here would leave the loop watching a closed descriptor.
            await server.start_serving()
            yield
        finally:
            server.close()
            await clients.end()


async def call(path: str | Path, name: str, /, *, timeout_s: float = CALL_TIMEOUT_S, **args: object) -> Any:
    """The agent's answer to `name` as plain JSON values.

    Raises NoAgent, or CallFailed with the agent's message.
    """
    request = msgspec.json.encode({**args, "call": name})
    if len(request) >= MAX_REQUEST_BYTES:
        raise CallFailed(
            f"the {name} request has {len(request)} bytes", f"a request has at most {MAX_REQUEST_BYTES}"
        )
    try:
        async with asyncio.timeout(timeout_s):
            line = await _exchange(Path(path), request)
    except TimeoutError:
        raise CallFailed(
            f"the agent at {path} gave no answer to {name!r} in {timeout_s:g} s", _SEE_LOG
        ) from None
    try:
        reply = msgspec.json.decode(line, type=dict[str, Any])
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise CallFailed(f"the server at {path} is not a Plait agent", "is the path right?") from None
    if "error" in reply:
        text = str(reply["error"])
        remedies = (str(reply.get("remedy", "")), *_OWN_REMEDIES)
        raise CallFailed(Message.ending_in(text, next((r for r in remedies if text.endswith(f": {r}")), "")))
    if "ok" not in reply:
        raise CallFailed(f"the server at {path} is not a Plait agent", "is the path right?")
    return reply["ok"]


async def _exchange(path: Path, request: bytes) -> bytes:
    try:
        reader, writer = await asyncio.open_unix_connection(path, limit=MAX_REPLY_BYTES)
    except (FileNotFoundError, ConnectionRefusedError, NotADirectoryError):
        if agentless.lacks_agent(path):
            raise NoAgent(agentless.NO_AGENT) from None
        raise NoAgent(
            f"no agent listens at {path}", "start it with `plait agent`, or name its socket"
        ) from None
    except PermissionError:
        raise NoAgent(f"permission denied for {path}", "run this as root, or as the agent's user") from None
    except OSError as error:
        raise NoAgent(f"the agent's socket {path} can't be used: {error.strerror or error}") from None
    try:
        writer.write(request + b"\n")
        await writer.drain()
        line = await reader.readline()
    except ValueError:
        raise CallFailed(
            f"the agent at {path} answered more than {MAX_REPLY_BYTES} bytes", _ASK_LESS
        ) from None
    except OSError:
        line = b""
    finally:
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()
    if not line.endswith(b"\n"):
        raise CallFailed(f"the agent at {path} closed the connection without an answer", "is it stopping?")
    return line


class _Clients:
    """The open connections and how they are answered."""

    def __init__(self, handlers: Mapping[str, Handler]) -> None:
        self._handlers = handlers
        self._tasks: set[asyncio.Task[None]] = set()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        try:
            if len(self._tasks) > MAX_CONNECTIONS:
                writer.write(_encode_refusal(f"{MAX_CONNECTIONS} clients are connected: {_BUSY}"))
            else:
                await self._serve_connection(reader, writer)
        except (OSError, TimeoutError):
            pass  # The client has disconnected or timed out.
        except asyncio.CancelledError:
            pass  # The agent stops; asyncio's streams log a cancelled handler as an error.
        finally:
            self._tasks.discard(task)
            writer.close()

    async def end(self) -> None:
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _serve_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            try:
                async with asyncio.timeout(IDLE_TIMEOUT_S):
                    line = await reader.readline()
            except ValueError:
                writer.write(_encode_refusal(f"a request has at most {MAX_REQUEST_BYTES} bytes"))
                return
            if not line.endswith(b"\n"):
                return
            writer.write(await self._answer_request(line))
            async with asyncio.timeout(IDLE_TIMEOUT_S):
                await writer.drain()

    async def _answer_request(self, line: bytes) -> bytes:
        try:
            request = msgspec.json.decode(line, type=dict[str, Any])
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return _encode_refusal('a request is a JSON object on one line, such as {"call": "status"}')
        name = request.pop("call", None)
        handler = self._handlers.get(name) if isinstance(name, str) else None
        if handler is None:
            return _encode_refusal(f"unknown call: this agent knows {', '.join(sorted(self._handlers))}")
        try:
            reply = msgspec.json.encode({"ok": await handler(request)}) + b"\n"
        except NotNow as error:
            return _encode_refusal(str(error), remedy_of(error))
        except Exception:
            import structlog  # Commands import this module, and start faster without it.

            log = structlog.get_logger("plait.api")
            log.exception("call failed, the agent goes on", call=name)
            return _encode_refusal(f"{name} failed inside the agent: {_SEE_LOG}")
        if len(reply) > MAX_REPLY_BYTES:
            return _encode_refusal(
                f"the answer to {name} is larger than {MAX_REPLY_BYTES} bytes: {_ASK_LESS}"
            )
        return reply


def _encode_refusal(reason: str, remedy: str = "") -> bytes:
    return msgspec.json.encode({"error": reason} | ({"remedy": remedy} if remedy else {})) + b"\n"
