"""Several frontends at once about what is outside: one address, one number, one port, one network."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import pytest
from tests.unit.intent.outside import routed_out

from plait.intent import Intent, IntentError, InUse, PortSpec, audit
from plait.intent.external.publishing import parse_number
from plait.intent.external.snat_addresses import claim_exit
from plait.store import keys
from plait.store.api import Committed, Compare, Conflict, Write
from plait.store.memory import MemoryStore

SEEDS = range(12)


async def settled(*requests: Awaitable[object]) -> list[object]:
    """Return the results of the requests that succeeded; the others must raise an `IntentError`."""
    outcomes = await asyncio.gather(*requests, return_exceptions=True)
    for outcome in outcomes:
        assert not isinstance(outcome, BaseException) or isinstance(outcome, IntentError), outcome
    return [each for each in outcomes if not isinstance(each, BaseException)]


async def test_many_at_once_never_share_an_address_and_use_the_pool_up(interleaving) -> None:
    store = interleaving(3)
    await routed_out(Intent(store), pool=("203.0.113.10", "203.0.113.29"))
    ext = await Intent(store).networks.get("ext")
    made = await settled(
        *(Intent(store).floating.create("ext") for _ in range(20)),
        *(claim_exit(store, f"h{number}", ext.id) for number in range(10)),
    )
    assert store.conflicts > 0, "they did not meet"
    claims = [key for key in (await store.snapshot("plait/v1/alloc/ip/")).items if "/203.0.113." in key]
    assert len(claims) == 20
    assert len(made) >= 20
    assert await audit(store) == []


async def test_only_one_floating_address_is_made_when_several_ask_for_it(interleaving) -> None:
    for seed in SEEDS:
        store = interleaving(seed)
        await routed_out(Intent(store))
        requests = [Intent(store).floating.create("ext", address="203.0.113.9") for _ in range(3)]
        assert len(await settled(*requests)) == 1
        assert await audit(store) == []


@pytest.mark.ci
async def test_only_one_publication_is_made_when_two_ask_for_a_number(interleaving) -> None:
    eighty = parse_number("80")
    for seed in SEEDS:
        for hosts in ((None, None), ("h1", None), ("h1", "h1")):
            store = interleaving(seed)
            await routed_out(Intent(store))
            await Intent(store).hosts.create("h1")
            made = await settled(
                *(
                    Intent(store).published.publish(eighty, network="ext", port=port, host=host)
                    for port, host in zip(("a", "b"), hosts, strict=True)
                )
            )
            assert len(made) == 1
            assert await audit(store) == []


async def test_one_number_at_two_hosts_is_two_things(interleaving) -> None:
    store = interleaving(1)
    await routed_out(Intent(store))
    hosts = [f"h{number}" for number in range(8)]
    for host in hosts:
        await Intent(store).hosts.create(host)
    requests = [
        Intent(store).published.publish(parse_number("80"), network="ext", port="a", host=host)
        for host in hosts
    ]
    assert len(await settled(*requests)) == 8
    assert await audit(store) == []


async def test_an_address_of_a_port_has_one_floating_address_whoever_is_faster(interleaving) -> None:
    for seed in SEEDS:
        store = interleaving(seed)
        intent = Intent(store)
        await routed_out(intent)
        for name in ("f", "g"):
            await intent.floating.create("ext", name=name)
        assert len(await settled(*(Intent(store).floating.assign(name, "a") for name in "fg"))) == 1
        await settled(*(Intent(store).floating.assign("f", port) for port in ("a", "b")))
        assert await audit(store) == []


async def test_nothing_leads_to_a_port_that_goes_at_the_same_time(interleaving) -> None:
    for seed in SEEDS:
        store = interleaving(seed)
        intent = Intent(store)
        await routed_out(intent)
        await intent.floating.create("ext", name="f")
        await settled(
            Intent(store).floating.assign("f", "a"),
            Intent(store).published.publish(parse_number("80"), network="ext", port="a"),
            Intent(store).ports.delete("a"),
        )
        assert (await intent.floating.get("f")).port is None
        assert await intent.published.list() == []
        assert (await store.snapshot(keys.USED)).items == {}
        assert await audit(store) == []


async def test_nothing_leads_to_an_address_that_goes_at_the_same_time(interleaving) -> None:
    for seed in SEEDS:
        store = interleaving(seed)
        intent = Intent(store)
        await routed_out(intent)
        await intent.secondary_addresses.add("a", address="10.0.0.77")
        await settled(
            Intent(store).floating.create("ext", port="a", inside="10.0.0.77"),
            Intent(store).published.publish(
                parse_number("80"), network="ext", port="a", inside=["10.0.0.77"]
            ),
            Intent(store).secondary_addresses.remove("a", "10.0.0.77"),
        )
        assert await audit(store) == []


async def test_a_network_that_goes_leaves_nothing_that_came_at_the_same_time(interleaving) -> None:
    for seed in SEEDS:
        store = interleaving(seed)
        intent = Intent(store)
        await intent.networks.create("ext", physical="office", subnets=["203.0.113.0/24"])
        ext = await intent.networks.get("ext")
        await intent.networks.create("web", subnets=["10.0.0.0/24"])
        (subnet,) = await intent.subnets.list("web")
        await intent.routers.create("edge")
        await intent.interfaces.add("edge", subnet.id)
        await intent.ports.create(PortSpec(network="web", name="a"))
        await claim_exit(store, "h1", ext.id)
        await settled(
            Intent(store).networks.delete("ext", cascade=True),
            Intent(store).gateways.set("edge", "ext"),
            Intent(store).floating.create("ext"),
            claim_exit(store, "h2", ext.id),
        )
        assert await audit(store) == []


async def test_a_subnet_comes_outside_or_inside_but_not_in_both_places(interleaving) -> None:
    for seed in SEEDS:
        store = interleaving(seed)
        intent = Intent(store)
        await routed_out(intent)
        await intent.gateways.unset("edge")
        made = await settled(
            Intent(store).subnets.create("ext", "10.0.0.0/16"), Intent(store).gateways.set("edge", "ext")
        )
        assert len(made) == 1
        assert await audit(store) == []


Meanwhile = Callable[[Callable[[], Awaitable[object]]], None]


@pytest.fixture
def meanwhile(store: MemoryStore, monkeypatch: pytest.MonkeyPatch) -> Meanwhile:
    """Let something be done between the next reading and its commit."""
    pending: list[Callable[[], Awaitable[object]]] = []
    commit = store.commit

    async def late(compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        if pending and writes:
            await pending.pop()()
        return await commit(compares, writes)

    monkeypatch.setattr(store, "commit", late)
    return pending.append


async def test_a_port_is_let_go_of_by_what_came_when_it_was_almost_gone(
    intent: Intent, meanwhile: Meanwhile
) -> None:
    await routed_out(intent)
    await intent.floating.create("ext", name="f")
    meanwhile(lambda: intent.floating.assign("f", "a"))
    await intent.ports.delete("a")
    assert (await intent.floating.get("f")).port is None


async def test_a_network_stays_that_a_router_was_led_to_when_it_was_almost_gone(
    intent: Intent, meanwhile: Meanwhile
) -> None:
    await intent.networks.create("ext", physical="office")
    await intent.routers.create("edge")
    meanwhile(lambda: intent.gateways.set("edge", "ext"))
    with pytest.raises(InUse, match="is the gateway network of 1 router"):
        await intent.networks.delete("ext")
    await intent.gateways.unset("edge")
    await intent.networks.delete("ext")


async def test_a_host_that_goes_takes_along_what_it_got_when_it_was_almost_gone(
    intent: Intent, store: MemoryStore, meanwhile: Meanwhile
) -> None:
    await routed_out(intent)
    ext = await intent.networks.get("ext")
    await intent.hosts.create("h1")
    meanwhile(lambda: claim_exit(store, "h1", ext.id))
    await intent.hosts.delete("h1")
    assert (await store.snapshot(keys.EXITS)).items == {}
