"""Docker networks of several hosts that stand for networks of Plait's, on one store."""

import asyncio
from collections.abc import Mapping
from unittest.mock import AsyncMock, patch

import pytest
from tests.unit.frontends.sites import site_of

from plait.agent.options.config import Config
from plait.docker.driver.networks import MOST_PROPOSED, DockerNetworks
from plait.docker.driver.protocol import GENERIC, INTERNAL, NetworkRequest, Pool, PoolRequest
from plait.intent import Intent, IntentError, InUse, PortSpec, Stale, audit
from plait.intent.ports.deletion import delete_ports
from plait.model.checks import Invalid
from plait.model.entities import Network
from plait.model.routing.external import V6Egress
from plait.store.api import StoreUnavailable
from plait.store.memory import MemoryStore


class Cluster:
    """Hosts whose Dockers say what Docker says."""

    def __init__(self) -> None:
        self.store = MemoryStore()
        self.intent = Intent(self.store)
        self._number = 0
        self._sites = []

    def host(self, name: str) -> DockerNetworks:
        self._sites.append(site_of(Config(host=name), self.store))
        return DockerNetworks(self._sites[-1])

    async def catch_up(self) -> None:
        """Do the work of the hosts' watches, which don't run here."""
        for site in self._sites:
            await site.own.replica.refresh()

    def new_id(self) -> str:
        self._number += 1
        return f"{self._number:064x}"

    async def create(
        self,
        at: DockerNetworks,
        *,
        subnet: str = "",
        gateway: str = "",
        internal: bool = False,
        **options: str,
    ) -> str:
        """`docker network create`; returns Docker's id."""
        pool = await at.pool(PoolRequest(pool=subnet))
        given = {GENERIC: {f"plait.{name}": value for name, value in options.items()}, INTERNAL: internal}
        of = Pool(pool=pool.prefix, gateway=gateway or pool.gateway)
        request = NetworkRequest(network_id=self.new_id(), options=given, v4=[of])
        await at.create(request)
        return request.network_id

    async def prefixes(self) -> Mapping[str, list[str]]:
        networks: list[Network] = await self.intent.networks.list()
        return {
            each.name: [subnet.prefix for subnet in await self.intent.subnets.list(each.id)]
            for each in networks
        }


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


async def test_hosts_meet_by_the_network_s_name_whatever_pool_they_were_given(cluster: Cluster) -> None:
    h1, h2 = cluster.host("h1"), cluster.host("h2")
    ids = [await cluster.create(each, network="web") for each in (h1, h2)]
    (prefix,) = (await cluster.prefixes())["web"]
    one, other = [(await each.get(id)) for each, id in zip((h1, h2), ids, strict=True)]
    assert one.network == other.network
    assert one.pools[0].id == prefix
    assert other.pools[0].id != prefix
    assert one.pools[0].subnet == other.pools[0].subnet
    assert await audit(cluster.store) == []


async def test_a_host_without_ipv6_refuses_only_a_subnet_of_ipv6(cluster: Cluster) -> None:
    h1 = cluster.host("h1")
    with patch("plait.net.host_uplink.link.versions", return_value=(4,)):
        with pytest.raises(Invalid, match="subnet fd00::/64 needs IPv6"):
            await cluster.create(h1, subnet="fd00::/64", network="dual")
        await cluster.create(h1, subnet="10.0.0.0/24", network="web")
    assert await cluster.prefixes() == {"web": ["10.0.0.0/24"]}


async def test_a_host_without_ipv6_joins_a_network_that_has_it_on_other_hosts(cluster: Cluster) -> None:
    await cluster.create(cluster.host("h1"), subnet="fd00::/64", network="dual")
    await cluster.create(cluster.host("h2"), subnet="10.0.0.0/24", network="web")
    with patch("plait.net.host_uplink.link.versions", return_value=(4,)):
        await cluster.create(h3 := cluster.host("h3"), subnet="fd00::/64", network="dual")
        with pytest.raises(Invalid, match="subnet fd01::/64 needs IPv6"):
            await cluster.create(h3, subnet="fd01::/64", network="web")


@pytest.mark.parametrize(
    "step", ["agent.replica.writer.plan_unused", "frontends.engines.provisioning.give_up"]
)
async def test_a_network_is_removed_although_a_step_first_loses_to_other_writers(cluster, step):
    site = site_of(Config(host="h1"), cluster.store)
    host = DockerNetworks(site)
    id = await cluster.create(host, network="web")
    port = await site.own.create("default", PortSpec(network="web", host="h1", device="p0123-012345678"))
    await site.own.write()
    with patch(f"plait.{step}", side_effect=Stale("others change it", "try again")):
        site.own.remove(port)
        await host.remove(id)
    assert site.own.writer.problems
    await site.own.write()
    assert await cluster.prefixes() == {}


@pytest.mark.parametrize(("is_auxiliary", "left"), [(True, []), (False, ["web"])])
async def test_only_an_endpoint_that_comes_during_its_removal_keeps_a_network(cluster, is_auxiliary, left):
    """Another host's proxy creates its port again until it learns that the site is gone."""
    host = cluster.host("h1")
    id = await cluster.create(host, network="web")
    late = [PortSpec(network=(await host.get(id)).network, is_auxiliary=is_auxiliary)]

    async def delete_and_create(*arguments, **options):
        await delete_ports(*arguments, **options)
        if late:
            await cluster.intent.ports.create(late.pop())

    with patch("plait.frontends.engines.provisioning.delete_ports", delete_and_create):
        await host.remove(id)
    assert (late, list(await cluster.prefixes())) == ([], left)


@pytest.mark.ci
async def test_all_hosts_at_once_make_one_network_and_remove_it(cluster: Cluster) -> None:
    hosts = [cluster.host(f"h{number}") for number in range(8)]
    for _ in range(5):
        ids = await asyncio.gather(*(cluster.create(host, network="web") for host in hosts))
        assert list(await cluster.prefixes()) == ["web"]
        assert len((await cluster.prefixes())["web"]) == 1
        await asyncio.gather(*(host.remove(id) for host, id in zip(hosts, ids, strict=True)))
        assert await cluster.prefixes() == {}
    assert await audit(cluster.store) == []


async def test_a_network_goes_although_the_store_failed_during_its_removal(cluster, monkeypatch) -> None:
    h1 = cluster.host("h1")
    id = await cluster.create(h1, network="web")
    with monkeypatch.context() as patch:
        patch.setattr(
            "plait.frontends.engines.provisioning.give_up", AsyncMock(side_effect=StoreUnavailable("off"))
        )
        await h1.remove(id)
    assert list(await cluster.prefixes()) == ["web"]
    await cluster._sites[0].own.write()
    assert await cluster.prefixes() == {}


async def test_a_call_that_comes_twice_changes_nothing(cluster: Cluster) -> None:
    h1 = cluster.host("h1")
    request = NetworkRequest(network_id=cluster.new_id(), v4=[Pool(pool="10.0.0.0/24")])
    await h1.create(request)
    before = await h1.get(request.network_id)
    await h1.create(request)
    assert await h1.get(request.network_id) == before
    await h1.remove(request.network_id)
    await h1.remove(request.network_id)
    assert await cluster.prefixes() == {}


async def test_equal_subnets_on_one_host_stay_separate(cluster: Cluster) -> None:
    h1 = cluster.host("h1")
    ids = [await cluster.create(h1, subnet="10.0.0.0/24", network=name) for name in ("red", "blue")]
    pools = [(await h1.get(id)).pools[0] for id in ids]
    assert [pool.id for pool in pools] == ["10.0.0.0/24", "10.0.0.0/24#2"]
    assert [(await h1.with_pool(pool.id))[0].id for pool in pools] == ids


async def test_network_of_a_user_stays_when_docker_removes_its_own(cluster: Cluster) -> None:
    h1 = cluster.host("h1")
    await cluster.intent.networks.create("web", subnets=["10.0.0.0/24"])
    await h1.remove(await cluster.create(h1, network="web"))
    assert await cluster.prefixes() == {"web": ["10.0.0.0/24"]}


async def test_network_made_by_docker_stays_while_a_user_has_a_port_there(cluster: Cluster) -> None:
    h1 = cluster.host("h1")
    id = await cluster.create(h1, network="web")
    await cluster.intent.ports.create(PortSpec(network="web", name="mine"))
    await h1.remove(id)
    assert list(await cluster.prefixes()) == ["web"]


async def test_a_network_that_docker_has_is_deleted_by_force_alone(cluster: Cluster) -> None:
    h1 = cluster.host("h1")
    id = await cluster.create(h1, network="web")
    with pytest.raises(InUse, match="is a Docker network of 1 host"):
        await cluster.intent.networks.delete("web")
    (subnet,) = await cluster.intent.subnets.list("web")
    with pytest.raises(InUse, match="is in a Docker network of host 'h1'"):
        await cluster.intent.subnets.delete(subnet.id)
    await cluster.intent.networks.delete("web", cascade=True)
    await cluster.catch_up()
    assert await h1.find(id) is None
    assert await audit(cluster.store) == []


async def test_a_host_that_is_deleted_holds_no_network(cluster: Cluster) -> None:
    await cluster.intent.hosts.create("h1")
    id = await cluster.create(cluster.host("h1"), network="web")
    await cluster.intent.hosts.delete("h1")
    assert await cluster.host("h1").find(id) is None
    await cluster.intent.subnets.delete((await cluster.intent.subnets.list("web"))[0].id)
    await cluster.intent.networks.delete("web")


async def test_an_ipam_option_says_which_network_is_meant(cluster: Cluster) -> None:
    network = await cluster.intent.networks.create("web")
    await cluster.intent.subnets.create(network.id, "10.0.0.0/24", gateway="10.0.0.254")
    pool = await cluster.host("h1").pool(PoolRequest(options={"plait.network": "web"}))
    assert (pool.prefix, pool.gateway) == ("10.0.0.0/24", "10.0.0.254/24")


async def test_a_router_of_its_own_leads_out_and_goes_with_the_network(cluster: Cluster) -> None:
    outside = await cluster.intent.networks.create("office", physical="office")
    hosts = [cluster.host(f"h{number}") for number in range(4)]
    ids = await asyncio.gather(*(cluster.create(each, network="web", external="office") for each in hosts))
    (router,) = await cluster.intent.routers.list()
    assert router.gateway is not None
    assert router.gateway.network == outside.id
    # Docker's `--ipv6` without a prefix gets a unique local one.
    assert router.gateway.v6_way("fd12:3456::/64") is V6Egress.NAT66
    assert router.gateway.v6_way("2001:db8::/64") is V6Egress.ROUTED
    await asyncio.gather(*(host.remove(id) for host, id in zip(hosts, ids, strict=True)))
    assert await cluster.intent.routers.list() == []
    assert list(await cluster.prefixes()) == ["office"]
    assert await audit(cluster.store) == []


async def test_a_user_s_router_stays_whatever_it_is_called(cluster: Cluster) -> None:
    await cluster.intent.networks.create("office", physical="office")
    await cluster.intent.routers.create("web")
    await cluster.intent.routers.create("edge")
    h1 = cluster.host("h1")
    for option in ({"external": "office"}, {"router": "edge"}):
        await h1.remove(await cluster.create(h1, network="web", **option))
        assert [each.name for each in await cluster.intent.routers.list()] == ["edge", "web"]
        assert list(await cluster.prefixes()) == ["office"]


async def test_hosts_that_ask_for_one_gateway_at_once_all_get_it(cluster: Cluster) -> None:
    hosts = [cluster.host(f"h{number}") for number in range(4)]
    options = {"network": "web", "subnet": "10.0.0.0/24", "gateway": "10.0.0.254/24"}
    await asyncio.gather(*(cluster.create(host, **options) for host in hosts))
    (subnet,) = await cluster.intent.subnets.list("web")
    assert subnet.gateway == "10.0.0.254"


async def test_limits_are_a_network_s_from_its_first_host_on_and_never_passed_over(cluster: Cluster) -> None:
    hosts = [cluster.host(f"h{number}") for number in range(4)]
    await asyncio.gather(*(cluster.create(host, network="web", egress="10mbit") for host in hosts))
    await cluster.create(hosts[0], network="web")
    with pytest.raises(IntentError, match=r"with other limits: .* 'plait qos set network'"):
        await cluster.create(hosts[0], network="web", egress="20mbit")


async def test_hosts_that_name_no_groups_have_those_of_the_others(cluster: Cluster) -> None:
    one, other, third = map(cluster.host, ("h1", "h2", "h3"))
    groups = [(await cluster.intent.groups.create(name)).id for name in ("shops", "watched")]
    first = await cluster.create(one, network="web", groups="shops")
    assert (await other.get(await cluster.create(other, network="web"))).groups == (groups[0],)
    own = await cluster.create(third, network="web", groups="watched")
    assert (await third.get(own)).groups == (groups[1],)
    assert (await one.get(first)).groups == (groups[0],)
    assert (await other.get(await cluster.create(other, network="elsewhere"))).groups == ()


async def test_docker_network_can_not_change_the_gateway_of_an_existing_subnet(cluster: Cluster) -> None:
    await cluster.intent.networks.create("web", subnets=["10.0.0.0/24"])
    with pytest.raises(IntentError, match="leave out --gateway"):
        await cluster.create(cluster.host("h1"), network="web", subnet="10.0.0.0/24", gateway="10.0.0.9/24")
    (subnet,) = await cluster.intent.subnets.list("web")
    assert subnet.gateway == "10.0.0.1"


@pytest.mark.parametrize(
    ("pool", "error"),
    [
        (
            Pool(address_space="LocalDefault", pool="172.17.0.0/16"),
            "create the network with '--ipam-driver plait'",
        ),
        (Pool(pool="10.0.0.0/24", aux_addresses={"r": "10.0.0.5/24"}), "--aux-address r=10.0.0.5 can't be"),
    ],
)
async def test_a_pool_that_would_not_do_on_several_hosts_is_refused(
    cluster: Cluster, pool: Pool, error: str
) -> None:
    with pytest.raises(Invalid, match=error):
        await cluster.host("h1").create(NetworkRequest(network_id=cluster.new_id(), v4=[pool]))
    assert await cluster.prefixes() == {}


async def test_an_internal_network_stays_so_whatever_comes_later(cluster: Cluster) -> None:
    h1, h2 = cluster.host("h1"), cluster.host("h2")
    id = await cluster.create(h1, network="db", internal=True)
    network = await cluster.intent.networks.get("db")
    assert network.is_internal
    await cluster.intent.networks.create("office", physical="office")
    with pytest.raises(IntentError, match="'db' is internal, so no router can be on it"):
        await cluster.create(h2, network="db", external="office")
    # A command has undone it.
    await cluster.intent.networks.set("db", is_internal=False)
    await cluster.catch_up()
    await h1.keep_in(await h1.get(id))
    assert (await cluster.intent.networks.get("db")).is_internal


async def test_a_network_that_leads_out_can_not_become_internal(cluster: Cluster) -> None:
    h1 = cluster.host("h1")
    await cluster.intent.networks.create("office", physical="office")
    await cluster.create(h1, network="web", external="office")
    with pytest.raises(IntentError, match=r"joined to 1 router \(.*\): leave out --internal"):
        await cluster.create(h1, network="web", internal=True)
    assert not (await cluster.intent.networks.get("web")).is_internal


async def test_refused_docker_network_leaves_nothing(cluster: Cluster) -> None:
    h1 = cluster.host("h1")
    await cluster.intent.networks.create("web", subnets=["10.0.0.0/24"], vni=7)
    before = await cluster.store.snapshot("")
    for options, error in (
        ({"network": "web", "vni": "8"}, "its vni is 7, not 8"),
        ({"network": "web", "subnet": "10.1.0.0/24"}, "has the subnet 10.0.0.0/24, not 10.1.0.0/24"),
        ({"network": "new", "vni": "7"}, "VNI 7 is taken"),
        ({"network": "new", "groups": "nobody"}, "no group 'nobody'"),
        ({"network": "new", "router": "nobody"}, "no router 'nobody'"),
        ({"network": "new", "external": "web"}, "is not external"),
        ({"network": "new", "internal": True, "external": "web"}, "an internal network has no egress"),
    ):
        with pytest.raises((IntentError, Invalid), match=error):
            await cluster.create(h1, **options)
    after = await cluster.store.snapshot("")
    assert {key for key in after.items if "cursor" not in key} == {
        key for key in before.items if "cursor" not in key
    }


@pytest.mark.ci
async def test_an_engine_that_turns_down_every_prefix_is_refused_and_may_ask_again_later(
    cluster: Cluster,
) -> None:
    await cluster.intent.networks.create("web", subnets=["10.0.0.0/24"])
    h1 = cluster.host("h1")
    for wanted in (PoolRequest(), PoolRequest(options={"plait.network": "web"})):
        held = [(await h1.pool(wanted)).id for _ in range(MOST_PROPOSED)]
        with pytest.raises(Invalid, match="for no new network, because this host reaches it otherwise"):
            await h1.pool(wanted)
        assert (await h1.pool(PoolRequest(pool="10.0.0.0/24"))).prefix == "10.0.0.0/24", "a user's own choice"
        for id in held:
            h1.release_pool(id)
        await cluster.create(h1)


async def test_a_person_s_prefix_is_never_taken_for_a_chosen_one(cluster: Cluster) -> None:
    await cluster.intent.networks.create("web", subnets=["10.0.0.0/24"])
    with pytest.raises(IntentError, match=r"has the subnet 10\.0\.0\.0/24, not 10\.200\.1\.0/24"):
        await cluster.create(cluster.host("h1"), network="web", subnet="10.200.1.0/24")


async def test_another_domain_is_refused_also_without_a_subnet(cluster: Cluster) -> None:
    await cluster.create(cluster.host("h1"), network="web", domain="one.example")
    await cluster.create(cluster.host("h2"), network="web", domain="one.example")
    with pytest.raises(IntentError, match=r"its domain one\.example"):
        await cluster.create(cluster.host("h3"), network="web", domain="two.example")
