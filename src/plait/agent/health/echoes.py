"""Echoes of other hosts' switches. The far agent takes no part, so a host that forwards always answers.

this agent --echo--> its switch ==tunnel==> the far switch's flow --back--> this agent
"""

import asyncio
from collections.abc import Collection, Mapping
from contextlib import suppress

from plait.agent.part import Part
from plait.agent.punts.punted import Punted, Service
from plait.agent.punts.tunnel_probes import echo_in
from plait.agent.switch.link import SwitchLink
from plait.apps.tunnel_probes import way_to
from plait.flows.punt import Punt
from plait.model.entities import LiveHost, Transport
from plait.model.view.lens import Lens
from plait.model.view.view import View
from plait.net.openflow import OpenFlowConnection, SwitchRefused, SwitchUnavailable
from plait.wire.tunnel_probe import encode_echo

ROUND_S = 0.05
"""Between probes while an answer is missing: where half of them are lost, 30 in a row are once in 10^9."""
REST_S = 0.45
"""The pause after a round in which all answered."""


class Echoes(Part):
    """Rounds of echoes.

    A round ends only when this host's switch has confirmed it, and rounds never catch up: a stall of this
    agent or its switch costs another host one round.
    """

    def __init__(self, view: View, switch: SwitchLink) -> None:
        self.here = view.host
        self._view = view
        self._switch = switch
        self._open_rounds: dict[object, set[str]] = {}

    def punts(self) -> Mapping[Punt, Service]:
        return {Punt.TUNNEL_PROBE: self._receive}

    def _receive(self, punted: Punted) -> None:
        if (echo := echo_in(punted.frame)) is not None:
            for answered in self._open_rounds.values():
                answered.add(echo.host)

    async def round(self, hosts: Collection[LiveHost]) -> set[str] | None:
        """Return those of `hosts` that answer one echo; None without a switch."""
        if (switch := self._switch.connection) is None:
            return None
        clock, this = asyncio.get_running_loop().time, object()
        ends_at = clock() + ROUND_S
        answered = self._open_rounds[this] = set()
        try:
            with suppress(SwitchUnavailable, SwitchRefused):
                await self._send(switch, hosts)
                await asyncio.sleep(ends_at - clock())
                return answered & {each.name for each in hosts}
            return None
        finally:
            del self._open_rounds[this]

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

    async def _send(self, switch: OpenFlowConnection, hosts: Collection[LiveHost]) -> None:
        """Send an echo to each host, by the first transport that both have."""
        lens = Lens(self._view)
        for host in hosts:
            tunnels = (lens.tunnel_to(host, each) for each in Transport if each in host.transports)
            if (tunnel := next(filter(None, tunnels), None)) is not None:
                await switch.packet_out(encode_echo(host.name), way_to(host.vtep, tunnel))
        await switch.barrier()
