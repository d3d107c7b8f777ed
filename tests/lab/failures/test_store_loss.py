"""The store goes away and comes back: traffic goes on, and afterwards nothing is stale or missing."""

import asyncio
import time
from collections.abc import Iterator

import pytest
from tests.lab.assignment.assigning import asked
from tests.lab.conftest import lab_name, wait_known
from tests.lab.failures.outage import unlink
from tests.lab.host_uplink.conftest import plait, soon, state
from tests.lab.host_uplink.servers import serving
from tests.lab.outside.ways import exit_of, external, lead_network_out, lead_out, wait_leads_out
from tests.support.tiers import sized

from plait.agent.api.calls import CallFailed
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.pinger import Pinger
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.store.api import StoreUnavailable
from plait.store.etcd.client import ALARM
from plait.store.etcd.driver import EtcdStore
from plait.store.etcd.pb import etcd_pb2 as pb
from plait.wire.dhcp import DhcpMessageType

LEASE_TTL_S = 2
OPTIONS = {"lease_ttl_s": LEASE_TTL_S, "reach_grace_s": 3 * LEASE_TTL_S}
OUTAGE_S = sized(60)
"""Longer than the lease and the grace period together."""
LEAST_PINGS = OUTAGE_S * 500


@pytest.fixture(scope="module")
def cluster() -> Iterator[Lab]:
    """Three hosts with an etcd, a way out, and leases that expire soon."""
    with Lab.up(lab_name(), hosts=3, cluster=True, outside=True) as lab:
        lab.start_agents(**OPTIONS)
        blue = lab.network("blue", "10.0.0.0/24", "fd00:10::/64")
        lead_network_out(lab, blue, external(lab))
        for host in lab.hosts:
            lead_out(lab.endpoint(f"on-{host}", network="blue", host=host))
        wait_known(*lab.endpoints().values())
        wait_leads_out(lab.find_endpoint("on-h1"))
        yield lab


def test_an_outage_of_the_store_loses_no_packet_through_restarts_of_an_agent_and_of_containers(
    cluster: Lab,
) -> None:
    one, two, three = cluster.endpoints().values()
    pings = Pinger(one.namespace, [two.v4, two.v6, FAR_V4, FAR_V6], interval_s=0.001).start()
    stream = TcpStream(two.namespace, one.namespace, one.v4).start()
    assert pings.wait_answered(500)
    began = time.monotonic()
    cluster.storage.stop()

    restarted = cluster.host("h1")
    restarted.kill_agent()
    restarted.start_agent(**OPTIONS)
    wait_until(lambda: _is_in_step(restarted), "the agent goes on with its last view", timeout_s=60)
    # A container stops and starts again: its device is another one, its port is known from before.
    unlink(cluster, three)
    three.relink(three.host)
    three.configure(three.plug)
    wait_until(lambda: three.ping(one.v4, count=1).lost == 0, "the container is plugged in again")
    assert all(one.ping(address).lost == 0 for address in three.addresses)
    assert all(asked(end, DhcpMessageType.DISCOVER) is not None for end in (one, two, three))

    while time.monotonic() < began + OUTAGE_S or pings.sent < LEAST_PINGS:
        assert pings.wait_answered(500)
    assert restarted.ask("audit")["differences"] == []
    cluster.storage.start()
    cluster.wait_ready(*cluster.hosts)
    for _ in range(3 * LEASE_TTL_S * 2):
        assert pings.wait_answered(500)
    report = pings.stop(wait_s=10)
    assert report.lost == 0, report
    assert report.sent >= LEAST_PINGS
    assert stream.stop().whole
    wait_until(lambda: cluster.differences() == {}, "all agents agree with their switches")
    late = cluster.endpoint("late", network="blue", host="h1")
    wait_known(late, two, three)
    assert two.ping(late.v4).lost == late.ping(three.v6).lost == 0
    late.delete()


def test_a_host_without_endpoints_forwards_published_ports_after_a_restart_without_the_store() -> None:
    with Lab.up(lab_name(), hosts=2, cluster=True, outside=True) as lab:
        lab.start_agents()
        h1, internet = lab.host("h1"), external(lab)
        lead_network_out(lab, lab.network("blue", "10.0.0.0/24"), internet)
        lead_out(web := lab.endpoint("web", network="blue", host="h2"))
        plait(h1, "publish", "web", "80", "--network", internet.name)
        address = wait_until(lambda: exit_of(lab, "h1", internet), "h1 has an address outside").address(4)
        with serving(web.namespace, "web", 80):
            soon(lab.outside.far, address, 80)
            lab.storage.stop()
            h1.kill_agent()
            h1.start_agent()
            wait_until(lambda: _is_in_step(h1), "the agent goes on with its state cache", timeout_s=60)
            assert soon(lab.outside.far, address, 80).server == "web"
            wait_until(lambda: state(h1) == "ok", "the host uplink stays, too")


def _is_in_step(host: LabHost) -> bool:
    try:
        audit = host.ask("audit")
    except CallFailed:
        return False
    return audit["flows"] > 0 and not audit["pending"] and not audit["differences"]


@pytest.mark.slow
def test_hosts_recover_by_themselves_once_a_full_store_takes_writes_again(cluster: Lab) -> None:
    one, two, _ = cluster.endpoints().values()
    _set_alarm(cluster, pb.AlarmRequest.ACTIVATE)
    with pytest.raises(StoreUnavailable, match="refuses writes"):
        cluster.network("late", "10.5.0.0/24")
    restarted = cluster.host("h1")
    restarted.kill_agent()
    agent = restarted.start_agent(**OPTIONS)
    wait_until(lambda: _is_in_step(restarted), "the agent has its flows, though it gets no lease", of=[agent])
    wait_until(lambda: not cluster.frontend.run(lambda intent: intent.hosts.get("h1")).alive, "it has none")
    assert two.ping(one.v4).received
    _set_alarm(cluster, pb.AlarmRequest.DEACTIVATE)
    cluster.wait_ready(*cluster.hosts)
    wait_until(lambda: two.reaches(one.v4), "the host is back")
    wait_until(lambda: cluster.differences() == {}, "all agents agree with their switches")


def _set_alarm(cluster: Lab, action: pb.AlarmRequest.AlarmAction) -> None:
    """As etcd itself does when its quota is used up."""

    async def ask() -> None:
        store = cluster.storage.open()
        assert isinstance(store, EtcdStore)
        await store._client.ask(ALARM, pb.AlarmRequest(action=action, alarm=pb.NOSPACE))
        await store.close()

    asyncio.run(ask())


@pytest.mark.slow
def test_a_host_whose_lease_expires_has_its_endpoints_withdrawn_and_one_that_returns_has_them_back(
    cluster: Lab,
) -> None:
    one, two, _ = cluster.endpoints().values()
    dead = cluster.host("h2")
    # By default, h1 would keep a host whose switch answers for an hour.
    cluster.host("h1").kill_agent()
    cluster.start_agents(**OPTIONS, unattended_ttl_s=0)
    assert one.ping(two.v4).lost == 0

    def knows_h2() -> bool:
        return any(dead.address in flow or two.mac in flow for flow in cluster.host("h1").switch.flows())

    before = cluster.host("h1").switch.flows()
    assert knows_h2() or _hex(dead.address) in " ".join(before)
    dead.kill_agent()
    wait_until(lambda: not one.reaches(two.v4), "the dead host's endpoint is withdrawn", timeout_s=30)
    assert cluster.host("h1").switch.flows() != before
    dead.start_agent(**OPTIONS)
    cluster.wait_ready("h2")
    wait_until(lambda: one.reaches(two.v4), "the returned host's endpoint is back")
    wait_until(lambda: cluster.host("h1").switch.flows() == before, "the flows are as they were")
    wait_until(lambda: cluster.differences() == {}, "all agents agree with their switches")


def _hex(address: str) -> str:
    return "0x" + "".join(f"{int(part):02x}" for part in address.split("."))
