"""The connection tracker is as empty as before once floating addresses and published ports are removed."""

import random
from contextlib import ExitStack

import pytest
from tests.lab.outside.north_south import FAR, VERSIONS, Tenant, floating, published, tracked, udp_passes

from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Network

pytestmark = pytest.mark.slow

ROUNDS = 8
PORT = 5060
MANY = 40


def test_endpoints_and_what_leads_to_them_leave_no_connection_behind(lab: Lab, internet: Network) -> None:
    chance = random.Random(4)
    tenant, far = Tenant(lab, internet), lab.outside.far
    for number in range(ROUNDS):
        end = tenant.endpoint(chance.choice(list(lab.hosts)), last=20 + number)
        for version in VERSIONS:
            address = FAR[version]
            wait_until(lambda end=end, to=address: end.ping(to, count=1).lost == 0, "the way is open")
            assert udp_passes(end.namespace, far, address, port=PORT, behind=(address, PORT))
        with ExitStack() as stack:
            stack.enter_context(published(lab, internet, end, f"{PORT}:53/udp"))
            if chance.random() < 0.5:
                for address in stack.enter_context(floating(lab, internet, end)).values():
                    behind = (end.v6 if ":" in address else end.v4), PORT
                    assert udp_passes(far, end.namespace, address, port=PORT, behind=behind)
            if chance.random() < 0.5:
                end.delete()
        end.delete()
    tenant.remove()
    for host in lab.hosts.values():
        wait_until(
            lambda host=host: not [each for each in tracked(host) if f"dport={PORT}" in each],
            f"{host.name} knows of nothing any more",
        )
    assert lab.differences() == {}


def test_connections_are_flushed_when_floating_addresses_change_during_a_long_flush(
    lab: Lab, internet: Network
) -> None:
    tenant, far = Tenant(lab, internet), lab.outside.far
    end = tenant.endpoint("h1")
    with ExitStack() as stack:
        for number in range(MANY):
            stack.enter_context(published(lab, internet, end, f"{6000 + number}:53/udp"))
    for _ in range(6):
        with floating(lab, internet, end) as addresses:
            for version, address in addresses.items():
                behind = (end.v4 if version == 4 else end.v6), PORT
                assert udp_passes(far, end.namespace, address, port=PORT, behind=behind)
    wait_until(
        lambda: not [each for each in tracked(end.host) if f"dport={PORT}" in each],
        "nothing is known any more",
    )
    tenant.remove()
