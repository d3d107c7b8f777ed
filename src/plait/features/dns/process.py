"""The process that answers DNS queries on this host. The agent starts it.

It listens in the namespace of the host's services, and queries other servers from the host's own. It parses
untrusted packets, so it drops all capabilities once its sockets are open.

The resolver's connection to the agent: receives names and settings, and sends its own state
(features/dns/resolver/protocol.py).

Without an agent the resolver continues with the last names and settings. It ends on request, and when its
socket is removed or replaced by another process: then no agent could reach it any more.

Queries wait in the sockets until the first names have arrived, so none is dropped while the process runs its
program again (`net/processes/reexec.py`).
"""

import asyncio
import ctypes
import os
import resource
import signal
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from random import SystemRandom
from time import monotonic
from typing import NamedTuple

from plait import __version__
from plait.agent.log import PlainLogger
from plait.features.dns.outputs import Outputs
from plait.features.dns.paths import handover_socket_of, pid_file_of
from plait.features.dns.resolver.entries import EntryChange
from plait.features.dns.resolver.held_queries import LookupResult
from plait.features.dns.resolver.outside_answers import OpenResult
from plait.features.dns.resolver.protocol import (
    FORMAT,
    Changes,
    Configure,
    End,
    Hello,
    Message,
    Ping,
    Reader,
    Report,
    ToAgent,
    Watch,
    encode,
)
from plait.features.dns.resolver.resolver import Resolver, Settings
from plait.features.dns.resolver.sandboxes import Origin
from plait.features.dns.sandbox_servers import SandboxServers
from plait.features.dns.servers import TcpServer, UdpServer, open_tcp, open_udp, reply
from plait.flows.alias import DETOUR_PORT
from plait.model.engines.container_dns import Upstream
from plait.net.devices import namespaces
from plait.net.processes import reexec
from plait.net.processes.process_id import ProcessId
from plait.net.transport.unix_socket import SocketUnusable, bound_at, sole_owner
from plait.runtime.tasks import wait_at_most
from plait.wire.dns import PORT
from plait.wire.errors import MalformedMessage

log = PlainLogger()

_FAMILIES = (socket.AF_INET, socket.AF_INET6)

_VERSION_3 = 0x20080522
_libc = ctypes.CDLL(None, use_errno=True)

REPORT_EVERY_S = 1.0
_READ_BYTES = 1 << 18


class _Sockets(NamedTuple):
    """The socket for the agent, those for queries, and the inode of the namespace that has the latter.

    `sandboxes`: inherited descriptors that are not served yet.
    """

    control: socket.socket
    udp: list[socket.socket]
    tcp: list[socket.socket]
    namespace: int
    sandboxes: list[tuple[Origin, list[int]]]


def run_resolver(namespace: str, path: Path, *, log_level: str, log_format: str) -> None:
    """Answer queries in the namespace of the host's services, and the agent at `path`, until told to end."""
    log.configure(level=log_level, format=log_format)
    _allow_many_files()
    if not path.parent.is_dir():
        # The agent that started this process is gone for good, with all its resources.
        return
    try:
        with sole_owner(path), ExitStack() as stack:
            if (sockets := _inherited_sockets()) is not None:
                stack.callback(path.unlink, missing_ok=True)
            else:
                control = stack.enter_context(bound_at(path))
                udp, tcp = namespaces.inside(namespace, _open)
                sockets = _Sockets(control, udp, tcp, os.stat(namespaces.NAMED / namespace).st_ino, [])
            handover = stack.enter_context(bound_at(handover_socket_of(path), socket.SOCK_SEQPACKET))
            handover.listen()
            if not drop_capabilities():
                log.warning("resolver keeps its capabilities, which it has no use for", namespace=namespace)
            asyncio.run(_run(namespace, path, sockets, handover))
    except (OSError, SocketUnusable) as error:
        log.error("resolver can't run", reason=str(error), namespace=namespace)
        raise SystemExit(1) from None


async def _run(namespace: str, path: Path, sockets: _Sockets, handover: socket.socket) -> None:
    async def serve() -> None:
        await agent_link.has_names.wait()
        for opened in udp:
            udp_server.serve(opened)
        while inherited:
            sandboxes.add(*inherited.pop())
        await asyncio.gather(*map(tcp_server.serve, tcp), sandboxes.listen(handover), return_exceptions=True)

    control, udp, tcp, inode, inherited = sockets
    core = Resolver(SystemRandom().getrandbits)
    outputs = Outputs(core, reply, lambda message: agent_link.send(message))
    agent_link: AgentLink = AgentLink(core, Hello(__version__, os.getpid(), inode, FORMAT), outputs.turn)
    udp_server, tcp_server = UdpServer(core, outputs.turn), TcpServer(core, outputs.turn)
    sandboxes = SandboxServers(core.first, outputs.turn)
    outputs.on_turn = agent_link.has_worked.set
    outputs.ask_docker = sandboxes.ask_docker
    outputs.tick()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, agent_link.end)
    loop.add_signal_handler(reexec.SIGNAL, _reexec, sockets, sandboxes)
    pid_file = pid_file_of(path)
    ProcessId.of_child(os.getpid()).write(pid_file)
    try:
        log.info("resolver is ready", namespace=namespace)
        serving = asyncio.create_task(serve())
        await agent_link.listen(control, path)
        serving.cancel()
        await asyncio.wait([serving])
        log.info("resolver ends")
    finally:
        outputs.end()
        for each in (*udp, *tcp):
            each.close()
        with suppress(OSError):
            pid_file.unlink()


def _reexec(sockets: _Sockets, servers: SandboxServers) -> None:
    log.info("resolver re-executes itself to load updated code")
    control = sockets.control.fileno()
    udp, tcp = ([opened.fileno() for opened in kind] for kind in (sockets.udp, sockets.tcp))
    sandboxes = [*sockets.sandboxes, *servers.descriptors()]
    inside = [descriptor for _, descriptors in sandboxes for descriptor in descriptors]
    reexec.reexec([control, udp, tcp, sockets.namespace, *sandboxes], [control, *udp, *tcp, *inside])


def _inherited_sockets() -> _Sockets | None:
    if (state := reexec.inherited_state()) is None:
        return None
    control, udp, tcp, namespace, *others = state
    sandboxes = [(Origin(path, Upstream(default)), descriptors) for (path, default), descriptors in others]
    adopt = reexec.inherited_socket
    return _Sockets(adopt(control), [*map(adopt, udp)], [*map(adopt, tcp)], namespace, sandboxes)


def _open() -> tuple[list[socket.socket], list[socket.socket]]:
    families = [family for family in _FAMILIES if family == socket.AF_INET or _has_ipv6()]
    udp = [open_udp(family, port) for port in (PORT, DETOUR_PORT) for family in families]
    return udp, [open_tcp(family) for family in families]


def _has_ipv6() -> bool:
    return Path("/proc/net/if_inet6").exists()


def _allow_many_files() -> None:
    """Raise the limit of open files, because every query in progress has a socket."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


class _Header(ctypes.Structure):
    _fields_ = (("version", ctypes.c_uint32), ("pid", ctypes.c_int))


def drop_capabilities() -> bool:
    """Permanently drop all capabilities(7) of the calling thread and of the threads that it starts.

    Returns False if the kernel refuses. The user still owns its files. Source: capset(2).
    """
    header, nothing = _Header(_VERSION_3, 0), (ctypes.c_uint32 * 6)()
    return bool(_libc.capset(ctypes.byref(header), nothing) == 0)


class AgentLink:
    """The server side of the agent's connection. `on_turn` is called after each message."""

    def __init__(self, resolver: Resolver, hello: Hello, on_turn: Callable[[], None]) -> None:
        self._resolver = resolver
        self._hello = hello
        self._on_turn = on_turn
        self._writer: asyncio.StreamWriter | None = None
        self._settings: Settings | None = None
        self._portions: list[EntryChange] | None = None
        self._silent: frozenset[str] = frozenset()
        self.has_names = asyncio.Event()
        self.has_worked = asyncio.Event()
        self.ended = asyncio.Event()

    def end(self) -> None:
        self.ended.set()
        self.has_worked.set()

    async def listen(self, bound: socket.socket, path: Path) -> None:
        """Serve the agent until the resolver has to end."""
        inode = path.stat().st_ino
        server = await asyncio.start_unix_server(self._serve, sock=bound)
        reported = Report()
        try:
            while not self.ended.is_set():
                if self._writer is not None and not reported.busy and not reported.is_crowded:
                    await self.has_worked.wait()
                    self._resolver.limits.take_busy(monotonic())  # The rest before is no part of a rate.
                await wait_at_most(self.ended, REPORT_EVERY_S)
                self.has_worked.clear()
                if not _is(path, inode):
                    log.warning("the resolver's socket is gone, so it ends", socket=str(path))
                    return
                reported = self._report(reported)
                self._log_silence()
        finally:
            server.close()
            self._disconnect()

    def send(self, message: ToAgent | Ping) -> None:
        """Send the agent a message; drop it if the agent does not read."""
        if self._writer is not None and self._writer.transport.get_write_buffer_size() < _READ_BYTES:
            self._writer.write(encode(message))

    def _report(self, reported: Report) -> Report:
        report = self._now()
        if report != reported and self._writer is not None:
            self._writer.write(encode(report))
            return report
        return reported

    def _log_silence(self) -> None:
        """Log upstream servers that do not answer. They do not affect the host's health."""
        silent = frozenset(self._resolver.forwarding.silent)
        for server in sorted(silent - self._silent):
            log.warning("upstream DNS server does not reply, querying the others first", server=server)
        for server in sorted(self._silent - silent):
            log.info("upstream server answers again, or is not asked any more", server=server)
        self._silent = silent

    def _now(self) -> Report:
        counts, busy = self._resolver.counts, self._resolver.limits.take_busy(monotonic())
        is_crowded = self._resolver.is_crowded(monotonic())
        return Report(self._problem(), counts.answered, counts.forwarded, counts.dropped, busy, is_crowded)

    def _problem(self) -> str:
        if looping := self._resolver.forwarding.looping:
            return (
                f"queries to upstream server {min(looping)} loop back to this host's own resolver, so that "
                "server is not used: name another in dns_upstreams"
            )
        return ""

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._disconnect()
        self._writer, self._portions = writer, None
        writer.write(encode(self._hello) + encode(self._now()))
        decoder = Reader()
        try:
            while data := await reader.read(_READ_BYTES):
                for message in (messages := decoder.feed(data)):
                    if self._writer is writer:
                        self._apply(message)
                if messages != [Ping()]:
                    self._on_turn()
                await asyncio.sleep(0)
        except (OSError, asyncio.CancelledError):
            pass  # The agent has disconnected, or this process is exiting.
        except MalformedMessage as error:
            log.warning("malformed message from the agent, closing the connection", reason=str(error))
        finally:
            if self._writer is writer:
                self._disconnect()
            writer.transport.abort()

    def _apply(self, message: Message) -> None:
        match message:
            case Configure(settings):
                self._settings, self._portions = settings, []
            case Changes(entries, is_complete) if self._portions is not None:
                self._portions += entries
                if is_complete:
                    assert self._settings is not None
                    self._resolver.configure(self._settings, monotonic())
                    self._resolver.replace(self._portions)
                    self._portions = None
                    self._resolver.asking.is_connected = True
                    self.has_names.set()
                    log.info("resolver has loaded its DNS records", entries=len(self._resolver.index))
            case Changes(entries):
                self._resolver.apply(list(entries))
            case LookupResult():
                self._resolver.answered(message, monotonic())
            case OpenResult():
                self._resolver.outside.opened(message)
            case Watch(is_on):
                self._resolver.outside.watch(is_on=is_on)
            case Ping():
                self.send(message)
            case End():
                self.end()

    def _disconnect(self) -> None:
        """Close the present connection: the latest one replaces it."""
        self.has_worked.set()
        self._resolver.asking.is_connected = False
        self._resolver.outside.disconnect()
        if self._writer is not None:
            self._writer.transport.abort()
            self._writer = None


def _is(path: Path, inode: int) -> bool:
    try:
        return os.stat(path).st_ino == inode
    except FileNotFoundError:
        return False
    except OSError:
        return True  # The socket may exist, but this process has no permission to check.
