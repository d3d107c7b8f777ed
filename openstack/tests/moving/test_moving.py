"""A running cloud moves from ML2/OVN to Plait, by the steps of docs/how-to/openstack.md, word for word."""

import os
import re
import signal
import textwrap
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from plait.lab.errors import CommandError
from plait.lab.host import LabHost
from plait.lab.outside import FAR_V4
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from tests.cloud import cloud as clouds
from tests.cloud.cloud import Cloud
from tests.cloud.machine import Machine
from tests.cloud.neutron import DOCUMENTATION
from tests.support.daemons.ovn import LabOvn

FLOATING = "203.0.113.210"
MADE_BEFORE = (
    "network create outside --external --provider-network-type flat --provider-physical-network out",
    "subnet create outside --network outside --subnet-range 203.0.113.0/24 --gateway 203.0.113.1"
    " --allocation-pool start=203.0.113.100,end=203.0.113.199",
    "network create web",
    "subnet create web --network web --subnet-range 10.0.1.0/24",
    "network create db",
    "subnet create db --network db --subnet-range 10.0.2.0/24",
    "router create way --external-gateway outside",
    "router add subnet way web",
    "router add subnet way db",
    "security group create public",
    "security group rule create public --protocol icmp",
    "security group rule create public --protocol tcp --dst-port 80",
    "port create web-1 --network web --security-group public",
    "port create web-2 --network web --security-group public",
    "port create db-1 --network db",
    f"floating ip create outside --floating-ip-address {FLOATING} --port web-1",
)
AWAY_S = 20
"""The longest time without an answer that passes on a busy machine; the documentation has the usual one."""


@pytest.fixture
def on_ovn() -> Iterator[tuple[Cloud, LabOvn]]:
    with clouds.running_on_ovn(f"mv{os.getpid()}") as both:
        yield both


def test_machines_go_on_with_the_same_addresses(on_ovn: tuple[Cloud, LabOvn]) -> None:
    cloud, ovn = on_ovn
    cloud.run(*MADE_BEFORE)
    web, other, db = (cloud.start(*place) for place in (("web-1", "h1"), ("web-2", "h2"), ("db-1", "h2")))
    ways = {
        "in a network": (other.namespace, web.address),
        "by a router": (db.namespace, web.address),
        "out": (other.namespace, FAR_V4),
        "in by a floating IP": (cloud.lab.outside.far, FLOATING),
    }
    for name, (namespace, address) in ways.items():
        wait_until(
            lambda at=namespace, to=address: Pinger(at, [to], interval_s=0.2).is_answered(tries=5),
            f"OVN leads {name}",
            timeout_s=60,
        )
    assert not web.accepts(other.namespace, 81)
    neighbours = _neighbours(other)
    assert neighbours[web.address] == web.mac

    cloud.neutron.kill(signal.SIGTERM)
    cloud.neutron.override({})
    cloud.neutron.run()
    wait_until(lambda: _is_equal(cloud), "Plait has all that Neutron has", timeout_s=60)
    with _pings_away_at_most(AWAY_S, ways), ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: _move(cloud, ovn, host), cloud.lab.hosts.values()))

    other.exec("ip", "neigh", "flush", "all")
    assert other.reaches(web.address)
    assert other.reaches(FAR_V4)
    assert _neighbours(other) == neighbours
    assert web.accepts(other.namespace, 80)
    assert not web.accepts(other.namespace, 81)
    cloud.neutron.check()
    cloud.prepare_move(web, "h2")
    cloud.move(web, "h2")
    wait_until(lambda: other.reaches(web.address), "a machine from before migrates")
    assert cloud.machine(cloud.api.find_network("web").id, "h1").reaches(web.address)


@contextmanager
def _pings_away_at_most(most_s: float, ways: Mapping[str, tuple[str, str]]) -> Iterator[None]:
    """Ping all the time, each way from a namespace to an address, and say how long no answer came."""
    pings = {name: Pinger(at, [to], interval_s=0.02).start() for name, (at, to) in ways.items()}
    assert all(each.wait_answered(10) for each in pings.values()), "traffic goes on until here"
    yield
    silent = [name for name, each in pings.items() if not each.wait_answered(50, timeout_s=60)]
    assert silent == []
    away_s = {name: each.stop().worst_gap_s for name, each in pings.items()}
    print(*(f"{name}: {gap_s:.1f} s without an answer" for name, gap_s in away_s.items()), sep="\n")
    assert max(away_s.values()) < most_s


def _neighbours(machine: Machine) -> dict[str, str]:
    """Return the MACs that a machine knows, by address."""
    shown = machine.exec("ip", "-4", "neigh", "show", "dev", "eth0").splitlines()
    return {words[0]: words[2] for words in map(str.split, shown) if "lladdr" in words}


def _is_equal(cloud: Cloud) -> bool:
    try:
        cloud.neutron.check()
    except CommandError as error:
        print(f"not yet: {error}")
        return False
    return True


def _move(cloud: Cloud, ovn: LabOvn, host: LabHost) -> None:
    """Follow the documentation on a host, line by line."""
    (steps,) = re.findall(r"^ *```sh ML2/OVN\n(.*?)^ *```", DOCUMENTATION.read_text(), re.M | re.S)
    for line in textwrap.dedent(steps).splitlines():
        match line.split():
            case ["systemctl", "disable", "--now", "ovn-controller", "neutron-ovn-metadata-agent"]:
                ovn.stop_controller(host)  # the cloud has no metadata agent
            case ["systemctl", "enable", "--now", "plait-agent"]:
                host.start_agent(**cloud.nova.agent_options)
            case _:
                # The machine's other namespaces are none of the host's.
                host.run("unshare", "--mount", "sh", "-ec", f"mount -t tmpfs none /run/netns\n{line}")
