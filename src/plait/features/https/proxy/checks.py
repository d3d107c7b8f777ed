"""The checks of a proxy's backends, and the report of all its checks.

A check opens a connection by Caddy's own path, so it also meets the translations and the security groups.
Only a new or failing route gets a request, or one whose visitors get errors: more would fill its log.
A backend that speaks TLS always gets one, because its visitors' answers can't be counted.
"""

import asyncio
import random
import re
import socket
import ssl
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from time import monotonic

from plait.agent.report.own_records import OwnReport
from plait.features.https.faults import BACKEND_NO_HTTP, BACKEND_NO_TLS, BACKEND_SILENT
from plait.features.https.model import BackendProtocol, ProxyReport
from plait.features.https.proxy.answers import SiteAnswers
from plait.features.https.proxy.namespace import CHECK_PORTS
from plait.features.https.proxy.sites import Probe
from plait.features.https.records import REPORT
from plait.features.https.syntax import split_name
from plait.model.health.faults import Fault
from plait.net.devices import namespaces
from plait.runtime.tasks import wait_until
from plait.runtime.threads import to_its_end

WORKING_S, DOUBTFUL_S, FAILING_S = 15.0, 1.0, 3.0
"""The pause after a check that has passed, after the first that has failed, and after further ones."""
_TIMEOUT_S = 2.5
_AT_ONCE = 64
_GOOD, _STATUS = re.compile(rb"HTTP/1\.[01] [1-4]"), re.compile(rb"HTTP/1\.[01] ([1-5])")


class BackendChecks:
    """`results`: by route, its fault or None. A fault takes two failures, because a server has to start."""

    def __init__(self, namespace: str, on_change: Callable[[], None]) -> None:
        self.results: dict[str, Fault | None] = {}
        self.answers = SiteAnswers()
        self._namespace = namespace
        self._on_change = on_change
        self._probes: Mapping[str, Probe] = {}
        self._due_at: dict[str, float] = {}
        self._failed: set[str] = set()
        self._wake = asyncio.Event()

    def want(self, probes: Mapping[str, Probe]) -> None:
        """Replace the routes to check. A new or changed one is checked at once."""
        same = {name for name, probe in probes.items() if self._probes.get(name) == probe}
        self._due_at = {name: self._due_at[name] if name in same else 0.0 for name in probes}
        self.results = {name: fault for name, fault in self.results.items() if name in same}
        self._probes, self._failed = probes, self._failed & same
        self._wake.set()

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            self._wake.clear()
            due = sorted((at, name) for name, at in self._due_at.items() if at <= monotonic())[:_AT_ONCE]
            await asyncio.gather(*(self._check(name, self._probes[name]) for _, name in due))
            await wait_until(self._wake, min(self._due_at.values(), default=None))

    async def _check(self, name: str, probe: Probe) -> None:
        fault = await self._connect(name, probe)
        if self._probes.get(name) != probe:
            return
        pause_s = WORKING_S if fault is None else FAILING_S if name in self._failed else DOUBTFUL_S
        if self.answers.needs_samples(name):
            pause_s = min(pause_s, FAILING_S)
        self._due_at[name] = monotonic() + pause_s
        if (fault is None or name in self._failed) and (name, fault) not in self.results.items():
            self.results[name] = fault
            self._on_change()
        (self._failed.add if fault else self._failed.discard)(name)

    async def _connect(self, name: str, probe: Probe) -> Fault | None:
        loop, host = asyncio.get_running_loop(), split_name(name)[0]
        create = partial(socket.socket, socket.AF_INET6 if ":" in probe.target.alias else socket.AF_INET)
        fault = replace(BACKEND_SILENT(site=name, host=host, port=probe.port), service=probe.service)
        is_proven = (name, None) in self.results.items() and not self.answers.needs_check(name)
        asks = probe.protocol is BackendProtocol.HTTP and not is_proven
        with (
            suppress(OSError, namespaces.NamespaceUnusable),
            await to_its_end(partial(namespaces.inside, self._namespace, create)) as client,
        ):
            client.setblocking(False)
            if asks:
                client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                client.bind(("", random.choice(CHECK_PORTS)))
            async with asyncio.timeout(_TIMEOUT_S):
                await loop.sock_connect(client, tuple(probe.target))
                if probe.protocol is BackendProtocol.HTTPS:
                    fault = BACKEND_NO_TLS(site=name, port=probe.port)
                    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
                    secure = await asyncio.open_connection(
                        sock=client.dup(), ssl=context, server_hostname=host
                    )
            if probe.protocol is BackendProtocol.HTTPS:
                if status := _STATUS.match(await _ask(*secure, name) or b""):
                    self.answers.sampled(name, monotonic(), is_good=status[1] != b"5")
                return None
            if not asks:
                return None
            answer = await _ask(*await asyncio.open_connection(sock=client.dup()), name)
            self.answers.checked(name, is_good=_GOOD.match(answer or b"") is not None)
            # Any status counts, and so does silence, because an application's first answer may be slow.
            if answer is None or (answer and b"HTTP/".startswith(answer[:5])):
                return None
            return BACKEND_NO_HTTP(site=name, port=probe.port)
        return fault


async def _ask(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, name: str) -> bytes | None:
    """Return the beginning of the answer to a request; None after a timeout."""
    host, path = split_name(name)
    head = f"HEAD {path}/ HTTP/1.1", f"Host: {host}", "User-Agent: plait-check", "Connection: close", "", ""
    try:
        with closing(writer):
            writer.write("\r\n".join(head).encode())
            return await asyncio.wait_for(reader.read(4096), _TIMEOUT_S)
    except OSError as error:
        return None if isinstance(error, TimeoutError) else b""


class ReportWriter(OwnReport[ProxyReport]):
    """The writer of the proxy's report, by the host's name."""

    WHAT = "the report of the proxy"
    KIND = REPORT

    def allow_writes(self, is_allowed: bool) -> None:
        """A restored store lacks the report."""
        self._written.clear()
        super().allow_writes(is_allowed)
