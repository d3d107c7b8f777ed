"""Keeps the record by which the switch accepts tunnels only from known hosts (`apps/tunnel_senders.py`).

A source NAT on the path changes the address of a host's tunnels. To find it, this host sends a random number
to each host's underlay address. The source of the answer with that number is where that host sends from.

Rule 1: an address is accepted only after such an answer, never because packets come from it.
Rule 2: a host whose state cache lacks the record has accepted all senders so far. It asks all hosts before it
begins to check, so that it loses no packet. A new host checks from its start.
Rule 3: a host asks again after its switch has dropped a packet, and while it accepts a translated address.
Otherwise it sends nothing.
Rule 4: a translated address is a problem, because each machine behind that NAT can send tunnels, too.
Rule 5: a foreign VTEP answers no probe. So with the plane `evpn`, the host of rule 2 begins to check only
when its operator has declared the VTEPs' unannounced addresses, and is a problem until then.
"""

import asyncio
import secrets
from collections.abc import Collection, Iterator, Mapping
from time import monotonic

import structlog
from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.agent.switch.access import SwitchLink
from plait.agent.switch.underlay import Vtep
from plait.apps.transport import control_tunnel_actions
from plait.flows.matches import version_of
from plait.flows.punt import Punt
from plait.model.entities import LiveHost, Network, Transport
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.view.lens import Lens
from plait.model.view.records import Change, Key, TranslatedVtep, TunnelSenders
from plait.reach.api import FOREIGN_HOST, all_upgraded
from plait.runtime.retry import Retry
from plait.runtime.tasks import wait_at_most
from plait.wire.tunnel_probe import MIN_BYTES, TunnelProbe, decode_probe, encode_echo, encode_probe

log = structlog.get_logger("plait.tunnels")

ATTEMPTS, ANSWER_S = 4, 0.5
AT_ONCE, PAUSE_S = 20, 0.1
"""The answers take a fifth of the meter that they share with the echoes of `hosts.py`."""
AGAIN_S = 30.0
"""The longest pause between two rounds while there is a reason to ask."""

_Path = tuple[LiveHost, Transport]


class TunnelSenderCheck(Part):
    """`is_new`: the host has not run before. `declared`: see `Config.declared_vteps`."""

    def __init__(
        self,
        engine: Engine,
        switch: SwitchLink,
        vtep: Vtep,
        *,
        is_new: bool,
        declared: tuple[str, ...] | None = (),
    ) -> None:
        self._engine = engine
        self._switch = switch
        self._version = _checked_version(vtep)
        self._unanswered: dict[int, _Path] = {}
        self._sources: dict[_Path, str] = {}
        self._is_answered = asyncio.Event()
        self._has_dropped = asyncio.Event()
        if self._version != self._senders.version:
            self._keep(None if self._version is None else TunnelSenders(self._version, is_checked=is_new))
        if self._version is not None:
            self._keep(replace(self._senders, declared=declared or ()))
        self._awaits_choice = self._version is not None and declared is None and not self._senders.is_checked
        engine.on_dirty(self._report, "host", "tunnel senders")

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.TUNNEL_PROBE: self._receive, Punt.UNKNOWN_VTEP: self._note_drop}

    async def run(self) -> None:
        """Run for ever, unless this host checks no senders."""
        if self._version is None:
            return
        await self._engine.gate.opened()
        self._report()
        if self._awaits_choice:
            return
        retry = Retry(first_s=ANSWER_S, last_s=AGAIN_S)
        while True:
            senders, began_at = self._senders, monotonic()
            if senders.is_checked:
                await wait_at_most(self._has_dropped, AGAIN_S if senders.translated else None)
            if monotonic() - began_at > AGAIN_S:
                retry.succeeded()
            asks_all = not senders.is_checked or self._has_dropped.is_set()
            self._has_dropped.clear()
            names = (
                self._engine.view.ids(LiveHost) if asks_all else {each.host for each in self._translated()}
            )
            await self._ask(list(self._paths(names)))
            self._keep_answers()
            # The flows of many hosts are compiled in portions, and have to be there before the check is.
            while self._engine.behind:  # noqa: ASYNC110 - the engine has no event for it
                await asyncio.sleep(PAUSE_S)
            self._keep(replace(self._senders, is_checked=True))
            await retry.pause()

    @property
    def _senders(self) -> TunnelSenders:
        return self._engine.view.get(TunnelSenders, "") or TunnelSenders(0, is_checked=False)

    def _keep(self, senders: TunnelSenders | None) -> None:
        if senders != self._engine.view.get(TunnelSenders, ""):
            self._engine.change([Change(TunnelSenders, "", senders)])

    def _translated(self) -> Iterator[TranslatedVtep]:
        """Yield the translated addresses of the hosts that still live at the same underlay address."""
        for each in self._senders.translated:
            if (host := self._engine.view.get(LiveHost, each.host)) is not None and each.vtep in host.vteps:
                yield each

    def _paths(self, names: Collection[str]) -> Iterator[_Path]:
        """Yield the other hosts of this cluster with each transport in use, which a NAT may treat apart."""
        view = self._engine.view
        transports = {network.transport for network in view.all(Network)}
        for host in view.all(LiveHost):
            if host.name in names and host.name != view.host and not host.name.startswith(FOREIGN_HOST):
                yield from ((host, transport) for transport in transports.intersection(host.transports))

    async def _ask(self, paths: list[_Path]) -> None:
        """Ask a silent host's switch and its agent in turn.

        The agent may be down, and the switch answers at this host's own translated address, if it has one.
        """
        self._sources = {}
        self._unanswered = {secrets.randbits(63) + 1: path for path in paths}
        for attempt in range(ATTEMPTS):
            if not self._unanswered:
                break
            while self._switch.connection is None:  # noqa: ASYNC110 - the link has no event
                await asyncio.sleep(ANSWER_S)
            self._is_answered.clear()
            for count, (number, path) in enumerate(list(self._unanswered.items()), start=1):
                await self._send(number, path, to_agent=attempt % 2 == 1)
                if count % AT_ONCE == 0:
                    await asyncio.sleep(PAUSE_S)
            await wait_at_most(self._is_answered, ANSWER_S)
        self._unanswered = {}

    async def _send(self, number: int, path: _Path, *, to_agent: bool) -> None:
        (host, transport), view = path, self._engine.view
        if (tunnel := Lens(view).tunnel_to(host, transport)) is not None:
            probe = TunnelProbe(number=number, host=view.host, answer_by=transport)
            frame = encode_probe(probe, MIN_BYTES) if to_agent else encode_echo(host.name, number=number)
            await self._switch.put_out(frame, control_tunnel_actions(host.vtep, tunnel))

    def _receive(self, punted: Punted) -> None:
        if self._unanswered and punted.vtep and (probe := decode_probe(punted.frame)).is_answer:
            if (path := self._unanswered.pop(probe.number, None)) is not None:
                self._sources[path] = punted.vtep
            if not self._unanswered:
                self._is_answered.set()

    def _note_drop(self, punted: Punted) -> None:
        if not self._has_dropped.is_set():
            log.info("tunnel packets from an unknown address dropped", address=punted.vtep)
        self._has_dropped.set()

    def _keep_answers(self) -> None:
        """A silent host keeps its former address."""
        answered = {(host.name, transport) for host, transport in self._sources}
        translated = [each for each in self._translated() if (each.host, each.transport) not in answered]
        translated += (
            TranslatedVtep(host.name, host.vtep, transport, address)
            for (host, transport), address in self._sources.items()
            if address not in host.vteps
        )
        self._keep(replace(self._senders, translated=tuple(sorted(translated))))

    def _report(self, dirty: Collection[Key] = ()) -> None:
        problems = (self._engine.faults.problem(fault, peer=host) for host, fault in self._faults())
        self._engine.faults.replace("tunnel senders", dict.fromkeys(problems))

    def _faults(self) -> Iterator[tuple[str, Fault]]:
        view, translated = self._engine.view, list(self._translated())
        if (translated or self._awaits_choice) and all_upgraded(view.all(LiveHost)):
            if self._awaits_choice:
                yield "", fault_kinds.TUNNELS_UNCHECKED()
            for each in translated:
                # A host that moves into the mesh sends from the address of its route for that time.
                if (host := view.get(LiveHost, each.host)) is not None and not host.other_vtep:
                    yield each.host, fault_kinds.TUNNELS_TRANSLATED(**each._asdict())


def _checked_version(vtep: Vtep) -> int | None:
    """Return the IP version of this host's tunnels; None if it encrypts them all, or has both versions."""
    versions = set(map(version_of, vtep.next_hops))
    return versions.pop() if vtep.accepts_plain and len(versions) == 1 else None
