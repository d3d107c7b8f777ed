"""Two encrypted clusters in different ASes, with the same mesh prefix. The second one is h3."""

import json
from collections.abc import Iterator
from functools import partial

import pytest
from msgspec.structs import replace
from tests.lab.border.conftest import Site, answerer, eventually, wait_reaches
from tests.lab.evpn.fabric import assert_talk
from tests.lab.observe.conftest import do, plait

from plait.lab.answering import TCP_PORT, Answering
from plait.lab.endpoint import Endpoint
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.model.entities import AddressPair

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def other(site: Site) -> Iterator[Lab]:
    """The same lab, with another store."""
    lab, url = site.lab, f"sqlite://{site.lab.directory}/other.db"
    other = Lab(replace(lab.settings, store="sqlite", store_url=url, agents_store_url=url), lab.directory)
    other.host("h3").start_agent()
    other.wait_ready("h3")
    h1, h2, h3, _ = (host.address for host in lab.hosts.values())
    do(lab, f"bgp add {h3} --as 4200000002")
    do(other, f"bgp add {h1} {h2} --as 65000 --local-as 4200000002")
    eventually(lambda: str(lab.host("h1").ask("bgp_neighbours")).count("established") == 2, "h1 has sessions")
    yield other
    do(lab, f"bgp remove {h3}")
    for host in ("h1", "h2"):  # A later test counts changed flows.
        eventually(
            lambda host=host: h3 not in str(lab.host(host).switch.flows()), f"{host} has no flow to h3"
        )
    other.host("h3").kill_agent()
    other.close()


def test_equal_numbers_merge_nothing_until_both_share_and_then_addresses_stay_apart(
    site: Site, other: Lab
) -> None:
    lab = site.lab
    for side in (lab, other):
        do(side, "network create both --vni 200 --subnet 10.2.0.0/24 --subnet fd00:2::/64")
    ours = lab.endpoint("ours", network="both", host="h1")
    theirs = other.endpoint("theirs", network="both", host="h3", addresses=("10.2.0.3", "fd00:2::3"))
    do(other, "network share both --target 65000:200")
    eventually(lambda: theirs.mac in str(ours.host.ask("bgp_routes")), "h1 has the route")
    assert not any(map(theirs.reaches, ours.addresses))
    known = str(theirs.host.ask("bgp_routes"))
    assert ours.mac not in known
    assert site.rack.host.address not in known, "a host passes no route on"

    do(lab, "network share both --target 65000:200")
    assert_talk(ours, theirs)
    site.wait_for("who ours", "10.2.0.3")
    do(lab, "why ours 10.2.0.3")
    traced = ours.host.run(plait_command(), "trace", "ours", "10.2.0.3")
    assert f"behind VTEP {theirs.host.address}" in traced
    assert json.loads(plait(lab, "port create next --network both -o json")[1])["addresses"] == [
        "10.2.0.4",
        "fd00:2::4",
    ]

    twin = other.endpoint("twin", network="both", host="h3", addresses=(ours.v4,))
    for side in (site, site._replace(lab=other)):
        side.wait_for("status", "in network 'both' is also behind VTEP")
    twin.delete()


def shared(site: Site, other: Lab, number: int) -> str:
    """Create a network in both clusters, with VNI `number`00 and the subnet 10.`number`.0.0/24."""
    name = f"net{number}"
    for side, pool in ((site.lab, "2-{0}.49"), (other, "50-{0}.99")):
        prefix = f"10.{number}.0"
        do(
            side,
            f"network create {name} --vni {number}00",
            f"subnet create {prefix}.0/24 --network {name} --pool {prefix}.{pool.format(prefix)}",
            f"network share {name} --target 65000:{number}00",
        )
    return name


def test_a_request_finds_an_unknown_address_in_the_other_cluster(site: Site, other: Lab) -> None:
    network = shared(site, other, 6)
    ours = site.lab.endpoint("asker", network=network, host="h1")
    theirs = other.endpoint("open", network=network, host="h3", address_pairs=(AddressPair("10.6.0.128/25"),))
    wait_reaches(ours, theirs)
    do(other, "port set open --unknown-addresses")
    theirs.exec("ip", "address", "add", "10.6.0.200/32", "dev", "eth0")
    eventually(partial(ours.reaches, "10.6.0.200"), "the address is found")


def test_a_virtual_ip_moves_between_the_clusters_and_back(site: Site, other: Lab) -> None:
    network, vip = shared(site, other, 7), "10.7.0.200"
    pairs = (AddressPair(f"{vip}/32"),)
    ours = site.lab.endpoint("primary", network=network, host="h1", address_pairs=pairs)
    theirs = other.endpoint("standby", network=network, host="h3", address_pairs=pairs)
    clients = (
        site.lab.endpoint("near", network=network, host="h2"),
        other.endpoint("far-off", network=network, host="h3"),
    )
    wait_reaches(*clients)
    for owner in (ours, theirs, ours):
        owner.exec("ip", "address", "add", f"{vip}/32", "dev", "eth0")
        owner.exec("busybox", "arping", "-U", "-c", "1", "-I", "eth0", vip)
        for client in clients:
            eventually(partial(client.reaches, vip), f"{client.name} reaches {owner.name}")
        owner.exec("ip", "address", "delete", f"{vip}/32", "dev", "eth0")


def routed(lab: Lab, host: str, number: int) -> Endpoint:
    do(
        lab,
        f"network create routed --subnet 10.{number}.0.0/24 --subnet fd00:{number}::/64",
        "router create edge --vni 5000",
        "router interface add edge --network routed",
        "router set edge --import-target 65000:5000 --export-target 65000:5000",
    )
    endpoint = lab.endpoint(f"routed-{host}", network="routed", host=host)
    for gateway in (f"10.{number}.0.1", f"fd00:{number}::1"):
        endpoint.exec("ip", "route", "add", "default", "via", gateway)
    return endpoint


def test_routers_reach_each_other_s_endpoints_and_services(site: Site, other: Lab) -> None:
    ours, theirs = routed(site.lab, "h2", 3), routed(other, "h3", 4)
    wait_reaches(ours, theirs)
    assert_talk(ours, theirs)
    do(
        site.lab,
        f"service create api --network routed --port 80:{TCP_PORT} --address 10.3.0.80 --address fd00:3::80",
        f"backend add api {ours.name}",
    )
    with Answering(ours):
        for address in ("10.3.0.80", "fd00:3::80"):
            assert eventually(partial(answerer, theirs, address, 80), "the service answers") == ours.name
    site.wait_for(f"who {ours.name}", f"{theirs.v4}/32")
    do(site.lab, f"why {ours.name} {theirs.v4}", f"why {theirs.v6} {ours.name}")
