"""Every subscriber gets one copy, however many there are and whatever one of them may receive."""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager
from typing import TypeVar

import pytest
from msgspec.structs import replace
from tests.support.traffic import crafted
from tests.trace.declared import check
from tests.trace.scenes.scene import ME, TUNNELS, VTEPS
from tests.trace.switches.real_switch import OpenVSwitch, RealSwitch

from plait.compile import Compiler, compile_all
from plait.flows.address_numbers import ipv4_number
from plait.flows.flow import Flow
from plait.flows.pipeline import Table
from plait.flows.registers import OUT_PORT
from plait.model.entities import Endpoint, FixedAddress, LiveHost, Network, Port, Transport
from plait.model.networks.qos import Qos
from plait.model.routing.routers import Router, RouterInterface
from plait.model.security.policy import Action, Group
from plait.model.view.numbering import renumber
from plait.model.view.records import Attachment, Change, Tunnels
from plait.model.view.view import View
from plait.net.ovs.openflow import OpenFlowConnection
from plait.wire.internet import ETH_IPV4
from plait.wire.openflow.actions import resubmit
from plait.wire.openflow.mods import FlowCommand, FlowMod
from plait.wire.openflow.oxm import match

TO = "239.1.1.1"
SENDER = 1
OPEN = Group(id="open", name="open", ingress=Action.ALLOW, egress=Action.ALLOW)
MANY = range(10, 610)
FAR = [f"10.9.{number // 250}.{number % 250 + 1}" for number in range(700)]
NEXT_HOP = "172.16.0.254"
PACKETS = 5
GATEWAY_MAC = "02:99:00:00:00:01"
T = TypeVar("T")


@pytest.fixture(scope="module")
def real(ovs: OpenVSwitch) -> Iterator[RealSwitch]:
    switch = RealSwitch(ovs, "mc")
    for number in range(1, 7):
        ovs.in_namespace("ip", "link", "set", f"mc{number}", "up")
    yield switch
    switch.remove()


def here(ofport: int, *, groups: tuple[str, ...] = (), qos: Qos | None = None) -> list[Change]:
    """A port of this host; all but the sender subscribe."""
    port = Port(
        id=f"p{ofport}",
        name=f"p{ofport}",
        network="red",
        mac=mac_of(ofport),
        addresses=(FixedAddress("v4", ip_of(ofport)),),
        host=ME,
        groups=groups,
        multicast=() if ofport == SENDER else (TO,),
        qos=qos,
    )
    return [Change(Port, port.id, port), Change(Attachment, port.id, Attachment(port.id, ofport))]


def mac_of(ofport: int) -> str:
    return f"02:00:00:00:{ofport >> 8:02x}:{ofport & 255:02x}"


def ip_of(ofport: int) -> str:
    return f"10.0.{ofport >> 8}.{ofport & 255}"


def elsewhere(vteps: Iterable[str]) -> Iterator[Change]:
    """Other hosts with a subscriber each."""
    for vtep in vteps:
        endpoint = Endpoint(
            network="red", port=vtep, mac="02:00:00:01:00:01", host=vtep, ips=(vtep,), multicast=(TO,)
        )
        yield Change(LiveHost, vtep, LiveHost(name=vtep, vtep=vtep))
        yield Change(Endpoint, vtep, endpoint)


def compiled(*subscribers: Change) -> Compiler:
    view = View(ME)
    changes = [
        Change(Network, "red", Network(id="red", name="red", vni=100, transport=Transport.VXLAN)),
        Change(LiveHost, ME, LiveHost(name=ME, vtep=VTEPS[ME])),
        Change(Tunnels, "", Tunnels(tuple(sorted(TUNNELS.items())))),
        Change(Group, OPEN.id, OPEN),
        *subscribers,
    ]
    view.apply(renumber(view, view.apply(changes)))
    compiler = compile_all(view)
    assert not compiler.failures
    for key, entry in compiler.flows.items():
        check(Flow(key, entry.instructions))
    return compiler


def send(ovs: OpenVSwitch, count: int) -> None:
    """Have the sender's endpoint send datagrams to the group."""
    target = crafted.multicast_mac(TO), TO
    frame = crafted.udp((mac_of(SENDER), ip_of(SENDER)), target, bytes(1000))
    program = "import socket; s = socket.socket(socket.AF_PACKET, socket.SOCK_RAW); "
    program += f"s.bind(('mc{SENDER}', 0)); [s.send({frame!r}) for _ in range({count})]"
    ovs.in_namespace("python3", "-c", program)


def in_routed_network() -> Iterator[Change]:
    """Move the sender to a network of its own, from which a router routes multicast."""
    yield Change(Network, "blue", Network(id="blue", name="blue", vni=200))
    yield Change(Router, "r", Router(id="r", name="r", vni=300, multicast=True))
    for network, prefix, address in (("blue", "10.0.0.0/30", "10.0.0.2"), ("red", "10.8.0.0/16", "10.8.0.1")):
        on = RouterInterface(
            router="r", network=network, subnet=network, prefix=prefix, address=address, mac=GATEWAY_MAC
        )
        yield Change(RouterInterface, on.id, on)
    port = here(SENDER)[0]
    yield Change(Port, port.id, replace(port.value, network="blue"))


@pytest.mark.parametrize(
    ("groups", "is_routed"),
    [((), False), ((OPEN.id,), False), ((OPEN.id,), True)],
    ids=["unfiltered", "filtered", "routed"],
)
async def test_hundreds_of_subscribers_here_and_on_other_hosts_get_a_copy_each(
    ovs: OpenVSwitch, real: RealSwitch, groups: tuple[str, ...], is_routed: bool
) -> None:
    ports = [change for ofport in (SENDER, *MANY) for change in here(ofport, groups=groups)]
    await real.load(compiled(*ports, *elsewhere(FAR), *(in_routed_network() if is_routed else ())))
    ovs.appctl("ovs/route/add", "10.9.0.0/16", real.underlay, NEXT_HOP)
    ovs.appctl("tnl/neigh/set", real.underlay, NEXT_HOP, "02:ee:00:00:00:fe")
    to_ports = {match(**OUT_PORT.is_(ofport)): ofport for ofport in MANY}
    to_hosts = {match(eth_type=ETH_IPV4, ipv4_dst=ipv4_number(vtep)): vtep for vtep in FAR}
    async with (
        counting(ovs, real.bridge, Table.DELIVER, to_ports) as at_ports,
        counting(ovs, real.underlay, 0, to_hosts) as at_hosts,
    ):
        send(ovs, PACKETS)
        async with asyncio.timeout(30):
            while min((await at_ports()).values()) < PACKETS:
                pass
        assert await at_ports() == dict.fromkeys(MANY, PACKETS)
        assert await at_hosts() == dict.fromkeys(FAR, PACKETS)


@asynccontextmanager
async def counting(
    ovs: OpenVSwitch, bridge: str, table: int, receivers: Mapping[bytes, T]
) -> AsyncIterator[Callable[[], Awaitable[dict[T, int]]]]:
    """Drop what comes for the receivers in a table of a bridge; yields what counts it."""
    connection = await OpenFlowConnection.connect(ovs.openflow(bridge))

    async def counted() -> dict[T, int]:
        ovs.appctl("revalidator/purge")
        flows = await connection.dump_flows(table=table)
        return {receivers[each.match]: each.n_packets for each in flows if each.match in receivers}

    def mods(command: FlowCommand) -> list[FlowMod]:
        return [FlowMod(command, table, 64000, match=each) for each in receivers]

    try:
        assert not await connection.commit(mods(FlowCommand.ADD))
        yield counted
    finally:
        await connection.commit(mods(FlowCommand.DELETE_STRICT))
        await connection.close()


async def test_a_subscriber_that_receives_slowly_takes_no_copy_from_others(
    ovs: OpenVSwitch, real: RealSwitch
) -> None:
    slow = Qos(ingress_kbit_s=1, ingress_burst_kbit=1)
    await real.load(compiled(*here(SENDER), *here(2), *here(3, qos=slow), *here(4), *here(5)))
    before = received(ovs, real)
    send(ovs, 50)
    got = {ofport: count - before[ofport] for ofport, count in received(ovs, real).items()}
    assert [got[ofport] for ofport in (2, 4, 5)] == [50] * 3
    assert 0 < got[3] < 10


def received(ovs: OpenVSwitch, real: RealSwitch) -> dict[int, int]:
    """How many packets the switch sent out of each port."""
    counters = re.findall(
        r"port +(\d+): rx.*\n +tx pkts=(\d+)", ovs.ofctl("--no-names", "dump-ports", real.bridge)
    )
    return {int(port): int(count) for port, count in counters}


def test_copies_that_pass_a_tracker_come_after_those_to_other_hosts() -> None:
    """The switch adds expired fragments of other networks to a packet that passes a tracker."""
    compiler = compiled(
        *here(SENDER, groups=(OPEN.id,)), *here(2, groups=(OPEN.id,)), *here(3, qos=Qos(ingress_kbit_s=1000)),
        *elsewhere(FAR[:3]),
    )  # fmt: skip
    groups = [entry.group.buckets for entry in compiler.groups.values()]
    (copies,) = (buckets for buckets in groups if resubmit(Table.TRANSPORT) in buckets)
    tracked = bytes.fromhex("00002320") + (35).to_bytes(2, "big")  # NXAST_CT (nicira-ext.h)
    assert copies.count(resubmit(Table.TRANSPORT)) == 3
    assert copies.count(tracked) >= 2
    assert copies.rindex(resubmit(Table.TRANSPORT)) < copies.index(tracked)
