"""Hierarchical port binding with packets. h1 is in rack1, h2 in rack2; Linux bridges join their VLANs."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from plait.intent import Intent
from plait.lab import netns
from plait.lab.outside import BRIDGE, FAR_V4
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from tests.cloud import cloud as clouds
from tests.cloud.cloud import PROJECT, Cloud
from tests.cloud.machine import Machine
from tests.server.conftest import MakeNetwork
from tests.support.outside import outside_router
from tests.support.traffic.capture import Capture

OPTIONS = {
    "ml2": {"mechanism_drivers": "rack-switches,plait"},
    "ml2_type_vlan": {"network_vlan_ranges": "rack1:100:199,rack2:200:299"},
}


@pytest.fixture
def cloud(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cloud]:
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[1] / "switches"), prepend=os.pathsep)
    with clouds.running(f"rk{os.getpid()}", OPTIONS) as cloud:
        # The lab's own bridge knows no VLANs, and would see the same MACs in several.
        netns.ip_batch(
            [f"link set {BRIDGE} type bridge ageing_time 0"], namespace=cloud.lab.outside.namespace
        )
        yield cloud


def vlans(cloud: Cloud, network: str) -> dict[str, int]:
    segments = cloud.api.segments(network_id=network, network_type="vlan")
    return {segment.physical_network: segment.segmentation_id for segment in segments}


def wait_in_racks(cloud: Cloud, network: str, *racks: str) -> None:
    """Wait until Neutron and Plait have a network's VLANs in exactly these racks."""

    def is_there() -> bool:
        stored = cloud.lab.frontend.run(lambda on: Intent(on.store, project=PROJECT).networks.get(network))
        if tuple(segment.partition("/")[0] for segment in stored.segments) != racks:
            return False
        return set(stored.segments) == {f"{rack}/{vlan}" for rack, vlan in vlans(cloud, network).items()}

    wait_until(is_there, f"the network is in {racks}", timeout_s=90)


@contextmanager
def switches(cloud: Cloud, network: str) -> Iterator[None]:
    wait_in_racks(cloud, network, "rack1", "rack2")
    places = dict.fromkeys(vlans(cloud, network).values(), ())
    with outside_router(cloud.lab.outside, f"s{network[:6]}", places) as namespace:
        bridge = ["link add joint type bridge", "link set joint up"]
        netns.ip_batch([*bridge, *(f"link set eth{n} master joint" for n in (0, 1))], namespace=namespace)
        yield


def tunnelled(capture: Capture) -> str:
    """Return the captured tunnels' packets, except the hosts' own probes, which have VNI 0."""
    of_networks = "udp and (udp[8:4] = 0x08000000 or udp[10:2] = 0x6558) and udp[12:4] != 0"
    return "".join(run(("tcpdump", "-nr", str(file), of_networks)) for file in capture.stop().values())


def remove(cloud: Cloud, machine: Machine) -> None:
    machine.delete()
    cloud.api.delete_port(machine.port)


def test_machines_in_two_racks_need_no_tunnels(cloud: Cloud, network: MakeNetwork) -> None:
    api, capture = cloud.api, Capture.start(cloud.lab)
    front, back = network("10.1.0.0/24"), network("10.2.0.0/24")
    clients, web = (api.create_security_group(name=name).id for name in ("clients", "web"))
    http = {"direction": "ingress", "protocol": "tcp", "port_range_min": 80, "port_range_max": 80}
    api.create_security_group_rule(security_group_id=web, remote_group_id=clients, **http)
    client = cloud.machine(front, "h1", security_group_ids=[clients])
    stranger = cloud.machine(front, "h1")
    near = cloud.machine(front, "h2", security_group_ids=[web])

    def check_groups(server: Machine) -> None:
        wait_until(partial(server.accepts, client.namespace, 80), "the client connects", timeout_s=60)
        assert not server.accepts(client.namespace, 81)
        assert not server.accepts(stranger.namespace, 80)

    assert not near.accepts(client.namespace, 80), "only the switches join the racks"
    with switches(cloud, front):
        check_groups(near)
    freed = f"tag={vlans(cloud, front)['rack2']}"
    uplink = partial(cloud.lab.host("h2").switch.vsctl, "find", "port", freed)
    assert uplink()
    remove(cloud, near)
    wait_in_racks(cloud, front, "rack1")
    wait_until(lambda: not uplink(), "h2 has left the VLAN")

    # Neither network has a machine in the other's rack.
    far, router = cloud.machine(back, "h2", security_group_ids=[web]), api.create_router()
    for subnet in api.subnets():
        api.add_interface_to_router(router, subnet.id)
    with switches(cloud, front), switches(cloud, back):
        check_groups(far)
        assert not tunnelled(capture)

        flat = {"provider_network_type": "flat", "provider_physical_network": "out"}
        outside = api.create_network(is_router_external=True, **flat).id
        pools = [{"start": "203.0.113.100", "end": "203.0.113.199"}]
        api.create_subnet(network_id=outside, ip_version=4, cidr="203.0.113.0/24", allocation_pools=pools)
        api.update_router(router, external_gateway_info={"network_id": outside})

        def leave_by_one_host() -> bool:
            """Until the gateway hosts have met, each translates by itself."""
            capture = Capture.start(cloud.lab)
            are_answered = client.reaches(FAR_V4) and far.reaches(FAR_V4)
            return bool(tunnelled(capture)) and are_answered

        wait_until(leave_by_one_host, "SNAT works, by a tunnel to the gateway host", timeout_s=60)
        api.create_security_group_rule(security_group_id=web, **http)
        floating = api.create_ip(floating_network_id=outside, port_id=far.port).floating_ip_address
        is_reached = partial(far.accepts, cloud.lab.outside.far, 80, at=floating)
        wait_until(is_reached, "a floating IP leads in", timeout_s=60)
    remove(cloud, far)
    wait_in_racks(cloud, back)
