"""Rounds of echoes, and when they ask this host's switch to confirm them."""

import asyncio

from plait.agent.engine import Engine
from plait.agent.health.echoes import Echoes
from plait.agent.punts.dispatch import Punted
from plait.agent.switch.access import SwitchLink
from plait.flows.punt import Punt
from plait.model.entities import LiveHost
from plait.net.ovs.openflow_link import SwitchUnavailable
from plait.wire.tunnel_probe import ECHO_NUMBER, MIN_BYTES, TunnelProbe, encode_probe

HOSTS = LiveHost(name="h2", vtep="172.16.0.2"), LiveHost(name="h3", vtep="172.16.0.3")


class Switch:
    """Counts barriers. If it `is_lost`, it confirms none."""

    def __init__(self, *, is_lost: bool = False) -> None:
        self.barriers, self._is_lost = 0, is_lost

    async def barrier(self) -> None:
        self.barriers += 1
        if self._is_lost:
            raise SwitchUnavailable("unix:br-int", "the switch closed the connection")


async def round_answered_by(names: list[str], switch: Switch) -> set[str] | None:
    link = SwitchLink()
    link.connection = switch
    echoes = Echoes(Engine("h1").view, link)
    for name in names:
        echo = TunnelProbe(number=ECHO_NUMBER, host=name, answer_by="", is_answer=True)
        receive = echoes.punts()[Punt.TUNNEL_PROBE]
        asyncio.get_running_loop().call_soon(receive, Punted(0, 0, encode_probe(echo, MIN_BYTES)))
    return await echoes.round(HOSTS)


async def test_a_round_needs_no_barrier_when_all_hosts_answer() -> None:
    assert await round_answered_by(["h2", "h3"], switch := Switch()) == {"h2", "h3"}
    assert switch.barriers == 0


async def test_a_missing_answer_counts_only_when_the_switch_confirms_the_round() -> None:
    assert await round_answered_by(["h2"], Switch()) == {"h2"}
    assert await round_answered_by(["h2"], Switch(is_lost=True)) is None
