"""Containers of one host send each other larger packets than a tunnel takes; to other hosts all arrives."""

import json
import os
import re
import signal
import socket
from collections.abc import Iterator
from functools import partial

import pytest
from tests.lab.conftest import MakeEndpoint, MakeNetwork

from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import UNDERLAY_LINK, plait_command
from plait.lab.lab import Lab
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.net.devices.offloads import checksum_offload_off, checksum_offload_on
from plait.net.devices.packet_sizes import LARGE_BYTES, USUAL_BYTES, set_sent

pytestmark = pytest.mark.slow

ETH_P_ALL, ETHERNET_BYTES = 3, 14
SAMPLE = 200
STREAM_BYTES = 16 << 20


@pytest.fixture(autouse=True)
def _kernel_has_larger_packets() -> None:
    version = re.match(r"(\d+)\.(\d+)", os.uname().release)
    assert version is not None
    if (int(version[1]), int(version[2])) < (6, 3):
        pytest.skip("before Linux 6.3 packets of IPv4 have 64 KB at most")


@pytest.fixture
def large_wire(lab: Lab) -> Iterator[str]:
    """The namespace of a host whose wire takes larger packets than a tunnel, as some NICs do."""
    namespace = lab.host("h1").namespace

    def set_limit(size_bytes: int) -> None:
        netns.inside(lab.settings.fabric, lambda: set_sent(socket.if_nametoindex("h1"), size_bytes))

    netns.inside(namespace, partial(checksum_offload_on, UNDERLAY_LINK))
    set_limit(LARGE_BYTES)
    yield namespace
    set_limit(USUAL_BYTES)
    netns.inside(namespace, partial(checksum_offload_off, UNDERLAY_LINK))


def bulk(client: Endpoint, server: Endpoint) -> TcpStream:
    return TcpStream(client.namespace, server.namespace, server.v4, chunk_bytes=1 << 19).start()


def largest(namespace: str, device: str) -> int:
    """Return the bytes of the largest of some IP packets that pass a device."""
    # Protocol 0, because with another one the socket receives from all devices until it is bound.
    with netns.inside(namespace, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)) as seen:
        seen.bind((device, ETH_P_ALL))
        seen.settimeout(10)
        # With MSG_TRUNC it is the length of the packet, and not of what is read.
        sizes = [seen.recv_into(bytearray(1), 1, socket.MSG_TRUNC) for _ in range(SAMPLE)]
    return max(sizes) - ETHERNET_BYTES


def are_large(at: Endpoint) -> bool:
    return USUAL_BYTES < largest(at.namespace, "eth0") <= LARGE_BYTES


def are_usual(at: Endpoint) -> bool:
    return largest(at.namespace, "eth0") < USUAL_BYTES


def test_packets_are_larger_while_no_bulk_leaves_the_host(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    of = network()
    client, near, far = (endpoint(of, host) for host in ("h1", "h1", "h2"))
    within = bulk(client, near)
    wait_until(partial(are_large, near), "packets within the host are larger")
    shown = lab.host("h1").run(plait_command(), "flows", "--fast", "--port", client.name, "-o", "json")
    sizes = {each["destination"]: each["packet_bytes"] for each in json.loads(shown)}
    assert sizes[f"{near.v4} 5001"] == LARGE_BYTES
    away = bulk(client, far)
    wait_until(partial(are_usual, near), "a stream to another host makes them smaller")
    assert away.stop().whole
    wait_until(partial(are_large, near), "they are larger again")
    assert within.stop().whole


def test_packets_are_cut_for_tunnels_while_no_agent_makes_them_smaller(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, large_wire: str
) -> None:
    of = network()
    client, near, far = (endpoint(of, host) for host in ("h1", "h1", "h2"))
    within = bulk(client, near)
    wait_until(partial(are_large, near), "packets within the host are larger")
    here = lab.host("h1")
    here.kill_agent(signal.SIGKILL)
    try:
        away = bulk(client, far)
        assert away.wait_received(STREAM_BYTES, timeout_s=30)
        assert 1500 < largest(large_wire, UNDERLAY_LINK) < USUAL_BYTES
        assert are_large(near)
    finally:
        here.start_agent()
    lab.wait_ready("h1")
    wait_until(partial(are_usual, near), "the next agent makes them smaller")
    assert away.stop().whole
    assert within.stop().whole
