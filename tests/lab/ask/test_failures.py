"""Conversations outlast the agent, its last view and the store; idle ones are forgotten."""

from collections.abc import Iterator

import pytest
from tests.lab.ask.conftest import Asked, knows, lost
from tests.lab.conftest import lab_name
from tests.lab.services.conftest import PORTS
from tests.support.flowwatch import FlowWatch
from tests.support.traffic.datagrams import ask

from plait.intent.services.service_spec import ServiceSpec
from plait.lab.answering import Answering
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, store="etcd") as lab:
        lab.start_agents()
        yield lab


@pytest.mark.parametrize("keeps_last_view", [True, False])
def test_a_restart_changes_no_flow_and_loses_no_packet(asked: Asked, keeps_last_view: bool) -> None:
    sender = asked.endpoint(asked.web, "h1")
    asked.filter(sender)
    peer, stranger, backend = (asked.endpoint(each, "h2") for each in (asked.web, asked.web, asked.db))
    service = asked.run(
        lambda intent: intent.services.create(ServiceSpec(name="s", network=asked.web.id, ports=PORTS))
    )
    asked.run(lambda intent: intent.backends.add("s", backend.name))
    host = sender.host
    wait_until(lambda: backend.v4 in host.switch.ofctl("dump-flows", "br-int"), "h1 has the backend")
    with Answering(backend):
        assert ask(sender, service.ips[0]) == backend.name
    wait_until(
        lambda: not sender.reaches("10.2.0.99") and "10.2.0.99" in host.switch.ofctl("dump-flows", "br-int"),
        "h1 knows that nobody has the address",
    )
    assert lost(sender, peer.v4) == lost(sender, peer.v6) == 0
    watch, pings = (
        FlowWatch.start(host),
        Pinger(sender.namespace, [peer.v4, peer.v6], interval_s=0.005).start(),
    )
    host.kill_agent()
    if not keeps_last_view:
        (host.directory / "state" / "view").unlink()
    host.start_agent()
    asked.lab.wait_ready("h1")
    assert (pings.stop(wait_s=10).lost_at_s, watch.stop(), host.ask("status")["sent"]) == ((), [], 0)
    assert lost(sender, stranger.v4) == 0
    asked.run(lambda intent: intent.services.delete("s", cascade=True))


def test_idle_endpoints_are_forgotten_but_not_while_the_store_is_away(asked: Asked) -> None:
    lab, sender = asked.lab, asked.endpoint(asked.web, "h1")
    busy, idle, late = (asked.endpoint(asked.web, "h2") for _ in range(3))
    sender.host.kill_agent()
    sender.host.start_agent(ask_idle_s=2)
    lab.wait_ready("h1")
    pings = Pinger(sender.namespace, [busy.v4], interval_s=0.01).start()
    assert lost(sender, idle.v4) == 0
    wait_until(lambda: not knows(sender, idle), "h1 forgets the idle endpoint")
    assert knows(sender, busy)
    assert lost(sender, idle.v4) == 0
    lab.storage.stop()
    assert pings.wait_answered(500, timeout_s=30)
    assert lost(sender, idle.v4) == 0
    assert not sender.reaches(late.v4)
    lab.storage.start()
    wait_until(lambda: sender.reaches(late.v4), "h1 asks the store again")
    assert pings.stop(wait_s=10).lost == 0
