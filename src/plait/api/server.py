"""The process: a unix socket for its owner, a port with TLS for tokens, and an orderly stop."""

import asyncio
import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import h11
import structlog
import uvicorn
from starlette.types import ASGIApp
from uvicorn.protocols.http.h11_impl import H11Protocol

from plait.api.access.audit import AuditLog
from plait.api.app import HEADERS, Api
from plait.api.http import OWNER
from plait.api.running.job import Terminals
from plait.api.tls import Certificate
from plait.api.websocket import MAX_MESSAGE_BYTES
from plait.cluster.pki import inventory, reporting
from plait.intent import Intent
from plait.model.checks import Invalid
from plait.model.entities import Problem
from plait.model.messages import socket_text
from plait.net.processes.notify import Notifier
from plait.net.transport.unix_socket import SocketUnusable, bound_at, sole_owner
from plait.operations.operation import Context
from plait.runtime.tasks import until_one_ends
from plait.store.api import Store

log = structlog.get_logger("plait.api")

HEADER_TIMEOUT_S = 30
STOP_TIMEOUT_S = 5
_LAST_MESSAGES_S = 1


@dataclass(frozen=True, slots=True)
class Listener:
    """A TCP port; 0 is any free one."""

    host: str
    port: int
    tls: ssl.SSLContext | None = None
    certificate: Certificate | None = None


async def serve(
    settings: Context,
    terminals: Terminals,
    *,
    unix: Path,
    listener: Listener | None,
    audit: AuditLog,
    rate: int,
) -> None:
    """Answer requests until cancelled. Raises Invalid if a socket can't be opened."""
    with ExitStack() as stack:
        local = stack.enter_context(_unix_socket(unix))
        store = settings.open_store()
        Intent(store).load()
        api = Api(settings, terminals, store, audit, rate)
        servers = {local: _Server(api.app(OWNER), None)}
        where, name, certificate = {"socket": str(unix)}, "unix", None
        if listener is not None:
            port = stack.enter_context(_tcp_socket(listener))
            servers[port] = _Server(api.app(None), listener.tls)
            at = socket_text(listener.host, port.getsockname()[1])
            where["url"] = f"{'https' if listener.tls else 'http'}://{at}"
            where["certificate"] = str(listener.certificate.for_clients if listener.certificate else "none")
            name, certificate = str(port.getsockname()[1]), listener.certificate
        serving = asyncio.gather(*(server.serve([bound]) for bound, server in servers.items()))
        log.info("listening", **where)
        Notifier().ready()
        try:
            await until_one_ends(api.run(), _report(store, settings.store_url, certificate, name, unix))
        finally:
            api.stopping.set()
            for server in servers.values():
                server.should_exit = True
            await serving
            await api.runner.finish()
            await store.close()


async def _report(store: Store, url: str, certificate: Certificate | None, name: str, unix: Path) -> None:
    """Renew the port's certificate, and report its faults and those of the store's files, for ever."""
    host = socket.gethostname()

    async def examine() -> list[Problem]:
        now = time.time()
        rows = [*(certificate.rows(now) if certificate else ()), *inventory.of_store_url(url, now)]
        return [fault.of(reporting.KIND, f"the API on {host}") for fault in inventory.faults(rows, now)]

    await reporting.Reporter(store, f"api/{host}:{name}", examine, file=reporting.file_beside(unix)).run()


class _Server(uvicorn.Server):
    def __init__(self, app: ASGIApp, tls: ssl.SSLContext | None) -> None:
        config = uvicorn.Config(
            app,
            http=_Connection,
            ws="wsproto",
            ws_max_size=MAX_MESSAGE_BYTES,
            ws_per_message_deflate=False,
            # Under back-pressure a pong waits behind the data, and uvicorn would take the client for dead.
            ws_ping_interval=None,
            lifespan="off",
            log_config=None,
            access_log=False,
            server_header=False,
            proxy_headers=False,
            headers=list(HEADERS.items()),
            timeout_graceful_shutdown=STOP_TIMEOUT_S,
        )
        config.load()
        config.ssl = tls
        super().__init__(config)

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave signals to the command, which stops all servers."""
        yield

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        """Let handlers tell their clients the reason, because uvicorn closes WebSockets at once."""
        for server in self.servers:
            server.close()
        if self.server_state.tasks:
            await asyncio.wait(self.server_state.tasks, timeout=_LAST_MESSAGES_S)
        await super().shutdown(sockets)


class _Connection(H11Protocol):
    """Closes a connection that completes no request. uvicorn would keep it, and its descriptor, for ever."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._timer = self.loop.call_later(HEADER_TIMEOUT_S, self._check, None)

    def connection_lost(self, exc: Exception | None) -> None:
        self._timer.cancel()
        super().connection_lost(exc)

    def handle_websocket_upgrade(self, event: h11.Request) -> None:
        self._timer.cancel()
        super().handle_websocket_upgrade(event)

    def _check(self, answered: object) -> None:
        if self.cycle is answered:
            self.transport.close()
        else:
            answered = self.cycle if self.cycle.response_complete else None
            self._timer = self.loop.call_later(HEADER_TIMEOUT_S, self._check, answered)


@contextmanager
def _unix_socket(path: Path) -> Iterator[socket.socket]:
    try:
        with sole_owner(path), bound_at(path) as bound:
            bound.listen()
            yield bound
    except SocketUnusable as error:
        raise Invalid(
            str(error).replace("`socket`", "--unix").replace("another agent", "another server")
        ) from None


def _tcp_socket(listener: Listener) -> socket.socket:
    try:
        family, _, _, _, address = socket.getaddrinfo(listener.host, listener.port, type=socket.SOCK_STREAM)[
            0
        ]
        bound = socket.create_server(address, family=family, dualstack_ipv6=listener.host == "::")
    except OSError as error:
        reason = str(error.strerror).partition(" (")[0]
        raise Invalid(
            f"port {listener.port} of {listener.host} can't be opened ({reason})", "choose another --listen"
        ) from None
    # Connections inherit it. Without it, the body of each answer waits 40 ms for the ACK of its header.
    bound.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return bound
