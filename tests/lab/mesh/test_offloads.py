"""The offloads of the mesh's devices, on which the throughput of tunnels depends."""

from functools import partial

import pytest
from tests.lab.mesh.devices import address_of, way_of

from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.streams import TcpStream
from plait.net.devices import wireguard
from plait.net.devices.offloads import has_checksum_offload

pytestmark = pytest.mark.slow


def test_kernel_wireguard_gets_whole_segments(mesh: Lab) -> None:
    for host in mesh.hosts.values():
        path = way_of(mesh, host)
        if wireguard.kind(path.device) != wireguard.KERNEL:
            pytest.skip("this kernel has no WireGuard: scripts/kernel")
        there = ("ip", "netns", "exec", path.place or host.namespace)
        features = set(host.run(*there, "ethtool", "--show-features", path.device).splitlines())
        assert {"tx-checksumming: off", "scatter-gather: off"} <= features


def test_tcp_between_mesh_addresses_reaches_the_userspace_switch_in_single_frames(mesh: Lab) -> None:
    """The kernel's WireGuard joins segments, and so does wireguard-go since 2023."""
    one, other = mesh.host("h1"), mesh.host("h2")
    stream = TcpStream(one.namespace, other.namespace, address_of(mesh, other), chunk_bytes=200_000).start()
    has_arrived = stream.wait_received(2_000_000)
    assert stream.stop().whole
    assert has_arrived
    if place := way_of(mesh, other).place:
        assert not netns.inside(place, partial(has_checksum_offload, "eth0"))
