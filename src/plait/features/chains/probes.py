"""The health of this host's members of functions: a probe has to pass each in both directions.

    the agent --probe--> ingress port, the member, egress port --> the agent
    the agent <-- ingress port, the member, egress port <--answer-- the agent

A probe tests the forwarding itself, so it needs no address and no server in the function. One that is lost
counts only if the switch had the flows for it all the time.

Each function has its own meter for probes. With a shared one, another tenant's flood could make a function
seem dead, and so have it bypassed.
"""

import asyncio
import random
from collections.abc import Iterator, Mapping
from ipaddress import ip_address
from typing import NamedTuple

import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.dispatch import Onward, Punted, PuntService
from plait.agent.report.own_records import OwnRecords
from plait.agent.switch.access import SwitchLink
from plait.features.chains.flows import PROBE_ADDRESSES, PROBE_PORT, ChainDirection, member_frame_macs
from plait.features.chains.model import Function, Member, MemberHealth, Step
from plait.features.chains.records import HEALTH, STEP, function_healths
from plait.features.chains.view import STEP_KEY, members_may_differ
from plait.flows.punt import Punt
from plait.model import codec
from plait.model.entities import Port
from plait.model.services import Check, HealthCheck
from plait.model.view.records import Key
from plait.protocols.health import Course, Finding
from plait.store import keys
from plait.store.api import Item, Put, Store, Write
from plait.store.reads import below, readable
from plait.wire.datagram import Datagram, encode_datagram
from plait.wire.openflow.actions import output

log = structlog.get_logger("plait.health")

FALL, RISE = 3, 2
"""Lost probes in a row after which a member is dead, and answered ones after which it lives again."""

_LOST = {
    ChainDirection.REQUEST: "probes do not come out of its egress port",
    ChainDirection.ANSWER: "answers to probes do not come out of its ingress port",
}


class _Probed(NamedTuple):
    """A member of this host that is probed."""

    function: Function
    member: Member

    @property
    def step(self) -> str:
        return f"{self.function.chain}/{self.function.id}"

    @property
    def id(self) -> str:
        """The id of its health."""
        return f"{self.step}/{self.member.ingress}"


class MemberProbes(Part):
    """Probes the members on this host."""

    def __init__(self, engine: Engine, store: Store, switch: SwitchLink) -> None:
        self._verdicts = _Verdicts(engine, store)
        self._engine = engine
        self._switch = switch
        self._probed: dict[str, _Probed] = {}
        """By ingress port."""
        self._awaited: dict[str, ChainDirection] = {}
        """The packet that is inside a member, by its ingress port."""
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty, endpoints=False)

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.PROBE: self.receive}

    def allow_writes(self, is_allowed: bool) -> None:
        self._verdicts.allow_writes(is_allowed)

    async def run(self) -> None:
        """Run for ever, with a task for each member."""
        await self._engine.gate.opened()
        tasks: dict[tuple[str, Member, int | None], asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as group:
            group.create_task(self._verdicts.run())
            while True:
                self._wake.clear()
                self._probed = {each.member.ingress: each for each in self._wanted()}
                wanted = {
                    (each.id, each.member, each.function.probe_ms): each for each in self._probed.values()
                }
                for key in tasks.keys() - wanted.keys():
                    tasks.pop(key).cancel()
                for key in wanted.keys() - tasks.keys():
                    tasks[key] = group.create_task(self._watch(wanted[key]))
                await self._wake.wait()

    def receive(self, punted: Punted) -> Onward | None:
        """Take a probe that has come out of a member, and return its answer."""
        port = self._engine.view.port_at(punted.ofport) or ""
        probed = next((each for each in self._probed.values() if port in each.member.ports), None)
        direction = None if probed is None else self._awaited.get(probed.member.ingress)
        if probed is None or direction is None or port != direction.way_through(probed.member)[1]:
            return None
        if direction is ChainDirection.ANSWER:
            del self._awaited[port]
            return None
        return self._send(probed, ChainDirection.ANSWER)

    def _on_dirty(self, dirty: set[Key]) -> None:
        if members_may_differ(self._engine.view, dirty):
            self._wake.set()

    def _wanted(self) -> Iterator[_Probed]:
        view = self._engine.view
        for function in (step.function for step in view.all(Step) if step.function.probe_ms is not None):
            yield from (_Probed(function, each) for each in function.members if view.get(Port, each.ingress))

    async def _watch(self, of: _Probed) -> None:
        """Probe a member for ever. A verdict of its earlier host, or of an earlier agent, holds at first."""
        interval_ms, port = of.function.probe_ms or 0, of.member.ingress
        check = HealthCheck(Check.UDP, interval_ms=interval_ms, timeout_ms=interval_ms, rise=RISE, fall=FALL)
        stored = self._engine.view.get(MemberHealth, of.id)
        is_alive, reason = (None, "") if stored is None else (stored.is_alive, stored.reason)
        course = Course(check, 0.0, random.uniform, is_alive=is_alive, reason=reason)
        while True:
            way = self._way(of)
            probe = None if way is None else self._send(self._probed[port], ChainDirection.REQUEST)
            if probe is not None:
                await self._switch.put_out(probe.frame, probe.actions)
            await asyncio.sleep(interval_ms / 1000)
            lost = self._awaited.pop(port, None)
            if probe is not None and way == self._way(of):
                course.end(0.0, *((Finding.GOOD, "") if lost is None else (Finding.BAD, _LOST[lost])))
            if course.is_alive is not None:
                self._verdicts.put(of, is_alive=course.is_alive, reason=course.reason)

    def _way(self, of: _Probed) -> object | None:
        """Return a value that changes when the probes' path changes; None while the switch has no path."""
        endpoints = [self._engine.view.endpoint(port) for port in of.member.ports]
        ofports = [each.ofport for each in endpoints if each is not None and each.ofport is not None]
        if len(ofports) < len(endpoints) or not self._engine.is_in_force(Key(STEP_KEY, of.step)):
            return None
        return None if (switch := self._switch.connection) is None else (switch, *ofports)

    def _send(self, probed: _Probed, direction: ChainDirection) -> Onward | None:
        """Return the probe or its answer, and await it. It is IPv6 if the ingress port has only that."""
        ingress = self._engine.view.endpoint(probed.member.ingress)
        entrance = self._engine.view.endpoint(direction.way_through(probed.member)[0])
        if ingress is None or entrance is None or entrance.ofport is None:
            return None
        self._awaited[probed.member.ingress] = direction
        is_v6 = bool(ingress.ips) and all(":" in each for each in ingress.ips)
        ends = [ip_address(each).packed for each in PROBE_ADDRESSES[6 if is_v6 else 4]]
        source, destination = (
            mac.to_bytes(6) for mac in member_frame_macs(probed.function.mode, direction, entrance.mac)
        )
        datagram = Datagram(
            source, destination, ends[direction], ends[1 - direction], PROBE_PORT, PROBE_PORT, b""
        )
        return Onward(encode_datagram(datagram), output(entrance.ofport))


class _Verdicts(OwnRecords[MemberHealth]):
    """Writes a verdict while the member is probed and on this host. Frontends remove it."""

    WHAT = "health of functions"

    def __init__(self, engine: Engine, store: Store) -> None:
        super().__init__(store)
        self._view = engine.view

    def put(self, of: _Probed, *, is_alive: bool, reason: str) -> None:
        """Have the store hold a verdict, also after it was restored from a backup."""
        chain, function, port = of.id.split("/")
        health = MemberHealth(chain=chain, function=function, port=port, is_alive=is_alive, reason=reason)
        if self._view.get(MemberHealth, of.id) != health:
            self.set(of.id, health)

    def _depends_on(self, id: str) -> tuple[str, str, str]:
        chain, function, port = id.split("/")
        own = HEALTH.key(chain, function, port)
        return own, STEP.key(chain, function), keys.bound(self._view.host, port)

    def _due(self, id: str, record: MemberHealth | None, found: Mapping[str, Item]) -> Write | None:
        own, step, bound = self._depends_on(id)
        function = next((each.function for each in readable(Step, below(found, step))), None)
        if record is None or function is None or bound not in found or own not in function_healths(function):
            return None
        value = codec.encode(record)
        return None if own in found and found[own].value == value else Put(own, value)

    def _settled(self, id: str, record: MemberHealth | None, write: Write | None) -> None:
        if write is not None and record is not None:
            state = "member is alive" if record.is_alive else "member is dead"
            log.info(state, function=record.function, port=record.port, reason=record.reason or None)
