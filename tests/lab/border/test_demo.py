"""The demos of EVPN, and their lab."""

import pytest
from tests.lab.border.conftest import wait_reaches
from tests.lab.conftest import lab_name
from tests.lab.observe.conftest import do

from plait.cli.main import run
from plait.lab.lab import Lab

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("topic", ["evpn", "bgp"])
def test_all_claims_of_the_demo_hold(topic: str) -> None:
    assert run(["lab", "demo", topic, "--name", lab_name()]) == 0


def test_lab_up_builds_a_rack_that_a_user_can_join() -> None:
    name = lab_name()
    assert run(["lab", "up", "--evpn", "--hosts", "1", "--name", name]) == 0
    with Lab.open(name) as lab:
        do(
            lab,
            "bgp add 203.0.113.2 --as 65000",
            "network create web --vni 100 --subnet 10.1.0.0/24 --subnet fd00:1::/64",
            "network share web --target 65000:100",
        )
        wait_reaches(lab.endpoint("web-1", network="web", host="h1"), lab.find_endpoint("machine"))
