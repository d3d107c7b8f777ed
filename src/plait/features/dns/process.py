"""`plait resolver`: the process that answers DNS queries on this host. The agent starts it.

It listens in the namespace of the host's services, and queries other servers from the host's own. It parses
untrusted packets, so it drops all capabilities once its sockets are open.
"""

import asyncio
import ctypes
import os
import resource
import signal
import socket
from contextlib import suppress
from pathlib import Path
from random import SystemRandom
from typing import cast

import click
import structlog

from plait import __version__
from plait.agent import log as logging
from plait.features.dns.agent_link import AgentLink
from plait.features.dns.launcher import pid_file_of
from plait.features.dns.outputs import Outputs
from plait.features.dns.resolver.protocol import FORMAT, Hello
from plait.features.dns.resolver.resolver import Resolver
from plait.features.dns.tcp import Connection, TcpServer
from plait.features.dns.udp import Token, UdpServer, open_tcp, open_udp
from plait.flows.alias import DNS_ANSWERS_PORT
from plait.net import namespaces
from plait.net.process_id import ProcessId
from plait.net.unix_socket import SocketUnusable, bound_at, sole_owner
from plait.wire.dns import PORT

log = structlog.get_logger("plait.names")

_FAMILIES = (socket.AF_INET, socket.AF_INET6)

_VERSION_3 = 0x20080522
_libc = ctypes.CDLL(None, use_errno=True)


@click.command(hidden=True)
@click.option("--namespace", required=True, help="The network namespace of the host's services.")
@click.option(
    "--socket",
    "path",
    required=True,
    type=click.Path(path_type=Path),
    help="The socket to which the agent connects.",
)
@click.option("--log-level", default="info")
@click.option("--log-format", default="text")
def resolver(namespace: str, path: Path, log_level: str, log_format: str) -> None:
    """Answer endpoints' DNS queries. The agent starts and stops this process."""
    logging.configure(level=log_level, format=log_format)
    _allow_many_files()
    if not path.parent.is_dir():
        # The agent that started this process is gone for good, with all its resources.
        return
    try:
        with sole_owner(path), bound_at(path) as bound:
            udp, tcp = namespaces.inside(namespace, _open)
            if not drop_capabilities():
                log.warning("resolver keeps its capabilities, which it has no use for", namespace=namespace)
            asyncio.run(_run(namespace, path, bound, udp, tcp))
    except (OSError, SocketUnusable) as error:
        log.error("resolver can't run", reason=str(error), namespace=namespace)
        raise SystemExit(1) from None


async def _run(
    namespace: str, path: Path, bound: socket.socket, udp: list[socket.socket], tcp: list[socket.socket]
) -> None:
    inode = os.stat(namespaces.NAMED / namespace).st_ino
    parts = _Parts(Hello(__version__, os.getpid(), inode, FORMAT), udp)
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, parts.agent_link.ended.set)
    pid_file = pid_file_of(path)
    own = ProcessId.of_child(os.getpid())
    pid_file.write_text(f"{own.pid} {own.start}\n")
    try:
        log.info("resolver answers", namespace=namespace)
        tasks = [asyncio.create_task(parts.tcp.serve(each)) for each in tcp]
        await parts.agent_link.listen(bound, path)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        log.info("resolver ends")
    finally:
        parts.outputs.end()
        for each in (*udp, *tcp):
            each.close()
        with suppress(OSError):
            pid_file.unlink()


class _Parts:
    """The resolver and its I/O shells. Its outputs are carried out after each turn."""

    def __init__(self, hello: Hello, udp: list[socket.socket]) -> None:
        self._resolver = Resolver(SystemRandom().getrandbits)
        self.outputs = Outputs(self._resolver, self._reply, lambda ask: self.agent_link.send(ask))
        self._udp = UdpServer(self._resolver, self.outputs.turn)
        self.tcp = TcpServer(self._resolver, self.outputs.turn)
        self.agent_link = AgentLink(self._resolver, hello, self.outputs.turn)
        for each in udp:
            self._udp.serve(each)
        self.outputs.tick()

    def _reply(self, token: object, data: bytes) -> None:
        if isinstance(token, Connection):
            self.tcp.reply(token, data)
        else:
            self._udp.reply(cast("Token", token), data)


def _open() -> tuple[list[socket.socket], list[socket.socket]]:
    families = [family for family in _FAMILIES if family == socket.AF_INET or _has_ipv6()]
    udp = [open_udp(family, port) for family in families for port in (PORT, DNS_ANSWERS_PORT)]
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
