"""EVPN on a host that encrypts."""

import pytest
from tests.lab.conftest import lab_name
from tests.lab.observe.conftest import plait
from tests.support.daemons.frr import RoutingRack
from tests.support.daemons.gobgp import HostGobgp

from plait.lab.errors import require
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until


@pytest.mark.slow
def test_status_names_the_pair_and_asks_no_rack_to_encrypt() -> None:
    require("gobgpd", "vtysh")
    with Lab.up(lab_name(), hosts=2, encryption=True) as lab:
        host, far = lab.hosts.values()
        rack = RoutingRack(far, [host.address])
        HostGobgp(host, [far.address], reflects=True).start()
        rack.start()
        host.start_agent(reach="watch,evpn")
        lab.wait_ready("h1")
        vni = lab.network("blue", "10.0.0.0/24", "fd00:10::/64").vni
        assert plait(lab, f"network share blue --target 65000:{vni}")[0] == 0
        rack.segment(vni, "10.0.0.254/24", "fd00:10::fe/64")
        addresses = "10.0.0.50/24", "fd00:10::50/64"
        racked = lab.plain_endpoint("racked", "h2", mac="02:00:00:00:00:50", addresses=addresses)
        rack.plug(racked, vni)
        rack.learn(racked)
        lab.endpoint("web", network="blue", host="h1")
        wait_until(lambda: "encryption" in host.ask("status")["components"], "h1 knows the rack")

        assert host.ask("status")["components"]["encryption"] == "ok"
        wait_until(lambda: "can't reach racks and routers" in plait(lab, "status")[1], "the status has it")
