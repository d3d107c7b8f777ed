"""Networks on several physical networks: which segment a host uses, and what can be where."""

import pytest
from tests.unit.intent.conftest import Refused

from plait.intent import Intent, IntentError, InUse, PortSpec, Taken
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.entities import LiveHost, Network
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore

RACKS = {"rack1": "10.1.0.0/24", "rack2": "10.2.0.0/24"}


@pytest.fixture
async def racks(intent: Intent, store: MemoryStore) -> Network:
    """With a subnet in each rack; h1 is in the first one, h2 in the second, and h3 in none."""
    made = await intent.networks.create("racks", physical="rack1", vlan=100, other_segments=("rack2/200",))
    for physical, prefix in RACKS.items():
        await intent.subnets.create("racks", prefix, physical=physical)
    for host, uplinks in (("h1", ("rack1",)), ("h2", ("office", "rack2")), ("h3", ())):
        live = LiveHost(name=host, vtep="192.0.2.1", uplinks=uplinks)
        await store.commit([], [Put(keys.host(host), encode(live))])
    return made


def test_a_host_uses_the_first_segment_that_it_has_an_uplink_to() -> None:
    one = Network(id="n", name="n", vni=1, physical="rack1", vlan=100)
    assert one.segment_at(()) == "rack1/100"
    several = Network(
        id="n", name="n", vni=1, physical="rack1", vlan=100, other_segments=("rack2", "rack3/7")
    )
    found = {
        uplinks: several.segment_at(uplinks) for uplinks in (("rack3", "rack2"), ("rack1",), ("office",))
    }
    assert found == {("rack3", "rack2"): "rack2", ("rack1",): "rack1/100", ("office",): None}


async def test_an_agent_that_knows_one_segment_refuses_a_network_with_several(racks: Network) -> None:
    stored = encode(racks)
    assert stored.startswith(b'{"schema":3,')
    assert decode(Network, stored) == racks


async def test_a_segment_is_one_network_s(intent: Intent, racks: Network, refused: Refused) -> None:
    create = intent.networks.create
    reason = "network 'racks' is in VLAN 200 of physical network 'rack2' already"
    await refused(create("other", physical="rack2", vlan=200), Taken, reason)
    await refused(create("other", physical="rack3", other_segments=("rack2/200",)), Taken, reason)
    untagged = await create("other", physical="rack3", other_segments=("rack2",))
    await refused(
        intent.networks.set("racks", segments=("rack1/100", "rack2/200", "rack3")), Taken, "untagged"
    )
    await intent.networks.delete(untagged.id)
    changed = await intent.networks.set("racks", segments=("rack1/100", "rack2/200", "rack3"))
    assert changed.segments == ("rack1/100", "rack2/200", "rack3")


async def test_impossible_segments_are_refused(intent: Intent, racks: Network, refused: Refused) -> None:
    create = intent.networks.create
    for place, reason in (
        ({"other_segments": ("rack3",)}, "an overlay network can't be on segment rack3, too"),
        ({"physical": "rack3", "other_segments": ("rack3/7",)}, "'rack3' has two of them: name one"),
        ({"physical": "rack3", "other_segments": ("rack4/x",)}, "write it like office/100"),
        ({"physical": "rack3", "other_segments": ("rack4/4095",)}, "VLAN 4095 is out of range"),
    ):
        await refused(create("other", **place), Invalid, reason)
    await create("inside")
    await refused(intent.networks.set("inside", segments=("rack3",)), Invalid, "in tunnels, and stays there")
    lost = "subnet 10.2.0.0/24 of network 'racks' is on physical network 'rack2'"
    await refused(intent.networks.set("racks", segments=("rack1/100",)), InUse, lost)
    elsewhere = intent.subnets.create("racks", "10.3.0.0/24", physical="rack3")
    await refused(elsewhere, Invalid, "not on physical network 'rack3': choose one of rack1, rack2")
    await refused(
        intent.subnets.create("racks", "10.3.0.0/24"), Invalid, "name a physical network for each subnet"
    )


async def test_a_port_gets_an_address_of_its_host_s_segment(
    intent: Intent, racks: Network, refused: Refused
) -> None:
    def port(**place: object) -> PortSpec:
        return PortSpec(network="racks", **place)  # type: ignore[arg-type]

    for host, prefix in (("h1", "10.1.0."), ("h2", "10.2.0."), ("h1", "10.1.0.")):
        made = await intent.ports.create(port(host=host))
        assert [address.startswith(prefix) for address in made.ips] == [True]
    await refused(
        intent.ports.create(port()), IntentError, "on no host yet: name a host, a subnet or an address"
    )
    await refused(intent.ports.create(port(host="h3")), IntentError, "host 'h3' has no uplink to any")
    assert (await intent.ports.create(port(addresses=("10.2.0.77",)))).ips == ("10.2.0.77",)


async def test_what_is_on_every_host_needs_subnets_in_all_segments(
    intent: Intent, racks: Network, refused: Refused
) -> None:
    await intent.routers.create("edge")
    (subnet, _) = await intent.subnets.list("racks")
    reason = "subnet 10.1.0.0/24 is on physical network 'rack1' alone, and routers on every host"
    await refused(intent.gateways.set("edge", "racks"), IntentError, reason)
    await refused(intent.interfaces.add("edge", subnet.id), IntentError, reason)
    await refused(intent.floating.create("racks"), IntentError, reason)

    await intent.networks.create("office", physical="office", other_segments=("plant",))
    office = await intent.subnets.create("office", "10.3.0.0/24")
    await intent.gateways.set("edge", "office")
    leading = "network 'office' is the gateway network of 1 router (edge) on every host"
    await refused(intent.subnets.set(office.id, physical="plant"), InUse, leading)
    await intent.gateways.unset("edge")
    assert (await intent.subnets.set(office.id, physical="plant")).physical == "plant"
