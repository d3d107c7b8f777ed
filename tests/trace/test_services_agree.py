"""Which backend a real Open vSwitch chooses: evenly, by weight, and as before wherever that is possible."""

import random
import re
from collections import Counter
from collections.abc import Iterator
from functools import partial
from itertools import count, islice

import msgspec
import pytest
from tests.support.tiers import sized
from tests.trace.scenes.routed_scene import A2, B2, F2, A, B, F, N, Routed, gateway_mac
from tests.trace.scenes.scene import switch as simulated_switch
from tests.trace.scenes.service_scene import (
    ADDRESS,
    BACKENDS,
    MAC,
    SHOP,
    Kept,
    backend,
    draining,
    in_kernel,
    put,
)
from tests.trace.switches.real_switch import OpenVSwitch, RealSwitch

from plait.apps.backend_choice import hash_shares
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.connection import ANSWER, FIRST, LATER
from plait.flows.packet import Packet
from plait.flows.pipeline import Table
from plait.flows.trace import SwitchStep, expected_steps
from plait.model.services import Affinity, Backend
from plait.model.view.records import Change
from plait.net.ovs.appctl import appctl

CONNECTIONS = 300
_TARGET = re.compile(r"nat\(dst=\[?([0-9a-f.:]+?)\]?:8080\)")
ON_A2, ON_B2, ON_B = BACKENDS


@pytest.fixture(scope="module")
def real(ovs: OpenVSwitch) -> Iterator[RealSwitch]:
    switch = RealSwitch(ovs, "sv")
    yield switch
    switch.remove()


@pytest.fixture(params=(4, 6), ids=["v4", "v6"])
def version(request: pytest.FixtureRequest) -> int:
    return int(request.param)


class Asked:
    """The same connections, asked for again and again; `ports` of the client are any."""

    def __init__(self, ovs: OpenVSwitch, real: RealSwitch, version: int) -> None:
        self._ovs, self._real = ovs, real
        chance = random.Random(version)
        macs = mac_number(A.mac), mac_number(MAC)
        source = A.ip if version == 4 else A.ip6
        self._packets = [
            Packet({**packet.fields, "tcp_src": number}, packet.size_bytes)
            for number in chance.sample(range(1024, 65536), CONNECTIONS)
            for packet in (packets.tcp(*macs, source, ADDRESS[version], 80),)
        ]

    async def backends(self, kept: Kept) -> list[str]:
        """By connection the address of its backend."""
        await self._real.load(kept.compiler)
        found = []
        for packet in self._packets:
            flow = packets.exact_text(packet, in_port=A.ofport or 0)
            bridge, rundir = self._real.bridge, str(self._ovs.rundir)
            text = await appctl(rundir, "ofproto/trace", bridge, flow, "--ct-next", "trk,new")
            (target,) = set(_TARGET.findall(text))
            found.append(target)
        return found


@pytest.fixture
def asked(ovs: OpenVSwitch, real: RealSwitch, version: int) -> Asked:
    return Asked(ovs, real, version)


def moved(before: list[str], after: list[str]) -> set[tuple[str, str]]:
    return {(old, new) for old, new in zip(before, after, strict=True) if old != new}


async def test_connections_are_dealt_out_evenly_and_by_weight(asked: Asked) -> None:
    even = Counter(await asked.backends(Kept()))
    assert len(even) == 3
    # Four standard deviations around a third.
    assert all(CONNECTIONS / 3 - 33 < count < CONNECTIONS / 3 + 33 for count in even.values()), even
    heavy = Counter(await asked.backends(Kept(backends=(backend(A2, 0), backend(B2, 1, 2, 3)))))
    (_, count), _ = heavy.most_common(2)
    assert CONNECTIONS * 3 / 4 - 30 < count < CONNECTIONS * 3 / 4 + 30, heavy


@pytest.mark.parametrize("weights", [(1, 1, 1), (1, 16, 16), (16, 11, 8), (1,) * 15, (1,) * 31])
async def test_a_group_deals_its_hash_values_as_planned_and_reads_no_source_port(
    ovs: OpenVSwitch, real: RealSwitch, weights: tuple[int, ...]
) -> None:
    slots, addresses = count(), [f"10.1.0.{100 + index}" for index in range(len(weights))]
    kept = Kept(
        backends=[
            Backend(service=SHOP.id, ips=(address,), slots=tuple(islice(slots, weight)))
            for address, weight in zip(addresses, weights, strict=True)
        ]
    )
    kept.hear(*in_kernel(kept.view))
    await real.load(kept.compiler)
    packet = packets.tcp(mac_number(A.mac), mac_number(MAC), A.ip, ADDRESS[4], 80)
    flow, dealt = packets.exact_text(packet, in_port=A.ofport or 0), Counter[str]()
    for value in range(256, 512):
        text = await appctl(str(ovs.rundir), "ofproto/trace", real.bridge, f"dp_hash={value},{flow}")
        dealt.update(set(_TARGET.findall(text)))
        assert not re.search(r"^Megaflow: .*tp_src=\d+\b", text, re.MULTILINE)
    shares = hash_shares(weights) or ()
    assert [dealt[address] for address in addresses] == [256 * share // sum(shares) for share in shares]


async def test_one_more_backend_takes_its_share_and_moves_nothing_else(asked: Asked, version: int) -> None:
    kept = Kept()
    before = await asked.backends(kept)
    kept.hear(*put(backend(N, 3)))
    after = await asked.backends(kept)
    its_own = N.ip if version == 4 else N.ip6
    assert {new for _, new in moved(before, after)} == {its_own}
    assert CONNECTIONS / 4 - 30 < after.count(its_own) < CONNECTIONS / 4 + 30


@pytest.mark.slow
@pytest.mark.parametrize("change", [*put(draining(ON_B2)), Change(Backend, ON_B2.id, None)])
async def test_draining_or_removed_backend_moves_only_its_own_connections(
    asked: Asked, version: int, change: Change
) -> None:
    kept = Kept()
    before = await asked.backends(kept)
    kept.hear(change)
    after = await asked.backends(kept)
    its_own = B2.ip if version == 4 else B2.ip6
    others = {(each.ip if version == 4 else each.ip6) for each in (A2, B)}
    assert {old for old, _ in moved(before, after)} == {its_own}
    assert {new for _, new in moved(before, after)} == others
    kept.hear(*put(ON_B2))
    assert await asked.backends(kept) == before


async def test_with_affinity_all_of_a_clients_connections_have_one_backend(asked: Asked) -> None:
    kept = Kept(*put(msgspec.structs.replace(SHOP, affinity=Affinity.CLIENT)))
    assert len(set(await asked.backends(kept))) == 1


async def test_the_switch_prints_services_back_as_they_were_sent(real: RealSwitch) -> None:
    kept = Kept(*put(draining(ON_B2), backend(F2, 5, 7)))
    kept.hear(*in_kernel(kept.view))
    await real.load(kept.compiler)
    wanted = {key: (entry.instructions, entry.cookie) for key, entry in kept.compiler.flows.items()}
    assert await real.flows() == wanted


@pytest.mark.parametrize("seed", range(sized(3)))
async def test_up_to_the_slot_it_takes_the_simulated_way(real: RealSwitch, seed: int) -> None:
    chance = random.Random(seed)
    kept = Kept(*((), put(draining(ON_B2)), put(*map(draining, BACKENDS)))[seed])
    simulated = simulated_switch(kept.compiler)
    await real.load(kept.compiler)
    tables = set()
    for _ in range(150):
        source, state = chance.choice((A, B, F)), chance.choice((FIRST, LATER, ANSWER))
        packet = random_packet(chance, source)
        flow = packets.exact_text(packet, in_port=source.ofport or 0)
        theirs = await real.trace(flow, size_bytes=packet.size_bytes or 0, state=state)
        send = partial(simulated.trace, in_port=source.ofport or 0, state=state)
        expected = expected_steps(send, packet, lambda each: kept.compiler.flows[each.key].cookie)
        tables |= {step[0] for step in expected}
        assert before_the_slot(expected) == before_the_slot(theirs.steps), (flow, state)
    assert tables >= {Table.SERVICE, Table.BACKEND, Table.HAIRPIN, Table.LOCAL}


def before_the_slot(steps: tuple[SwitchStep, ...]) -> list[SwitchStep]:
    """Which slot it will be only a real switch knows."""
    tables = [step[0] for step in steps]
    return list(steps[: tables.index(Table.SLOT)] if Table.SLOT in tables else steps)


def random_packet(chance: random.Random, source: Routed) -> Packet:
    """From an endpoint here to the service, mostly; of any protocol, whole or a fragment."""
    version = chance.choice((4, 6))
    mac = MAC if source.network == SHOP.network else gateway_mac(source.network, version)
    macs = mac_number(source.mac), mac_number(mac)
    sender = source.ip if version == 4 else source.ip6
    target = ADDRESS[version] if chance.random() < 0.9 else (A2.ip if version == 4 else A2.ip6)
    if chance.random() < 0.2:
        return packets.echo_request(*macs, sender, target)
    build = chance.choice((packets.tcp, packets.udp))
    packet = build(*macs, sender, target, chance.choice((80, 53, 443, 81)))
    source_port = "tcp_src" if build is packets.tcp else "udp_src"
    fields = {**packet.fields, source_port: chance.choice((8080, 5353, 40000))}
    return Packet({**fields, "ip_frag": chance.choice((0, 0, 1))}, packet.size_bytes)
