"""A running cloud moves from ML2/OVN to Plait and back, by the steps of the guide (`steps.py`)."""

import os
import signal
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import pytest

from plait.lab import netns
from plait.lab.errors import CommandError
from plait.lab.outside import FAR_V4
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from tests.cloud import cloud as clouds
from tests.cloud.cloud import COMPUTE, Cloud
from tests.cloud.machine import Machine
from tests.cloud.names import expect
from tests.cloud.ovn import on_ovn
from tests.lab.docker.dns_server import OWN_ANSWER, OWN_NAMES, dns_server
from tests.moving.leases import LeaseHolder
from tests.moving.steps import Steps
from tests.support import power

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
WITH_LEASES = (
    "port set web-1 --dns-name shop",
    "port create web-3 --network web --security-group public",
    "port create unused --network web",
    "floating ip create outside --floating-ip-address 203.0.113.211 --port db-1",
    "network create closed",
    "subnet create closed --network closed --subnet-range 10.0.3.0/24 --gateway none",
    "port create closed-1 --network closed",
)
MADE_ON_PLAIT = (
    "network create new",
    "subnet create new --network new --subnet-range 10.0.4.0/24",
    "router create later --external-gateway outside",
    "router add subnet later new",
    "port create new-1 --network new --security-group public",
    "floating ip create outside --floating-ip-address 203.0.113.212 --port new-1",
    "port set db-1 --security-group public",
    "port delete unused",
)
"""The changes that OVN's database lacks when the cloud goes back."""
Ways = Mapping[str, tuple[str, str]]
"""By a description: the namespace that sends, and its target."""
AWAY_S = 20
"""The longest time without an answer that passes on a busy machine; the documentation has the usual one."""


@pytest.fixture
def two_hosts() -> Iterator[tuple[Cloud, Steps]]:
    with clouds.running_on_ovn(f"mv{os.getpid()}") as (cloud, ovn):
        yield cloud, Steps(cloud, ovn, on_ovn(ovn))


@pytest.fixture
def with_metadata() -> Iterator[tuple[Cloud, Steps]]:
    """A cloud with the network nodes h1 and h2, and a compute host. A server outside answers DNS."""
    with (
        clouds.running_on_ovn(f"mv{os.getpid()}", hosts=3, with_metadata=True) as (cloud, ovn),
        dns_server(netns.RUN_NETNS / cloud.lab.outside.far),
        dns_server(netns.RUN_NETNS / cloud.lab.host(COMPUTE).namespace),
    ):
        yield cloud, Steps(cloud, ovn, on_ovn(ovn, with_metadata=True))


def test_machines_go_on_with_the_same_addresses(two_hosts: tuple[Cloud, Steps]) -> None:
    """With the options of a new cloud, by which Plait's agent plugs in Nova's devices."""
    cloud, steps = two_hosts
    cloud.run(*MADE_BEFORE)
    web, other, db = (cloud.start(*place) for place in (("web-1", "h1"), ("web-2", "h2"), ("db-1", "h2")))
    ways = {
        "in a network": (other.namespace, web.address),
        "by a router": (db.namespace, web.address),
        "out": (other.namespace, FAR_V4),
        "in by a floating IP": (cloud.lab.outside.far, FLOATING),
    }
    _wait_for(ways)
    assert not web.accepts(other.namespace, 81)
    neighbours = _neighbours(other)
    assert neighbours[web.address] == web.mac

    cloud.neutron.kill(signal.SIGTERM)
    cloud.neutron.override({})
    cloud.neutron.run()
    wait_until(lambda: _is_equal(cloud), "Plait has all that Neutron has", timeout_s=60)
    with _pings_away_at_most(AWAY_S, ways):
        steps.switch_hosts()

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


def test_guests_keep_their_leases_names_and_metadata_there_and_back(
    with_metadata: tuple[Cloud, Steps],
) -> None:
    cloud, steps = with_metadata
    cloud.run(*MADE_BEFORE, *WITH_LEASES)
    web, db = cloud.start("web-1", "h1"), cloud.start("db-1", "h2")
    guest, stale, closed = (
        LeaseHolder(cloud.lab, cloud.start(name, COMPUTE)) for name in ("web-2", "web-3", "closed-1")
    )
    ways = {
        "in a network": (guest.machine.namespace, web.address),
        "by a router": (db.namespace, web.address),
        "out": (guest.machine.namespace, FAR_V4),
        "in by a floating IP": (cloud.lab.outside.far, FLOATING),
    }

    def start_proxies() -> None:
        for network in ("web", "closed"):
            steps.proxies.start(cloud.lab.host(COMPUTE), cloud.api.find_network(network).id)

    def is_all_served() -> None:
        _wait_for(ways)
        for holder in (guest, stale, closed):
            wait_until(holder.has_metadata, f"{holder.machine.address} reads its metadata", timeout_s=30)
        for holder in (guest, stale):
            expect(holder.machine, "shop.cloud.example", web.address)
            expect(holder.machine, OWN_NAMES[0], OWN_ANSWER)
        assert web.accepts(guest.machine.namespace, 80)

    start_proxies()
    is_all_served()
    neighbours, metadata_port = _neighbours(guest.machine), closed.server
    assert guest.machine.dns_servers == [FAR_V4]

    steps.switch_neutron()
    wait_until(lambda: _is_equal(cloud, "--strict"), "Plait has all that Neutron has", timeout_s=60)
    with _pings_away_at_most(AWAY_S, ways):
        steps.switch_hosts()
    cloud.lab.wait_ready(*cloud.lab.hosts)
    is_all_served()
    for holder in (guest, closed):
        holder.machine.exec("ip", "neigh", "flush", "all")
    is_all_served()
    assert _neighbours(guest.machine) == neighbours
    assert (guest.renew(), closed.renew()) == (["10.0.1.1"], [metadata_port])
    assert guest.machine.dns_servers == ["10.0.1.1"]
    is_all_served()

    for host, machine in (("h1", web), ("h2", db)):
        _reboot(cloud, steps, host, machine, meanwhile={"out": ways["out"]})
        _wait_for({"out by its own uplink": (machine.namespace, FAR_V4)})
        is_all_served()
    cloud.neutron.check("--strict")
    assert len(cloud.neutron.former_ports("--guests-restarted")) == len(list(cloud.api.networks()))

    cloud.run(*MADE_ON_PLAIT)
    new = cloud.start("new-1", COMPUTE)
    ways |= {"out by a new router": (new.namespace, FAR_V4), "by a new rule": (web.namespace, db.address)}
    steps.prepare_leases()
    wait_until(lambda: guest.renew() and guest.machine.dns_servers == [FAR_V4], "the lease has the server")
    is_all_served()

    with _pings_away_at_most(AWAY_S, ways):
        steps.switch_neutron_back()
        steps.switch_hosts_back()
    start_proxies()
    is_all_served()
    assert not web.accepts(guest.machine.namespace, 81)
    assert guest.renew() == ["10.0.1.1"]
    closed.renew()
    is_all_served()
    new.boot()
    cloud.run(
        "floating ip delete 203.0.113.212",
        "router unset --external-gateway later",
        "router remove subnet later new",
        "router delete later",
    )
    assert cloud.machine(cloud.api.find_network("new").id, "h1").reaches(new.address)
    assert {cloud.api.get_port(each.port).status for each in cloud.machines} == {"ACTIVE"}


def _reboot(cloud: Cloud, steps: Steps, host: str, machine: Machine, *, meanwhile: Ways) -> None:
    """Cut a host's power until the ways work without it. Afterwards its machine boots again."""
    machine.exec("ip", "link", "del", "eth0")
    power.cut(cloud.lab, host)
    _wait_for(meanwhile)
    power.restore(cloud.lab, host)
    steps.start_agent(cloud.lab.host(host))
    machine.plug(host)
    cloud.lab.wait_ready(*cloud.lab.hosts)
    machine.boot()


def _wait_for(ways: Ways) -> None:
    for name, (namespace, address) in ways.items():
        wait_until(
            lambda at=namespace, to=address: Pinger(at, [to], interval_s=0.2).is_answered(tries=5),
            f"packets pass {name}",
            timeout_s=60,
        )


@contextmanager
def _pings_away_at_most(most_s: float, ways: Ways) -> Iterator[None]:
    """Ping all the time, each way from a namespace to an address, and say how long no answer came."""
    pings = {name: Pinger(at, [to], interval_s=0.02).start() for name, (at, to) in ways.items()}
    assert all(each.wait_answered(10) for each in pings.values()), "traffic goes on until here"
    yield
    silent = [name for name, each in pings.items() if not each.wait_answered(50, timeout_s=60)]
    assert silent == [], {name: _evidence(*ways[name]) for name in silent}
    away_s = {name: each.stop().worst_gap_s for name, each in pings.items()}
    print(*(f"{name}: {gap_s:.1f} s without an answer" for name, gap_s in away_s.items()), sep="\n")
    assert max(away_s.values()) < most_s


def _evidence(namespace: str, target: str) -> str:
    """Return whether a silent ping is a connection that has ended, or all traffic on its path is lost."""
    fresh = Pinger(namespace, [target], interval_s=0.1).start()
    is_answered = fresh.wait_answered(1, timeout_s=10)
    fresh.stop()
    return f"a new ping is {'answered' if is_answered else 'lost, too'}"


def _neighbours(machine: Machine) -> dict[str, str]:
    """Return the MACs that a machine knows, by address."""
    shown = machine.exec("ip", "-4", "neigh", "show", "dev", "eth0").splitlines()
    return {words[0]: words[2] for words in map(str.split, shown) if "lladdr" in words}


def _is_equal(cloud: Cloud, *options: str) -> bool:
    try:
        cloud.neutron.check(*options)
    except CommandError as error:
        print(f"not yet: {error}")
        return False
    return True
