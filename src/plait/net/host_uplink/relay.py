"""The process that holds published ports: `python -m plait.net.host_uplink.relay DESCRIPTOR [PORTS]`.

A held port can't be taken by another program, whose clients DNAT would divert. The process also relays the
clients that NAT can't serve: those of ::1, and those of an IP version that the endpoint lacks.

It outlives the agent, so that a restart frees no port and cuts no connection, and it ends when it has no
port. The descriptor is a listening unix socket. A request there is one line of JSON with all ports, each a
`Port`. The answer is one line, with an error number for each; 0: the port is held. PORTS is a JSON
object with the ports whose sockets the process inherits, by descriptor.
"""

import asyncio
import json
import resource
import socket
import sys
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager, suppress
from ipaddress import ip_address
from typing import Any, NamedTuple

from plait.net.sockets import bound

MOST_CLIENTS = 2048
"""Limit of TCP connections and UDP clients that one port relays at a time."""
LONGEST_LINE_BYTES = 1 << 26
_IDLE_S = 90.0
"""A UDP client is forgotten after this time without an answer, as by Docker's proxy."""
_CONNECTS_WITHIN_S = 30.0
_FIRST_REQUEST_WITHIN_S = 60.0
_CHUNK_BYTES = 1 << 16
_PKTINFO = {socket.AF_INET: (socket.IPPROTO_IP, 8), socket.AF_INET6: (socket.IPPROTO_IPV6, 49)}
"""IP_PKTINFO and IPV6_RECVPKTINFO: an answer leaves from the address that the client sent to."""


class Port(NamedTuple):
    """A port of the host, and the address and port that its clients are relayed to.

    The relay connects from `from_host` for clients on loopback, and from `from_others` for all others. Where
    NAT serves those, `from_others` is empty: the relay would hide their addresses from security groups.
    """

    protocol: str
    address: str
    number: int
    target: str
    target_number: int
    from_host: str
    from_others: str


class _Held:
    """A port with its socket and its clients. `port` may change while the socket stays."""

    def __init__(self, port: Port, inherited: socket.socket | None = None) -> None:
        self.port = port
        self._socket = inherited or bound(*port[:3])
        self._socket.setblocking(False)
        self._clients: set[asyncio.Task[None]] = set()
        self._task = asyncio.create_task(self._accept() if port.protocol == "tcp" else self._receive())

    async def close(self) -> None:
        tasks = [self._task, *self._clients]
        for each in tasks:
            each.cancel()
        await asyncio.wait(tasks)
        self._socket.close()

    def _upstream(self, client: str) -> socket.socket | None:
        """Return a new socket towards the endpoint; None if the client is not served."""
        is_local = ip_address(client.partition("%")[0]).is_loopback
        source = self.port.from_host if is_local else self.port.from_others
        if not source or len(self._clients) >= MOST_CLIENTS:
            return None
        made = None
        try:
            made = socket.socket(socket.AF_INET6 if ":" in source else socket.AF_INET, self._socket.type)
            made.setblocking(False)
            made.bind((source, 0))
        except OSError:
            if made is not None:
                made.close()
            return None
        return made

    def _serve(self, client: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(client)
        self._clients.add(task)
        task.add_done_callback(self._clients.discard)

    # -- TCP

    async def _accept(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                client, peer = await loop.sock_accept(self._socket)
            except OSError:
                await asyncio.sleep(0.1)  # The process has no descriptor left.
                continue
            if (upstream := self._upstream(peer[0])) is None:
                client.close()
            else:
                self._serve(self._join(client, upstream))

    async def _join(self, client: socket.socket, upstream: socket.socket) -> None:
        with client, upstream:
            try:
                async with asyncio.timeout(_CONNECTS_WITHIN_S):
                    await asyncio.get_running_loop().sock_connect(upstream, self.port[3:5])
                async with asyncio.TaskGroup() as both:
                    both.create_task(_copy(client, upstream))
                    both.create_task(_copy(upstream, client))
            except* OSError:
                pass  # One end has reset the connection, and closing notifies the other.

    # -- UDP

    async def _receive(self) -> None:
        self._socket.setsockopt(*_PKTINFO[self._socket.family], 1)
        upstreams: dict[tuple[Any, ...], socket.socket] = {}
        while True:
            await _readable(self._socket)
            with suppress(OSError):
                data, arrival, _, peer = self._socket.recvmsg(_CHUNK_BYTES, 128)
                if peer not in upstreams and (upstream := self._upstream(peer[0])) is not None:
                    upstreams[peer] = upstream
                    self._serve(self._answer(upstreams, peer, arrival))
                if peer in upstreams:
                    upstreams[peer].sendto(data, self.port[3:5])

    async def _answer(
        self, upstreams: dict[tuple[Any, ...], socket.socket], peer: tuple[Any, ...], arrival: list[Any]
    ) -> None:
        try:
            with upstreams[peer] as upstream, suppress(OSError):
                upstream.connect(self.port[3:5])
                while True:
                    async with asyncio.timeout(_IDLE_S):
                        data = await asyncio.get_running_loop().sock_recv(upstream, _CHUNK_BYTES)
                    self._socket.sendmsg([data], arrival, 0, peer)
                    await asyncio.sleep(0)
        finally:
            del upstreams[peer]


async def _copy(source: socket.socket, sink: socket.socket) -> None:
    """Copy one direction of a connection, and pass on its end."""
    loop = asyncio.get_running_loop()
    source.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    while data := await loop.sock_recv(source, _CHUNK_BYTES):
        await loop.sock_sendall(sink, data)
        await asyncio.sleep(0)  # Neither call yields while data flows.
    sink.shutdown(socket.SHUT_WR)


async def _readable(watched: socket.socket) -> None:
    is_readable = asyncio.Event()
    with _reader(watched, is_readable):
        await is_readable.wait()


@contextmanager
def _reader(watched: socket.socket, event: asyncio.Event) -> Iterator[None]:
    loop = asyncio.get_running_loop()
    loop.add_reader(watched, event.set)
    try:
        yield
    finally:
        loop.remove_reader(watched)


async def _hold(held: dict[tuple[Any, ...], _Held], ports: list[Port]) -> list[int]:
    """Hold these ports and no others; return an error number for each."""
    for key in held.keys() - {port[:3] for port in ports}:
        await held.pop(key).close()
    errors = []
    for port in ports:
        try:
            if port[:3] not in held:
                held[port[:3]] = _Held(port)
            held[port[:3]].port = port
            errors.append(0)
        except OSError as error:
            errors.append(error.errno or -1)
    return errors


async def serve(control: socket.socket, inherited: str = "{}") -> None:
    """Answer requests, one connection each, until no port is held."""
    held: dict[tuple[Any, ...], _Held] = {}
    for descriptor, fields in json.loads(inherited).items():
        held[tuple(fields[:3])] = _Held(Port(*fields), socket.socket(fileno=int(descriptor)))
    control.setblocking(False)
    timeout_s = None if held else _FIRST_REQUEST_WITHIN_S
    while held or timeout_s is not None:
        async with asyncio.timeout(timeout_s):
            agent, _ = await asyncio.get_running_loop().sock_accept(control)
        timeout_s = None
        reader, writer = await asyncio.open_unix_connection(sock=agent, limit=LONGEST_LINE_BYTES)
        with suppress(OSError, ValueError, TypeError):  # An agent that was killed changes nothing.
            errors = await _hold(held, [Port(*each) for each in json.loads(await reader.readline())])
            if not held:
                control.close()  # Before the answer, so that the agent's next request starts a new process.
            writer.write(json.dumps(errors).encode() + b"\n")
            writer.close()
            await writer.wait_closed()
        writer.close()


if __name__ == "__main__":
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with suppress(TimeoutError):
        asyncio.run(serve(socket.socket(fileno=int(sys.argv[1])), *sys.argv[2:]))
