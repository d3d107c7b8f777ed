"""Hosts' own addresses on external networks: claimed once, kept, and given back whole."""

import asyncio

import pytest
from tests.unit.intent.conftest import Interleaving, Refused

from plait.intent import Full, Intent, PortSpec, audit
from plait.intent.errors import Taken
from plait.intent.external.snat_addresses import claim_exit, exits_of_host, give_back_exit
from plait.model.entities import Network
from plait.model.routing.external import HostSnatAddresses
from plait.store import keys
from plait.store.api import Delete, Put
from plait.store.memory import MemoryStore

POOL = ("203.0.113.20", "203.0.113.22")


@pytest.fixture
async def outside(intent: Intent) -> Network:
    """With three addresses to give in IPv4."""
    made = await intent.networks.create("ext", physical="office")
    await intent.subnets.create("ext", "203.0.113.0/24", name="ext4", pool=POOL)
    await intent.subnets.create("ext", "2001:db8::/64", name="ext6")
    return made


async def claim(store: MemoryStore, host: str, network: Network) -> HostSnatAddresses:
    claimed = await claim_exit(store, host, network.id)
    assert claimed.exit is not None, claimed.problem
    return claimed.exit


async def test_a_host_has_one_address_of_each_family_and_keeps_them(
    store: MemoryStore, outside: Network
) -> None:
    one = await claim(store, "h1", outside)

    before = (await store.snapshot("")).items
    assert await claim(store, "h1", outside) == one
    assert (await store.snapshot("")).items == before, "nothing was written again"
    assert (one.address(4), one.address(6)) == ("203.0.113.20", "2001:db8::2")
    assert await exits_of_host(store, "h1") == [one]
    other = await claim(store, "h2", outside)
    assert {one.mac, one.address(4), one.address(6)}.isdisjoint(
        {other.mac, other.address(4), other.address(6)}
    )


async def test_returned_exit_is_removed_completely_and_can_be_claimed_again(
    store: MemoryStore, intent: Intent, outside: Network
) -> None:
    before = (await store.snapshot(keys.ALLOCATIONS)).items
    await claim(store, "h1", outside)

    await give_back_exit(store, "h1", outside.id)
    await give_back_exit(store, "h1", outside.id)

    assert await exits_of_host(store, "h1") == []
    assert (await store.snapshot(keys.ALLOCATIONS)).items == before
    await intent.networks.delete("ext", cascade=True)


async def test_an_exhausted_family_is_reported_and_the_other_one_claimed(
    store: MemoryStore, intent: Intent, outside: Network
) -> None:
    hosts = [await claim(store, f"h{number}", outside) for number in range(3)]

    late = await claim_exit(store, "late", outside.id)

    assert late.exit is not None
    assert (late.exit.address(4), late.exit.address(6)) == (None, "2001:db8::5")
    assert "no address of network 'ext' is left" in late.problem
    assert "--pool" in late.problem
    await give_back_exit(store, hosts[0].host, outside.id)
    again = await claim_exit(store, "late", outside.id)
    assert again.problem == ""
    assert again.exit is not None
    assert again.exit.address(4) == hosts[0].address(4)
    assert again.exit.address(6) == "2001:db8::5", "what it had it keeps"


async def test_a_subnet_that_is_deleted_takes_its_addresses_along_and_another_one_gives_new_ones(
    store: MemoryStore, intent: Intent, outside: Network
) -> None:
    before = await claim(store, "h1", outside)
    await intent.subnets.delete("ext4")

    without = await claim(store, "h1", outside)
    await intent.subnets.create("ext", "198.51.100.0/24")
    after = await claim(store, "h1", outside)

    assert without.addresses == tuple(each for each in before.addresses if ":" in each.address)
    assert (after.address(4), after.address(6), after.mac) == ("198.51.100.2", before.address(6), before.mac)


async def test_nothing_is_claimed_on_what_is_gone_or_is_not_external(
    store: MemoryStore, intent: Intent, outside: Network
) -> None:
    own = await intent.networks.create("own", subnets=["10.0.0.0/24"])
    await intent.networks.delete("ext", cascade=True)
    before = (await store.snapshot("")).items

    for network in (own, outside):
        assert (await claim_exit(store, "h1", network.id)).exit is None

    assert (await store.snapshot("")).items == before


async def test_exits_die_with_their_network(store: MemoryStore, intent: Intent, outside: Network) -> None:
    for number in range(3):
        await claim(store, f"h{number}", outside)

    await intent.networks.delete("ext", cascade=True)

    assert (await store.snapshot(keys.EXITS)).items == {}


async def test_a_mac_that_another_has_is_no_hindrance(store: MemoryStore, outside: Network) -> None:
    first = await claim(store, "h1", outside)
    await give_back_exit(store, "h1", outside.id)
    taken = keys.mac(outside.id, first.mac)
    await store.commit((), [Put(taken, b"p1")])

    second = await claim(store, "h1", outside)

    assert second.mac != first.mac
    await store.commit((), [Delete(taken)])


@pytest.mark.parametrize("seed", range(8))
async def test_hosts_that_claim_at_once_never_have_the_same(seed: int) -> None:
    store = Interleaving(seed)
    intent = Intent(store)
    outside = await intent.networks.create("ext", physical="office")
    await intent.subnets.create("ext", "203.0.113.0/24", pool=("203.0.113.20", "203.0.113.31"))

    claimed = await asyncio.gather(
        *(claim_exit(store, f"h{number % 12}", outside.id) for number in range(24))
    )

    by_host = {each.exit.host: each.exit for each in claimed if each.exit is not None}
    assert len(by_host) == 12
    assert len({exit.address(4) for exit in by_host.values()}) == 12
    assert await audit(store) == []


async def test_an_uplink_leads_to_one_external_network(intent: Intent, refused: Refused) -> None:
    await intent.networks.create("ext", physical="office")
    way_out = "'plait subnet create PREFIX --network ext' gives it another subnet"

    await refused(intent.networks.create("more", physical="office"), Taken, way_out)

    await intent.networks.create("plant", physical="plant")
    await intent.networks.delete("ext")
    await intent.networks.create("more", physical="office")


@pytest.mark.parametrize("seed", range(8))
async def test_only_one_external_network_is_made_when_several_want_a_physical_one(seed: int) -> None:
    store = Interleaving(seed)
    intent = Intent(store)

    made = await asyncio.gather(
        *(intent.networks.create(f"n{number}", physical="office") for number in range(5)),
        return_exceptions=True,
    )

    assert sorted(type(each).__name__ for each in made) == ["Network", *["Taken"] * 4]
    assert await audit(store) == []


async def test_no_address_is_chosen_where_another_system_gives_them_out(
    store: MemoryStore, intent: Intent, outside: Network, refused: Refused
) -> None:
    before = await claim(store, "h1", outside)
    for subnet in ("ext4", "ext6"):
        await intent.subnets.set(subnet, ipam="Neutron")

    for host in ("h1", "h2"):
        claimed = await claim_exit(store, host, outside.id, versions=(6,))
        assert claimed.exit is not None
        assert (claimed.exit.addresses, claimed.problem) == ((), "")
    assert (await exits_of_host(store, "h1"))[0].mac == before.mac
    says = "Neutron gives out the addresses of 203.0.113.0/24"
    assert says in (await claim_exit(store, "h1", outside.id)).problem
    await refused(intent.floating.create("ext"), Full, says)
    await refused(intent.ports.create(PortSpec(network="ext")), Full, says)
    await intent.ports.create(PortSpec(network="ext", addresses=("2001:db8::2",)))
    assert await audit(store) == []
