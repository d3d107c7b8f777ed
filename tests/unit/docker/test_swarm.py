"""Addresses that managers of a swarm give, several of them on one store."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from plait.docker.driver.protocol import PoolRequest
from plait.docker.driver.swarm import SwarmPools, SwarmServices, called, is_swarm_pool, note
from plait.frontends.engines.containers import ContainerEndpoint, Member
from plait.frontends.engines.labels import ContainerSettings
from plait.intent import Full, Intent
from plait.intent.services.service_spec import ServiceSpec
from plait.model import checks
from plait.model.docker import DockerNetwork, DockerPool
from plait.model.policy import Protocol
from plait.model.services import ServicePort
from plait.store.memory import MemoryStore


async def test_managers_never_give_an_address_twice_until_none_is_left() -> None:
    store = MemoryStore()
    managers = [SwarmPools(store) for _ in range(3)]
    pool = (await managers[0].pool(PoolRequest(pool="10.0.0.0/27"))).id
    given = await asyncio.gather(*(managers[number % 3].request(pool, "") for number in range(29)))
    assert sorted(given) == sorted(f"10.0.0.{number}/27" for number in range(2, 31))
    with pytest.raises(Full, match="29 of 29 addresses in use"):
        await managers[1].request(pool, "")
    await managers[2].release(pool, "10.0.0.7")
    assert await managers[1].request(pool, "") == "10.0.0.7/27"


async def test_a_new_leader_gets_what_its_swarm_has() -> None:
    store = MemoryStore()
    one, other = SwarmPools(store), SwarmPools(store)
    pool = (await one.pool(PoolRequest(pool="10.0.0.0/24"))).id
    given = await one.request(pool, "")
    assert (await other.pool(PoolRequest(pool="10.0.0.0/24"))).id == pool
    assert await other.request(pool, given.partition("/")[0]) == given
    assert await other.request(pool, "") != given


async def test_service_at_an_address_is_removed_with_the_address() -> None:
    store = MemoryStore()
    intent = Intent(store, project="blue")
    await intent.networks.create("tasks", subnets=("10.0.0.0/24",))
    swarm = SwarmPools(store)
    pool = (await swarm.pool(PoolRequest(pool="10.0.0.0/24"))).id

    async def serve(address: str) -> None:
        ports = (ServicePort(Protocol.TCP, 80, 80),)
        spec = ServiceSpec(name=f"at-{address}", network="tasks", addresses=(address,), ports=ports)
        await note(store, "10.0.0.0/24", address, await intent.services.create(spec))

    first, second = [(await swarm.request(pool, "")).partition("/")[0] for _ in range(2)]
    await serve(first)
    await serve(second)
    # The second one finds the address recorded; a new leader asks for it again.
    await note(store, "10.0.0.0/24", first, await intent.services.get(f"at-{first}"))
    await swarm.request(pool, first)
    await swarm.release(pool, first)
    assert [each.ips for each in await intent.services.list()] == [(second,)]
    # By then it had been released.
    await serve(first)
    assert [each.ips for each in await intent.services.list()] == [(second,)]
    await swarm.release_pool(pool)
    assert await intent.services.list() == []


def test_services_of_any_names_have_names_of_their_own() -> None:
    assert called("shop_web", "tasks") == "shop_web.tasks"
    long = [called("s" * length, "n" * 63) for length in range(1, 64)]
    assert [checks.domain(checks.name(each, "service")) for each in long] == long
    assert len(set(long)) == 63


async def test_chosen_pools_are_different_and_leave_nothing() -> None:
    store = MemoryStore()
    swarm = SwarmPools(store)
    pools = []
    for _ in range(20):
        pools.append((await swarm.pool(PoolRequest())).id)
        await swarm.request(pools[-1], "")
    assert len(set(pools)) == 20
    assert all(map(is_swarm_pool, pools))
    for pool in pools:
        await swarm.release_pool(pool)
    assert (await store.snapshot("")).items == {}


@pytest.mark.parametrize("unread", [{"sub_pool": "10.0.0.0/26"}, {"options": {"plait.netwrk": "web"}}])
async def test_an_option_without_effect_is_refused_unless_the_pool_is_in_use(unread) -> None:
    swarm, request = SwarmPools(MemoryStore()), PoolRequest(pool="10.0.0.0/24", **unread)
    with pytest.raises(checks.Invalid, match=r"--ip-range|did you mean plait\.network"):
        await swarm.pool(request)
    pool = (await swarm.pool(PoolRequest(pool="10.0.0.0/24"))).id
    await swarm.request(pool, "")
    assert (await swarm.pool(request)).id == pool


async def test_a_task_does_not_create_its_removed_service_again() -> None:
    intent = Intent(store := MemoryStore())
    network = (await intent.networks.create("tasks", subnets=("10.0.0.0/24",))).id
    (subnet,) = await intent.subnets.list(network)
    pool = (await SwarmPools(store).pool(PoolRequest(pool=subnet.prefix))).id
    await SwarmPools(store).request(pool, "10.0.0.2")
    docker = DockerNetwork(
        host="h1", id="a" * 25, network=network, pools=(DockerPool(pool, subnet.id, subnet.prefix),)
    )
    services = SwarmServices(
        AsyncMock(**{"virtual_address.return_value": "10.0.0.2"}), AsyncMock(**{"get.return_value": docker})
    )
    endpoint = ContainerEndpoint(port="p", project="default", network=network)
    task = Member(
        name="web.1",
        swarm_service=ContainerSettings(service="web", ports=(ServicePort(Protocol.TCP, 80, 80),)),
    )
    assert (await services.virtual(intent, endpoint, task)).name == "web.tasks"
    await SwarmPools(store).release(pool, "10.0.0.2")
    before = (await store.get([])).revision
    assert await services.virtual(intent, endpoint, task) is None
    assert (await store.get([])).revision == before
