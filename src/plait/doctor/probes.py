"""Real packets through the tunnels to other hosts, whose agents answer them.

    this process --packet-out--> switch ==tunnel==> far switch --> far agent
    this process <--packet-in--- switch <==tunnel== far switch <-- its answer, with its clock

A probe names the transport and the size of its answer. So one tunnel that works tests each direction of the
others alone, and each direction for large packets. This host's agent takes no part.

Rule 1: a probe is lost once `ROUNDS` copies have had no answer, each followed by a small one that had. So a
slow host causes no finding, unless it is silent altogether.
"""

import asyncio
import secrets
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from typing import Literal, NamedTuple

from plait.apps.transport import control_tunnel_actions
from plait.flows.punt import Punt
from plait.model.entities import LiveHost, Transport
from plait.model.underlay.tunnels import Tunnel
from plait.net.ovs.openflow import OpenFlowConnection
from plait.wire.errors import MalformedMessage
from plait.wire.openflow.packets import PacketIn
from plait.wire.tunnel_probe import MAX_BYTES, MIN_BYTES, TunnelProbe, decode_probe, encode_probe

ROUNDS = 4
ROUND_S = 1.5
"""The longest wait for the answers of one round."""
PAUSE_S = 0.002
"""Between probes, so that their answers stay within half of the switch's meter."""
MESH_PATIENCE_S = 45.0
"""Two hosts behind NATs that meet for the first time need so long to find a relay."""

Direction = Literal["to", "from"]


@dataclass(slots=True)
class ProbedPath:
    """The path between this host and another one. Without a transport that `works`, nothing else is known.

    `blocked`: the directions in which the other transports lose their packets. `carried_bytes`: the largest
    packet of the underlay that arrives, for the directions that carry less than they should. `ahead_s`: the
    other clock is at least so far ahead, or behind if negative.
    """

    host: LiveHost
    probed: tuple[Transport, ...]
    works: Transport | None = None
    blocked: dict[Transport, tuple[Direction, ...]] = field(default_factory=dict)
    carried_bytes: dict[Direction, int] = field(default_factory=dict)
    ahead_s: float = 0.0


def clock_ahead_s(far: float, sent_at: float, now: float) -> float:
    """Return how far a clock is ahead at least, if it showed `far` at some moment since `sent_at`."""
    return max(far - now, 0) + min(far - sent_at, 0)


class _Silent(Exception):
    """A host answers no probe."""


class _Trip(NamedTuple):
    there: Transport
    back: Transport
    there_bytes: int = MIN_BYTES
    back_bytes: int = MIN_BYTES


class Prober:
    """Probes from the host `here`, by the ports of its switch into `tunnels`."""

    def __init__(self, switch: OpenFlowConnection, here: LiveHost, tunnels: Mapping[Tunnel, int]) -> None:
        self._switch = switch
        self._here = here
        self._tunnels = tunnels
        self._numbers = count(secrets.randbits(62))
        self._waiting: dict[int, tuple[float, asyncio.Future[float]]] = {}
        """By number: when a probe was sent, and the place for `ProbedPath.ahead_s` by its answer."""
        self._sending = asyncio.Lock()

    async def probe(self, hosts: Sequence[LiveHost], *, mtu_bytes: int) -> list[ProbedPath]:
        """Probe hosts; the underlay has to carry `mtu_bytes`. Raises SwitchUnavailable in a group."""
        async with asyncio.TaskGroup() as tasks:
            receiving = tasks.create_task(self._receive())
            paths = await asyncio.gather(
                *(tasks.create_task(self._probe_path(each, mtu_bytes)) for each in hosts)
            )
            receiving.cancel()
        return paths

    async def _probe_path(self, host: LiveHost, mtu_bytes: int) -> ProbedPath:
        shared = (each for each in self._here.transports if each in host.transports)
        path = ProbedPath(
            host, tuple(each for each in shared if Tunnel(each, host.port(each)) in self._tunnels)
        )
        try:
            works = path.works = await self._first_working(path)
            for other in (each for each in path.probed if each is not works):
                trips: dict[Direction, _Trip] = {"to": _Trip(other, works), "from": _Trip(works, other)}
                if lost := [name for name, trip in trips.items() if not await self._passes(path, trip)]:
                    path.blocked[other] = tuple(lost)
            for direction in ("to", "from"):
                await self._measure(path, works, direction, mtu_bytes)
        except _Silent:
            return ProbedPath(host, path.probed)
        return path

    async def _first_working(self, path: ProbedPath) -> Transport:
        """Return the first transport that carries a probe and its answer. Raises _Silent."""
        sent: dict[asyncio.Future[float], Transport] = {}
        rounds = round(MESH_PATIENCE_S / ROUND_S) if self._here.encryption else ROUNDS
        for _ in range(rounds if path.probed else 0):
            for each in path.probed:
                sent[await self._send(path.host, _Trip(each, each))] = each
            await asyncio.wait(sent, timeout=ROUND_S, return_when=asyncio.FIRST_COMPLETED)
            if (answer := next((each for each in sent if each.done()), None)) is not None:
                path.ahead_s = answer.result()
                return sent[answer]
        raise _Silent

    async def _measure(
        self, path: ProbedPath, works: Transport, direction: Direction, mtu_bytes: int
    ) -> None:
        """Find the largest packet of one direction by halving, unless the whole MTU passes."""
        overhead = works.overhead_bytes(underlay_v6=path.host.vtep_is_v6)
        wanted = min(mtu_bytes - overhead, MAX_BYTES)
        passes, fails, size = MIN_BYTES, wanted + 1, wanted
        while passes + 1 < fails:
            sizes = (size, MIN_BYTES) if direction == "to" else (MIN_BYTES, size)
            if await self._passes(path, _Trip(works, works, *sizes)):
                passes = size
            else:
                fails = size
            size = (passes + fails) // 2
        if passes < wanted:
            path.carried_bytes[direction] = passes + overhead

    async def _passes(self, path: ProbedPath, trip: _Trip) -> bool:
        """See rule 1. Raises _Silent."""
        assert path.works is not None
        copies: list[asyncio.Future[float]] = []
        for _ in range(ROUNDS):
            copies.append(await self._send(path.host, trip))
            await self._follow(path.host, _Trip(path.works, path.works), copies)
            if any(each.done() for each in copies):
                return True
        return False

    async def _follow(self, host: LiveHost, small: _Trip, copies: list[asyncio.Future[float]]) -> None:
        """Send small probes until one of them, or of the copies, has an answer. Raises _Silent."""
        awaited = list(copies)
        for _ in range(ROUNDS):
            awaited.append(await self._send(host, small))
            if (await asyncio.wait(awaited, timeout=ROUND_S, return_when=asyncio.FIRST_COMPLETED))[0]:
                return
        raise _Silent

    async def _send(self, host: LiveHost, trip: _Trip) -> asyncio.Future[float]:
        number = next(self._numbers)
        probe = TunnelProbe(
            number=number, host=self._here.name, answer_by=trip.back, answer_bytes=trip.back_bytes
        )
        answer: asyncio.Future[float] = asyncio.get_running_loop().create_future()
        tunnel = self._tunnels[Tunnel(trip.there, host.port(trip.there))]
        async with self._sending:
            await asyncio.sleep(PAUSE_S)
            self._waiting[number] = time.time(), answer
            await self._switch.packet_out(
                encode_probe(probe, trip.there_bytes), control_tunnel_actions(host.vtep, tunnel)
            )
        return answer

    async def _receive(self) -> None:
        async for event in self._switch.events():
            if isinstance(event, PacketIn) and event.userdata == bytes((Punt.TUNNEL_PROBE,)):
                with suppress(MalformedMessage):
                    probe = decode_probe(event.data)
                    if probe.is_answer and probe.number in self._waiting:
                        sent_at, answer = self._waiting.pop(probe.number)
                        answer.set_result(clock_ahead_s(probe.clock_us / 1e6, sent_at, time.time()))
