"""Keeps the queries of each container of Docker's with a port here redirected to the resolver.

    a port names a sandbox     --> open a `Redirect` in it as soon as it exists, and hand that to the resolver
    no port names it any more  --> the resolver closes the sockets, and Docker answers again
    the resolver is another    --> it lists what it has, and gets the rest

Rule 1: a redirect lasts as long as the resolver, which alone has its sockets. A guard's owner lasts as long
as the resolver or the agent, which both have it.
Rule 2: before version 28, Docker mounts a sandbox after its last call of the plugin. It then sets up its own
resolver and the interfaces before the program starts. The agent uses that time: a new mount wakes it.
"""

import asyncio
import os
import select
import socket
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TypeVar

import msgspec

from plait.agent.engine import Engine
from plait.features.dns.feed import sandboxes_in
from plait.features.dns.resolver.entries import Sandbox
from plait.features.dns.resolver.sandboxes import Origin
from plait.features.dns.sandbox_servers import Guarded, Intercepted
from plait.model.container_dns import ContainerDns, Upstream
from plait.model.entities import Port
from plait.model.fault_kinds import DNS_NOT_REDIRECTED
from plait.model.view.view import View
from plait.net import dns_redirect, dockerd, namespaces
from plait.net.dns_redirect import Guard, GuardRules
from plait.net.host_uplink import docker_dns
from plait.net.threads import to_its_end
from plait.tasks import until_one_ends, wait_at_most

R = TypeVar("R")

_RETRY_S = 1.0
_LIST_BYTES = 1 << 18


class Interception:
    """`sandboxes` are the resolver's entries by path; call `entries_changed` when they have changed."""

    def __init__(self, engine: Engine, socket: Path, sandboxes: Mapping[str, Sandbox]) -> None:
        self._engine = engine
        self._socket = socket
        self._sandboxes = sandboxes
        self._daemon = _Daemon()
        self._served: dict[str, Intercepted] = {}
        self._owners: dict[str, Guard] = {}
        self._guards: dict[str, GuardRules | None] = {}
        """The guard that each sandbox is known to have."""
        self._redirects_are_due = engine.wakes_on("ports of namespace")
        self._guards_are_due = asyncio.Event()

    def entries_changed(self) -> None:
        self._redirects_are_due.set()

    async def serve(self) -> None:
        """Work for the running resolver, until it ends. Raises OSError."""
        loop = asyncio.get_running_loop()
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK) as resolver:

            async def notice_end() -> None:
                await loop.sock_recv(resolver, 1)

            await loop.sock_connect(resolver, str(self._socket))
            if listed := await loop.sock_recv(resolver, _LIST_BYTES):
                served = msgspec.msgpack.decode(listed, type=list[Intercepted])
                self._served = {sandbox.origin.path: sandbox for sandbox in served}
                await until_one_ends(
                    self._keep_redirects(resolver), self._keep_guards(resolver), notice_end()
                )
        raise ConnectionResetError("it closed the connection")

    async def _keep_redirects(self, resolver: socket.socket) -> None:
        due = self._redirects_are_due
        while True:
            due.clear()
            wanted, failures = sandboxes_in(self._engine.view), {}
            for path in self._served.keys() - wanted:
                with suppress(BlockingIOError):
                    resolver.send(msgspec.msgpack.encode(self._served[path]))
                    self._guards.setdefault(path, GuardRules(self._served.pop(path).ports, None))
            with ExitStack() as stack:
                if missing := wanted - self._served.keys():
                    with suppress(OSError):  # dockerd has just ended.
                        stack.enter_context(_mounts_watched(self._daemon.find(), due.set))
                for path in missing:
                    try:
                        self._redirect(path, resolver)
                    except namespaces.NoSuchNamespace:
                        pass  # Its container has not started yet, or has ended.
                    except OSError as error:
                        failures[path] = error
                    await asyncio.sleep(0)
                self._report("DNS redirects", failures)
                self._guards_are_due.set()
                await wait_at_most(due, None if wanted == self._served.keys() else _RETRY_S)

    def _redirect(self, path: str, resolver: socket.socket) -> None:
        """This blocks for a millisecond. Beside a busy agent, a thread would take too long for rule 2."""
        if not namespaces.exists(namespace := self._daemon.path_of(path)):
            return
        origin = Origin(path, self._daemon.upstream)

        def guard(ports: dns_redirect.Ports) -> None:
            """The guard of a former resolver would drop the first queries to these ports."""
            if (rules := self._rules(Intercepted(origin, ports))) is not None:
                with suppress(OSError):  # `_keep_guards` repeats and reports it.
                    self._owners[path] = self._owners.get(path) or Guard()
                    self._owners[path].set(rules)

        with closing(namespaces.inside(namespace, partial(dns_redirect.redirect, guard))) as sockets:
            served = Intercepted(origin, sockets.ports)
            socket.send_fds(
                resolver, [msgspec.msgpack.encode(served)], [opened.fileno() for opened in sockets]
            )
        self._served[path] = served
        self._guards.pop(path, None)

    async def _keep_guards(self, resolver: socket.socket) -> None:
        while True:
            self._guards_are_due.clear()
            failures = {}
            for path, rules in self._wanted_guards().items():
                try:
                    if self._guards.get(path, ()) != rules:
                        await self._set_guard(path, rules, resolver)
                except OSError as error:
                    failures[path] = error
                    continue
                self._guards[path] = rules
                if rules is None and path not in self._served:
                    del self._guards[path]
            self._report("DNS guards", failures)
            await wait_at_most(self._guards_are_due, _RETRY_S if failures else None)

    async def _set_guard(self, path: str, rules: GuardRules | None, resolver: socket.socket) -> None:
        owners = []
        with suppress(namespaces.NoSuchNamespace):
            if rules is None:
                if path in self._owners:
                    await to_its_end(self._owners.pop(path).owner.close)
                await to_its_end(partial(self._daemon.inside, path, dns_redirect.remove_guard))
            else:
                if path not in self._owners:
                    self._owners[path] = self._daemon.inside(path, Guard)
                await to_its_end(partial(self._owners[path].set, rules))
                owners.append(self._owners[path].owner.fileno())
        socket.send_fds(resolver, [msgspec.msgpack.encode(Guarded(path))], owners)

    def _wanted_guards(self) -> dict[str, GuardRules | None]:
        ended = {*self._guards, *self._owners} - self._sandboxes.keys()
        wanted: dict[str, GuardRules | None] = dict.fromkeys(ended)
        known = (path for path in self._served if _is_known(self._sandboxes.get(path)))
        return wanted | {path: self._rules(self._served[path]) for path in known}

    def _rules(self, served: Intercepted) -> GuardRules | None:
        sandbox = self._sandboxes.get(served.origin.path)
        if sandbox is None or not (_is_known(sandbox) and sandbox.needs_guard(served.origin.default)):
            return None
        return GuardRules(served.ports, sandbox.names_for_docker(self._engine.view.all(ContainerDns)))

    def _report(self, source: str, failures: Mapping[str, OSError]) -> None:
        faults = (
            DNS_NOT_REDIRECTED(container=port.shown_name, error=error.strerror)
            for path, error in sorted(failures.items())
            for port in self._engine.view.members("ports of namespace", path).values()
            if isinstance(port, Port)
        )
        self._engine.faults.set(source, *dict.fromkeys(faults))


def _is_known(sandbox: Sandbox | None) -> bool:
    """Until its inspection, a container in an internal network may have other networks, too."""
    return sandbox is not None and (sandbox.is_inspected or (sandbox.is_restricted and sandbox.ofport != 0))


async def remove_guards(view: View) -> None:
    """Let Docker answer all queries again, because this host has no resolver any more."""
    daemon = _Daemon()
    for path in sandboxes_in(view):
        with suppress(OSError):  # Its container has ended, or the kernel has refused the guard, too.
            await to_its_end(partial(daemon.inside, path, dns_redirect.remove_guard))


class _Daemon:
    """This host's dockerd, which may have mounts of its own. Without one, the agent's mounts count."""

    def __init__(self) -> None:
        self.upstream = Upstream.DAEMON
        self._running: dockerd.Dockerd | None = None
        self._process = Path("/proc/self")

    def find(self) -> Path:
        """Look for it again if it has ended, and return its folder in /proc."""
        if self._running is None or not self._running.is_alive:
            self._running = found = dockerd.running(shared=("net",))
            self._process = Path("/proc/self") if found is None else found.process
            self.upstream = Upstream.DAEMON if found is None else docker_dns.upstream_of(found)
        return self._process

    def path_of(self, sandbox: str) -> Path:
        # /var/run is an absolute link, which would lead back to the agent's mounts.
        return Path(f"{self._process}/root{os.path.realpath(sandbox)}")

    def inside(self, sandbox: str, work: Callable[[], R]) -> R:
        self.find()
        return namespaces.inside(self.path_of(sandbox), work)


@contextmanager
def _mounts_watched(process: Path, on_change: Callable[[], None]) -> Iterator[None]:
    """Call `on_change` when the mounts of a process change. Raises OSError. Source: proc(5), `mounts`."""

    def notice() -> None:
        changes.poll(0)
        on_change()

    loop = asyncio.get_running_loop()
    with (process / "mounts").open("rb", buffering=0) as mounts, select.epoll() as changes:
        changes.register(mounts, select.EPOLLIN | select.EPOLLET)
        changes.poll(0)
        loop.add_reader(changes, notice)
        try:
            yield
        finally:
            loop.remove_reader(changes)
