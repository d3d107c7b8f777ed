"""Channels by the API that PLAIT_SERVER names: a WebSocket (RFC 6455) each, which reverse proxies pass."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from urllib.parse import urlencode

from wsproto import ConnectionType, WSConnection, events
from wsproto.utilities import ProtocolError

from plait.cli.remote import client
from plait.features.forward.relay import MAX_PAYLOAD_BYTES, SILENCE_S, Broken, Channel, text_of
from plait.features.forward.spec import PATH, ForwardSpec
from plait.operations.operation import CommandError


class ApiConnector:
    """Without a `project`, the server takes the token's. Raises ClickException."""

    def __init__(self, project: str | None) -> None:
        self._project = project
        self._url = client.server_url()
        self._tls = client.tls_context() if client.uses_tls(self._url) else None

    async def check(self, spec: ForwardSpec) -> str:
        async with self.connect(spec, check="true") as channel:
            try:
                return text_of((await channel.receive())[1])
            except Broken as error:
                raise CommandError(str(error), "try again") from None

    @asynccontextmanager
    async def connect(self, spec: ForwardSpec, **fields: str) -> AsyncIterator[Channel]:
        fields |= {"target": spec.target, "port": str(spec.number)}
        fields |= {"project": self._project} if self._project else {}
        # The token's file is read for each connection, so that a token can be replaced meanwhile.
        headers = [(name.encode(), value.encode()) for name, value in client.authorization().items()]
        target = f"{client.path_at(self._url, PATH)}?{urlencode(fields, errors='replace')}"
        with client.connecting():
            async with asyncio.timeout(client.CONNECT_S):
                reader, writer = await self._open()
        channel = _ServerChannel(reader, writer)
        try:
            with client.connecting():
                host = self._url.netloc.rpartition("@")[2] or "localhost"
                await channel.shake_hands(events.Request(host, target, extra_headers=headers))
            yield channel
        finally:
            channel.close()

    async def _open(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        if self._url.scheme == "unix":
            return await asyncio.open_unix_connection(self._url.path)
        return await asyncio.open_connection(*client.address_of(self._url), ssl=self._tls)


class _ServerChannel(Channel):
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        super().__init__("the server")
        self._reader = reader
        self._writer = writer
        self._protocol = WSConnection(ConnectionType.CLIENT)
        self._events = deque[events.Event]()
        self._message = bytearray()

    async def shake_hands(self, request: events.Request) -> None:
        """Raises ClickException with the server's refusal, or OSError."""
        self._send(request)
        async with asyncio.timeout(SILENCE_S):
            answer = await self._next()
            if not isinstance(answer, events.RejectConnection):
                return
            body, is_complete = bytearray(), not answer.has_body
            while not is_complete and len(body) < MAX_PAYLOAD_BYTES:
                part = await self._next()
                assert isinstance(part, events.RejectData)
                body, is_complete = body + part.data, part.body_finished
        raise client.refusal(answer.status_code, bytes(body))

    def close(self) -> None:
        with suppress(OSError):
            self._send(events.CloseConnection(code=1000))
        self._writer.transport.abort()

    async def _write(self, message: bytes) -> None:
        self._send(events.BytesMessage(message))
        await self._writer.drain()

    async def _read(self) -> bytes:
        while len(self._message) <= 1 + MAX_PAYLOAD_BYTES:
            match event := await self._next():
                case events.BytesMessage():
                    self._message += event.data
                    if event.message_finished:
                        break
                case events.Ping():
                    self._send(event.response())
                case events.CloseConnection() | events.TextMessage():
                    raise EOFError
        message, self._message = bytes(self._message), bytearray()
        return message

    def _send(self, event: events.Event) -> None:
        """Raises OSError."""
        if self._writer.is_closing():
            raise ConnectionError("it has closed the connection")
        try:
            self._writer.write(self._protocol.send(event))
        except ProtocolError as error:
            raise ConnectionError(str(error)) from None

    async def _next(self) -> events.Event:
        """Raises OSError."""
        while not self._events:
            if not (data := await self._reader.read(4 * MAX_PAYLOAD_BYTES)):
                raise ConnectionError("it has closed the connection")
            try:
                self._protocol.receive_data(data)
                self._events.extend(self._protocol.events())
            except ProtocolError as error:
                raise ConnectionError(str(error)) from None
        return self._events.popleft()
