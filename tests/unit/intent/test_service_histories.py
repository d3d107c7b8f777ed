"""Random histories of services, their backends and ports, one after the other and all at once."""

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.support.tiers import sized

from plait.intent import Intent, IntentError, PortSpec, audit
from plait.intent.services.service_spec import ServiceSpec, parse_health, parse_port
from plait.model.checks import Invalid
from plait.model.networks.dns_names import names_of_port, names_of_service
from plait.store.api import Store

Operation = tuple[str, ...]

networks = st.sampled_from(["n1", "n2"])
names = st.sampled_from(["a", "b", "s", "S"])
addresses = st.sampled_from(["10.0.0.2", "10.0.0.5", "fd00::3"])
weights = st.sampled_from(["1", "3", "16"])

operations = st.one_of(
    st.tuples(st.just("port"), networks, names),
    st.tuples(st.just("port"), networks, names),
    st.tuples(st.just("port called"), networks, names, names),
    st.tuples(st.just("drop port"), names),
    st.tuples(st.just("call port"), names, names),
    st.tuples(st.just("rename port"), names, names),
    st.tuples(st.just("readdress"), names, addresses),
    st.tuples(st.just("bare"), names),
    st.tuples(st.just("one more"), names, addresses),
    st.tuples(st.just("service"), networks, names),
    st.tuples(st.just("service"), networks, names),
    st.tuples(st.just("service at"), networks, names, addresses),
    st.tuples(st.just("service called"), networks, names, names),
    st.tuples(st.just("rename service"), names, names),
    st.tuples(st.just("drop service"), names),
    st.tuples(st.just("add"), names, names, weights),
    st.tuples(st.just("add"), names, names, weights),
    st.tuples(st.just("weigh"), names, names, weights),
    st.tuples(st.just("drain"), names, names),
    st.tuples(st.just("remove"), names, names),
    st.tuples(st.just("drop all of"), networks),
    st.tuples(st.just("network"), networks),
)


def spec(network: str, name: str, **others: tuple[str, ...]) -> ServiceSpec:
    return ServiceSpec(name=name, network=network, ports=(parse_port("80"),), **others)


WAYS: dict[str, Callable[..., Coroutine[None, None, object]]] = {
    "port": lambda intent, network, name: intent.ports.create(PortSpec(network=network, name=name)),
    "port called": lambda intent, network, name, called: intent.ports.create(
        PortSpec(network=network, name=name, hostname=called)
    ),
    "drop port": lambda intent, name: intent.ports.delete(name),
    "call port": lambda intent, name, called: intent.ports.set(name, hostname=called),
    "rename port": lambda intent, name, other: intent.ports.set(name, name=other),
    "readdress": lambda intent, name, address: intent.ports.set(name, addresses=(address,)),
    "bare": lambda intent, name: intent.ports.set(name, addresses=()),
    "one more": lambda intent, name, address: intent.secondary_addresses.add(name, address=address),
    "service": lambda intent, network, name: intent.services.create(spec(network, name)),
    "service at": lambda intent, network, name, address: intent.services.create(
        spec(network, name, addresses=(address,))
    ),
    "service called": lambda intent, network, name, alias: intent.services.create(
        spec(network, name, aliases=(alias,))
    ),
    "rename service": lambda intent, name, other: intent.services.set(name, name=other),
    "drop service": lambda intent, name: intent.services.delete(name),
    "add": lambda intent, service, port, weight: intent.backends.add(service, port, weight=int(weight)),
    "weigh": lambda intent, service, port, weight: intent.backends.set(service, port, weight=int(weight)),
    "drain": lambda intent, service, port: intent.backends.drain(service, port),
    "remove": lambda intent, service, port: intent.backends.remove(service, port),
    "drop all of": lambda intent, network: intent.networks.delete(network, cascade=True),
    "network": lambda intent, network: intent.networks.create(network, subnets=["10.0.0.0/28"]),
}


async def grant(intent: Intent, operation: Operation) -> None:
    """Carry out an operation; a refusal is as good an outcome as any."""
    what, *args = operation
    try:
        await WAYS[what](intent, *args)
    except (IntentError, Invalid):
        return


async def begin(intent: Intent) -> None:
    for network in ("n1", "n2"):
        await intent.networks.create(network, subnets=["10.0.0.0/28", "fd00::/125"])


async def everything_adds_up(store: Store) -> None:
    assert await audit(store) == []
    intent = Intent(store)
    ports, services = await intent.ports.list(), await intent.services.list()
    for network in await intent.networks.list():
        of_ports = {name for port in ports if port.network == network.id for name in names_of_port(port)}
        of_services = Counter(
            name for each in services if each.network == network.id for name in names_of_service(each)
        )
        assert not of_ports & of_services.keys()
        assert all(count == 1 for count in of_services.values())
    for service in services:
        backends = [each.backend for each in (await intent.services.state(service.id)).backends]
        slots = Counter(slot for each in backends for slot in each.slots)
        assert all(count == 1 for count in slots.values()), slots
        assert all(each.ips for each in backends)


@settings(max_examples=sized(120), deadline=None)
@given(st.lists(operations, min_size=5, max_size=30))
@pytest.mark.ci
def test_after_every_operation_services_add_up(interleaving, history: list[Operation]) -> None:
    async def run() -> None:
        store = interleaving(0)
        intent = Intent(store)
        await begin(intent)
        for operation in history:
            await grant(intent, operation)
            await everything_adds_up(store)

    asyncio.run(run())


@settings(max_examples=sized(120), deadline=None)
@given(st.lists(st.lists(operations, min_size=2, max_size=8), min_size=2, max_size=5), st.integers(0, 2**32))
@pytest.mark.ci
def test_concurrent_users_of_services_leave_a_consistent_store(
    interleaving, histories: list[list[Operation]], seed: int
) -> None:
    async def run() -> None:
        store = interleaving(seed)
        await begin(Intent(store))

        async def user(history: list[Operation]) -> None:
            intent = Intent(store)
            for operation in history:
                await grant(intent, operation)

        await asyncio.gather(*(user(history) for history in histories))
        await everything_adds_up(store)

    asyncio.run(run())


texts = st.text(max_size=12) | st.sampled_from(["80", "80:8080/tcp=http", "tcp", "http:/x", "a.b", "tasks.x"])


@settings(max_examples=sized(150), deadline=None)
@given(texts, texts, texts, st.lists(texts, max_size=2), st.lists(texts, max_size=2))
@pytest.mark.ci
def test_any_service_is_made_or_refused(
    interleaving, name: str, port: str, health: str, addresses: list[str], aliases: list[str]
) -> None:
    async def run() -> None:
        store = interleaving(0)
        intent = Intent(store)
        await begin(intent)
        before = (await store.snapshot("")).items
        try:
            await intent.services.create(
                ServiceSpec(
                    name=name,
                    network="n1",
                    ports=(parse_port(port),),
                    addresses=tuple(addresses),
                    health=parse_health(health).of(None),
                    aliases=tuple(aliases),
                )
            )
        except (IntentError, Invalid):
            assert (await store.snapshot("")).items == before
        assert await audit(store) == []

    asyncio.run(run())
