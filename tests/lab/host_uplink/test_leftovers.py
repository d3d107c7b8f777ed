"""After an outage of the agent, a dead endpoint blocks no start, and a live one loses nothing."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.lab.docker.containers import SERVE, page, start
from tests.lab.docker.successors import ADDRESS, SUBNET, check_takeover
from tests.lab.host_uplink.conftest import OPTIONS
from tests.lab.host_uplink.edge import Stage

from plait.lab.waiting import wait_until


def test_a_start_takes_over_from_a_dead_endpoint_and_from_no_live_one(ours: Stage) -> None:
    ours.network("web", SUBNET)
    host = ours.host
    check_takeover(ours.lab, ours.engine, "web", host.kill_agent, lambda: host.start_agent(**OPTIONS))
    ours.lab.wait_ready("h1")


@pytest.mark.slow
def test_a_restart_succeeds_although_docker_has_given_up_the_removal_of_its_endpoint(ours: Stage) -> None:
    engine = ours.engine
    ours.network("web", SUBNET)
    start(engine, "web", "web", "--publish=8090:80", f"--ip={ADDRESS}", command=(*SERVE, "80"))
    ours.host.kill_agent()
    earlier = len(engine.log.read_text())
    with ThreadPoolExecutor() as pool:
        restart = pool.submit(engine.docker, "restart", "web", timeout_s=180)
        wait_until(
            lambda: "IpamDriver.ReleaseAddress" in engine.log.read_text()[earlier:],
            "Docker has given up DeleteEndpoint",
            timeout_s=120,
        )
        ours.host.start_agent(**OPTIONS)
        restart.result()
    wait_until(lambda: page(ours.far, f"{ours.host.address}:8090"), "it answers")
    ours.lab.wait_ready("h1")
