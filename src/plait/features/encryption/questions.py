"""Agents ask each other about the mesh by datagrams inside it. WireGuard vouches for the sender's address.

"plait 1 where"                 where do you see me?                  "203.0.113.7:40123"
"plait 1 relay 100.64.0.9"      by which UDP port do you relay        "51822"
                                between me and that host?
"plait 1 meet 100.64.0.9 51822" that host waits at my relay
"plait 1 echo NONCE"            return my probes for a moment         "ready"
"plait 1 detour 5f3a09c1"       how far is our handover?              "holding KEY KEY"
"plait 1 tunnels"               where do you send my tunnels?         "100.64.0.9"
question " = " answer           the answer; none if there is none
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress

from plait.model.underlay.mesh import QUESTIONS_PORT

WHERE = "where"
RELAY = "relay"
MEET = "meet"
ECHO = "echo"
DETOUR = "detour"
TUNNELS = "tunnels"
ANSWERS_WITHIN_S = 3.0
"""Includes the time for the handshake that the first question causes."""
_GREETING = "plait 1 "
_IS = " = "
_MAX_BYTES = 200
_HEADER_BYTES = 28
"""IPv4 and UDP."""
_AT_ONCE = 100
"""Open questions; the socket's buffer holds their answers."""

Address = tuple[str, int]
Responder = Callable[[str, str], Awaitable[str | None]]
"""Gets the sender's address in the mesh, and the question without its first word."""


class Questions(asyncio.DatagramProtocol):
    """Asks and answers once it is open. `answers`: by the first word of the question."""

    def __init__(self) -> None:
        self.answers: dict[str, Responder] = {}
        self._room = asyncio.Semaphore(_AT_ONCE)
        self._transport: asyncio.DatagramTransport | None = None
        self._awaited: dict[tuple[str, str], asyncio.Future[str]] = {}
        self._answering: set[asyncio.Task[None]] = set()

    async def open(self, address: str) -> None:
        """Begin, at this host's address in the mesh. Raises OSError."""
        loop = asyncio.get_running_loop()
        self._transport, _ = await loop.create_datagram_endpoint(
            lambda: self, local_addr=(address, QUESTIONS_PORT)
        )

    def close(self) -> None:
        """End; `open` may follow."""
        if self._transport is not None:
            self._transport.close()
            self._transport = None

    async def ask(
        self, address: str, *words: str, by: socket.socket | None = None, packet_bytes: int = 0
    ) -> str | None:
        """Ask the host with that address in the mesh; None if it has no answer, or is silent.

        `by`: another socket to send the question by. `packet_bytes`: fill it with zeros to this size.
        """
        if self._transport is None:
            return None
        question = _GREETING + " ".join(words)
        answer: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._awaited[address, question] = answer
        sender = by or self._transport
        try:
            async with self._room, asyncio.timeout(ANSWERS_WITHIN_S):
                sender.sendto(
                    question.encode().ljust(packet_bytes - _HEADER_BYTES, b"\0"), (address, QUESTIONS_PORT)
                )
                return await answer
        except OSError:  # The time is over, or the device has no such peer.
            return None
        finally:
            self._awaited.pop((address, question), None)

    def tell(self, address: str, *words: str) -> None:
        """Send a question, and don't wait for its answer."""
        if self._transport is not None:
            self._transport.sendto((_GREETING + " ".join(words)).encode(), (address, QUESTIONS_PORT))

    async def _answer(self, question: str, sender: Address) -> None:
        word, _, rest = question.removeprefix(_GREETING).partition(" ")
        answer = await self.answers[word](sender[0], rest) if word in self.answers else None
        if answer is not None and self._transport is not None:
            self._transport.sendto((question + _IS + answer).encode(), (sender[0], QUESTIONS_PORT))

    # -- asyncio's calls

    def error_received(self, error: Exception) -> None:
        """Do nothing: a host without an agent refuses the question, which then has no answer."""

    def datagram_received(self, data: bytes, sender: Address) -> None:
        with suppress(UnicodeDecodeError):
            question, is_answer, answer = data[:_MAX_BYTES].rstrip(b"\0").decode("ascii").partition(_IS)
            if is_answer:
                awaited = self._awaited.get((sender[0], question))
                if awaited is not None and not awaited.done():
                    awaited.set_result(answer)
            elif question.startswith(_GREETING):
                task = asyncio.create_task(self._answer(question, sender))
                self._answering.add(task)
                task.add_done_callback(self._answering.discard)
