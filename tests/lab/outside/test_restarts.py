"""An agent ends and starts again under translated traffic, which must not notice."""

import signal
from collections.abc import Iterator

import pytest
from tests.lab.failures.restarting import outlived
from tests.lab.outside.north_south import (
    FAR,
    VERSIONS,
    Tenant,
    floating,
    ofport,
    published,
    stream,
    tracked,
)
from tests.lab.outside.ways import Inside, exit_of
from tests.support.flowwatch import FlowWatch

from plait.flows.zones import nat_zone
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.model.entities import Network

AGENT = "h1"


@pytest.fixture
def tenant(lab: Lab, internet: Network) -> Iterator[Tenant]:
    made = Tenant(lab, internet)
    yield made
    made.remove()


def own(end: Endpoint, version: int) -> str:
    return end.v4 if version == 4 else end.v6


def test_an_agent_that_is_killed_and_starts_again_disturbs_no_translated_traffic(
    lab: Lab, internet: Network, inside: Inside, tenant: Tenant
) -> None:
    here, beside, far_end = (
        tenant.endpoint(host, last=last) for host, last in ((AGENT, 10), (AGENT, 11), ("h2", 12))
    )
    routed, far = inside.endpoint(AGENT), lab.outside.far
    for end in (here, beside, routed, far_end):
        for address in FAR.values():
            wait_until(lambda end=end, to=address: end.ping(to, count=1).lost == 0, f"{address} answers")
    with (
        floating(lab, internet, beside) as addresses,
        published(lab, internet, far_end, "8080:80/tcp"),
        published(lab, internet, here, "8081:80/tcp"),
    ):
        exit = exit_of(lab, AGENT, internet)
        assert exit is not None
        streams = [stream(far, routed.namespace, routed.v6, behind=(routed.v6, 5001))]
        for version in VERSIONS:
            at, out = exit.address(version) or "", FAR[version]
            wait_until(lambda at=at: lab.outside.ping(at, count=1).lost == 0, "the host is outside")
            streams += [
                stream(here.namespace, far, out, port=5030 + version, behind=(out, 5030 + version)),
                stream(far, beside.namespace, addresses[version], behind=(own(beside, version), 5001)),
                stream(far, far_end.namespace, at, port=8080, behind=(own(far_end, version), 80)),
                stream(far, here.namespace, at, port=8081, behind=(own(here, version), 80)),
            ]
        pings = Pinger(here.namespace, [*FAR.values(), *addresses.values()], interval_s=0.002).start()
        assert pings.wait_answered(200)
        host = lab.host(AGENT)
        before = host.switch.flows()
        watches = [FlowWatch.start(each) for each in lab.hosts.values()]
        outlived(lab, host, signal.SIGKILL, pings, streams, received_bytes=1 << 16)
        assert [watch.stop() for watch in watches] == [[], []]
        assert host.switch.flows() == before


@pytest.mark.slow
def test_connections_are_flushed_when_a_floating_address_was_removed_without_the_agent(
    lab: Lab, internet: Network, tenant: Tenant
) -> None:
    end, host = tenant.endpoint(AGENT, last=13), lab.host(AGENT)
    zone = f"zone={nat_zone(ofport(end))}"
    with floating(lab, internet, end) as addresses:
        for version, address in addresses.items():
            inward = stream(lab.outside.far, end.namespace, address, behind=(own(end, version), 5001))
            assert inward.wait_received(1 << 14)
            assert inward.stop().whole
        assert any(address in each for each in tracked(host, zone) for address in addresses.values())
        host.kill_agent(signal.SIGKILL)
    host.start_agent()
    lab.wait_ready(host.name)
    wait_until(
        lambda: not any(address in each for each in tracked(host, zone) for address in addresses.values()),
        "nothing is known of them any more",
    )
