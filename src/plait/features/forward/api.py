"""The API's part: one WebSocket for each connection, whose binary messages are those of `relay.py`.

Rule 1: a forwarded connection passes no security group, so it needs the right to change the project's rules.
Rule 2: a connection ends with its token.
Rule 3: the audit log has one line for each connection, at its end, and one for each refused check.
"""

import asyncio
import time
from contextlib import closing, suppress
from dataclasses import dataclass

from starlette.websockets import WebSocket, WebSocketDisconnect

from plait.api.access.audit import AuditEntry, AuditLog
from plait.api.access.authentication import OpenLimit
from plait.api.access.tokens import Caller
from plait.api.problems import EXPECTED, Malformed, Refusal
from plait.api.rest.operations import refuse_unknown
from plait.api.rights import check_writer
from plait.api.websocket import AdmittedSocket, SocketHandler
from plait.features.forward import callback
from plait.features.forward.relay import DATA, END, READY, Broken, Channel, StreamChannel, text_of
from plait.features.forward.spec import PATH, tcp_port
from plait.features.forward.target import Target, resolve
from plait.operations.operation import Context
from plait.runtime.tasks import until_one_ends
from plait.store.api import Store

MAX_CONNECTIONS_OF_TOKEN = 128
"""Half of a token's open requests, so that its commands still work."""
MAX_CONNECTIONS = 1024
_GOODBYE_S = 1.0
"""The time that a client has to confirm an END of the server's."""
_FIELDS = ("target", "port", "project", "check")


@dataclass(frozen=True, slots=True)
class _Query:
    target: str
    number: int
    project: str
    is_check: bool


@dataclass(slots=True)
class _Report:
    """A connection in the audit log. Bytes count as the client has sent and received them."""

    port: str | None = None
    host: str | None = None
    sent_bytes: int = 0
    received_bytes: int = 0
    took_s: float = 0
    end: str = "refused"


class ForwardHandler(SocketHandler):
    """`/forward?target=NAME&port=NUMBER[&project=PROJECT]`. With `check=true` it only tries the path."""

    path = PATH

    def __init__(self, settings: Context, store: Store, audit: AuditLog) -> None:
        super().__init__(settings, store, audit)
        self._open = OpenLimit("connections", of_caller=MAX_CONNECTIONS_OF_TOKEN, in_all=MAX_CONNECTIONS)

    async def handle(self, admitted: AdmittedSocket) -> None:
        query = self._query(admitted)
        words, report = ["forward", f"{query.target}:{query.number}"], _Report()
        entry = AuditEntry(admitted.caller, admitted.address, query.project, words)
        entry.details["connection"] = report
        if query.is_check:
            await self._check(admitted, query, entry, report)
            return
        began = time.monotonic()
        with self.audit.recording(entry), self._open.counted(admitted.caller.name):
            _, agent = await self._connect(admitted.caller, query, report)
            with closing(agent):
                report.end = "interrupted"
                try:
                    report.end = await _carry(admitted, agent, report) or "closed"
                finally:
                    report.took_s = round(time.monotonic() - began, 3)

    async def _check(
        self, admitted: AdmittedSocket, query: _Query, entry: AuditEntry, report: _Report
    ) -> None:
        """Answer with the present target, without a connection to it."""
        try:
            with self._open.counted(admitted.caller.name):
                target, agent = await self._connect(admitted.caller, query, report)
        except EXPECTED:
            with self.audit.recording(entry):
                raise
        agent.close()
        with suppress(Broken):
            await (await _ClientChannel.accept(admitted.websocket)).send(READY, str(target).encode())

    async def _connect(self, caller: Caller, query: _Query, report: _Report) -> tuple[Target, StreamChannel]:
        """Raises IntentError, Invalid, StoreError."""
        check_writer(caller, query.project)
        target = await resolve(self.store, query.project, query.target, query.number, caller=caller.name)
        report.port, report.host = target.port.name, target.host.name
        return target, await callback.connect(self.store, target, caller=caller.name, is_check=query.is_check)

    def _query(self, admitted: AdmittedSocket) -> _Query:
        """Raises Malformed, Invalid."""
        fields = admitted.websocket.query_params
        refuse_unknown(fields, _FIELDS)
        is_repeated = len(fields.multi_items()) > len(fields)
        if is_repeated or not {"target", "port"} <= fields.keys() or fields.get("check", "true") != "true":
            raise Malformed("the query can't be read", "write it like ?target=db&port=5432, each field once")
        project = fields.get("project") or admitted.caller.project or self.settings.project
        return _Query(fields["target"], tcp_port(fields["port"]), project, "check" in fields)


class _ClientChannel(Channel):
    def __init__(self, websocket: WebSocket) -> None:
        super().__init__("the client")
        self._websocket = websocket

    @classmethod
    async def accept(cls, websocket: WebSocket) -> "_ClientChannel":
        """Complete the handshake. Raises Broken."""
        try:
            await websocket.accept()
        except OSError:
            raise Broken("the client has disconnected") from None
        return cls(websocket)

    async def _write(self, message: bytes) -> None:
        try:
            await self._websocket.send_bytes(message)
        except (WebSocketDisconnect, RuntimeError):  # Starlette and uvicorn: the WebSocket is closed.
            raise ConnectionResetError from None

    async def _read(self) -> bytes:
        with suppress(RuntimeError):
            if (event := await self._websocket.receive())["type"] == "websocket.receive":
                return event.get("bytes") or b""
        raise EOFError


async def _carry(admitted: AdmittedSocket, agent: StreamChannel, report: _Report) -> str:
    """Pass messages in both directions, and count their bytes. Return the reason of the end, as a relay."""
    reasons: list[str] = []
    both_ended = asyncio.Barrier(2)

    async def pass_on(source: Channel, sink: Channel) -> None:
        kind = DATA
        while kind != END:
            kind, payload = await source.receive()
            if kind == END:
                reasons.append(text_of(payload))
            await sink.send(kind, payload)
            if kind == DATA and sink is agent:
                report.sent_bytes += len(payload)
            elif kind == DATA:
                report.received_bytes += len(payload)
        await both_ended.wait()

    try:
        client = await _ClientChannel.accept(admitted.websocket)
    except Broken as error:
        return str(error)
    try:
        await until_one_ends(pass_on(client, agent), pass_on(agent, client), admitted.outlive())
    except (Broken, Refusal) as error:
        agent.close()
        reasons.append(str(error))
        with suppress(TimeoutError):
            async with asyncio.timeout(_GOODBYE_S):
                await client.end(str(error))
    return next(filter(None, reasons), "")


HANDLER = ForwardHandler
