"""The resolver's servers inside containers' network namespaces, whose sockets the agent hands over.

agent         resolver              on a unix socket of the type SEQPACKET, in msgpack
          <-- list[Intercepted]     all that it has, at the start of a connection
Intercepted -->                     with the descriptors of a `Redirect`: serve it; without: close it
Guarded -->                         with the owner of a `Guard`: keep it open; without: close it
path -->                            lend the owner of that sandbox's `Redirect`
          <-- Intercepted           with that descriptor; None: the sandbox is not served
"""

import asyncio
import socket
import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import NamedTuple

import msgspec

from plait.features.dns.docker_relay import DockerRelay
from plait.features.dns.resolver.first_answers import AskDocker, FirstAnswers
from plait.features.dns.resolver.sandboxes import Origin
from plait.features.dns.servers import AT_ONCE, MAX_QUESTION_BYTES, converse, reply
from plait.net.containers.dns_redirect import Ports, Redirect
from plait.net.processes.reexec import inherited_socket

MAX_CONNECTIONS = 2048
"""The limit for one container. Further ones are closed: in the backlog they would block the relay's own."""
MESSAGE_BYTES = 8192
_PAUSE_S = 0.1


class Intercepted(NamedTuple):
    """A sandbox whose queries go to these ports."""

    origin: Origin
    ports: Ports


class Guarded(msgspec.Struct, frozen=True):
    """A sandbox whose guard is to outlast the agent."""

    path: str


class SandboxServers:
    """The servers of all sandboxes. `on_turn` is called after each turn, which may have caused output."""

    def __init__(self, first: FirstAnswers, on_turn: Callable[[], None]) -> None:
        self._first = first
        self._on_turn = on_turn
        self._servers: dict[str, _Server] = {}
        self._agent: socket.socket | None = None

    def descriptors(self) -> list[tuple[Origin, list[int]]]:
        """Return the arguments of `add` for all sandboxes."""
        servers = self._servers.values()
        return [
            (server.origin, [opened.fileno() for opened in (*server.sockets, *server.guards)])
            for server in servers
        ]

    def add(self, origin: Origin, descriptors: Sequence[int]) -> None:
        """Serve the descriptors of a `Redirect`, and keep that of a guard behind them."""
        sockets, count = list(map(_received, descriptors)), len(Redirect._fields)
        self._servers[origin.path] = _Server(origin, Redirect(*sockets[:count]), self._first, self._on_turn)
        self._servers[origin.path].guards = sockets[count:]

    def ask_docker(self, asked: AskDocker) -> None:
        if (server := self._servers.get(asked.origin.path)) is not None:
            server.relay.ask(asked)
            self._first.note_load(server.relay.load(by_tcp=asked.by_tcp), monotonic())

    async def listen(self, listener: socket.socket) -> None:
        """Serve the latest agent, until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            agent, _ = await _accept(listener)
            self._disconnect()
            self._agent = agent
            loop.add_reader(agent, self._receive, agent)
            served = [Intercepted(server.origin, server.sockets.ports) for server in self._servers.values()]
            with suppress(OSError):  # `_receive` notices it, too.
                agent.send(msgspec.msgpack.encode(served))

    def _receive(self, agent: socket.socket) -> None:
        try:
            data, descriptors, _, _ = socket.recv_fds(agent, MESSAGE_BYTES, len(Redirect._fields))
            message = msgspec.msgpack.decode(data, type=Intercepted | Guarded | str)
        except (OSError, msgspec.DecodeError):
            self._disconnect()
            return
        if isinstance(message, str):
            self._lend(agent, self._servers.get(message))
            return
        if isinstance(message, Guarded):
            guards = list(map(_received, descriptors))
            if (server := self._servers.get(message.path)) is not None:
                guards, server.guards = server.guards, guards
            _close_guards(guards)
            return
        origin = message.origin
        if (former := self._servers.pop(origin.path, None)) is not None:
            former.close()
        if len(descriptors) == len(Redirect._fields):
            self.add(origin, descriptors)
        elif descriptors:  # This process has too many files. The agent connects again, and repeats it.
            for descriptor in descriptors:
                socket.close(descriptor)
            self._disconnect()

    def _lend(self, agent: socket.socket, server: "_Server | None") -> None:
        """This process lacks the capability to change its own table."""
        served = server and Intercepted(server.origin, server.sockets.ports)
        owners = [] if server is None else [server.sockets.owner.fileno()]
        try:
            socket.send_fds(agent, [msgspec.msgpack.encode(served)], owners)
        except OSError:
            self._disconnect()

    def _disconnect(self) -> None:
        if self._agent is not None:
            asyncio.get_running_loop().remove_reader(self._agent)
            self._agent.close()
            self._agent = None


class _Server:
    def __init__(
        self, origin: Origin, sockets: Redirect, first: FirstAnswers, on_turn: Callable[[], None]
    ) -> None:
        self.origin = origin
        self.sockets = sockets
        self.guards: list[socket.socket] = []
        self.relay = DockerRelay(sockets, self._relayed)
        self._first = first
        self._ask = partial(first.ask, origin)
        self._on_turn = on_turn
        self._accepting = asyncio.create_task(self._accept_all())
        asyncio.get_running_loop().add_reader(sockets.udp, self._receive, sockets.udp)

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self.sockets.udp)
        _close_guards(self.guards)
        self.relay.close()
        self._accepting.cancel()
        self._accepting.add_done_callback(lambda _: threading.Thread(target=self.sockets.close).start())

    def _receive(self, opened: socket.socket) -> None:
        now = monotonic()
        for _ in range(AT_ONCE):
            try:
                data, asker = opened.recvfrom(MAX_QUESTION_BYTES)
                answer = self._ask(data, token=(opened, (), asker), now=now, by_tcp=False)
                if isinstance(answer, bytes):
                    opened.sendto(answer, asker)
            except OSError:
                break  # No query is left, or the container's firewall drops the answer.
        self._on_turn()

    def _relayed(self, asked: AskDocker, answer: bytes | None) -> None:
        answer = self._first.relayed(asked, answer, monotonic())
        self._on_turn()
        reply(asked.held.token, answer)

    async def _accept_all(self) -> None:
        clients: set[asyncio.Task[None]] = set()
        async with asyncio.TaskGroup() as tasks:
            while True:
                accepted, peer = await _accept(self.sockets.tcp)
                if self.relay.takes(accepted, peer):
                    continue
                if len(clients) < MAX_CONNECTIONS:
                    clients.add(client := tasks.create_task(self._converse(accepted)))
                    client.add_done_callback(clients.discard)
                else:
                    accepted.close()
                self._first.note_load(len(clients) / MAX_CONNECTIONS, monotonic())
                self._on_turn()
                await asyncio.sleep(0)  # Accepting does not yield while clients wait.

    async def _converse(self, accepted: socket.socket) -> None:
        with suppress(OSError):
            await converse(*await asyncio.open_connection(sock=accepted), self._ask, self._on_turn)


async def _accept(listener: socket.socket) -> tuple[socket.socket, tuple[str, int]]:
    while True:
        try:
            return await asyncio.get_running_loop().sock_accept(listener)
        except OSError:
            await asyncio.sleep(_PAUSE_S)  # This process has too many files for now.


def _received(descriptor: int) -> socket.socket:
    opened = inherited_socket(descriptor)
    opened.set_inheritable(False)
    return opened


def _close_guards(guards: Iterable[socket.socket]) -> None:
    for owner in guards:
        threading.Thread(target=owner.close).start()  # The kernel blocks while it removes a table.
