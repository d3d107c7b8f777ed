"""Hosts behind a NAT each take part: they dial out, and meet where a public host sees them."""

from collections.abc import Iterator

import pytest
from tests.lab.conftest import lab_name
from tests.lab.mesh.devices import at_device
from tests.lab.mesh.rotating import lossless, rotate

from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.codec import decode
from plait.model.underlay.mesh import MeshHost
from plait.net.devices import wireguard
from plait.store import keys


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """A public host, and two behind a NAT each, which have the same address there."""
    with Lab.up(lab_name(), hosts=3, hidden=2) as lab:
        lab.start_agents()
        lab.network("blue", "10.0.0.0/24")
        for name in lab.hosts:
            lab.endpoint(f"on-{name}", network="blue", host=name)
        yield lab


def test_all_endpoints_reach_each_other(lab: Lab) -> None:
    public, one, two = lab.endpoints().values()
    for sender, receiver in ((one, public), (public, one), (public, two), (one, two), (two, one)):
        wait_until(lambda a=sender, b=receiver: reaches(a, b), f"{sender.name} reaches {receiver.name}")  # type: ignore[misc]
    assert [seen_at(lab, name) for name in lab.hosts] == ["", "172.16.0.102:7952", "172.16.0.103:7952"]


@pytest.mark.slow
def test_all_keys_change_through_the_nats_without_a_loss(lab: Lab) -> None:
    with lossless(lab):
        rotate(lab, *lab.hosts)


@pytest.mark.slow
def test_a_public_host_finds_hidden_ones_after_its_device_was_lost(lab: Lab) -> None:
    """Their NATs still let in what it sends."""
    public, one, two = lab.endpoints().values()
    at = lab.host("h1")
    at.kill_agent()
    at_device(lab, at, wireguard.remove)
    at.start_agent()
    lab.wait_ready("h1")
    assert public.ping(one.v4, wait_s=5).received
    assert public.ping(two.v4, wait_s=5).received


def reaches(one: Endpoint, two: Endpoint) -> bool:
    return one.ping(two.v4, count=1).lost == 0


def seen_at(lab: Lab, host: str) -> str:
    key = keys.mesh_host(host)
    found = lab.frontend.run(lambda intent: intent.store.get([key]))
    return decode(MeshHost, found.items[key].value).seen_at
