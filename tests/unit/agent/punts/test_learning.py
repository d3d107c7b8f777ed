"""Addresses that guests make themselves: which are learned, who has them, and when they are given up."""

from functools import partial
from ipaddress import IPv6Address

import msgspec
import pytest
from structlog.testing import capture_logs
from tests.support.stores import FaultyStore
from tests.support.traffic import crafted
from tests.unit.agent.scene import running, until

from plait.agent.engine import Engine
from plait.agent.machines.static_addresses import StaticAddresses
from plait.agent.punts.claims import Claims, RefusedSenders, note_new_sender
from plait.agent.punts.dispatch import Punted
from plait.agent.punts.learning import AT_ONCE, MAX_ADDRESSES, Learning
from plait.agent.punts.wiring import PacketServices
from plait.agent.switch.access import SwitchLink
from plait.intent.commit import spares
from plait.migrations import virtual_ips
from plait.migrations.virtual_ips import EarlierVirtualIps
from plait.model.entities import (
    SAFE_DEFAULTS,
    AddressPair,
    Endpoint,
    FixedAddress,
    Ipv6Mode,
    LiveHost,
    Network,
    Port,
    Subnet,
)
from plait.model.routing.external import FloatingAddress
from plait.model.security.policy import Protocol
from plait.model.services import Service, ServicePort
from plait.model.view.records import Attachment, Change, EarlierAddresses, LearnedAddresses
from plait.store import keys
from plait.store.api import Delete, Put
from plait.store.memory import MemoryStore
from plait.wire.announcement import decode_announcement

NETWORK = Network(id="n1", name="web", vni=5000)
SLAAC = Subnet(id="s6", name="s6", network="n1", prefix="fd00:10::/64", ipv6_mode=Ipv6Mode.SLAAC)
MADE, TEMPORARY, OF_LINK = "fd00:10::9a1:7:52ef:1", "fd00:10::c3d:9:1:2", "fe80::51b2:9c7:1:2"
ZERO = "00:00:00:00:00:00"
OF_ANOTHER_MAC = "fd00:10::ff:fe00:99"


def mac(number: int) -> str:
    return f"02:00:00:00:00:{number:02x}"


def of_mac(number: int) -> str:
    return f"fd00:10::ff:fe00:{number:x}"


def port(number: int) -> Port:
    addresses = FixedAddress("s4", f"10.0.0.{number}"), FixedAddress("s6", of_mac(number))
    return Port(
        id=f"p{number}", name=f"vm-{number}", network="n1", mac=mac(number), addresses=addresses, host="h1"
    )


def elsewhere(id: str, *ips: str, made: tuple[str, ...] = ()) -> Change:
    endpoint = Endpoint(network="n1", port=id, mac=mac(9), host="h2", ips=(*ips, *made), learned=made)
    return Change(Endpoint, id, endpoint)


@pytest.fixture
async def engine() -> Engine:
    """Two guests of this host in a network with SLAAC."""
    engine = Engine("h1")
    engine.change(
        [
            *(Change(LiveHost, f"h{i}", LiveHost(name=f"h{i}", vtep=f"172.16.0.{i}")) for i in (1, 2)),
            Change(Network, "n1", NETWORK),
            Change(Subnet, "s4", Subnet(id="s4", name="s4", network="n1", prefix="10.0.0.0/24")),
            Change(Subnet, "s6", SLAAC),
            *(Change(Port, f"p{number}", port(number)) for number in (1, 2)),
            *(Change(Attachment, f"p{number}", Attachment(f"p{number}", number)) for number in (1, 2)),
        ]
    )
    engine.open_gate()
    return engine


def probe(number: int, address: str, *, by: str | None = None) -> Punted:
    target = IPv6Address(address).packed
    group = "ff02::1:ff00:0"
    body = b"\x87" + bytes(7) + target
    return Punted(
        number, NETWORK.vni, crafted.icmpv6((by or mac(number), "::"), ("33:33:ff:00:00:00", group), body)
    )


def packet(number: int, source: str, *, by: str | None = None) -> Punted:
    return Punted(number, NETWORK.vni, crafted.udp((by or mac(number), source), (mac(2), of_mac(2)), b""))


def port_of(engine: Engine, id: str) -> Port:
    found = engine.view.get(Port, id)
    assert found is not None
    return found


def made(engine: Engine) -> dict[str, tuple[str, ...]]:
    return {each.port: each.ips for each in engine.view.all(LearnedAddresses)}


async def test_a_guest_has_the_addresses_that_it_probes(engine: Engine) -> None:
    learning = Learning(engine)
    for address in (OF_LINK, MADE, TEMPORARY, MADE, of_mac(1)):
        assert learning.probed(probe(1, address)) is None
    assert made(engine) == {"p1": (OF_LINK, MADE, TEMPORARY)}
    endpoint = engine.view.endpoint("p1")
    assert endpoint is not None
    assert endpoint.ips == ("10.0.0.1", of_mac(1), OF_LINK, MADE, TEMPORARY)


@pytest.mark.parametrize("address", ["fd00:11::1", "fd00:10::", "2001:db8::5"])
async def test_a_guest_has_no_address_of_a_prefix_that_is_not_advertised_to_it(
    engine: Engine, address: str
) -> None:
    Learning(engine).probed(probe(1, address))
    assert made(engine) == {}


async def test_an_address_that_another_port_will_have_is_refused_in_the_way_of_neighbours(
    engine: Engine,
) -> None:
    answer = Learning(engine).probed(probe(1, OF_ANOTHER_MAC))
    assert answer is not None
    assert decode_announcement(answer).address == OF_ANOTHER_MAC
    assert made(engine) == {}


async def test_an_address_that_something_has_is_never_taken(engine: Engine) -> None:
    learning = Learning(engine)
    service = Service(
        id="s",
        name="s",
        network="n1",
        mac=mac(0x23),
        addresses=(FixedAddress("s6", "fd00:10::23"),),
        ports=(ServicePort(Protocol.TCP, 80, 80),),
    )
    engine.change([elsewhere("p9", of_mac(9), made=(MADE,)), Change(Service, "s", service)])
    learning.probed(probe(2, TEMPORARY))
    for address in (MADE, TEMPORARY, "fd00:10::23"):
        assert not learning.learn(port(1), address, mac=mac(1))
    assert made(engine) == {"p2": (TEMPORARY,)}


async def test_all_hosts_agree_on_the_owner_when_two_learned_an_address(engine: Engine) -> None:
    learning = Learning(engine)
    for address in (MADE, TEMPORARY):
        learning.probed(probe(2, address))
    engine.change([elsewhere("p3", made=(MADE, TEMPORARY))])
    assert made(engine) == {"p2": (MADE, TEMPORARY)}
    engine.change([elsewhere("p0", made=(MADE,))])
    assert made(engine) == {"p2": (TEMPORARY,)}
    engine.change([elsewhere("p3", TEMPORARY)])
    assert made(engine) == {}


async def test_made_addresses_end_with_the_subnet_s_mode_and_with_the_port(engine: Engine) -> None:
    learning = Learning(engine)
    for number, address in ((1, OF_LINK), (1, MADE), (2, TEMPORARY)):
        learning.probed(probe(number, address))
    engine.change([Change(Attachment, "p2", None)])
    assert made(engine) == {"p1": (OF_LINK, MADE)}
    stateful = Subnet(id="s6", name="s6", network="n1", prefix="fd00:10::/64")
    engine.change([Change(Subnet, "s6", stateful)])
    assert made(engine) == {"p1": (OF_LINK,)}


async def test_a_guest_gives_an_address_up_by_leaving_its_multicast_group(engine: Engine) -> None:
    learning = Learning(engine)
    for address in (OF_LINK, MADE, TEMPORARY):
        learning.probed(probe(1, address))
    to_include_nothing, group = b"\3\0\0\0", IPv6Address("ff02::1:ff01:2").packed
    report = b"\x8f" + bytes(6) + b"\1" + to_include_nothing + group
    left = Punted(
        1, NETWORK.vni, crafted.icmpv6((mac(1), OF_LINK), ("33:33:00:00:00:16", "ff02::16"), report)
    )
    learning.left(left)
    assert made(engine) == {"p1": (MADE,)}


async def test_a_guest_that_moves_here_brings_its_addresses(engine: Engine) -> None:
    Learning(engine)
    engine.change([elsewhere("p3", of_mac(3), made=(OF_LINK, MADE))])
    engine.change([Change(Port, "p3", port(3))])
    engine.change([Change(Endpoint, "p3", None), Change(Attachment, "p3", Attachment("p3", 3))])
    endpoint = engine.view.endpoint("p3")
    assert endpoint is not None
    assert endpoint.learned == (OF_LINK, MADE)


async def test_a_host_without_its_last_view_knows_addresses_by_its_own_records(engine: Engine) -> None:
    learning = Learning(engine)
    own = Endpoint(network="n1", port="p1", mac=mac(1), host="h1", ips=(of_mac(1), MADE), learned=(MADE,))
    engine.change([Change(Endpoint, "p1", own), Change(Port, "p1", port(1))])
    assert made(engine) == {}
    await learning.run()
    assert made(engine) == {"p1": (MADE,)}


async def test_a_guest_has_its_latest_addresses_and_can_t_change_them_without_end(engine: Engine) -> None:
    learning = Learning(engine)
    learned = [learning.learn(port(1), f"fd00:10::1:{number:x}", mac=mac(1)) for number in range(AT_ONCE + 5)]
    assert learned == [True] * AT_ONCE + [False] * 5
    latest = range(AT_ONCE - MAX_ADDRESSES, AT_ONCE)
    assert made(engine) == {"p1": tuple(f"fd00:10::1:{number:x}" for number in latest)}


async def test_a_packet_from_an_address_that_was_not_probed_makes_it_the_guest_s(engine: Engine) -> None:
    refused = RefusedSenders(engine, Learning(engine), StaticAddresses(engine))
    with capture_logs() as logs:
        for source in (MADE, MADE, "::", of_mac(1)):
            refused.answer(packet(1, source))
    assert made(engine) == {"p1": (MADE,)}
    assert [each["log_level"] for each in logs] == ["info"]


async def test_a_link_local_address_is_learned_from_questions_and_not_from_other_packets(
    engine: Engine,
) -> None:
    learning = Learning(engine)
    RefusedSenders(engine, learning, StaticAddresses(engine)).answer(packet(1, OF_LINK))
    assert made(engine) == {}
    learning.asked(packet(1, MADE))
    learning.asked(packet(1, OF_LINK))
    assert made(engine) == {"p1": (OF_LINK,)}


async def test_a_solicitation_from_a_foreign_address_is_a_notice(engine: Engine) -> None:
    frame = crafted.icmpv6(
        (mac(1), "fd00:11::1"), ("33:33:ff:00:00:01", "ff02::1:ff00:1"), b"\x87" + bytes(23)
    )
    RefusedSenders(engine, Learning(engine), addresses := StaticAddresses(engine)).answer(
        Punted(1, 5000, frame)
    )
    addresses.report(0)
    assert [(notice.code, notice.subject) for notice in engine.faults.reported] == [("machine-address", "p1")]


async def test_a_port_that_sends_as_another_is_logged_once_for_each_kind(engine: Engine) -> None:
    refused = RefusedSenders(engine, Learning(engine), StaticAddresses(engine))
    with capture_logs() as logs:
        for _ in range(3):
            refused.answer(packet(1, of_mac(2)))
            refused.answer(packet(1, "10.0.0.2"))
            refused.answer(packet(1, MADE, by=mac(2)))
        refused.answer(packet(2, of_mac(1)))
    assert [(each["port"], each["address"]) for each in logs] == [
        ("p1", of_mac(2)),
        ("p1", "10.0.0.2"),
        ("p1", mac(2)),
        ("p2", of_mac(1)),
    ]
    assert made(engine) == {}


async def test_machines_behind_a_port_without_security_are_learned_with_their_macs(engine: Engine) -> None:
    learning = Learning(engine)
    note = partial(note_new_sender, engine.view, Claims(engine), learning)
    engine.change([Change(Port, "p1", msgspec.structs.replace(port(1), security=False))])
    inner = "02:11:22:33:44:55"
    asked = crafted.arp(
        inner, crafted.BROADCAST, operation=1, sender=(inner, "10.0.0.50"), target=(ZERO, "10.0.0.1")
    )
    note(Punted(1, NETWORK.vni, asked))
    learning.probed(probe(1, "fd00:10::11:22ff:fe33:4455", by=inner))
    taken = ("10.0.0.2", inner), ("10.0.0.51", mac(2)), ("192.0.2.1", inner)
    assert not any(learning.learn(port_of(engine, "p1"), address, mac=by) for address, by in taken)
    endpoint = engine.view.endpoint("p1")
    assert endpoint is not None
    assert endpoint.macs == (("10.0.0.50", inner), ("fd00:10::11:22ff:fe33:4455", inner))
    assert endpoint.ips == ("10.0.0.1", of_mac(1), "10.0.0.50", "fd00:10::11:22ff:fe33:4455")


async def test_a_machine_that_moves_to_behind_another_endpoint_is_found_there(engine: Engine) -> None:
    learning, inner = Learning(engine), "02:11:22:33:44:55"
    for number in (1, 2):
        unsecured = msgspec.structs.replace(port(number), security=False)
        engine.change([Change(Port, unsecured.id, unsecured)])
    for id, other in (("p1", "p2"), ("p2", "p1")):
        assert learning.learn(port_of(engine, id), "10.0.0.50", mac=inner)
        here, there = engine.view.endpoint(id), engine.view.endpoint(other)
        assert here is not None
        assert there is not None
        assert (here.macs, there.macs) == ((("10.0.0.50", inner),), ())


async def test_a_question_does_not_claim_the_address_of_a_port_that_is_not_announced_yet(
    engine: Engine,
) -> None:
    address = port(2).ips[0]
    pairs = (AddressPair(f"{address}/32"),)
    engine.change([Change(Port, "p1", msgspec.structs.replace(port(1), address_pairs=pairs))])
    Claims(engine).claim_unowned(port_of(engine, "p1"), address, mac(1))
    endpoint = engine.view.endpoint("p1")
    assert endpoint is not None
    assert address not in endpoint.ips


async def test_a_pair_with_a_mac_is_had_by_whoever_asks_from_it_first(engine: Engine) -> None:
    claims = Claims(engine)
    pair = AddressPair("10.0.0.50/32", "02:11:22:33:44:55")
    for number in (1, 2):
        engine.change(
            [Change(Port, f"p{number}", msgspec.structs.replace(port(number), address_pairs=(pair,)))]
        )
    for id, by in (("p1", mac(1)), ("p1", pair.mac), ("p2", pair.mac)):
        claims.claim_unowned(port_of(engine, id), "10.0.0.50", by or "")
    one, two = engine.view.endpoint("p1"), engine.view.endpoint("p2")
    assert one is not None
    assert two is not None
    assert (one.macs, two.macs) == ((("10.0.0.50", pair.mac),), ())


STOPPED, SPARE, FREE = "10.0.0.50", "10.0.0.51", "10.0.0.52"


@pytest.fixture
def open_port(engine: Engine) -> Port:
    unsecured = msgspec.structs.replace(port(1), security=False, has_unknown_addresses=True)
    engine.change([Change(Port, unsecured.id, unsecured)])
    return unsecured


@pytest.fixture
async def store() -> FaultyStore:
    """The claims of p1, of a stopped port on another host, and of a spare address."""
    memory, claims = MemoryStore(), {keys.address("s4", SPARE): spares.owner("h2")}
    claims |= {
        keys.address("s4", STOPPED): b"p9",
        keys.mac("n1", mac(9)): b"p9",
        keys.mac("n1", mac(1)): b"p1",
    }
    await memory.commit((), [Put(key, value) for key, value in claims.items()])
    return FaultyStore(memory)


async def test_a_stopped_port_of_this_host_keeps_its_address_and_mac(engine: Engine, open_port: Port) -> None:
    engine.change([Change(Attachment, "p2", None)])
    learning = Learning(engine)
    assert not learning.learn(open_port, "10.0.0.2", mac=mac(1))
    assert not learning.learn(open_port, FREE, mac=mac(2))
    assert made(engine) == {}


async def test_a_stopped_port_of_another_host_keeps_its_address_and_mac(engine, open_port, store) -> None:
    services = PacketServices(engine, SwitchLink(), store)
    learning = next(part for part in services.subparts if isinstance(part, Learning))
    async with running(*(part.run() for part in learning.subparts)):
        for address, by in 2 * ((STOPPED, 1), ("10.0.0.53", 9), (SPARE, 1), (FREE, 1)):
            learning.learn(open_port, address, mac=mac(by))
        assert made(engine) == {}
        await until(lambda: bool(made(engine)))
        assert made(engine) == {"p1": (SPARE, FREE)}
        assert not learning.learn(open_port, STOPPED, mac=mac(1))
    assert store.asked["get", keys.address("s4", STOPPED)] == 1


async def test_addresses_are_learned_without_the_store_and_checked_when_it_returns(engine, open_port, store):
    learning = Learning(engine, store)
    store.lose()
    async with running(*(part.run() for part in learning.subparts)):
        for address in (STOPPED, FREE):
            learning.learn(open_port, address, mac=mac(1))
        await until(lambda: bool(made(engine)))
        store.find()
        await until(lambda: made(engine) == {"p1": (FREE,)})


def earlier(engine: Engine) -> set[str]:
    return {address for _, address in engine.view.get(EarlierAddresses, "").places}


def problems(engine: Engine) -> list[str]:
    return [f"{problem.text} {problem.remedy}" for problem in engine.faults.health().problems]


def upgrade(engine: Engine, *abilities: str) -> None:
    hosts = (msgspec.structs.replace(host, abilities=abilities) for host in engine.view.all(LiveHost))
    engine.change([Change(LiveHost, host.name, host) for host in hosts])


@pytest.fixture
def quickly(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(virtual_ips, "AGAIN_S", 0.001)
    engine.open_gate()


async def test_a_reserved_virtual_ip_fails_over_after_the_upgrade_and_is_a_problem(
    engine, open_port, store, quickly
):
    active = Endpoint(
        network="n1", port="p7", mac=mac(7), host="h2", ips=(STOPPED, FREE), learned=(STOPPED, FREE)
    )
    engine.change([Change(Endpoint, "p7", active)])
    part, learning = EarlierVirtualIps(engine, store), Learning(engine, store)
    async with running(engine.run(), part.run()):
        await until(lambda: earlier(engine) == {STOPPED})
        engine.change([Change(Endpoint, "p7", None)])
        assert learning.learn(open_port, STOPPED, mac=mac(1))
        assert (made(engine), problems(engine)) == ({"p1": (STOPPED,)}, [])
        upgrade(engine, SAFE_DEFAULTS)
        (problem,) = problems(engine)
        assert "delete port p9, which reserves it, give each port" in problem
        assert f"--address-pair {STOPPED}" in problem
        await store.commit((), [Delete(keys.address("s4", STOPPED))])
        await until(lambda: not earlier(engine) and not problems(engine))


async def test_an_earlier_address_is_guarded_once_its_port_has_run(engine, open_port, store) -> None:
    engine.change([Change(LearnedAddresses, "p1", LearnedAddresses("p1", ((STOPPED, mac(1)),)))])
    EarlierVirtualIps(engine, store)
    assert earlier(engine) == {STOPPED}
    engine.change(
        [Change(Endpoint, "p9", Endpoint(network="n1", port="p9", mac=mac(9), host="h2", ips=(STOPPED,)))]
    )
    engine.change([Change(Endpoint, "p9", None)])
    EarlierVirtualIps(engine, store)
    assert earlier(engine) == set()


async def test_a_holder_without_the_pair_keeps_its_floating_ip_until_it_has_one(
    engine, open_port, store, quickly
):
    floating = FloatingAddress(
        id="f",
        name="f",
        network="ext",
        subnet="e",
        address="203.0.113.9",
        mac=mac(8),
        port="p9",
        port_network="n1",
        inside=FREE,
    )
    learned = LearnedAddresses("p1", ((FREE, mac(1)),))
    engine.change([Change(FloatingAddress, "f", floating), Change(LearnedAddresses, "p1", learned)])
    upgrade(engine, SAFE_DEFAULTS)
    async with running(engine.run(), EarlierVirtualIps(engine, store).run()):
        await until(lambda: bool(problems(engine)))
        assert earlier(engine) == {FREE}
        paired = msgspec.structs.replace(open_port, address_pairs=(AddressPair(f"{FREE}/32"),))
        engine.change([Change(Port, "p1", paired)])
        await until(lambda: not earlier(engine) and not problems(engine))
