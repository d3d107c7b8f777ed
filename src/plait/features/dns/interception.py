"""Keeps the queries of each container of Docker's with a port here redirected to the resolver.

    a port names a sandbox     --> open a `Redirect` in it as soon as it exists, and hand that to the resolver
    no port names it any more  --> the resolver closes the sockets, and Docker answers again
    the resolver is another    --> it lists what it has, and gets the rest

Rule 1: a redirect lasts as long as the resolver, which alone has its sockets.
Rule 2: from version 28 on, Docker has the sandbox when it calls the plugin, and waits for `before_start`.
Rule 3: before 28, Docker mounts a sandbox after its last call. It then sets up its own resolver and the
interfaces before the program starts. The agent uses that time: a new mount wakes it.
"""

import asyncio
import socket
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import msgspec

from plait.agent.engine import Engine
from plait.agent.part import ContainerPart
from plait.features.dns.docker_daemon import DockerDaemon
from plait.features.dns.guards import RETRY_S, Guards, not_redirected
from plait.features.dns.resolver.sandboxes import Origin
from plait.features.dns.sandbox_servers import Intercepted
from plait.features.dns.untracking import Untracking
from plait.model.engines.docker import is_sandbox
from plait.net.containers import dns_redirect
from plait.net.devices import namespaces
from plait.runtime.tasks import until_one_ends, wait_at_most

_LIST_BYTES = 1 << 18


class Interception(ContainerPart):
    """`handover` is the socket at which the resolver takes redirects."""

    def __init__(self, engine: Engine, handover: Path) -> None:
        self._engine = engine
        self._handover = handover
        self._daemon = DockerDaemon()
        self._served: dict[str, Intercepted] = {}
        self._resolver: socket.socket | None = None
        self._is_due = engine.wakes_on("ports of namespace", "containers of namespace")
        self._guards = Guards(engine, self._daemon, self._served)
        self._untracking = Untracking(engine, self._daemon, self._served)
        self.subparts = (self._guards,)

    async def before_start(self, path: str, *, has_gateway: bool) -> None:
        """Give a sandbox its redirect and its guard, if it exists. This waits for no resolver."""
        if not is_sandbox(path):
            return
        self._guards.note_start(path, has_gateway=has_gateway)
        if self._resolver is not None:
            with suppress(OSError):  # `_keep_redirects` repeats and reports it.
                self._redirect(path, self._resolver)
        await self._guards.secure(path)

    async def serve(self) -> None:
        """Work for the running resolver, until it ends. Raises OSError."""
        loop = asyncio.get_running_loop()
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK) as resolver:
            await loop.sock_connect(resolver, str(self._handover))
            if listed := await loop.sock_recv(resolver, _LIST_BYTES):
                served = msgspec.msgpack.decode(listed, type=list[Intercepted])
                self._served.clear()
                self._served.update((sandbox.origin.path, sandbox) for sandbox in served)
                self._use(resolver)
                try:
                    await until_one_ends(self._keep_redirects(resolver), self._untracking.serve(resolver))
                finally:
                    self._use(None)
        raise ConnectionResetError("it closed the connection")

    def _use(self, resolver: socket.socket | None) -> None:
        self._resolver = resolver
        self._guards.use_resolver(resolver)

    async def _keep_redirects(self, resolver: socket.socket) -> None:
        while True:
            self._is_due.clear()
            named, failures = set(self._engine.view.sets("ports of namespace")), {}
            ended = self._served.keys() - named
            missing = set(filter(is_sandbox, named.difference(self._served)))
            for path in ended:
                with suppress(BlockingIOError):
                    resolver.send(msgspec.msgpack.encode(self._served[path]))
                    del self._served[path]
                    self._guards.redirect_removed(path)
            with ExitStack() as stack:
                if missing:
                    with suppress(OSError):  # dockerd has just ended.
                        stack.enter_context(self._daemon.mounts_watched(self._is_due.set))
                for path in missing:
                    try:
                        self._redirect(path, resolver)
                    except namespaces.NoSuchNamespace:
                        pass  # Its container has not started yet, or has ended.
                    except OSError as error:
                        failures[path] = error
                    await asyncio.sleep(0)
                self._engine.faults.set("DNS redirects", *not_redirected(self._engine.view, failures))
                is_done = missing <= self._served.keys() <= named
                await wait_at_most(self._is_due, None if is_done else RETRY_S)

    def _redirect(self, path: str, resolver: socket.socket) -> None:
        """This blocks for a millisecond. Beside a busy agent, a thread would take too long for rule 3."""
        if path in self._served or not namespaces.exists(namespace := self._daemon.path_of(path)):
            return
        origin = Origin(path, self._daemon.upstream)

        def redirect() -> dns_redirect.Redirect:
            return dns_redirect.redirect(lambda ports: self._guards.admit(Intercepted(origin, ports)))

        with closing(namespaces.inside(namespace, redirect)) as sockets:
            served, may_have_guard = Intercepted(origin, sockets.ports), dns_redirect.may_have_guard(sockets)
            socket.send_fds(
                resolver, [msgspec.msgpack.encode(served)], [opened.fileno() for opened in sockets]
            )
        self._served[path] = served
        self._untracking.redirect_added(path)
        self._guards.redirect_added(path, may_have_guard=may_have_guard)
