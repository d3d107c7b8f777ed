"""The host uplink in the store: its switch, its published ports, and all that it refuses."""

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.intent import Intent, IntentError, NotFound, PortSpec, Taken, egress
from plait.intent.external.publishing import PortNumber, merged
from plait.model.checks import Invalid
from plait.model.routing.external import FIRST_SHARED_PORT, LAST_SHARED_PORT, V6Egress, snat_ports
from plait.model.routing.host_uplink import covers, listen_addresses
from plait.store import keys


@pytest.fixture
async def web(intent: Intent) -> None:
    network = await intent.networks.create("web", subnets=["10.0.0.0/24", "2001:db8:7::/64"])
    uplink = await egress.enable_host_uplink(intent.store)
    await egress.connect(intent, network, router=None, external=uplink.id)
    for name in "ab":
        await intent.ports.create(PortSpec(name=name, network="web"))


async def test_all_hosts_at_once_enable_one_uplink_and_disabling_leaves_nothing(intent: Intent) -> None:
    assert (
        len(
            {
                each.id
                for each in await asyncio.gather(*(egress.enable_host_uplink(intent.store) for _ in range(5)))
            }
        )
        == 1
    )
    await egress.disable_host_uplink(intent.store)
    left = (await intent.store.snapshot("")).items
    assert [key for key in left if not key.startswith(keys.CURSORS)] == []


async def test_a_cluster_without_it_names_the_command(intent: Intent, refused) -> None:
    await intent.routers.create("edge")
    await refused(intent.gateways.set("edge", "host"), NotFound, "'plait host-uplink enable' switches it on")


async def test_global_ipv6_addresses_are_translated_too(intent: Intent, web: None) -> None:
    (router,) = await intent.routers.list()
    assert router.gateway.v6_way("2001:db8:7::/64") is V6Egress.NAT66


async def test_things_that_need_an_address_of_their_own_are_refused(
    intent: Intent, web: None, refused
) -> None:
    await intent.routers.create("edge")
    own = Intent(intent.store, project="plait")
    await own.routers.create("inside")
    for request in (
        intent.floating.create(network="host"),
        intent.gateways.set("edge", "host", snat=False),
        intent.gateways.set("edge", "host", v6=V6Egress.ROUTED),
        intent.gateways.set("edge", "host", hosts=["h1"]),
        own.ports.create(PortSpec(network="host")),
        own.interfaces.add("inside", (await own.subnets.list("host"))[0].id),
    ):
        await refused(request, IntentError, "the host uplink has only the hosts' own addresses")


async def test_a_number_is_shared_only_at_different_addresses(intent: Intent, web: None, refused) -> None:
    def publish(port: str, *listen: str):
        return intent.published.publish(PortNumber(53, listen=listen), network="host", port=port)

    first = await publish("a", "127.0.0.1")
    await refused(publish("b"), Taken, "53/tcp of network 'host' is published")
    await refused(publish("b", "0.0.0.0"), Taken, "53/tcp of network 'host' is published")
    second = await publish("b", "192.0.2.1")
    assert (first.number, second.public_number, second.target_port) == (53, 53, 53)
    assert second.number > LAST_SHARED_PORT
    assert [await intent.published.unpublish("53/tcp") for _ in range(2)] == [first, second]
    twice = [PortNumber(80, 81), PortNumber(80, 82, listen=("::1",))]
    await refused(intent.published.publish_all(twice, network="host", port="a"), Taken, "is named twice")


def test_bindings_of_one_port_are_merged() -> None:
    numbers = [PortNumber(80, listen=(each,)) for each in ("0.0.0.0", "::", "127.0.0.1")]
    assert merged([*numbers, PortNumber(81, listen=("::1",))]) == [
        PortNumber(80),
        PortNumber(81, listen=("::1",)),
    ]


@given(
    st.lists(
        st.one_of(st.ip_addresses().map(str), st.sampled_from(["", "::", "0.0.0.0", "[::1]"]), st.text())
    )
)
def test_addresses_to_listen_at_are_refused_or_cover_each_other_nowhere(texts: list[str]) -> None:
    try:
        found = listen_addresses(texts)
    except Invalid:
        return
    assert listen_addresses(found) == found
    assert not any(covers(one, other) for one in found for other in found if one != other)


@given(st.sets(st.integers(1, 65535)))
def test_source_ports_avoid_all_published_ones(published: set[int]) -> None:
    first, last = snat_ports(published)
    assert not any(first <= each <= last for each in published)
    assert last - first >= (LAST_SHARED_PORT - FIRST_SHARED_PORT) // (len(published) + 1) - 1


def test_source_ports_move_above_a_range_that_is_published_whole() -> None:
    assert snat_ports(()) == snat_ports([80, 61000]) == (32768, 60999)
    assert snat_ports(range(30000, 61000)) == (61001, 65535)
