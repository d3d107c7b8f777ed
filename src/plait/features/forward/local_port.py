"""The local port of `plait forward`, and a relay for each of its connections.

A connection that fails is reported and reset. The port stays open, and the next connection starts afresh.
"""

import asyncio
import errno
import socket
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager
from typing import Protocol

from plait.api.problems import EXPECTED
from plait.features.forward.relay import Channel, Relay, reset_on_close
from plait.features.forward.spec import LOOPBACK, ForwardSpec
from plait.model.checks import Invalid
from plait.net.transport import sockets

_ATTEMPTS = 8
"""Attempts to find a port that is free at all addresses."""
_PAUSE_S = 1.0
_WITHOUT_IPV6 = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)


class Connector(Protocol):
    """The way to the targets: by the API, or by the store. Its methods raise the errors of `EXPECTED`."""

    async def check(self, spec: ForwardSpec) -> str:
        """Try the path up to the target's agent, and return a description of the present target."""

    def connect(self, spec: ForwardSpec) -> AbstractAsyncContextManager[Channel]:
        """Lend a channel to a new connection."""


@contextmanager
def listening(spec: ForwardSpec) -> Iterator[list[socket.socket]]:
    """Listen at the same port of all addresses inside the block. Raises Invalid."""
    for attempts_left in reversed(range(_ATTEMPTS)):
        with ExitStack() as stack:
            opened: list[socket.socket] = []
            try:
                for address in spec.addresses:
                    number = opened[0].getsockname()[1] if opened else spec.local
                    opened.append(stack.enter_context(sockets.bound("tcp", address, number)))
            except OSError as error:
                if opened and not spec.local and error.errno == errno.EADDRINUSE and attempts_left:
                    continue
                if not (opened and spec.addresses == LOOPBACK and error.errno in _WITHOUT_IPV6):
                    raise _unusable(spec, address, error) from None
            yield opened
            return


def _unusable(spec: ForwardSpec, address: str, error: OSError) -> Invalid:
    reason, remedy = sockets.refusal("tcp", spec.local, error.errno or 0, address)
    if error.errno != errno.EADDRNOTAVAIL:
        remedy = f"write LOCAL:{spec.remote} with another port, or 0:{spec.remote} for any free one"
    return Invalid(f"local port {spec.local} at {address} can't be opened ({reason})", remedy)


async def serve(
    listener: socket.socket, spec: ForwardSpec, connector: Connector, report: Callable[[str], None]
) -> None:
    """Forward the connections of a socket until cancelled. `report` gets a line for each failure."""

    async def forward(connection: socket.socket) -> None:
        with connection:
            reset_on_close(connection)
            try:
                async with connector.connect(spec) as channel:
                    relay = Relay(connection, "the local program", channel)
                    if (reason := await relay.run()) not in ("", relay.reset):
                        report(f"{spec.remote}: {reason}")
            except EXPECTED as error:
                report(f"{spec.remote}: {error}")

    async with asyncio.TaskGroup() as tasks:
        while True:
            try:
                connection, _ = await asyncio.get_running_loop().sock_accept(listener)
            except OSError as error:
                report(f"{spec.remote}: a connection can't be accepted ({error.strerror}): close some")
                await asyncio.sleep(_PAUSE_S)
            else:
                tasks.create_task(forward(connection))
