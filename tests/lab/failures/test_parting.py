"""Hosts that are cut off from others and from the store. For a minute, with each plane: `make parting`."""

import pytest
from tests.lab.conftest import lab_name
from tests.lab.failures.parting import ALONE, five_hosts, go_on, have_parted, join, misled, part

from plait.lab.host import LabHost
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow


def test_hosts_that_were_cut_off_know_all_that_has_changed_and_the_others_know_them_again() -> None:
    with five_hosts(lab_name(), "watch", lease_ttl_s=2, reach_grace_s=4) as lab:
        part(lab)
        wait_until(lambda: have_parted(lab, do_lonely_remember=True), "leases of those cut off are over")
        assert lab.find_endpoint("h1-2").reaches(lab.find_endpoint("h2-2").v4)
        go_on(lab)
        for host in ALONE:
            wait_until(lambda host=host: lacks_store(lab.host(host)), f"{host} misses it", timeout_s=40)
        join(lab)
        wait_until(lambda: not misled(lab) and not lab.differences(), "nothing is stale or missing")
        assert lab.find_endpoint("h1-2").reaches(lab.find_endpoint("new").v6)


def lacks_store(host: LabHost) -> bool:
    """Whether its agent has noticed: what is in flight when hosts are joined again does not count."""
    return bool(host.ask("status")["components"]["store"] != "ok")
