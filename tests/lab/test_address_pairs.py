"""Addresses that several endpoints may have: who says so last has it, on whichever host it is."""

import re
from collections.abc import Callable
from functools import partial
from ipaddress import IPv6Address, ip_address
from pathlib import Path

import pytest
from tests.lab.assignment.assigning import advertisement_in
from tests.lab.conftest import MakeContainer, MakeEndpoint, MakeNetwork
from tests.support.traffic import crafted
from tests.support.traffic.wire import Wire

from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.model.entities import AddressPair

V4, V6 = "10.0.0.200", "fd00:10::200"
ALL_NODES = ("33:33:00:00:00:01", "ff02::1")
Announce = Callable[[Endpoint], bytes]


def gratuitous_arp(end: Endpoint) -> bytes:
    return crafted.arp(
        end.mac, crafted.BROADCAST, operation=1, sender=(end.mac, V4), target=("00:00:00:00:00:00", V4)
    )


def unsolicited_advertisement(end: Endpoint) -> bytes:
    return crafted.icmpv6((end.mac, V6), ALL_NODES, _advertisement(end))


def _advertisement(end: Endpoint) -> bytes:
    override = b"\x20\0\0\0"
    target = bytes.fromhex("fd000010000000000000000000000200")
    return b"\x88\0\0\0" + override + target + b"\x02\x01" + bytes.fromhex(end.mac.replace(":", ""))


def router_solicitation(end: Endpoint) -> bytes:
    return crafted.icmpv6((end.mac, "::"), ("33:33:00:00:00:02", "ff02::2"), b"\x85" + bytes(7))


VERSIONS = pytest.mark.parametrize(
    ("address", "announce"), [(V4, gratuitous_arp), (V6, unsolicited_advertisement)], ids=["IPv4", "IPv6"]
)


def pair_of(address: str) -> tuple[AddressPair, ...]:
    return (AddressPair(f"{address}/128" if ":" in address else f"{address}/32"),)


def take(end: Endpoint, address: str) -> None:
    netns.ip_batch([f"addr add {_with_bits(address)} dev eth0{_nodad(address)}"], namespace=end.namespace)


def give_up(end: Endpoint, address: str) -> None:
    netns.ip_batch([f"addr del {_with_bits(address)} dev eth0"], namespace=end.namespace)


def _with_bits(address: str) -> str:
    return f"{address}/64" if ":" in address else f"{address}/24"


def _nodad(address: str) -> str:
    return " nodad" if ":" in address else ""


def leads_to(host: LabHost, address: str, end: Endpoint) -> bool:
    """Whether a question for the address on `host` is answered with the endpoint's MAC."""
    field = "nd_target" if ":" in address else "arp_tpa"
    flows = host.switch.ofctl("dump-flows", "br-int", "table=10")
    found = re.search(
        rf"{field}={re.escape(address)}(?:,\S*)? actions=set_field:([0-9a-f:]+)->eth_dst", flows
    )
    return found is not None and found[1] == end.mac


@VERSIONS
def test_an_address_moves_from_host_to_host_with_one_announcement(
    network: MakeNetwork, endpoint: MakeEndpoint, address: str, announce: Announce
) -> None:
    of = network()
    one = endpoint(of, "h1", address_pairs=pair_of(address))
    two = endpoint(of, "h2", address_pairs=pair_of(address))
    clients = [endpoint(of, host) for host in ("h1", "h2", "h3")]
    before: Endpoint | None = None
    for holder in (one, two, one):
        if before is not None:
            give_up(before, address)
        take(holder, address)
        with Wire(holder.namespace) as wire:
            wire.send(announce(holder))
        for client in clients:
            wait_until(
                lambda client=client, holder=holder: leads_to(client.host, address, holder),  # type: ignore[misc]
                f"{client.host.name} knows that {holder.name} has {address}",
            )
            # Its kernel remembers the holder of before, and would ask anew after 5 seconds by itself.
            wait_until(
                lambda client=client: client.ping(address).lost == 0,  # type: ignore[misc]
                f"{client.name} reaches the new holder",
                timeout_s=4,
            )
        before = holder


@pytest.mark.slow
@VERSIONS
def test_last_port_to_announce_an_address_has_it_when_two_are_on_one_host(
    network: MakeNetwork, endpoint: MakeEndpoint, address: str, announce: Announce
) -> None:
    of = network()
    holders = [endpoint(of, "h1", address_pairs=pair_of(address)) for _ in range(2)]
    client = endpoint(of, "h2")
    for holder in holders:
        with Wire(holder.namespace) as wire:
            wire.send(announce(holder))
        wait_until(lambda holder=holder: leads_to(client.host, address, holder), "the client's host knows")  # type: ignore[misc]


@VERSIONS
def test_port_without_an_address_pair_does_not_get_the_address(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, address: str, announce: Announce
) -> None:
    of = network()
    holder = endpoint(of, "h1", address_pairs=pair_of(address))
    thief, client = endpoint(of, "h2"), endpoint(of, "h3")
    take(holder, address)
    for sender in (thief, holder):
        with Wire(sender.namespace) as wire:
            wire.send(announce(sender))
    wait_until(lambda: leads_to(client.host, address, holder), "the holder's word counts")
    with Wire(thief.namespace) as wire:
        wire.send(*[announce(thief)] * 5)
        # The agent handles this solicitation after the announcements.
        wire.send(router_solicitation(thief))
        wire.until(lambda frame: bool(advertisement_in(frame)))
    assert client.ping(address).lost == 0
    assert lab.differences() == {}


@VERSIONS
def test_an_endpoint_sends_from_the_addresses_of_its_pairs_and_no_others(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, address: str, announce: Announce
) -> None:
    of = network()
    prefix = "fd00:10::200/120" if ":" in address else "10.0.0.192/26"
    sender = endpoint(of, "h1", address_pairs=(AddressPair(prefix),))
    receiver = endpoint(of, "h2")
    assert lab.differences() == {}
    own = receiver.v6 if ":" in address else receiver.v4
    strange = "fd00:10::300" if ":" in address else "10.0.0.100"
    arrived = []
    with Wire(sender.namespace) as out, Wire(receiver.namespace) as wire:
        for source in (address, strange):
            out.send(crafted.udp((sender.mac, source), (receiver.mac, own), b"by " + source.encode()))
        mine = sender.v6 if ":" in address else sender.v4
        seen = wire.all_before(
            lambda data: crafted.first_udp((sender.mac, mine), (receiver.mac, own), data), sender=out
        )
        arrived = [
            source for source in (address, strange) if any(b"by " + source.encode() in f for f in seen)
        ]
    assert arrived == [address]


WIDE = (AddressPair("0.0.0.0/0"), AddressPair("::/0"))


def impostures(end: Endpoint, address: str, to: tuple[str, str]) -> list[bytes]:
    """Every ARP or ND frame by which an endpoint may say that it has an address: to all, and to one."""
    if ":" not in address:
        nobody, own = ("00:00:00:00:00:00", address), (end.mac, address)
        return [
            crafted.arp(end.mac, there, operation=operation, sender=own, target=target)
            for there in (crafted.BROADCAST, to[0])
            for operation in (1, 2)
            for target in (nobody, to)
        ]
    link_address = bytes.fromhex(end.mac.replace(":", ""))
    advertised = b"\x88\0\0\0\x20\0\0\0" + IPv6Address(address).packed + b"\x02\x01" + link_address
    asked = b"\x87\0\0\0\0\0\0\0" + IPv6Address(to[1]).packed + b"\x01\x01" + link_address
    return [
        crafted.icmpv6((end.mac, address), there, said)
        for there in (ALL_NODES, to)
        for said in (advertised, asked)
    ]


def is_imposture(frame: bytes, end: Endpoint, address: str) -> bool:
    """Whether a frame of ARP or ND says that an endpoint has an address."""
    is_arp, is_nd = frame[12:14] == b"\x08\x06", frame[12:14] == b"\x86\xdd" and frame[54:55] in b"\x87\x88"
    is_from_there = frame[6:12] == bytes.fromhex(end.mac.replace(":", ""))
    return (is_arp or is_nd) and is_from_there and ip_address(address).packed in frame


@pytest.mark.slow
@pytest.mark.parametrize("version", [4, 6])
def test_a_wide_pair_sends_from_every_address_and_takes_none(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, version: int
) -> None:
    of = network()
    wide = endpoint(of, "h1", address_pairs=WIDE)
    victim = endpoint(of, "h3")
    assert lab.differences() == {}
    taken = (victim.v4, "10.0.0.1") if version == 4 else (victim.v6, "fd00:10::1")
    for client in (endpoint(of, "h1"), endpoint(of, "h2")):
        to = client.mac, client.v4 if version == 4 else client.v6
        assert client.ping(taken[0]).lost == 0
        with Wire(wide.namespace) as out, Wire(client.namespace) as wire:
            sources = (*taken, "192.0.2.7" if version == 4 else "2001:db8::7")
            for source in sources:
                out.send(*impostures(wide, source, to), crafted.udp((wide.mac, source), to, source.encode()))
            own = wide.mac, wide.v4 if version == 4 else wide.v6
            seen = wire.all_before(lambda data, to=to, own=own: crafted.first_udp(own, to, data), sender=out)  # type: ignore[misc]
        assert not any(is_imposture(frame, wide, source) for frame in seen for source in sources)
        assert all(any(source.encode() in frame for frame in seen) for source in sources)
        assert not any(leads_to(host, address, wide) for host in lab.hosts.values() for address in taken)
        assert client.ping(taken[0]).lost == 0
        assert victim.mac in client.exec("ip", "neigh", "show", taken[0])


@pytest.mark.slow
def test_claimed_address_survives_an_agent_restart_and_ends_with_the_port(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    of = network()
    holder, client = endpoint(of, "h1", address_pairs=pair_of(V4)), endpoint(of, "h2")
    with Wire(holder.namespace) as wire:
        wire.send(gratuitous_arp(holder))
    wait_until(lambda: leads_to(client.host, V4, holder), "it is claimed")
    holder.host.kill_agent()
    holder.host.start_agent()
    lab.wait_ready("h1")
    assert leads_to(holder.host, V4, holder)
    assert leads_to(client.host, V4, holder)
    lab.frontend.run(lambda intent: intent.ports.delete(holder.record.port or ""))
    wait_until(lambda: not leads_to(client.host, V4, holder), "nobody has it")


INNER, INNER_V4, INNER_V6 = "02:11:22:33:44:55", "10.0.0.50", "fd00:10::50"


@pytest.mark.slow
@pytest.mark.parametrize("security", [True, False], ids=["by address pairs", "without port security"])
def test_a_machine_behind_a_bridge_in_an_endpoint_is_reached_at_its_own_mac(
    network: MakeNetwork, endpoint: MakeEndpoint, container: MakeContainer, security: bool
) -> None:
    of, inner = network(), Path(container()).name
    pairs = (AddressPair(f"{INNER_V4}/32", INNER), AddressPair(f"{INNER_V6}/128", INNER)) if security else ()
    guest = endpoint(of, "h1", security=security, address_pairs=pairs)
    near, far = endpoint(of, "h1"), endpoint(of, "h2")
    guest.lab.journal.plugged(vni=of.vni, mac=INNER, at=guest.host.address)
    bridged = ["link add br0 type bridge", "link set eth0 master br0", "link set br0 up"]
    inside = f"link add in0 master br0 up type veth peer name eth0 address {INNER} netns {inner}"
    netns.ip_batch([*bridged, inside], namespace=guest.namespace)
    given = [f"addr add {INNER_V4}/24 dev eth0", f"addr add {INNER_V6}/64 dev eth0 nodad", "link set eth0 up"]
    netns.ip_batch(given, namespace=inner)
    for address, own in ((INNER_V4, far.v4), (INNER_V6, far.v6)):
        # It asks for a neighbour, so that its host learns of it.
        wait_until(partial(_reaches, inner, own), "it reaches others")
        for client in (near, far):
            wait_until(partial(client.reaches, address), f"{client.name} reaches {address}")
            assert INNER in client.exec("ip", "neigh", "show", address)


def _reaches(namespace: str, address: str) -> bool:
    return Pinger(namespace, [address], interval_s=0.14).is_answered(tries=5)
