"""The egress of Docker's networks: by default, by options, and when a new release changes these."""

import pytest
from tests.unit.docker.test_networks import Cluster

from plait.intent import InUse, PortSpec, audit, egress
from plait.intent.external.publishing import PortNumber
from plait.intent.lookup.listing import routers_on


@pytest.fixture
async def cluster():
    made = Cluster()
    await made.intent.networks.create("office", physical="office", subnets=["203.0.113.0/24"])
    yield made
    assert await audit(made.store) == []


async def leads_to(cluster: Cluster, network: str = "web") -> list[str]:
    """Return the names of the network's routers without a gateway, and of the others' external networks."""
    routers = await routers_on(cluster.store, (await cluster.intent.networks.get(network)).id)
    names = await cluster.intent.gateways.networks(routers)
    return [each.name if each.gateway is None else names[each.gateway.network] for each in routers]


async def test_only_new_networks_that_are_not_internal_get_the_host_uplink(cluster: Cluster) -> None:
    h1, h2 = cluster.host("h1"), cluster.host("h2")
    await cluster.create(h1, network="old")
    await egress.enable_host_uplink(cluster.store)
    await cluster.create(h2, network="old")
    await cluster.create(h1, network="inner", internal=True)
    ids = [await cluster.create(each, network="web") for each in (h1, h2)]
    assert [await leads_to(cluster, each) for each in ("old", "inner", "web")] == [[], [], ["plait/host"]]
    await h1.remove(ids[0])
    assert await leads_to(cluster) == ["plait/host"]
    await h2.remove(ids[1])
    assert await cluster.intent.routers.list() == []


@pytest.mark.parametrize("has_uplink", [False, True])
@pytest.mark.parametrize(("option", "value"), [("external", "office"), ("router", "edge")])
async def test_an_option_ends_with_the_last_docker_network_that_names_it(
    cluster: Cluster, option: str, value: str, has_uplink: bool
) -> None:
    if has_uplink:
        await egress.enable_host_uplink(cluster.store)
    await cluster.intent.routers.create("edge")
    h1, h2 = cluster.host("h1"), cluster.host("h2")
    ids = [await cluster.create(each, network="web", **{option: value}) for each in (h1, h2)]
    await h1.remove(ids[0])
    await cluster.create(h1, network="web")
    assert await leads_to(cluster) == [value]
    await h2.remove(ids[1])
    assert await leads_to(cluster) == (["plait/host"] if has_uplink else [])


async def test_published_ports_follow_their_network_to_the_host_uplink(cluster: Cluster) -> None:
    uplink = await egress.enable_host_uplink(cluster.store)
    h1, h2 = cluster.host("h1"), cluster.host("h2")
    named = await cluster.create(h2, network="web", external="office")
    await cluster.create(h1, network="web")
    await cluster.intent.ports.create(PortSpec(name="a", network="web"))
    await cluster.intent.published.publish(PortNumber(8080, 80), network="office", port="a")
    await h2.remove(named)
    (moved,) = await cluster.intent.published.list()
    assert (moved.network, moved.number, moved.target_port) == (uplink.id, 8080, 80)
    with pytest.raises(InUse, match=r"network 'web' has 1 published port \(8080/tcp\)"):
        await cluster.create(h2, network="web", external="office")
    await cluster.intent.published.unpublish(moved.id)
    await cluster.create(h2, network="web", external="office")
    assert await leads_to(cluster) == ["office"]
