"""All managers are lost for a moment; `make outage` does it for an hour."""

import pytest
from tests.lab.conftest import lab_name
from tests.lab.failures.outage import come, go, managers_lost, restart_agent, three_hosts, wait_forgotten

from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow


def test_endpoints_come_and_go_by_gossip_while_all_managers_are_lost() -> None:
    with three_hosts(lab_name()) as lab:
        go(lab, "h2")
        with managers_lost(lab):
            go(lab, "h1")
            come(lab, "h1")
            restart_agent(lab, "h1")
            come(lab, "h2")
            go(lab, "h1")
        wait_forgotten(lab, lab.find_endpoint("roams-h1"))
        wait_until(lambda: lab.differences() == {}, "all agents agree with their switches")
