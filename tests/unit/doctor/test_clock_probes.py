"""Two agents compare their clocks, and the verdict has the difference."""

import time

import pytest

from plait.agent.engine import Engine
from plait.agent.health.echoes import answer_probe
from plait.agent.punts.dispatch import Punted
from plait.agent.switch.access import SwitchLink
from plait.diagnose.status import overview
from plait.doctor.clock_probes import ClockProbes
from plait.flows.punt import Punt
from plait.model.cluster.reachability import PROBES_HOSTS
from plait.model.codec import encode
from plait.model.entities import Host, LiveHost, Transport
from plait.model.view.records import Change, Tunnels
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore

DAY_S = 86400
HOSTS = {
    name: LiveHost(name=name, vtep=f"192.0.2.{name[1]}", abilities=(PROBES_HOSTS,)) for name in ("h1", "h2")
}


def engine_of(name: str) -> Engine:
    engine = Engine(name)
    tunnels = Change(Tunnels, "", Tunnels(tuple((transport, 100) for transport in Transport)))
    engine.change([tunnels, *(Change(LiveHost, host.name, host) for host in HOSTS.values())])
    return engine


class Agent:
    """An agent, and in place of its switch the way to the other agent and back."""

    def __init__(self, name: str, other: str) -> None:
        self.engine, self._other = engine_of(name), engine_of(other)
        link = SwitchLink()
        link.connection = self
        self.probes = ClockProbes(self.engine, link)
        self.reports: list[list[str]] = []
        self.engine.faults.on_change = lambda problems: self.reports.append([one.code for one in problems])

    async def packet_out(self, frame: bytes, actions: bytes) -> None:
        answer = answer_probe(frame, self._other.view, now=time.time() + self._ahead_s)
        self.probes.punts()[Punt.TUNNEL_PROBE](Punted(0, 0, answer.frame))

    async def finds_other_ahead(self, *offsets_s: float) -> None:
        for self._ahead_s in offsets_s:
            await self.probes.ask()


async def test_the_verdict_has_a_wrong_clock_once() -> None:
    store = MemoryStore()
    for name, other, sign in (("h1", "h2", -1), ("h2", "h1", 1)):
        agent = Agent(name, other)
        await agent.finds_other_ahead(sign * 3680 * DAY_S, sign * 3680 * DAY_S)
        records = {
            keys.inventory(name): Host(name=name),
            keys.host(name): HOSTS[name],
            keys.health(name): agent.engine.faults.health(),
        }
        await store.commit([], [Put(key, encode(record)) for key, record in records.items()])
    (problem,) = (await overview(store)).verdict
    assert problem.text.startswith("the clock of h1 is 3,680 days ahead of h2's: have both hosts follow")


@pytest.mark.parametrize("offsets_s", [(0, 3, 290, 290, -290, -290), (0, DAY_S, 0, -DAY_S, 0)])
async def test_a_small_or_brief_difference_is_not_reported(offsets_s: tuple[float, ...]) -> None:
    agent = Agent("h1", "h2")
    await agent.finds_other_ahead(*offsets_s)
    assert agent.reports == []


async def test_a_report_changes_only_when_a_clock_is_set() -> None:
    agent = Agent("h1", "h2")
    await agent.finds_other_ahead(629, 629, 631, 629, 631)
    assert agent.reports == [["clock-wrong"]]
    await agent.finds_other_ahead(0)
    assert agent.reports == [["clock-wrong"], []]


async def test_a_report_ends_when_the_other_host_is_gone() -> None:
    agent = Agent("h1", "h2")
    await agent.finds_other_ahead(DAY_S, DAY_S)
    agent.engine.change([Change(LiveHost, "h2", None)])
    await agent.probes.ask()
    assert agent.reports == [["clock-wrong"], []]
