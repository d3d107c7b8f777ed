"""Floating addresses that are as fast as they may be, both ways and in both families."""

import pytest
from tests.lab.outside.north_south import FAR, Tenant, floating
from tests.lab.rates import OFFERED_KBIT_S, assert_bounded
from tests.support.tiers import flaky
from tests.support.traffic.load import Load

from plait.intent import Intent
from plait.intent.networks.qos import QosChange, QosTarget
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Network

pytestmark = pytest.mark.slow

HOST = "h1"
SENT_KBIT_S, RECEIVED_KBIT_S = 10_000, 20_000


@flaky("a busy machine does not reach the rate")
def test_floating_address_has_the_rate_of_its_limit(lab: Lab, internet: Network) -> None:
    tenant = Tenant(lab, internet)
    end, host, far = tenant.endpoint(HOST), lab.host(HOST), lab.outside.far
    rates = QosChange(egress=(SENT_KBIT_S, None), ingress=(RECEIVED_KBIT_S, None))
    with floating(lab, internet, end) as addresses:

        async def limit(intent: Intent) -> None:
            for address in addresses.values():
                await intent.limits.set(QosTarget.FLOATING, address, rates)

        lab.frontend.run(limit)
        wait_until(lambda: host.switch.ofctl("dump-meters", "br-int").count("kbps") == 4, "meters are there")
        wait_until(lambda: host.ask("status")["pending"] == 0, "flows use them")
        host.switch.appctl("revalidator/wait")
        with Load(end.namespace, far, FAR[4], udp_kbit_s=OFFERED_KBIT_S) as load:
            assert_bounded(load, SENT_KBIT_S)
        with Load(far, end.namespace, addresses[6], udp_kbit_s=OFFERED_KBIT_S) as load:
            assert_bounded(load, RECEIVED_KBIT_S)
        with Load(end.namespace, far, FAR[6]) as load:
            assert_bounded(load, SENT_KBIT_S, seconds=4, pauses=True)
    wait_until(lambda: "kbps" not in host.switch.ofctl("dump-meters", "br-int"), "meters are gone with them")
    tenant.remove()
