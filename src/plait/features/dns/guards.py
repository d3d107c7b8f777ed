"""Keeps a `Guard` in each confined container of Docker's, so that Docker fetches no outside name for it.

Rule 1: a guard needs no resolver, and a container's start waits for it if Docker has created the sandbox.
Rule 2: its owner lasts as long as the resolver or the agent, which both have it.
Rule 3: the guards of containers that an earlier agent has started stay as they are until the resolver has
listed its ports, because a guard without these ports would drop all queries.
Rule 4: a guard lists the names in its container's networks, so only a change there makes it due again.
"""

import asyncio
import socket
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial

import msgspec
from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.part import CachePart
from plait.features.dns.docker_daemon import DockerDaemon
from plait.features.dns.feed import EntryFeed, sandboxes_in
from plait.features.dns.resolver.entries import CONTAINER, SANDBOX, Sandbox
from plait.features.dns.resolver.sandboxes import Origin
from plait.features.dns.sandbox_servers import Guarded, Intercepted
from plait.model.engines.container_dns import ContainerDns, Upstream
from plait.model.entities import Port
from plait.model.health.fault_kinds import DNS_GUARD_WEAK, DNS_NOT_REDIRECTED
from plait.model.health.faults import Fault
from plait.model.networks.host_address import LINK_LOCAL_V4
from plait.model.view.view import View
from plait.net.containers import dns_redirect
from plait.net.containers.dns_redirect import Guard, GuardRules
from plait.net.devices import namespaces
from plait.net.ip import host_dns
from plait.runtime.tasks import wait_at_most
from plait.runtime.threads import to_its_end

RETRY_S = 1.0
_NO_PORTS = 0, 0
_ANY_GUARD = GuardRules((-1, -1), None)
"""Stands for unknown rules, and equals none that are wanted."""


class _Start(msgspec.Struct, frozen=True):
    """A container that has joined a network under this agent.

    `has_gateway`: Docker forwards its queries. `is_early`: its sandbox did not exist yet.
    """

    has_gateway: bool
    is_early: bool


class Guards(CachePart):
    """`served` are the sandboxes whose queries the resolver gets, by path."""

    def __init__(self, engine: Engine, daemon: DockerDaemon, served: Mapping[str, Intercepted]) -> None:
        self._engine = engine
        self._daemon = daemon
        self._served = served
        self._is_due = asyncio.Event()
        self._entries = EntryFeed(engine, self._is_due.set, kinds=(SANDBOX, CONTAINER))
        self._sandboxes = self._entries.sandboxes
        self._starts: dict[str, _Start] = {}
        self._resolver: socket.socket | None = None
        self._owners: dict[str, Guard] = {}
        self._actual: dict[str, GuardRules | None] = {}
        """The guard that each sandbox is known to have."""
        self._failures: dict[str, OSError] = {}
        self._due: set[str] = set()
        """The sandboxes that may need another guard."""
        self._unfinished: set[str] = set()
        """The sandboxes whose last change has failed, or is under way."""
        self._networks: dict[str, set[str]] = {}
        """The ids of Docker's networks by the ids of their containers."""
        self._names: dict[Sandbox, frozenset[bytes] | None] = {}
        """The results of `_names_of`, until a container changes."""
        self._changing = asyncio.Lock()

    async def run(self) -> None:
        await self._engine.gate.opened()
        self._entries.mark_all_stale()
        while True:
            self._is_due.clear()
            await self.catch_up()
            await wait_at_most(self._is_due, RETRY_S if self._failures else None)
            await self._engine.switch_idle()

    async def catch_up(self) -> None:
        self._derive()
        # Without a redirect, a guard depends on dockerd's settings, whose change causes no event.
        unserved = self._starts.keys() - self._served.keys()
        for path in self._due | self._unfinished | unserved:
            await self._reconcile(path)
        faults = *not_redirected(self._engine.view, self._failures), *self._weaknesses()
        self._engine.faults.set("DNS guards", *dict.fromkeys(faults))

    def note_start(self, path: str, *, has_gateway: bool) -> None:
        """Note that Docker is joining a sandbox to a network."""
        self._daemon.find()
        has_gateway |= path in self._starts and self._starts[path].has_gateway
        self._starts[path] = _Start(has_gateway, not namespaces.exists(self._daemon.path_of(path)))
        if self._starts[path].is_early:
            self._actual.setdefault(path, None)
        self._due.add(path)
        self._is_due.set()

    async def secure(self, path: str) -> None:
        """Return when a sandbox has the guard that it needs, if it exists. A failure shows in the status."""
        self._derive()
        if self._is_known(path) and self._rules(path, self._served.get(path)) is not None:
            await self._reconcile(path)

    def use_resolver(self, resolver: socket.socket | None) -> None:
        """Share all guards with a resolver that has listed its sandboxes; None: it has ended."""
        self._resolver = resolver
        if resolver is not None:
            self._actual = dict.fromkeys(self._actual, _ANY_GUARD)
            self._due.update(self._actual, self._sandboxes)
            self._is_due.set()

    def admit(self, served: Intercepted) -> None:
        """Open a guard for a new redirect's ports before the first query. Call this inside the sandbox."""
        self._derive()
        path = served.origin.path
        if self._is_known(path) and (rules := self._rules(path, served)) is not None:
            self._actual[path] = _ANY_GUARD
            self._due.add(path)
            with suppress(OSError):  # `run` repeats and reports it.
                self._owners[path] = self._owners.get(path) or Guard()
                self._owners[path].set(rules)

    def redirect_added(self, path: str, *, may_have_guard: bool) -> None:
        """Note that a sandbox was added to `served`. Most have no guard, and no thread has to enter them."""
        self._actual[path] = _ANY_GUARD if may_have_guard or path in self._owners else None
        self._due.add(path)
        self._is_due.set()

    def redirect_removed(self, path: str) -> None:
        """Note that a sandbox was removed from `served`."""
        if self._actual.get(path, _ANY_GUARD) is not None or path in self._owners:
            self._actual[path] = _ANY_GUARD
        self._due.add(path)
        self._is_due.set()

    def _derive(self) -> None:
        """Take in the changes of the view, and note the sandboxes that they concern."""
        networks: set[str] = set()
        while self._entries.is_stale:
            for change in self._entries.changes():
                if change.kind == SANDBOX:
                    self._due.add(change.id)
                    continue
                self._names.clear()
                networks.update(self._networks.pop(change.id, ()))
                if isinstance(change.entry, ContainerDns):
                    self._networks[change.id] = {joined.id for joined in change.entry.networks}
                    networks |= self._networks[change.id]
        if not networks:
            return
        for path in self._owners.keys() & self._sandboxes.keys():
            # Until its inspection, a container may be in any network.
            own = {joined.id for joined in self._sandboxes[path].joined}
            if not own or own & networks:
                self._due.add(path)

    def _is_known(self, path: str) -> bool:
        """Until its inspection, a container in an internal network may have other networks, too."""
        if (sandbox := self._sandboxes.get(path)) is None:
            return False
        has_gateway = path in self._starts and self._starts[path].has_gateway
        return sandbox.is_inspected or has_gateway or (sandbox.is_restricted and sandbox.ofport != 0)

    def _rules(self, path: str, served: Intercepted | None) -> GuardRules | None:
        origin, ports = served or (Origin(path, self._daemon.upstream), _NO_PORTS)
        if (sandbox := self._sandboxes.get(path)) is None or not sandbox.needs_guard(origin.default):
            return None
        return GuardRules(ports, self._names_of(sandbox))

    def _names_of(self, sandbox: Sandbox) -> frozenset[bytes] | None:
        """Return the names of a guard. Containers with the same networks and links share them."""
        networks = tuple(replace(joined, names=(), ips=()) for joined in sandbox.joined)
        alike = replace(sandbox, ofport=0, joined=networks)
        if alike not in self._names:
            names = alike.names_for_docker(self._engine.view.all(ContainerDns))
            self._names[alike] = None if names is None else dns_redirect.fitting_names(names)
        return self._names[alike]

    async def _reconcile(self, path: str) -> None:
        async with self._changing:
            self._derive()
            self._due.discard(path)
            self._unfinished.discard(path)
            self._failures.pop(path, None)
            is_ours = path in self._served or path in self._starts
            if path in self._sandboxes and not (is_ours and self._is_known(path)):
                return
            if self._actual.get(path, ()) != (rules := self._rules(path, self._served.get(path))):
                self._unfinished.add(path)
                try:
                    await self._set(path, rules)
                except namespaces.NoSuchNamespace:
                    return  # Its container has not started yet, or has ended.
                except OSError as error:
                    self._failures[path] = error
                    return
                self._unfinished.remove(path)
                self._actual[path] = rules
            if path not in self._sandboxes:
                self._actual.pop(path, None)
                self._starts.pop(path, None)

    async def _set(self, path: str, rules: GuardRules | None) -> None:
        owners = []
        if rules is None:
            if path in self._owners:
                await to_its_end(self._owners.pop(path).owner.close)
            with suppress(namespaces.NoSuchNamespace):
                await to_its_end(partial(self._daemon.inside, path, dns_redirect.remove_guard))
        else:
            if path not in self._owners:
                self._owners[path] = self._daemon.inside(path, Guard)
            await to_its_end(partial(self._owners[path].set, rules))
            owners.append(self._owners[path].owner.fileno())
        if self._resolver is not None:
            socket.send_fds(self._resolver, [msgspec.msgpack.encode(Guarded(path))], owners)

    def _weaknesses(self) -> Iterator[Fault]:
        """Yield the restricted containers that could get past their guard, and so need other DNS servers."""
        view = self._engine.view
        for path in sorted(self._owners.keys() & self._sandboxes.keys()):
            if not self._sandboxes[path].is_restricted:
                continue
            inspected = view.members("containers of namespace", path).values()
            if any(
                isinstance(container, ContainerDns) and container.has_net_admin for container in inspected
            ):
                when = "while neither the agent nor the resolver runs, because it has NET_ADMIN"
            elif path in self._starts and self._starts[path].is_early and self._asks_from_host():
                when = "just after its start, because Docker before version 28 does not wait for Plait"
            else:
                continue
            for name in _names_in(view, path):
                yield DNS_GUARD_WEAK(container=name, when=when, resolver=LINK_LOCAL_V4)

    def _asks_from_host(self) -> bool:
        """Whether Docker before version 28 may ask a server from the host's namespace.

        Source: moby 20.10 to 27, `HostLoopback` in libnetwork.
        """
        servers = host_dns.of_host(self._daemon.path_of("/"))[0]
        is_of_host = (":" in server or not host_dns.answers_containers(server) for server in servers)
        return self._daemon.upstream is Upstream.HOST and any(is_of_host)


def not_redirected(view: View, failures: Mapping[str, OSError]) -> Iterator[Fault]:
    """Yield the faults of the sandboxes (paths) whose rules the kernel has refused."""
    for path, error in sorted(failures.items()):
        for name in _names_in(view, path):
            yield DNS_NOT_REDIRECTED(container=name, error=error.strerror)


def _names_in(view: View, path: str) -> Iterable[str]:
    ports = view.members("ports of namespace", path).values()
    return dict.fromkeys(port.shown_name for port in ports if isinstance(port, Port))


async def remove_guards(view: View) -> None:
    """Let Docker answer all queries again, because this host has no resolver any more."""
    daemon = DockerDaemon()
    for path in sandboxes_in(view):
        with suppress(OSError):  # Its container has ended, or the kernel has refused the guard, too.
            await to_its_end(partial(daemon.inside, path, dns_redirect.remove_guard))
