"""Sockets that carry encrypted packets between hosts that gossip: datagrams, and TCP for what is larger.

A stream is a sequence of frames, each with its length in 4 bytes before it. The first frame has the address
at which the sender receives datagrams; the others are packets. A stream is closed once its packets are sent.
"""

import asyncio
import secrets
import socket
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress

from plait.model.messages import socket_text
from plait.wire.gossip.encryption import (
    KEY_BYTES,
    OVERHEAD_BYTES,
    SESSION_BYTES,
    PacketCipher,
    Refused,
    Undecryptable,
)

MAX_FRAME_BYTES = 16 * 1024 * 1024
MAX_STREAMS = 16
STREAM_TIMEOUT_S = 10.0
KNOCK_TIMEOUT_S = 0.7
_BUFFER_BYTES = 4 * 1024 * 1024
_ATTEMPTS = 20

Receive = Callable[[bytes, str], None]
"""Takes a decrypted packet, and the address of its sender."""


class GossipSockets(asyncio.DatagramProtocol):
    """One host's sockets, UDP and TCP at the same port number; `address` has them once they are open.

    `on_refused` gets the reason for each packet that could not be decrypted, and its source.
    """

    def __init__(self, receive: Receive, on_refused: Callable[[Refused, str], None]) -> None:
        self.address = ""
        # Until `set_keys` is called: a key that no other host has.
        self._seal = PacketCipher([secrets.token_bytes(KEY_BYTES)], secrets.token_bytes(SESSION_BYTES))
        self._receive = receive
        self._on_refused = on_refused
        self.is_doubted: Callable[[str], bool] = lambda source: False
        """Whether a stream from an IP address may not name another one as its sender."""
        self._datagrams: asyncio.DatagramTransport | None = None
        self._server: asyncio.Server | None = None
        self._streams: set[asyncio.Task[None]] = set()
        self._incoming = 0

    def set_keys(self, keys: Sequence[bytes]) -> None:
        """Replace the key ring."""
        self._seal.use(keys)

    async def open(self, host: str, port: int, *, bind: str = "") -> None:
        """Listen at `host`, or at `bind`; port 0: any that is free for both protocols. Raises OSError."""
        loop, local = asyncio.get_running_loop(), bind or host
        for attempt in range(_ATTEMPTS):
            server = await asyncio.start_server(self._receive_stream, local, port)
            number = int(server.sockets[0].getsockname()[1])
            try:
                self._datagrams, _ = await loop.create_datagram_endpoint(lambda: self, (local, number))
            except OSError:
                server.close()
                if port or attempt == _ATTEMPTS - 1:
                    raise
                continue
            self._server = server
            self.address = socket_text(host, number)
            carrier = self._datagrams.get_extra_info("socket")
            for buffer in (socket.SO_RCVBUF, socket.SO_SNDBUF):
                # The kernel may give less. A burst that is lost costs one comparison.
                carrier.setsockopt(socket.SOL_SOCKET, buffer, _BUFFER_BYTES)
            return

    async def close(self) -> None:
        if self._datagrams is not None:
            self._datagrams.close()
        if self._server is not None:
            self._server.close()
        for task in self._streams:
            task.cancel()
        await asyncio.gather(*self._streams, return_exceptions=True)

    def send(self, address: str, packets: Sequence[bytes], *, is_stream: bool) -> None:
        """Send packets to `address`; nothing reports whether they arrive."""
        if self._datagrams is None or self._datagrams.is_closing():
            return
        if is_stream:
            self._start(self._stream(address, packets))
            return
        with suppress(ValueError, OSError):
            target = split(address)
            for packet in packets:
                self._datagrams.sendto(self._seal.seal(packet), target)

    def knock(self, address: str, lives: Callable[[], None]) -> None:
        """Call `lives` if a kernel answers there, whether it accepts or refuses."""
        self._start(self._knock(address, lives))

    def _start(self, work: Coroutine[None, None, None]) -> None:
        if len(self._streams) >= MAX_STREAMS:
            work.close()
            return
        task = asyncio.create_task(work)
        self._streams.add(task)
        task.add_done_callback(self._streams.discard)

    # -- in

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        self._open(data, socket_text(*addr[:2]))

    def error_received(self, exc: Exception) -> None:
        """Ignore an ICMP error, because the other host's silence shows the same."""

    def _open(self, data: bytes, address: str) -> None:
        try:
            packet = self._seal.open(data)
        except Undecryptable as error:
            self._on_refused(error.reason, address)
        else:
            self._receive(packet, address)

    async def _receive_stream(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        peer = socket_text(*writer.get_extra_info("peername")[:2])
        self._incoming += 1
        try:
            if self._incoming <= MAX_STREAMS:
                async with asyncio.timeout(STREAM_TIMEOUT_S):
                    await self._receive_frames(reader, peer)
        except (OSError, EOFError, TimeoutError):
            pass  # This host asks again for missing records.
        except Undecryptable as error:
            self._on_refused(error.reason, peer)
        finally:
            self._incoming -= 1
            writer.close()

    async def _receive_frames(self, reader: asyncio.StreamReader, peer: str) -> None:
        """Receive frames; a sender without the key can't make this host keep more than a few bytes."""
        first = await _frame(reader, 256)
        if first is None:
            return
        address = self._seal.open(first).decode(errors="replace")
        if self.is_doubted(source := split(peer)[0]):
            address = socket_text(source, split(self.address)[1])
        while (frame := await _frame(reader, MAX_FRAME_BYTES)) is not None:
            self._open(frame, address)
            # A frame may take much work: let other tasks run in between.
            await asyncio.sleep(0)

    # -- out

    async def _stream(self, address: str, packets: Sequence[bytes]) -> None:
        with suppress(ValueError, OSError, TimeoutError):
            async with asyncio.timeout(STREAM_TIMEOUT_S):
                _, writer = await asyncio.open_connection(*split(address))
                try:
                    for packet in (self.address.encode(), *packets):
                        sealed = self._seal.seal(packet)
                        writer.write(len(sealed).to_bytes(4, "big") + sealed)
                        await writer.drain()
                finally:
                    writer.close()
                    await writer.wait_closed()

    async def _knock(self, address: str, lives: Callable[[], None]) -> None:
        with suppress(ValueError, OSError, TimeoutError):
            async with asyncio.timeout(KNOCK_TIMEOUT_S):
                try:
                    _, writer = await asyncio.open_connection(*split(address))
                    writer.close()
                except ConnectionRefusedError:
                    pass
            lives()


async def _frame(reader: asyncio.StreamReader, most_bytes: int) -> bytes | None:
    """Return the next frame; None at the end. Raises EOFError inside a frame, Unsealable for a bad length."""
    try:
        length = int.from_bytes(await reader.readexactly(4), "big")
    except asyncio.IncompleteReadError as error:
        if error.partial:
            raise
        return None
    if not OVERHEAD_BYTES <= length <= most_bytes:
        raise Undecryptable(Refused.SHORT)
    return await reader.readexactly(length)


def split(address: str) -> tuple[str, int]:
    """Return host and port. Raises ValueError."""
    host, _, port = address.rpartition(":")
    if not host or not port.isdecimal() or not 0 < int(port) < 65536:
        raise ValueError(f"{address!r} is not an address: write it like 172.16.0.1:7947 or [fd00::1]:7947")
    return host.removeprefix("[").removesuffix("]"), int(port)
