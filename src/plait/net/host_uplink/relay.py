"""The process that holds published ports: `python -m plait.net.host_uplink.relay DESCRIPTOR [PORTS]`.

A held port can't be taken by another program, whose clients DNAT would divert. The process also relays the
clients that NAT can't serve: those of ::1, and those of an IP version that the endpoint lacks.

It outlives the agent, so that a restart frees no port and cuts no connection, and it ends when it has no
port. The descriptor is a listening unix socket. A request there is one line of JSON with all ports, each a
`Port`. The answer is one line, with an error number for each; 0: the port is held. PORTS is a JSON
object with the ports whose sockets the process inherits, by descriptor.

The process keeps its ports and clients when it runs its program again (`processes/reexec.py`). That can
happen between any two callbacks, so a client's bytes stay in its socket until they are sent.

Most hosts run it for years without a client, so it imports little.
"""

import json
import resource
import socket
import sys
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from selectors import EVENT_READ, EVENT_WRITE
from typing import Any, NamedTuple

from plait.net.processes import reexec
from plait.net.processes.poller import Poller
from plait.net.transport.sockets import bound, is_connected

MOST_SENDERS = 2048
"""The UDP clients that one port remembers. A further one replaces the one that was silent for longest."""
MOST_CONNECTIONS = 16_384
"""The TCP connections of one port. They leave half of the unit's descriptors to the other ports."""
_IP_BIND_ADDRESS_NO_PORT = 24
"""The source port is chosen with the destination, so that endpoints don't share one range. Source: ip(7)."""
LONGEST_LINE_BYTES = 1 << 26
_IDLE_S = 90.0
"""A UDP client is forgotten after this time without an answer, as by Docker's proxy."""
_CONNECTS_WITHIN_S = 30.0
_FIRST_REQUEST_WITHIN_S = 60.0
_ANSWER_READ_WITHIN_S = 5.0
_OUT_OF_FILES_S = 0.1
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

    @property
    def mapping(self) -> tuple[str, int, str, int]:
        return self.protocol, self.number, self.target, self.target_number


class _Client(NamedTuple):
    """A client's socket towards the endpoint, by descriptor, with its TCP connection or its UDP address.

    `arrival` is the UDP client's ancillary data, in hexadecimal.
    """

    upstream: int
    connection: int | None = None
    peer: tuple[Any, ...] = ()
    arrival: tuple[tuple[int, int, str], ...] = ()


class _Held:
    """A port with its socket and its clients. `port` may change while the socket stays."""

    def __init__(self, poller: Poller, port: Port, inherited: socket.socket | None = None) -> None:
        self.poller = poller
        self.port = port
        self.listener = inherited or bound(*port[:3])
        self.connections: set[_TcpClient] = set()
        self.senders: dict[tuple[Any, ...], _UdpClient] = {}
        if port.protocol != "tcp":
            self.listener.setsockopt(*_PKTINFO[self.listener.family], 1)
        self._listen()

    @property
    def clients(self) -> "list[_TcpClient | _UdpClient]":
        return [*self.connections, *self.senders.values()]

    def close(self) -> None:
        for client in self.clients:
            client.close()
        self.poller.cancel(self._listen)
        self.poller.close(self.listener)

    def adopt(self, other: "_Held") -> None:
        """Take over the TCP connections of a port that is closed."""
        for client in other.connections:
            client.held = self
        self.connections |= other.connections
        other.connections.clear()

    def resume(self, client: _Client) -> None:
        """Serve a client of the previous program."""
        upstream, peer = reexec.inherited_socket(client.upstream), tuple(client.peer)
        if client.connection is None:
            arrival = [(level, kind, bytes.fromhex(data)) for level, kind, data in client.arrival]
            self.senders[peer] = _UdpClient(self, peer, arrival, upstream)
        else:
            self.connections.add(_TcpClient(self, reexec.inherited_socket(client.connection), upstream))

    def _listen(self) -> None:
        self.poller.watch(self.listener, self._accept if self.port.protocol == "tcp" else self._receive)

    def _upstream(self, client: str) -> socket.socket | None:
        """Return a new socket towards the endpoint; None if the client is not served."""
        is_local = ip_address(client.partition("%")[0]).is_loopback
        source = self.port.from_host if is_local else self.port.from_others
        if not source or len(self.connections) >= MOST_CONNECTIONS:
            return None
        made = None
        try:
            made = socket.socket(socket.AF_INET6 if ":" in source else socket.AF_INET, self.listener.type)
            made.setblocking(False)
            made.setsockopt(socket.IPPROTO_IP, _IP_BIND_ADDRESS_NO_PORT, 1)
            made.bind((source, 0))
            with suppress(BlockingIOError):  # TCP's handshake has begun.
                made.connect(self.port[3:5])
        except OSError:
            if made is not None:
                made.close()
            return None
        return made

    def _accept(self) -> None:
        try:
            client, peer = self.listener.accept()
        except OSError:
            self.poller.forget(self.listener)
            self.poller.call_later(self._listen, _OUT_OF_FILES_S)
            return
        if (upstream := self._upstream(peer[0])) is None:
            client.close()
        else:
            client.setblocking(False)
            self.connections.add(_TcpClient(self, client, upstream))

    def _receive(self) -> None:
        with suppress(OSError):
            data, arrival, _, peer = self.listener.recvmsg(_CHUNK_BYTES, 128)
            if peer not in self.senders and (upstream := self._upstream(peer[0])) is not None:
                self.senders[peer] = _UdpClient(self, peer, arrival, upstream)
                if len(self.senders) > MOST_SENDERS:
                    next(iter(self.senders.values())).close()
            if peer in self.senders:
                self.senders[peer] = self.senders.pop(peer)
                self.senders[peer].upstream.sendto(data, self.port[3:5])


class _UdpClient:
    """Returns the endpoint's datagrams to a client."""

    def __init__(
        self, held: _Held, peer: tuple[Any, ...], arrival: list[Any], upstream: socket.socket
    ) -> None:
        self.upstream = upstream
        self.state = _Client(
            upstream.fileno(), None, peer, tuple((level, kind, data.hex()) for level, kind, data in arrival)
        )
        self._held = held
        self._arrival = arrival
        held.poller.watch(upstream, self._answer)
        held.poller.call_later(self.close, _IDLE_S)

    def close(self) -> None:
        del self._held.senders[self.state.peer]
        self._held.poller.cancel(self.close)
        self._held.poller.close(self.upstream)

    def _answer(self) -> None:
        self._held.poller.call_later(self.close, _IDLE_S)
        try:
            with suppress(BlockingIOError):
                self._held.listener.sendmsg(
                    [self.upstream.recv(_CHUNK_BYTES)], self._arrival, 0, self.state.peer
                )
        except OSError:
            self.close()


class _TcpClient:
    """Copies both directions of a connection, and passes on the end of each."""

    def __init__(self, held: _Held, client: socket.socket, upstream: socket.socket) -> None:
        self.state = _Client(upstream.fileno(), client.fileno())
        self.held = held
        self._ends = client, upstream
        self._sinks = {client: upstream, upstream: client}
        """The directions that have not ended, by their sources."""
        for end in self._ends:
            end.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if is_connected(upstream):
            self._begin()
        else:
            held.poller.watch(upstream, self._begin, EVENT_WRITE)
            held.poller.call_later(self.close, _CONNECTS_WITHIN_S)

    def close(self) -> None:
        self.held.connections.remove(self)
        self.held.poller.cancel(self.close)
        for end in self._ends:
            self.held.poller.close(end)

    def _begin(self) -> None:
        self.held.poller.cancel(self.close)
        for end in self._ends:
            self.held.poller.watch(end, self._copy)

    def _copy(self) -> None:
        awaited = dict.fromkeys(self._ends, 0)
        try:
            for source, sink in list(self._sinks.items()):
                if (next_step := _copy_chunk(source, sink)) is None:
                    del self._sinks[source]
                else:
                    awaited[next_step[0]] |= next_step[1]
        except OSError:  # One end has refused or reset the connection, and closing notifies the other.
            self._sinks.clear()
        if not self._sinks:
            self.close()
            return
        for end, events in awaited.items():
            self.held.poller.watch(end, self._copy, events)


def _copy_chunk(source: socket.socket, sink: socket.socket) -> tuple[socket.socket, int] | None:
    """Return the socket and the event to wait for next; None at the source's end. Raises OSError."""
    try:
        data = source.recv(_CHUNK_BYTES, socket.MSG_PEEK)
    except BlockingIOError:
        return source, EVENT_READ
    if not data:
        with suppress(OSError):  # The previous program has done it, and the other direction may have data.
            sink.shutdown(socket.SHUT_WR)
        return None
    try:
        source.recv(sink.send(data))
    except BlockingIOError:
        return sink, EVENT_WRITE
    return source, EVENT_READ


class _Relay:
    """Answers the agent's requests, one connection at a time, until no port is held."""

    def __init__(self, control: socket.socket, inherited: str = "{}") -> None:
        self._control = control
        self._poller = Poller()
        self._held: dict[tuple[Any, ...], _Held] = {}
        if (ports := reexec.inherited_state()) is None:
            ports = [(int(descriptor), fields, ()) for descriptor, fields in json.loads(inherited).items()]
        for descriptor, fields, clients in ports:
            held = _Held(self._poller, Port(*fields), reexec.inherited_socket(descriptor))
            self._held[held.port[:3]] = held
            for client in clients:
                held.resume(_Client(*client))

    def run(self) -> None:
        self._poller.on_signal(reexec.SIGNAL, self._reexec)
        self._poller.watch(self._control, self._accept)
        self._poller.call_later(self._listen_or_end, _FIRST_REQUEST_WITHIN_S)
        while self._control.fileno() >= 0:
            self._poller.poll()

    def _listen_or_end(self) -> None:
        if self._held:
            self._poller.watch(self._control, self._accept)
        else:
            self._poller.close(self._control)

    def _accept(self) -> None:
        self._poller.forget(self._control)
        try:
            agent, _ = self._control.accept()
        except OSError:
            self._poller.call_later(self._listen_or_end, _OUT_OF_FILES_S)
            return
        agent.settimeout(_ANSWER_READ_WITHIN_S)
        self._poller.cancel(self._listen_or_end)
        self._poller.watch(agent, partial(self._read_request, agent, bytearray()))

    def _read_request(self, agent: socket.socket, line: bytearray) -> None:
        answer = b""
        with suppress(OSError, ValueError, TypeError):  # An agent that was killed changes nothing.
            line += (data := agent.recv(_CHUNK_BYTES))
            if data and not data.endswith(b"\n") and len(line) < LONGEST_LINE_BYTES:
                return
            answer = json.dumps(self._hold([Port(*fields) for fields in json.loads(line)])).encode() + b"\n"
        self._listen_or_end()  # Before the answer, so that the agent's next request starts a new process.
        with suppress(OSError):
            agent.sendall(answer)
        self._poller.close(agent)

    def _hold(self, ports: list[Port]) -> list[int]:
        """Hold these ports and no others; return an error number for each.

        Connections last while the other IP version leads to their target, because each `docker network
        connect` may free a version for a moment.
        """
        ended = [self._held.pop(key) for key in self._held.keys() - {port[:3] for port in ports}]
        heirs = {(held.listener.family, held.port.mapping): held for held in self._held.values()}
        for held in ended:
            other = socket.AF_INET if held.listener.family == socket.AF_INET6 else socket.AF_INET6
            if heir := heirs.get((other, held.port.mapping)):
                heir.adopt(held)
            held.close()
        errors = []
        for port in ports:
            try:
                if port[:3] not in self._held:
                    self._held[port[:3]] = _Held(self._poller, port)
                self._held[port[:3]].port = port
                errors.append(0)
            except OSError as error:
                errors.append(error.errno or -1)
        return errors

    def _reexec(self) -> None:
        ports, descriptors = [], [self._control.fileno()]
        for held in self._held.values():
            clients = [client.state for client in held.clients]
            ports.append((held.listener.fileno(), held.port, clients))
            descriptors += (held.listener.fileno(), *(client.upstream for client in clients))
            descriptors += (client.connection for client in clients if client.connection is not None)
        reexec.reexec(ports, descriptors)


if __name__ == "__main__":
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    _Relay(reexec.inherited_socket(int(sys.argv[1])), *sys.argv[2:]).run()
