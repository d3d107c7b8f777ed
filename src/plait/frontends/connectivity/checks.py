"""The checks that one host's client makes in one family.

    every host      network --> large        router --> groups
    the next host   names                    router --> service       out --> in
    its own host    dhcp

Rule 1: a check is repeated until it passes, because the other hosts' flows may follow a moment later.
Rule 2: a check is skipped if the one before its arrow has failed, so that one fault is reported once.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

from plait.frontends.attachment_spec import Attached
from plait.frontends.connectivity import exchanges
from plait.frontends.connectivity.exchanges import STREAM_BYTES, WrongAnswer
from plait.intent.connectivity import ExternalAccess
from plait.model.health.connectivity import (
    ALLOWED_PORT,
    CLIENT,
    DENIED_PORT,
    SERVER,
    SERVICE,
    SERVICE_PORT,
    Check,
    Outcome,
    Request,
    Result,
    Version,
    next_host,
)
from plait.net.devices.namespaces import PrivateNamespace

Exchange = Callable[[], Awaitable[object]]

ATTEMPTS_S = (0.3, 0.7, 1.5, 4.5)
"""The time of each attempt at a check. Hosts begin together, so their first handshakes of WireGuard can cross
and both fail. The attempts outlast its retry, which comes after 5 to 6 s."""
_SEARCHES = 3
_DENIED_S = 1.0
_SMALL_BYTES = 64


@dataclass(frozen=True, slots=True)
class ConnectivityChecks:
    """The checks of the `client` of `host`, which is in `namespace`.

    `has_names`: whether the host runs a resolver. `has_uplink`: whether it has an uplink to the external
    network of `access`.
    """

    request: Request
    host: str
    version: Version
    namespace: PrivateNamespace
    client: Attached
    access: ExternalAccess | None
    has_names: bool
    has_uplink: bool
    _results: list[Result] = field(default_factory=list)

    async def run(self) -> list[Result]:
        """Make all checks, and return their results."""
        async with asyncio.TaskGroup() as tasks:
            for host in self.request.ready:
                tasks.create_task(self._check_routing(host))
                if host != self.host:
                    tasks.create_task(self._check_switching(host))
            for alone in (self._check_dhcp, self._check_dns, self._check_external):
                tasks.create_task(alone())
        return self._results

    async def _check_switching(self, to: str) -> None:
        number = self.request.number(to)
        there = (self.namespace, CLIENT.address(number, self.version), ALLOWED_PORT, number)
        if not await self._check(Check.NETWORK, to, partial(exchanges.stream, *there, _SMALL_BYTES)):
            self._skip(Check.LARGE, to)
            return
        send, mtu_bytes = partial(exchanges.datagram, *there), self.client.config.end.mtu_bytes or 0
        if await _problem_of(partial(send, mtu_bytes)):
            passing = await _largest_packet_bytes(send, below=mtu_bytes)
            problem = f"packets of {mtu_bytes} bytes do not arrive"
            self._results.append(Result(Check.LARGE, self.version, to, Outcome.FAILED, problem, passing))
        else:
            problem = await _problem_of(partial(exchanges.stream, *there, STREAM_BYTES))
            self._add_result(
                Check.LARGE, to, problem and f"single packets arrive, a TCP stream does not ({problem})"
            )

    async def _check_routing(self, to: str) -> None:
        number, has_service = self.request.number(to), to == next_host(self.host, self.request.ready)
        server = SERVER.address(number, self.version)
        if not await self._check(Check.ROUTER, to, self._stream(server, ALLOWED_PORT, to)):
            self._skip(Check.GROUPS, to)
            if has_service:
                self._skip(Check.SERVICE, to)
            return
        is_denied = await _problem_of(self._stream(server, DENIED_PORT, to), (_DENIED_S,))
        self._add_result(Check.GROUPS, to, "" if is_denied else "a connection passed that no rule allows")
        if has_service:
            service = SERVICE.address(number, self.version)
            await self._check(Check.SERVICE, to, self._stream(service, SERVICE_PORT, to))

    async def _check_dhcp(self) -> None:
        address = CLIENT.address(self.request.number(self.host), self.version)
        await self._check(
            Check.DHCP, self.host, partial(exchanges.lease, self.namespace, self.client.port.mac, address)
        )

    async def _check_dns(self) -> None:
        if not self.has_names:
            self._skip(Check.NAMES, self.host, "the option dns or host_services is off")
            return
        number = self.request.number(next_host(self.host, self.request.ready))
        question = CLIENT.gateway(self.version), SERVER.name(number), SERVER.address(number, self.version)
        await self._check(Check.NAMES, self.host, partial(exchanges.resolve, self.namespace, *question))

    async def _check_external(self) -> None:
        if self.access is None:
            return
        if excuse := self._why_no_egress(self.access):
            self._skip(Check.OUT, self.host, excuse)
            self._skip(Check.IN, self.host, excuse)
            return
        ping = partial(exchanges.ping, self.namespace, self.access.routers[self.version])
        has_egress = await self._check(Check.OUT, self.host, ping)
        with_entrance = sorted({self.host, *self.access.entrances})
        to = next_host(self.host, with_entrance)
        for address, port in self.access.entrances.get(to, ()):
            if (":" in address) != (self.version == 6):
                continue
            if has_egress:
                problem = await _problem_of(self._stream(address, port, to))
                self._add_result(Check.IN, to, problem and f"{problem} at {address}")
            else:
                self._skip(Check.IN, to)

    def _why_no_egress(self, access: ExternalAccess) -> str:
        """Return why this client has nothing to reach outside; "" if it has."""
        if not (self.has_uplink or access.gateway.hosts):
            return "no uplink to the external network"
        if self.version not in access.routers:
            return f"the external network has no IPv{self.version} gateway to ping"
        return "" if access.gateway.snat or self.version == 6 else "routers do not translate IPv4"

    def _stream(self, address: str, port: int, to: str) -> Exchange:
        return partial(exchanges.stream, self.namespace, address, port, self.request.number(to), _SMALL_BYTES)

    async def _check(self, check: Check, to: str, exchange: Exchange) -> bool:
        problem = await _problem_of(exchange)
        self._add_result(check, to, problem)
        return not problem

    def _add_result(self, check: Check, to: str, problem: str) -> None:
        self._results.append(
            Result(check, self.version, to, Outcome.FAILED if problem else Outcome.PASSED, problem)
        )

    def _skip(self, check: Check, to: str, reason: str = "") -> None:
        self._results.append(Result(check, self.version, to, Outcome.SKIPPED, reason))


async def _problem_of(exchange: Exchange, attempts_s: Sequence[float] = ATTEMPTS_S) -> str:
    """Return "" as soon as an attempt succeeds, or else the problem of the last one."""
    problem = ""
    for attempt_s in attempts_s:
        ends_at = asyncio.get_running_loop().time() + attempt_s
        try:
            async with asyncio.timeout_at(ends_at):
                await exchange()
            return ""
        except TimeoutError:
            problem = "no answer"
        except WrongAnswer as error:
            problem = str(error)
        except OSError as error:
            problem = os.strerror(error.errno or 0).lower()
        await asyncio.sleep(ends_at - asyncio.get_running_loop().time())
    return problem


async def _largest_packet_bytes(send: Callable[[int], Awaitable[None]], *, below: int) -> int:
    """Return the size of the largest packet that arrives, by bisection."""
    passing = _SMALL_BYTES
    for attempts in range(1, _SEARCHES + 1):
        lost = below
        while lost - passing > 1:
            size_bytes = (passing + lost) // 2
            if await _problem_of(partial(send, size_bytes), ATTEMPTS_S[:attempts]):
                lost = size_bytes
            else:
                passing = size_bytes
        # If the next size arrives now, a late packet has misled the search. The next one waits longer.
        if await _problem_of(partial(send, lost), ATTEMPTS_S[:-1]):
            break
    return passing
