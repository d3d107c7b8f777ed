"""Any request leads to a consistent store or a refusal; never to a crash."""

import asyncio
from collections.abc import Callable, Coroutine

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.support.tiers import sized
from tests.unit.intent.outside import routed_out

from plait.intent import Intent, IntentError, PortSpec, audit
from plait.intent.external.publishing import PortNumber, parse_number
from plait.intent.networks.qos import QosChange, QosTarget
from plait.intent.networks.subnet_options import parse_route
from plait.intent.ports.address_pairs import parse_pair
from plait.intent.ports.dhcp_options import parse_option
from plait.model import spelling
from plait.model.checks import Invalid
from plait.model.security.policy import Direction, Protocol
from plait.store.memory import MemoryStore

LIKELY = [
    "n",
    "p",
    "10.0.0.0/24",
    "10.0.0.5",
    "fd00::/64",
    "fe80::1%eth0",
    "fe80::%eth0/64",
    "0.0.0.0/0",
    "::/0",
    "::1",
]
text = st.text(max_size=20) | st.sampled_from(LIKELY) | st.text("0123456789abcdef:./%", max_size=20)
texts = st.lists(text, max_size=3).map(tuple)
optional = st.none() | text
specs = st.fixed_dictionaries(
    {
        "network": text | st.just("n"),
        "name": optional,
        "host": optional,
        "device": optional,
        "addresses": texts,
        "subnets": texts,
        "mac": optional,
        "multicast": texts,
    }
).map(lambda settings: PortSpec(**settings))


def answered(operation: Callable[[Intent], Coroutine[None, None, object]]) -> None:
    async def run() -> None:
        store = MemoryStore()
        intent = Intent(store)
        await intent.networks.create("n", subnets=["10.0.0.0/24", "fd00::/64"])
        await intent.hosts.create("h")
        before = (await store.snapshot("")).items
        try:
            await operation(intent)
        except (IntentError, Invalid):
            assert (await store.snapshot("")).items == before
        assert await audit(store) == []

    asyncio.run(run())


@settings(max_examples=sized(150), deadline=None)
@given(specs)
@pytest.mark.ci
def test_any_port_is_made_or_refused(spec: PortSpec) -> None:
    answered(lambda intent: intent.ports.create(spec))


@settings(max_examples=sized(150), deadline=None)
@given(text, text, optional)
def test_any_subnet_is_made_or_refused(prefix: str, name: str, gateway: str | None) -> None:
    answered(lambda intent: intent.subnets.create("n", prefix, name=name, gateway=gateway))


@settings(max_examples=sized(60), deadline=None)
@given(text, st.integers(), st.integers(), st.lists(text, max_size=3))
def test_any_network_is_made_or_refused(name: str, mtu_bytes: int, vni: int, subnets: list[str]) -> None:
    answered(lambda intent: intent.networks.create(name, mtu_bytes=mtu_bytes, vni=vni, subnets=subnets))


@settings(max_examples=sized(60), deadline=None)
@given(text)
def test_any_name_is_found_or_not(ref: str) -> None:
    answered(lambda intent: intent.networks.get(ref))
    answered(lambda intent: intent.ports.delete(ref))
    answered(lambda intent: intent.subnets.delete(ref))
    answered(lambda intent: intent.hosts.delete(ref))
    answered(lambda intent: intent.ports.list(network=ref))
    answered(lambda intent: intent.ports.list(host=ref))


numbers = st.none() | st.integers()


@settings(max_examples=sized(100), deadline=None)
@given(text, text, texts, optional)
def test_any_router_leads_somewhere_or_is_refused(
    name: str, subnet: str, hops: tuple[str, ...], other: str | None
) -> None:
    async def operation(intent: Intent) -> None:
        await intent.routers.create("r")
        (four, six) = sorted(await intent.subnets.list("n"), key=lambda each: each.version)
        await intent.interfaces.add("r", four.id)
        await intent.interfaces.add("r", six.id)
        for attempt in (
            lambda: intent.routers.create(name),
            lambda: intent.interfaces.add(name, four.id, address=other),
            lambda: intent.interfaces.add(name, six.id, address=subnet),
            lambda: intent.interfaces.remove("r", subnet),
            lambda: intent.routes.add("r", subnet, next_hops=hops, via=other),
            lambda: intent.routes.remove("r", subnet),
            lambda: intent.peerings.add("r", name),
            lambda: intent.peerings.remove("r", name),
            lambda: intent.routers.delete(name, cascade=True),
        ):
            await refused_or_done(attempt)

    answered(operation)


@settings(max_examples=sized(150), deadline=None)
@given(
    st.builds(
        dict,
        name=optional,
        priority=st.integers(),
        family=numbers,
        protocol=st.sampled_from((*Protocol, Protocol("gre"), Protocol("ah"), Protocol("200"))),
        ports=st.none() | st.tuples(st.integers(), st.integers()),
        icmp_type=numbers,
        icmp_code=numbers,
        cidr=optional,
        remote_group=optional,
        address_group=optional,
    )
)
def test_any_rule_is_made_or_refused(fields: dict[str, object]) -> None:
    async def operation(intent: Intent) -> None:
        await intent.groups.create("n")
        await intent.address_groups.create("p")
        await refused_or_done(lambda: intent.rules.add("n", Direction.EGRESS, **fields))

    answered(operation)


@settings(max_examples=sized(100), deadline=None)
@given(text, text, texts)
def test_any_group_and_pair_is_made_or_refused(one: str, other: str, prefixes: tuple[str, ...]) -> None:
    async def operation(intent: Intent) -> None:
        await intent.ports.create(PortSpec(network="n", name="p"))
        for attempt in (
            lambda: intent.groups.create(one),
            lambda: intent.members.add(one, [other, "p"]),
            lambda: intent.connections.connect(one, other),
            lambda: intent.connections.connect(one, "p"),
            lambda: intent.connections.disconnect("p", one),
            lambda: intent.address_groups.create(one, prefixes),
            lambda: intent.address_groups.add(one, prefixes),
            lambda: intent.address_groups.remove(one, prefixes),
            lambda: intent.address_groups.delete(other),
            lambda: intent.groups.set(one, name=other),
            lambda: intent.groups.delete(other),
        ):
            await refused_or_done(attempt)

    answered(operation)


@settings(max_examples=sized(150), deadline=None)
@given(
    text,
    st.sampled_from(["", "66=", "6/59=", "66=text:", "66=ip:", "66=hex:", "10.0.0.0/8=", "10.0.0.9,"]),
    text,
)
def test_any_option_route_and_pair_is_read_or_refused(before: str, middle: str, after: str) -> None:
    for parse in (parse_option, parse_route, parse_pair):
        for written in (middle + after, before + middle + after):
            try:
                parse(written)
            except Invalid:
                continue


@settings(max_examples=sized(100), deadline=None)
@given(texts, texts, optional, texts, st.integers())
def test_endpoint_options_are_stored_or_refused_for_any_input(
    dns: tuple[str, ...], search: tuple[str, ...], domain: str | None, pairs: tuple[str, ...], lease_s: int
) -> None:
    async def operation(intent: Intent) -> None:
        for attempt in (
            lambda: intent.subnets.create("n", "10.1.0.0/24", dns=dns, search=search, lease_s=lease_s),
            lambda: intent.subnets.create("n", "fd01::/64", ntp=dns, domain=domain),
            lambda: intent.ports.create(
                PortSpec(network="n", name="p", address_pairs=tuple(map(parse_pair, pairs)), hostname=domain)
            ),
            lambda: intent.ports.create(PortSpec(network="n", name="q", groups=search)),
        ):
            await refused_or_done(attempt)

    answered(operation)


async def refused_or_done(attempt: Callable[[], Coroutine[None, None, object]]) -> None:
    try:
        await attempt()
    except (IntentError, Invalid):
        return


@settings(max_examples=sized(100), deadline=None)
@given(text, text, texts, optional, st.integers(), numbers)
@pytest.mark.ci
def test_outside_options_are_stored_or_refused_for_any_input(
    one: str, other: str, several: tuple[str, ...], maybe: str | None, number: int, target: int | None
) -> None:
    async def operation(intent: Intent) -> None:
        await routed_out(intent)
        await intent.hosts.create("h1")
        await intent.floating.create("ext", name="f")
        for attempt in (
            lambda: intent.networks.create(one, physical=other),
            lambda: intent.subnets.create("ext", "198.51.100.0/24", pool=(one, other)),
            lambda: intent.subnets.set("ext4", pool=(one, other)),
            lambda: intent.subnets.create("ext", one, gateway=maybe),
            lambda: intent.gateways.set(one, other),
            lambda: intent.gateways.set("edge", one, hosts=several),
            lambda: intent.floating.create("ext", address=maybe, name=one, port="a", inside=other),
            lambda: intent.floating.create(one, port=other),
            lambda: intent.floating.assign(one, "a"),
            lambda: intent.floating.assign("f", one, inside=maybe),
            lambda: intent.floating.release(one),
            lambda: intent.published.publish(
                PortNumber(number, target), network="ext", port="a", host=maybe, inside=several
            ),
            lambda: intent.published.publish(PortNumber(number), network=one, service=other, name=maybe),
            lambda: intent.published.unpublish(one),
            lambda: intent.limits.set(QosTarget.FLOATING, one, QosChange(egress=(number, target))),
            lambda: intent.limits.set(QosTarget.PORT, "a", QosChange(ingress=(number, target), dscp=target)),
            lambda: intent.floating.delete(one),
            lambda: intent.networks.delete(one, cascade=True),
        ):
            await refused_or_done(attempt)

    answered(operation)


@settings(max_examples=sized(150), deadline=None)
@given(text, st.sampled_from(["80/", ":80", "10mbit/", "1.5gbit", "af", "/udp"]), text)
def test_any_number_rate_and_mark_is_read_or_refused(before: str, middle: str, after: str) -> None:
    for parse in (parse_number, spelling.rate, spelling.dscp):
        for written in (middle, middle + after, before + middle + after):
            try:
                parse(written)
            except Invalid:
                continue
