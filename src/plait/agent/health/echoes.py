"""Echoes of other hosts' switches. The far agent takes no part, so a host that forwards always answers.

this agent --echo--> its switch ==tunnel==> the far switch's flow --back--> this agent

An underlay ping would succeed without flows, and BFD costs two ports for each pair of hosts.
"""

import asyncio
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import lru_cache

from msgspec.structs import replace

from plait.agent.part import Part
from plait.agent.punts.dispatch import Onward, Punted, PuntService
from plait.agent.switch.access import SwitchLink
from plait.apps.transport import control_tunnel_actions
from plait.flows.punt import Punt
from plait.model.entities import LiveHost, Transport
from plait.model.view.lens import Lens
from plait.model.view.view import View
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.openflow_link import SwitchRefused, SwitchUnavailable
from plait.runtime.tasks import wait_at_most
from plait.wire.tunnel_probe import ECHO_NUMBER, TunnelProbe, decode_probe, encode_echo, encode_probe

ROUND_S = 0.05
"""Between probes while an answer is missing: where half of them are lost, 30 in a row are once in 10^9."""
REST_S = 0.45
"""The pause after a round in which all answered."""
_CONFIRMED_AFTER_S = 0.8 * ROUND_S


class Echoes(Part):
    """Rounds of echoes.

    A round that lacks an answer ends only when this host's switch has confirmed it, and rounds never catch
    up: a stall of this agent or its switch costs another host one round.
    """

    def __init__(self, view: View, switch: SwitchLink) -> None:
        self.here = view.host
        self._view = view
        self._switch = switch
        self._open_rounds: dict[asyncio.Event, set[str]] = {}
        """The hosts that have yet to answer in each round, whose event is set when there is none."""

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.TUNNEL_PROBE: self._receive}

    def _receive(self, punted: Punted) -> None:
        if (echo := echo_in(punted.frame)) is not None:
            for is_complete, silent in self._open_rounds.items():
                silent.discard(echo.host)
                if not silent:
                    is_complete.set()

    async def round(self, hosts: Collection[LiveHost]) -> set[str] | None:
        """Return those of `hosts` that answer one echo; None without a switch."""
        if (switch := self._switch.connection) is None:
            return None
        clock, is_complete = asyncio.get_running_loop().time, asyncio.Event()
        ends_at, names = clock() + ROUND_S, {host.name for host in hosts}
        silent = self._open_rounds[is_complete] = set(names)
        try:
            with suppress(SwitchUnavailable, SwitchRefused):
                await self._send_echoes(switch, hosts)
                await wait_at_most(is_complete, _CONFIRMED_AFTER_S)
                if not is_complete.is_set():
                    await switch.barrier()
                    await wait_at_most(is_complete, ends_at - clock())
                return names - silent
            return None
        finally:
            del self._open_rounds[is_complete]

    async def answers(self, host: LiveHost, *, rounds: int) -> bool:
        """Return whether a host answers in one of so many rounds; waits while this host has no switch."""
        while rounds:
            answered = await self.round((host,))
            if answered:
                return True
            if answered is None:
                await asyncio.sleep(REST_S)
            else:
                rounds -= 1
        return False

    async def _send_echoes(self, switch: OpenFlowConnection, hosts: Collection[LiveHost]) -> None:
        """Send an echo to each host, by the first transport that both have."""
        lens = Lens(self._view)
        for host in hosts:
            tunnels = (
                lens.tunnel_to(host, transport) for transport in Transport if transport in host.transports
            )
            if (tunnel := next(filter(None, tunnels), None)) is not None:
                await switch.packet_out(encode_echo(host.name), control_tunnel_actions(host.vtep, tunnel))


@lru_cache(maxsize=16)  # The same few echoes return in each round.
def echo_in(frame: bytes) -> TunnelProbe | None:
    """Return the probe in a frame if it is this host's own echo. Raises MalformedMessage."""
    probe = decode_probe(frame)
    return probe if probe.is_answer and probe.number == ECHO_NUMBER else None


def answer_probe(frame: bytes, view: View, *, now: float) -> Onward | None:
    """Return the answer, by the transport and in the size that a probe of `plait doctor` asks for.

    Raises MalformedMessage.

    An answer goes to a living host, at its recorded address: a forged probe reaches no other machine.
    """
    probe = decode_probe(frame)
    asker = view.get(LiveHost, probe.host)
    if probe.is_answer or asker is None:
        return None
    transport = next((transport for transport in asker.transports if transport == probe.answer_by), None)
    tunnel = None if transport is None else Lens(view).tunnel_to(asker, transport)
    if tunnel is None:
        return None
    answer = replace(probe, is_answer=True, clock_us=round(now * 1e6))
    return Onward(encode_probe(answer, probe.answer_bytes), control_tunnel_actions(asker.vtep, tunnel))
