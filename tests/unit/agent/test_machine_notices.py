"""The notices of a device without a port, and of a guest with another address than its port's."""

from dataclasses import replace as changed

import pytest
from msgspec.structs import replace
from tests.support.traffic import crafted

from plait.agent.engine import Engine
from plait.agent.machines.static_addresses import REPORTED_S, StaticAddresses
from plait.agent.machines.strays import GRACE_S, StrayDevices
from plait.model.entities import AddressPair, FixedAddress, Network, Port
from plait.model.networks.addresses import HOST_MACS
from plait.model.networks.libvirt import interface_id
from plait.model.view.records import Arrival, Attachment, Change
from plait.net.ovs.vswitch.types import Interface

MAC, UUID = "52:54:00:00:00:01", "0a1b2c3d-4e5f-4000-8000-000000000000"
OWN = FixedAddress("s4", "10.0.0.2"), FixedAddress("s6", "fd00::2")
PORT = Port(id="0" * 16, name="vm", network="n", mac=MAC, host="h1", addresses=OWN)
NAMESAKES = PORT, replace(PORT, id="1" * 16, project="other", mac="52:54:00:00:00:02", addresses=())
BARE = Interface("vct", bridge="br-int", ofport=1)
NAMED = changed(BARE, foreign_id="vm", port_id=PORT.id)
OF_NOVA = changed(BARE, name=f"tap{UUID[:11]}", foreign_id=UUID, port_id=UUID, attached_mac=MAC)
ARP = bytes(12) + b"\x08\x06" + bytes(28)
SOLICITATION = bytes(12) + b"\x86\xdd" + bytes(6) + bytes((58, 255)) + bytes(32)


def engine_with(*changes: Change) -> Engine:
    engine = Engine("h1")
    engine.change([Change(Network, "n", Network(id="n", name="web", vni=5)), *changes])
    return engine


def notices(engine: Engine) -> list[str]:
    assert not engine.faults.health().problems
    return [notice.text for notice in engine.faults.health().notices]


@pytest.mark.parametrize(
    ("device", "changes", "says"),
    [
        (BARE, (), "--host h1 --device vct"),
        (NAMED, (), "iface-id='vm' names none"),
        (OF_NOVA, (), "del-port br-int tap0a1b2c3d-4e"),
        (NAMED, (Change(Port, PORT.id, PORT),), None),
        (NAMED, (Change(Arrival, PORT.id, Arrival(PORT)),), None),
        (BARE, (Change(Port, PORT.id, replace(PORT, device="vct")),), None),
        (changed(NAMED, port_id="vm"), tuple(Change(Port, port.id, port) for port in NAMESAKES), None),
        (changed(NAMED, attached_mac=MAC), (), None),
        (changed(NAMED, foreign_id=interface_id(PORT.id)), (), None),
    ],
)
async def test_a_device_without_a_port_is_a_notice_unless_it_awaits_one_or_has_another_report(
    device, changes, says
):
    strays = StrayDevices(engine := engine_with(*changes))
    for now in (0, GRACE_S):
        strays.judge([device], now)
    assert [says in text for text in notices(engine)] == [True] * bool(says)


async def test_each_new_device_has_time_to_get_its_port():
    strays = StrayDevices(engine := engine_with())
    for devices, now, count in (([BARE], 0, 0), ([BARE], GRACE_S, 1), ([], 20, 0), ([BARE], 30, 0)):
        strays.judge(devices, now)
        assert len(notices(engine)) == count


def guest(port: Port = PORT) -> tuple[Engine, StaticAddresses]:
    engine = engine_with(Change(Port, port.id, port), Change(Attachment, port.id, Attachment(port.id, 1)))
    return engine, StaticAddresses(engine)


@pytest.mark.parametrize(
    ("port", "address", "frame", "count"),
    [
        (PORT, "10.0.0.9", ARP, 1),
        (PORT, "fd00::9", SOLICITATION, 1),
        (PORT, "fe80::9", SOLICITATION, 0),
        (PORT, "169.254.7.9", ARP, 0),
        (replace(PORT, tenant="t"), "10.0.0.9", ARP, 0),
        (PORT, "fd00::9", crafted.udp((MAC, "fd00::9"), (MAC, "fd00::1"), b""), 0),
        (PORT, "172.17.0.2", crafted.udp((MAC, "172.17.0.2"), (MAC, "10.0.0.1"), b""), 0),
        (replace(PORT, namespace="/run/netns/web"), "10.0.0.9", ARP, 0),
        (replace(PORT, mac=f"{HOST_MACS}:00:01"), "10.0.0.9", ARP, 0),
    ],
)
async def test_only_an_address_that_a_guest_has_configured_is_a_notice(port, address, frame, count):
    engine, addresses = guest(port)
    addresses.note(port, address, frame, 0)
    addresses.report(0)
    assert [f"{address} instead of 10.0.0.2, fd00::2" in text for text in notices(engine)] == [True] * count


@pytest.mark.parametrize(
    "change",
    [
        Change(Port, PORT.id, replace(PORT, addresses=(FixedAddress("s4", "10.0.0.9"),))),
        Change(Port, PORT.id, replace(PORT, address_pairs=(AddressPair("10.0.0.8/30"),))),
        Change(Port, PORT.id, replace(PORT, security=False)),
        Change(Attachment, PORT.id, None),
    ],
)
async def test_the_notice_of_an_address_ends_with_its_cause(change):
    engine, addresses = guest()
    addresses.note(PORT, "10.0.0.9", ARP, 0)
    addresses.report(0)
    assert notices(engine)
    engine.change([change])
    addresses.report(1)
    assert not notices(engine)


async def test_a_notice_keeps_its_first_address_for_as_long_as_the_guest_uses_that():
    engine, addresses = guest()
    for address, now in (("10.0.0.9", 0), ("10.0.0.9", 100), ("10.0.0.10", 200)):
        addresses.note(PORT, address, ARP, now)
    addresses.report(REPORTED_S + 99)
    assert ["10.0.0.9 " in text for text in notices(engine)] == [True]
    addresses.report(REPORTED_S + 100)
    assert not notices(engine)
