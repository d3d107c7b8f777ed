"""Two hosts whose NATs show them to each peer at another port: a public host relays between them."""

import signal

import pytest
from tests.lab.conftest import lab_name
from tests.lab.mesh.rotating import lossless, rotate
from tests.support.hangs import assert_replaced, stopped

from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.model.underlay.mesh import FIRST_RELAY_PORT

pytestmark = pytest.mark.slow


def test_hosts_that_their_nats_keep_apart_speak_by_a_relay_that_outlives_its_agent() -> None:
    with Lab.up(lab_name(), hosts=3, hidden=2, are_nat_ports_random=True) as lab:
        lab.start_agents()
        lab.network("blue", "10.0.0.0/24")
        one, two = (lab.endpoint(f"on-{name}", network="blue", host=name) for name in ("h2", "h3"))
        wait_until(lambda: one.ping(two.v4, count=1).lost == 0, "a relay is found", timeout_s=90)
        pings = Pinger(one.namespace, [two.v4], interval_s=0.01).start()
        host = lab.host("h1")
        host.kill_agent(signal.SIGKILL)
        assert pings.wait_answered(100)
        host.start_agent()
        lab.wait_ready("h1")
        assert pings.wait_answered(100)
        assert pings.stop(wait_s=10).lost == 0
        wait_until(lambda: _relay_of(lab, "h2") == {"h1": "", "h3": "h1"}, "the relay is reported")
        with lossless(lab):
            rotate(lab, *lab.hosts)
        assert len(list((host.directory / "state").glob("relay-*"))) == 1, "the pair keeps its relay"


def _relay_of(lab: Lab, host: str) -> dict[str, str]:
    """Return the relay to each other host; "" for none."""
    health = lab.frontend.run(lambda intent: intent.hosts.get(host)).health
    return {each.host: each.relay for each in health.contacts} if health is not None else {}


def test_a_relay_that_hangs_is_replaced() -> None:
    with Lab.up(lab_name(), hosts=3, hidden=2, are_nat_ports_random=True) as lab:
        lab.start_agents()
        lab.network("blue", "10.0.0.0/24")
        one, two = (lab.endpoint(f"on-{name}", network="blue", host=name) for name in ("h2", "h3"))
        wait_until(lambda: one.reaches(two.v4), "a relay is found", timeout_s=90)
        (relay,) = lab.journal.relays("h1")
        with stopped([relay]):
            helpers = {f"the mesh's relay at port {FIRST_RELAY_PORT}": relay}
            assert_replaced(lab, lab.host("h1"), helpers, lambda: one.reaches(two.v4))
