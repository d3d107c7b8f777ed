"""Random histories of ways in and out, one after the other and all at once: the store adds up."""

import asyncio
from collections.abc import Callable, Coroutine

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.support.tiers import sized
from tests.unit.intent.outside import routed_out

from plait.intent import Intent, IntentError, PortSpec, audit
from plait.intent.external.publishing import parse_number
from plait.intent.external.snat_addresses import claim_exit, give_back_exit
from plait.intent.networks.qos import QosChange, QosTarget
from plait.intent.services.service_spec import ServiceSpec
from plait.model.checks import Invalid
from plait.model.routing.external import V6Egress
from plait.model.security.policy import Protocol
from plait.model.services import ServicePort
from plait.store.api import Store

Operation = tuple[str, ...]

ports = st.sampled_from(["a", "b"])
floating = st.sampled_from(["f", "g", "203.0.113.9"])
addresses = st.sampled_from(["", "203.0.113.9", "203.0.113.1", "2001:db8::9"])
insides = st.sampled_from(["", "10.0.0.2", "10.0.0.77", "fd00::2"])
hosts = st.sampled_from(["", "h1", "h2"])
numbers = st.sampled_from(["80", "81:80", "53/udp"])
subnets = st.sampled_from(["ext4", "ext6", "web4", "web6"])

operations = st.one_of(
    st.tuples(st.just("floating"), floating, addresses, ports),
    st.tuples(st.just("floating"), floating, addresses, st.just("")),
    st.tuples(st.just("assign"), floating, ports, insides),
    st.tuples(st.just("assign"), floating, ports, insides),
    st.tuples(st.just("release"), floating),
    st.tuples(st.just("drop floating"), floating),
    st.tuples(st.just("publish"), numbers, ports, hosts),
    st.tuples(st.just("publish"), numbers, ports, hosts),
    st.tuples(st.just("publish service"), numbers, hosts),
    st.tuples(st.just("unpublish"), st.sampled_from(["80/tcp", "81/tcp", "53/udp"])),
    st.tuples(st.just("port"), ports),
    st.tuples(st.just("drop port"), ports),
    st.tuples(st.just("drop port"), ports),
    st.tuples(st.just("more"), ports),
    st.tuples(st.just("less"), ports, insides),
    st.tuples(st.just("readdress"), ports, insides),
    st.tuples(st.just("limit"), floating),
    st.tuples(st.just("gateway"), hosts),
    st.tuples(st.just("no gateway")),
    st.tuples(st.just("interface"), subnets),
    st.tuples(st.just("drop interface"), subnets),
    st.tuples(st.just("drop router")),
    st.tuples(st.just("router")),
    st.tuples(st.just("subnet")),
    st.tuples(st.just("drop subnet"), subnets),
    st.tuples(st.just("drop network"), st.sampled_from(["ext", "web"])),
    st.tuples(st.just("network")),
    st.tuples(st.just("service")),
    st.tuples(st.just("drop service")),
    st.tuples(st.just("backend"), ports),
    st.tuples(st.just("exit"), st.sampled_from(["h1", "h2"])),
    st.tuples(st.just("no exit"), st.sampled_from(["h1", "h2"])),
    st.tuples(st.just("drop host"), st.sampled_from(["h1", "h2"])),
)


async def _exit(intent: Intent, host: str) -> None:
    await claim_exit(intent.store, host, (await intent.networks.get("ext")).id)


async def _no_exit(intent: Intent, host: str) -> None:
    await give_back_exit(intent.store, host, (await intent.networks.get("ext")).id)


WAYS: dict[str, Callable[..., Coroutine[None, None, object]]] = {
    "floating": lambda intent, name, address, port: intent.floating.create(
        "ext", name=name, address=address or None, port=port or None
    ),
    "assign": lambda intent, ref, port, inside: intent.floating.assign(ref, port, inside=inside or None),
    "release": lambda intent, ref: intent.floating.release(ref),
    "drop floating": lambda intent, ref: intent.floating.delete(ref),
    "publish": lambda intent, number, port, host: intent.published.publish(
        parse_number(number), network="ext", port=port, host=host or None
    ),
    "publish service": lambda intent, number, host: intent.published.publish(
        parse_number(number), network="ext", service="s", host=host or None
    ),
    "unpublish": lambda intent, ref: intent.published.unpublish(ref),
    "port": lambda intent, name: intent.ports.create(PortSpec(network="web", name=name)),
    "drop port": lambda intent, name: intent.ports.delete(name),
    "more": lambda intent, name: intent.secondary_addresses.add(name, address="10.0.0.77"),
    "less": lambda intent, name, address: intent.secondary_addresses.remove(name, address),
    "readdress": lambda intent, name, address: intent.ports.set(name, addresses=(address or "10.0.0.3",)),
    "limit": lambda intent, ref: intent.limits.set(QosTarget.FLOATING, ref, QosChange(egress=(1000, None))),
    "gateway": lambda intent, host: intent.gateways.set(
        "edge", "ext", v6=V6Egress.NAT66, hosts=[host] if host else []
    ),
    "no gateway": lambda intent: intent.gateways.unset("edge"),
    "interface": lambda intent, subnet: intent.interfaces.add("edge", subnet),
    "drop interface": lambda intent, subnet: intent.interfaces.remove("edge", subnet),
    "drop router": lambda intent: intent.routers.delete("edge", cascade=True),
    "router": lambda intent: intent.routers.create("edge"),
    "subnet": lambda intent: intent.subnets.create("ext", "203.0.113.0/24", name="ext4"),
    "drop subnet": lambda intent, name: intent.subnets.delete(name),
    "drop network": lambda intent, name: intent.networks.delete(name, cascade=True),
    "network": lambda intent: intent.networks.create("ext", physical="office"),
    "service": lambda intent: intent.services.create(
        ServiceSpec(name="s", network="web", ports=(ServicePort(Protocol.TCP, 80, 80),))
    ),
    "drop service": lambda intent: intent.services.delete("s", cascade=True),
    "backend": lambda intent, port: intent.backends.add("s", port),
    "exit": _exit,
    "no exit": _no_exit,
    "drop host": lambda intent, name: intent.hosts.delete(name),
}


async def grant(intent: Intent, operation: Operation) -> None:
    """Carry out an operation; a refusal is as good an outcome as any."""
    what, *args = operation
    try:
        await WAYS[what](intent, *args)
    except (IntentError, Invalid):
        return


async def begin(intent: Intent) -> None:
    """Make the things that most operations need, so that more than their refusal is tested."""
    await routed_out(intent)
    for host in ("h1", "h2"):
        await intent.hosts.create(host)
    await intent.floating.create("ext", name="f")
    await grant(intent, ("service",))


async def it_adds_up(store: Store) -> None:
    """Check that each floating address of a port leads to an address of its own."""
    assert await audit(store) == []
    intent = Intent(store)
    stands_for = [(each.port, each.inside) for each in await intent.floating.list() if each.port is not None]
    assert len(set(stands_for)) == len(stands_for)


@settings(max_examples=sized(150), deadline=None)
@given(st.lists(operations, min_size=5, max_size=40))
@pytest.mark.ci
def test_after_every_operation_the_store_adds_up(interleaving, history: list[Operation]) -> None:
    async def run() -> None:
        store = interleaving(0)
        await begin(Intent(store))
        for operation in history:
            await grant(Intent(store), operation)
            await it_adds_up(store)

    asyncio.run(run())


@settings(max_examples=sized(200), deadline=None)
@given(st.lists(st.lists(operations, min_size=2, max_size=8), min_size=2, max_size=5), st.integers(0, 2**32))
@pytest.mark.ci
def test_concurrent_users_of_outside_networks_leave_a_consistent_store(
    interleaving, users: list[list[Operation]], seed: int
) -> None:
    async def run() -> None:
        store = interleaving(seed)
        await begin(Intent(store))

        async def user(history: list[Operation]) -> None:
            intent = Intent(store)
            for operation in history:
                await grant(intent, operation)

        await asyncio.gather(*(user(each) for each in users))
        await it_adds_up(store)

    asyncio.run(run())
