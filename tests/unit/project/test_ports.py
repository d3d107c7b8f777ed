"""The ports that tests give their servers."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.ports import free_port, free_ports


def test_the_kernel_gives_a_free_port_to_no_other_socket() -> None:
    first, last = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    assert not first <= free_port() <= last


def test_two_processes_get_different_ports() -> None:
    own = set(free_ports(1000))
    program = "from tests.support.ports import free_ports; print(*free_ports(1000))"
    printed = subprocess.check_output([sys.executable, "-c", program], cwd=Path(__file__).parents[3])
    assert own.isdisjoint(map(int, printed.split()))


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_a_port_that_is_bound_at_another_address_is_not_free(kind: socket.SocketKind) -> None:
    with socket.socket(type=kind) as other:
        other.bind(("127.0.0.2", taken := free_port()))
        assert taken not in free_ports(1000)
