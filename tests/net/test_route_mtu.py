"""The MTU of routes, in a namespace with two NICs of different sizes."""

import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from plait.net.devices.namespaces import inside
from plait.net.ip.netlink import route_mtu_bytes

HOST = """
ip link set lo up
for n in 1 2; do
    ip link add name nic$n mtu 1${n}00 up type veth peer name leaf$n
    ip link set leaf$n up
    ip address add 10.0.$n.1/24 dev nic$n
done
ip route add 10.9.0.1 nexthop via 10.0.1.2 nexthop via 10.0.2.2
ip route add 10.9.0.1 via 10.0.2.2 table 7
ip rule add from 10.0.2.1 table 7
echo; exec sleep 60
"""


@pytest.fixture(scope="module")
def host() -> Iterator[Path]:
    with subprocess.Popen(["unshare", "--net", "sh", "-ec", HOST], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline()
        yield Path(f"/proc/{process.pid}/ns/net")
        process.kill()


def test_a_route_with_several_next_hops_has_the_mtu_of_its_smallest_device(host: Path) -> None:
    assert inside(host, partial(route_mtu_bytes, "10.9.0.1")) == 1100


def test_a_rule_for_the_source_chooses_the_route(host: Path) -> None:
    assert inside(host, partial(route_mtu_bytes, "10.9.0.1", "10.0.2.1")) == 1200
