"""A host with several NICs: its addresses, the probes of them, and the MTU of its endpoints."""

import asyncio
import os
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from tests.net.conftest import run

from plait.cluster import options
from plait.cluster.admission import reaching
from plait.cluster.files import Files
from plait.cluster.machine import addresses
from plait.cluster.services import MachineError
from plait.features.encryption.probes import Probes
from plait.features.encryption.questions import Questions
from plait.net.devices import endpoint_mtu, links
from plait.net.devices.namespaces import inside
from plait.net.ip import own_addresses

HOST, PEER = (f"addresses-{os.getpid()}-{of}" for of in ("host", "peer"))
OWN = PUBLIC, IPV6, PRIVATE = "203.0.113.3", "2001:db8:3::1", "10.0.0.3"


@pytest.fixture(autouse=True, scope="module")
def _host() -> Iterator[None]:
    for name in (HOST, PEER):
        run("ip", "netns", "add", name)
    try:
        sh(f"""for each in eth0 eth1 veth1; do
                ip link add $each up type veth peer name $each netns {PEER}; ip -n {PEER} link set $each up
            done
            ip link set lo up; ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0
            ip address add {PUBLIC} peer 203.0.113.1 dev eth1; ip route add default via 203.0.113.1
            ip address add {IPV6}/64 dev eth1 nodad; ip route add ::/0 via fe80::1 dev eth1
            ip address add {PRIVATE}/24 dev eth0; ip address add 10.0.0.99/24 dev eth0""")
        yield
    finally:
        for name in (HOST, PEER):
            run("ip", "netns", "del", name)


def sh(commands: str, on: str = HOST) -> str:
    return run("ip", "netns", "exec", on, "sh", "-ec", commands)


def test_a_point_to_point_link_has_its_own_address_and_not_the_gateways() -> None:
    assert {each for each in links.addresses("eth1", namespace=HOST) if "." in each} == {f"{PUBLIC}/32"}


def test_private_addresses_are_not_tried_by_the_internet_or_by_dockers_bridge() -> None:
    theirs = ["172.30.0.11", "172.17.0.5", PRIVATE, "10.0.0.4", "192.0.2.11"]
    assert inside(HOST, partial(own_addresses.worth_trying, theirs, OWN)) == theirs[-2:]


@pytest.mark.parametrize(
    ("named", "source", "is_encrypted", "advertised", "bound"),
    [
        ((), PUBLIC, True, OWN, ()),
        ((), PUBLIC, False, (PUBLIC,), (PUBLIC,)),
        ((), PRIVATE, True, (PRIVATE,), (PRIVATE,)),
        (("192.0.2.9",), PUBLIC, True, ("192.0.2.9", *OWN), ()),
        (("192.0.2.9", PRIVATE), PUBLIC, True, ("192.0.2.9", PRIVATE), (PRIVATE,)),
    ],
)
def test_a_manager_advertises_and_binds(
    tmp_path: Path, named, source, is_encrypted, advertised, bound
) -> None:
    options.change(files := Files(tmp_path), {"store": options.store_url(files, ["10.0.0.4:7954"])})
    own = inside(HOST, partial(addresses.choose, files, named, source, is_encrypted=is_encrypted))
    assert (own.advertised, own.bound) == (advertised, bound)
    inside(HOST, partial(addresses.check, own))


def test_a_neighbours_address_is_not_taken_for_that_of_a_nat() -> None:
    with pytest.raises(MachineError, match=r"has the address 10\.0\.0\.4"):
        inside(HOST, partial(addresses.check, addresses.Addresses(("10.0.0.4", PRIVATE), ())))


@pytest.mark.parametrize(("is_private_silent", "expected"), [(False, "10.0.0.4"), (True, "192.0.2.4")])
def test_a_managers_private_address_wins_unless_it_is_silent(is_private_silent: bool, expected: str) -> None:
    async def answers(address: str) -> bool:
        if address == "10.0.0.4":
            await (asyncio.Event().wait() if is_private_silent else asyncio.sleep(0.01))
        return True

    assert inside(HOST, lambda: asyncio.run(reaching.best(["192.0.2.4", "10.0.0.4"], answers))) == expected


def test_a_probe_returns_from_the_endpoints_that_the_firewall_allows() -> None:
    endpoints = [f"{PUBLIC}:7952", f"[{IPV6}]:7952", f"{PRIVATE}:7952", f"{PUBLIC}:7953"]
    sh(f"iptables -w -A INPUT -d {PRIVATE} -j REJECT")

    async def probe() -> list[str]:
        loop = asyncio.get_running_loop()
        wireguard, _ = await loop.create_datagram_endpoint(asyncio.DatagramProtocol, ("::", 7952))
        with (
            closing(wireguard),
            closing(Questions()) as questions,
            closing(Probes(questions, 7952)) as probes,
        ):
            await questions.open("127.0.0.1")
            return await probes.working("127.0.0.1", endpoints, 1452)

    assert inside(HOST, lambda: asyncio.run(probe())) == endpoints[:2]


@pytest.mark.parametrize(
    ("outer", "inner", "wanted", "expected"),
    [
        (8871, 8871, 1370, 1370),
        (1370, 8871, 1370, 1370),
        (1320, 1320, 1370, 1370),
        (1320, 1300, 1370, 1300),
        (1370, 1370, 1200, 1280),
    ],
)
def test_an_endpoint_follows_the_mtu_but_keeps_ipv6_and_its_own_choice(
    outer, inner, wanted, expected
) -> None:
    sh(f"ip link set veth1 mtu {outer}")
    sh(f"ip link set veth1 mtu {inner}; ip address replace fd00::2/64 dev veth1", PEER)
    larger = inside(HOST, partial(endpoint_mtu.follow, {"veth1": wanted, "gone": wanted}))
    assert int(sh("cat /sys/class/net/veth1/mtu", PEER)) == expected
    assert larger == ({"veth1": expected} if expected > wanted else {})
