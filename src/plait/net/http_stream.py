"""HTTP/1.1 over a pair of asyncio streams: h11 reads and writes the protocol, this module has the sockets."""

import asyncio

import h11

_PORTION_BYTES = 1 << 16


class TooLong(Exception):
    """A message's body is larger than its reader accepts."""


class HttpStream:
    """One side of a connection."""

    def __init__(
        self, role: type[h11.CLIENT | h11.SERVER], reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.protocol = h11.Connection(role)
        self._reader = reader
        self._writer = writer

    async def next(self) -> h11.Event | None:
        """Return the peer's next event; None at the end. Raises ProtocolError, OSError."""
        while (event := self.protocol.next_event()) is h11.NEED_DATA:
            self.protocol.receive_data(await self._reader.read(_PORTION_BYTES))
        return event if isinstance(event, h11.Event) else None

    async def response(self) -> h11.Response | None:
        """Return the head of the server's final response; None if it sends none."""
        head = await self.next()
        while isinstance(head, h11.InformationalResponse):
            head = await self.next()
        return head if isinstance(head, h11.Response) else None

    async def body(self, most: int) -> bytes:
        """Return a message's whole body. Raises TooLong if it has more than `most` bytes."""
        body = bytearray()
        while isinstance(event := await self.next(), h11.Data):
            body += event.data
            if len(body) > most:
                raise TooLong(f"a request has at most {most} bytes")
        return bytes(body)

    def send(self, *events: h11.Event) -> None:
        self._writer.write(b"".join(self.protocol.send(event) or b"" for event in events))

    async def drain(self) -> None:
        await self._writer.drain()
