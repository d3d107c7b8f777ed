"""Probes between the ranges of two hosts. While they fail, the hosts use their tunnel and report that.

A probe has the MAC and an address of this host's range, so a link that drops endpoints' packets drops it,
too. The far switch returns it without its agent.

Rule 1: only rounds that this host's switch has confirmed count.
Rule 2: a path is silent until it answers, also after a restart of the agent.

Hosts with a single address need no probes, because each connection falls back by itself (`numbering.py`).
"""

import asyncio
from collections import deque
from collections.abc import Iterable, Mapping
from contextlib import suppress

from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.health.paths import REST_S, ROUND_S, ROUNDS
from plait.agent.part import Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.agent.switch.access import SwitchLink
from plait.features.direct.flows import paths_to
from plait.flows.address_numbers import packed
from plait.flows.punt import Punt
from plait.model.entities import LiveHost, Network
from plait.model.health import fault_kinds
from plait.model.underlay.direct import ECHO_PORT, MESSAGE_PORT, RETURNS_DIRECT_ECHOES
from plait.model.view.lens import Lens
from plait.model.view.records import Change, DirectHere
from plait.net.ovs.openflow_link import SwitchRefused, SwitchUnavailable
from plait.protocols.unanswered_probes import UnansweredProbes
from plait.wire.datagram import Datagram, decode_datagram, encode_datagram

PATHS_PER_ROUND = 32
"""Paths that answer take turns, so the cost at rest does not grow with the cluster."""

_Path = tuple[str, int]
"""A host, and an IP version."""


class DirectProbes(Part):
    """Keeps `DirectHere.silent`, while this host has a direct network."""

    abilities = (RETURNS_DIRECT_ECHOES,)

    def __init__(self, engine: Engine, switch: SwitchLink) -> None:
        self._engine = engine
        self._switch = switch
        self._probes = UnansweredProbes[_Path](ROUNDS)
        self._changed = engine.wakes_on("host", "network", "direct here", "direct link", "uplinks")

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.DIRECT_ECHO: self._receive}

    def _receive(self, punted: Punted) -> None:
        version = 4 if len(decode_datagram(punted.frame).source) == 4 else 6
        self._probes.answered((punted.note.decode(errors="replace"), version))

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        packets, turns = self._packets(), deque[_Path]()
        while (here := self._engine.view.get(DirectHere, "")) is not None:
            if self._changed.is_set():
                self._changed.clear()
                packets = self._packets()
            turns = turns or deque(packets)
            in_turn = [turns.popleft() for _ in range(min(len(turns), PATHS_PER_ROUND))]
            paths = packets.keys() & {*here.silent, *self._probes.suspects, *in_turn}
            self._probes.sent(paths)
            if await self._send([packets[each] for each in paths]):
                await asyncio.sleep(ROUND_S)
                self._fall_back({*self._probes.silent, *set(here.silent).intersection(self._probes.suspects)})
            else:
                self._probes.sent(())
            if self._probes.suspects == self._probes.silent:
                await asyncio.sleep(REST_S - ROUND_S)

    def _packets(self) -> dict[_Path, tuple[bytes, bytes]]:
        """Return the probe of each path, with the actions that write its MACs and send it."""
        view = self._engine.view
        if not any(each.is_direct for each in view.all(Network)):
            return {}
        return {
            (host.name, own.version): (_probe(own.own, theirs.own), leave)
            for host in view.all(LiveHost)
            if RETURNS_DIRECT_ECHOES in host.abilities
            for own, theirs, _, leave in paths_to(Lens(view), host.name)
            if not own.numbers_connections(theirs)
        }

    async def _send(self, packets: Iterable[tuple[bytes, bytes]]) -> bool:
        """Return whether the switch has confirmed the packets."""
        if (switch := self._switch.connection) is not None:
            with suppress(SwitchUnavailable, SwitchRefused):
                for frame, actions in packets:
                    await switch.packet_out(frame, actions)
                await switch.barrier()
                return True
        return False

    def _fall_back(self, paths: Iterable[_Path]) -> None:
        silent, faults = tuple(sorted(paths)), self._engine.faults
        if (here := self._engine.view.get(DirectHere, "")) is None:
            return
        if silent != here.silent:
            self._engine.change([Change(DirectHere, "", replace(here, silent=silent))])
        problems = (faults.problem(fault_kinds.DIRECT_SILENT(version=of), peer=host) for host, of in silent)
        faults.replace("direct paths", problems)


def _probe(source: str, target: str) -> bytes:
    ends = packed(source), packed(target), ECHO_PORT, MESSAGE_PORT
    return encode_datagram(Datagram(bytes(6), bytes(6), *ends, b""))
