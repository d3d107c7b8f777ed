"""Parts of the cloud are killed in the midst of their work."""

import tomllib

from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from tests.cloud.cloud import Cloud
from tests.server.churn import Churn
from tests.server.conftest import MakeNetwork

MANY = 10
"""Ports that come after each event."""


def test_no_port_is_lost_or_left_over_when_parts_are_killed(cloud: Cloud, network: MakeNetwork) -> None:
    """Agent, store and API servers, one after the other; machines reach each other all the time."""
    web = network("10.0.0.0/16")
    one, other = cloud.machine(web, "h1"), cloud.machine(web, "h2")
    pings = Pinger(one.namespace, [other.address], interval_s=0.01).start()
    agent = cloud.lab.host("h1")
    with Churn.running(cloud, web) as churn:
        churn.wait(MANY)
        agent.kill_agent()
        agent.start_agent(**tomllib.loads(agent.agent_options.read_text()))
        churn.wait(MANY)
        cloud.lab.wait_ready("h1")
        cloud.lab.storage.stop()
        churn.wait(MANY)
        cloud.lab.storage.start()
        churn.wait(MANY)
        cloud.neutron.kill()
        cloud.neutron.run()
        churn.wait(MANY)
    bound = {port.id for port in cloud.api.ports() if port.binding_host_id}
    assert len(bound) > MANY
    wait_until(
        lambda: cloud.ports_in_plait() == bound, "Plait has Neutron's ports, and no other", timeout_s=60
    )
    cloud.neutron.check()
    assert pings.stop(wait_s=5).lost == 0
