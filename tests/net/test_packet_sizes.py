"""The size of the packets that a container sends, whose namespace has no name."""

import os
import socket
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from plait.net.devices import links
from plait.net.devices.namespaces import inside
from plait.net.devices.packet_sizes import LARGE_BYTES, USUAL_BYTES, set_sent
from plait.net.ip.netlink_messages import ACKNOWLEDGE, ask, attribute, attributes, request_change

DEVICE, INTERFACE = f"ps{os.getpid()}", "eth0"
RTM_GETLINK, RTM_SETLINK, IFLA_GSO_IPV4_MAX_SIZE = 18, 19, 63
LINK = struct.Struct("=BxHiII")


@pytest.fixture
def container() -> Iterator[Path]:
    with subprocess.Popen(
        ["unshare", "--net", "sh", "-c", "echo; exec sleep 60"], stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        process.stdout.readline()
        namespace = Path(f"/proc/{process.pid}/ns/net")
        links.make_veth(DEVICE, INTERFACE, alias="test", namespace=namespace)
        yield namespace
        links.remove(DEVICE)
        process.kill()


def limit(size_bytes: int | None = None) -> int:
    """Set the limit of the container's interface, if one is given, and return it."""
    head = LINK.pack(0, 0, socket.if_nametoindex(INTERFACE), 0, 0)
    if size_bytes is not None:
        request_change(
            RTM_SETLINK, 0, head + attribute(IFLA_GSO_IPV4_MAX_SIZE, struct.pack("=I", size_bytes))
        )
    (_, body), *_ = ask(socket.NETLINK_ROUTE, RTM_GETLINK, ACKNOWLEDGE, head)
    found = dict(attributes(body[LINK.size :])).get(IFLA_GSO_IPV4_MAX_SIZE)
    if found is None:
        pytest.skip("this kernel has no such limit")
    return int(struct.unpack("=I", found)[0])


def test_packets_of_a_container_get_larger_and_smaller(container: Path) -> None:
    inside(container, lambda: links.set_alias(INTERFACE, "its own"))
    for size_bytes in (LARGE_BYTES, USUAL_BYTES):
        set_sent(socket.if_nametoindex(DEVICE), size_bytes)
        assert inside(container, limit) == size_bytes
    assert inside(container, lambda: links.aliases(INTERFACE)) == {INTERFACE: "its own"}


def test_a_limit_that_the_container_has_set_itself_stays(container: Path) -> None:
    inside(container, lambda: limit(20_000))
    set_sent(socket.if_nametoindex(DEVICE), LARGE_BYTES)
    assert inside(container, limit) == 20_000
