"""Turns off the connection tracker of each ordinary container, by replacing the NAT of its DNS.

Rule 1: this follows a container's inspection, so its start does not wait, and Docker's rules are complete.
Rule 2: a container with NET_ADMIN keeps the NAT, because its programs may read or restore Docker's rules.
Rule 3: the agent only borrows the owner of a redirect, which has to end with the resolver.
Rule 4: a refusal is no fault, because the NAT still works.
"""

import asyncio
import errno
import socket
from collections.abc import Mapping
from functools import partial
from typing import Final

import msgspec
import structlog

from plait.agent.engine import Engine
from plait.features.dns.docker_daemon import DockerDaemon
from plait.features.dns.sandbox_servers import MESSAGE_BYTES, Intercepted
from plait.model.engines.container_dns import ContainerDns
from plait.model.view.records import Key
from plait.model.view.view import View
from plait.net.containers import dns_stateless
from plait.runtime.threads import to_its_end

log = structlog.get_logger("plait.names")

_CONTAINERS: Final = "containers of namespace"


def is_ordinary(view: View, path: str) -> bool:
    """Whether a sandbox is inspected, and none of its containers can change its firewall."""
    inspected = [
        known for known in view.members(_CONTAINERS, path).values() if isinstance(known, ContainerDns)
    ]
    return bool(inspected) and not any(container.has_net_admin for container in inspected)


class Untracking:
    """`served` are the sandboxes whose queries the resolver gets, by path."""

    def __init__(self, engine: Engine, daemon: DockerDaemon, served: Mapping[str, Intercepted]) -> None:
        self._engine = engine
        self._daemon = daemon
        self._served = served
        self._due: set[str] = set()
        self._wake = asyncio.Event()
        engine.on_dirty(self._view_changed, _CONTAINERS)

    def redirect_added(self, path: str) -> None:
        self._due.add(path)
        self._wake.set()

    def _view_changed(self, dirty: set[Key]) -> None:
        for key in dirty:
            if key.kind == _CONTAINERS and key.id in self._served:
                self.redirect_added(key.id)

    async def serve(self, resolver: socket.socket) -> None:
        """Work until the resolver closes the connection. Raises OSError."""
        self._due = set(self._served)
        loop, is_lending = asyncio.get_running_loop(), False
        try:
            while True:
                self._wake.clear()
                while self._due and not is_lending:
                    if is_lending := is_ordinary(self._engine.view, path := self._due.pop()):
                        await loop.sock_sendall(resolver, msgspec.msgpack.encode(path))
                try:
                    data, descriptors, _, _ = socket.recv_fds(resolver, MESSAGE_BYTES, 1)
                except BlockingIOError:
                    loop.add_reader(resolver, self._wake.set)
                    await self._wake.wait()
                    loop.remove_reader(resolver)
                    continue
                if not data:
                    return
                for descriptor in descriptors:
                    with socket.socket(fileno=descriptor) as owner:
                        owner.set_inheritable(False)
                        await self._replace_nat(msgspec.msgpack.decode(data, type=Intercepted), owner)
                is_lending = False
        finally:
            loop.remove_reader(resolver)

    async def _replace_nat(self, served: Intercepted, owner: socket.socket) -> None:
        path, work = served.origin.path, partial(dns_stateless.replace_nat, owner, served.ports)
        try:
            await to_its_end(partial(self._daemon.inside, path, work))
        except OSError as error:
            if error.errno == errno.ERESTART:  # Its guard has changed, for example.
                self._due.add(path)
            else:
                log.debug("container keeps its connection tracker", sandbox=path, reason=str(error))
