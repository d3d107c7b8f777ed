"""Tap services and tap mirrors copy real packets."""

from contextlib import suppress

import pytest

from plait.lab import fabric
from plait.lab.errors import LabError
from plait.lab.waiting import wait_until
from tests.cloud.cloud import Cloud
from tests.cloud.machine import Machine
from tests.server.conftest import MakeNetwork
from tests.services.conftest import create, wait_equal
from tests.support.traffic.wire import Wire

_REQUEST, _REPLY = 8, 0


def copies(wire: Wire, source: Machine, peer: Machine, *, header_bytes: int = 0) -> dict[int, bytes]:
    """Ping, and return the outer headers of the copies, by ICMP type."""
    seen: dict[int, bytes] = {}

    def note(frame: bytes) -> bool:
        inner = frame[header_bytes:]
        if inner[12:14] == b"\x08\x00" and inner[23:24] == b"\x01":
            seen[inner[34]] = frame[:header_bytes]
        return False

    source.ping(peer.address)
    with suppress(LabError):
        wire.until(note, timeout_s=0.3)
    return seen


def test_a_tap_service_receives_the_directions_of_its_tap_flows(cloud: Cloud, network: MakeNetwork) -> None:
    inside = network("10.0.0.0/24")
    source, peer = cloud.machine(inside, "h1", project_id="p"), cloud.machine(inside, "h1", project_id="p")
    target = cloud.machine(network("10.9.0.0/24"), "h2", project_id="p")
    service = create(cloud, "taas/tap_services", port_id=target.port, project_id="p")
    flow = {"tap_service_id": service, "source_port": source.port, "project_id": "p"}
    with Wire(target.namespace) as wire:
        sent = create(cloud, "taas/tap_flows", direction="OUT", **flow)
        wait_until(lambda: copies(wire, source, peer).keys() == {_REQUEST}, "requests are copied")
        assert cloud.api.get_tap_flow(sent).status == "ACTIVE"
        create(cloud, "taas/tap_flows", direction="IN", **flow)
        wait_until(lambda: len(copies(wire, source, peer)) == 2, "both directions are copied")
        wait_equal(cloud)
        cloud.api.delete_tap_flow(sent)
        wait_until(lambda: copies(wire, source, peer).keys() == {_REPLY}, "only replies are copied")
        cloud.api.delete_tap_service(service)
        wait_until(lambda: not copies(wire, source, peer), "nothing is copied")
    assert not [*cloud.api.tap_services(), *cloud.api.tap_flows()]


@pytest.mark.parametrize(("kind", "header_bytes", "id_at"), [("gre", 42, 40), ("erspanv1", 50, 44)])
def test_a_collector_receives_each_direction_with_its_tunnel_id(
    cloud: Cloud, network: MakeNetwork, kind: str, header_bytes: int, id_at: int
) -> None:
    inside = network("10.0.0.0/24")
    source, peer = cloud.machine(inside, "h1", project_id="p"), cloud.machine(inside, "h1", project_id="p")
    fields = {"port_id": source.port, "project_id": "p", "remote_ip": cloud.lab.settings.underlay_address(0)}
    mirror = create(cloud, "taas/tap_mirrors", mirror_type=kind, directions={"IN": 101, "OUT": 102}, **fields)

    def ids() -> dict[int, int]:
        headers = copies(wire, source, peer, header_bytes=header_bytes)
        return {type: int.from_bytes(each[id_at : id_at + 2]) & 0x3FF for type, each in headers.items()}

    with Wire(cloud.lab.settings.fabric, fabric.BRIDGE) as wire:
        wait_until(lambda: ids() == {_REPLY: 101, _REQUEST: 102}, "the collector gets both directions")
        wait_equal(cloud)
        cloud.api.delete(f"/taas/tap_mirrors/{mirror}").raise_for_status()
        wait_until(lambda: not ids(), "nothing is copied")
