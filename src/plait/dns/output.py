"""Messages to servers and answers to clients, collected for a shell that has sockets."""

from itertools import count

import msgspec

from plait.dns.resolv_conf import Server


class Open(msgspec.Struct, frozen=True):
    """Send `message` to a server from a port of its own; `received` or `failed` takes the outcome."""

    attempt: int
    server: Server
    message: bytes
    by_tcp: bool


class Close(msgspec.Struct, frozen=True):
    """An attempt is over: close its socket."""

    attempt: int


class Reply(msgspec.Struct, frozen=True):
    """The answer for the client that asked with this token."""

    token: object
    data: bytes


Output = Open | Close | Reply


class Outbox:
    """The messages that wait to be sent to servers and clients."""

    def __init__(self) -> None:
        self._output: list[Output] = []
        self._numbers = count(1)

    def open(self, server: Server, message: bytes, *, by_tcp: bool = False) -> int:
        """Ask a server; return the number of the attempt. Later attempts have higher numbers."""
        number = next(self._numbers)
        self._output.append(Open(number, server, message, by_tcp))
        return number

    def close(self, attempt: int) -> None:
        """Give up an attempt."""
        self._output.append(Close(attempt))

    def reply(self, token: object, data: bytes) -> None:
        """Answer a client."""
        self._output.append(Reply(token, data))

    def take(self) -> list[Output]:
        """Everything since the last call."""
        output, self._output = self._output, []
        return output
