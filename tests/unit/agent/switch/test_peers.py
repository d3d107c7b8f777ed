"""When the standby h1 takes a router's addresses from the first gateway host, h0."""

import pytest
from tests.unit.agent.punts.test_outside import EXT, opened
from tests.unit.agent.scene import running, until

from plait.agent.switch import peers
from plait.apps.gateway_hosts import is_active_gateway_host
from plait.model.entities import LiveHost
from plait.model.routing.external import RouterGateway
from plait.model.routing.routers import Router
from plait.model.view.lens import Lens
from plait.model.view.records import Change

GATEWAY = RouterGateway(network="ext", hosts=("h0", "h1"), mac="02:00:00:00:0a:01")
FIRST_LIVES = Change(LiveHost, "h0", LiveHost(name="h0", vtep="192.0.2.10"))


class Standby:
    """The reconciler, and a switch with one session."""

    def __init__(self, monkeypatch, *, slow_interval_s=1000):
        monkeypatch.setattr(peers, "SLOW_INTERVAL_S", slow_interval_s)
        router = Router(id="r", name="r", vni=5001, gateway=GATEWAY)
        self.engine = opened(FIRST_LIVES, Change(Router, "r", router))
        self.part = peers.Peers(self.engine, interval_ms=1)
        self.ports = None
        self.session()

    def session(self, *, up=(), met=()):
        self.watched = lambda: ({"h0": (60001, 60002)}, frozenset(up), True)
        self.peers_met = lambda: frozenset(met)
        self.engine.change(self.part.update(self))

    async def watch(self, ports):
        self.ports = ports

    def running(self):
        return running(self.part.keep_devices(self, is_userspace=False))

    def answers(self):
        return is_active_gateway_host(Lens(self.engine.view), GATEWAY, EXT)


@pytest.fixture
async def standby(monkeypatch):
    return Standby(monkeypatch)


async def test_it_waits_for_a_session_that_starts_but_not_for_one_that_fails(standby):
    async with standby.running():
        await until(lambda: standby.ports)
        assert not standby.answers()
        standby.session(up=["h0"], met=["h0"])
        assert not standby.answers()
        standby.session(met=["h0"])
        assert standby.answers()


async def test_it_takes_over_from_a_host_that_never_answers(monkeypatch):
    standby = Standby(monkeypatch, slow_interval_s=0.01)
    assert not standby.answers()
    async with standby.running():
        await until(standby.answers)


async def test_a_restarted_agent_knows_from_the_switch_that_the_first_is_down(standby):
    standby.session(met=["h0"])
    assert standby.answers()


async def test_it_keeps_the_addresses_until_the_session_of_a_returning_host_is_up(standby):
    standby.engine.change([Change(LiveHost, "h0", None)])
    assert standby.answers()
    async with standby.running():
        await until(lambda: standby.ports == [])
        standby.engine.change([FIRST_LIVES])
        await until(lambda: standby.ports)
        standby.session()
        assert standby.answers()
        standby.session(up=["h0"], met=["h0"])
        assert not standby.answers()
