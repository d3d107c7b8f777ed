"""The pools and addresses that a swarm's leader gets, and the ports that its tasks get."""

from time import monotonic

import pytest
from tests.unit.docker.swarm.swarms import NETWORK, PREFIX, Node, Swarm

from plait.docker.driver.plugin import DockerPlugin
from plait.docker.driver.protocol import SWARM_SPACE
from plait.docker.swarm.allocator import LISTED_WITHIN_S
from plait.intent import Intent, PortSpec, Taken
from plait.model.entities import Port
from plait.net.devices.host_links import HostLinks
from plait.net.devices.links import Reached

SMALL = "swarm:10.9.0.0/28"


async def test_a_leader_gets_its_pool_its_network_and_addresses_without_the_store(leader: Node) -> None:
    await leader.follow()
    leader.lose_store()
    pool = await leader.call("IpamDriver.RequestPool", AddressSpace=SWARM_SPACE, Pool=PREFIX)
    network = {"NetworkID": "m" * 25, "Options": {"plait.network": "unknown"}}
    assert await leader.call("NetworkDriver.AllocateNetwork", **network) == {"Options": network["Options"]}
    assert await leader.request("10.0.0.7", pool["PoolID"]) == "10.0.0.7"
    assert await leader.request("", pool["PoolID"]) == "10.0.0.8"


async def new_subnet(node: Node) -> str:
    """Return the subnet of a network that names none, or the refusal."""
    reply = await node.call("IpamDriver.RequestPool", AddressSpace=SWARM_SPACE)
    if "Pool" in reply:
        await node.request(pool=reply["PoolID"])
    return reply.get("Error") or reply["Pool"]


async def test_subnets_come_from_the_free_end_of_the_operators_pools(
    leader: Node, swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def reached(_: HostLinks) -> list[Reached]:
        routes = {"10.0.0.0/8": False, "10.99.8.0/21": True, "10.99.21.0/24": False}
        return [Reached(prefix=to, device="eth0", is_on_link=is_on_link) for to, is_on_link in routes.items()]

    monkeypatch.setattr(HostLinks, "reached", reached)
    swarm.pools = {"DefaultAddrPool": ["10.98.0.0/22", "10.99.0.0/19"], "SubnetSize": 22}
    ipam = {"Config": [{"Subnet": "10.99.24.0/24", "Gateway": "10.99.24.1"}]}
    swarm.networks.append({"Id": "o" * 25, "Name": "o", "Scope": "swarm", "Driver": "overlay", "IPAM": ipam})
    await leader.follow()
    *given, outside = [await new_subnet(leader) for _ in range(6)]
    assert given == ["10.99.28.0/22", "10.99.16.0/22", "10.99.4.0/22", "10.99.0.0/22", "10.98.0.0/22"]
    assert outside.endswith("/24")
    await leader.follow()
    assert f"{outside} was not taken" in leader.problems
    assert "10.98.0.0/22, 10.99.0.0/19 had no free /22" in leader.problems
    await leader.follow(monotonic() + LISTED_WITHIN_S)
    assert "was not taken" not in leader.problems


async def test_dockers_default_pool_is_not_taken_for_a_choice(leader: Node, swarm: Swarm) -> None:
    await leader.request("10.0.0.1", "swarm:10.0.0.0/8")
    assert (await new_subnet(leader)).startswith(("172.", "192.168."))


async def test_a_network_gets_a_subnet_while_docker_does_not_show_the_pools(worker: Node) -> None:
    subnet = await new_subnet(worker)
    await worker.follow()
    assert f"{subnet} was not taken from the swarm's address pools, because Docker did not" in worker.problems


async def test_addresses_are_given_in_turn_and_once_also_by_a_restarted_agent(leader: Node) -> None:
    given = [await leader.request(pool=SMALL) for _ in range(3)]
    await leader.call("IpamDriver.ReleaseAddress", PoolID=SMALL, Address=given[0])
    leader.plugin = DockerPlugin(leader.site, leader.attachments)
    later = [await leader.request(pool=SMALL) for _ in range(11)]
    assert later == [f"10.9.0.{number}" for number in (*range(5, 14), 2, 14)]
    assert (
        await leader.request(pool=SMALL)
        == "[plait] pool 10.9.0.0/28 is full: create the network with a larger --subnet"
    )


async def test_no_address_of_a_listed_task_or_of_another_port_is_given(leader: Node, swarm: Swarm) -> None:
    assert await leader.request() == "10.0.0.2"
    swarm.add_task("web", "running", "10.0.0.3")
    swarm.add_task("web", "failed", "10.0.0.5")
    await leader.follow()
    await Intent(swarm.store).ports.create(PortSpec(network="back", addresses=("10.0.0.4",)))
    assert await leader.request() == "10.0.0.5"


async def test_an_address_whose_release_was_lost_becomes_free(leader: Node) -> None:
    tiny = "swarm:10.9.0.0/30"
    assert await leader.request(pool=tiny) == "10.9.0.2"
    await leader.follow(monotonic())
    assert "is full" in await leader.request(pool=tiny), "the swarm may not have committed it yet"
    await leader.follow(monotonic() + LISTED_WITHIN_S)
    assert await leader.request(pool=tiny) == "10.9.0.2"


async def test_plait_chooses_its_own_addresses_outside_the_reserve(leader: Node, swarm: Swarm) -> None:
    await leader.follow()
    assert (await Intent(swarm.store).ports.create(PortSpec(network="back"))).ips == ("10.0.0.224",)


@pytest.mark.parametrize(
    ("within", "given"), [("10.0.0.128/30", range(128, 132)), ("10.0.0.252/30", range(252, 255))]
)
async def test_tasks_get_only_the_addresses_of_a_range(leader: Node, within: str, given: range) -> None:
    pool = await leader.call("IpamDriver.RequestPool", AddressSpace=SWARM_SPACE, Pool=PREFIX, SubPool=within)
    assert await leader.request("10.0.0.200", pool["PoolID"]) == "10.0.0.200"
    assert [await leader.request(pool=pool["PoolID"]) for _ in given] == [f"10.0.0.{n}" for n in given]
    assert f"pool {within} is full" in await leader.request(pool=pool["PoolID"])


async def test_an_option_without_effect_is_refused_unless_the_pool_is_in_use(leader: Node) -> None:
    request = {"AddressSpace": SWARM_SPACE, "Pool": PREFIX, "Options": {"plait.netwrk": "web"}}
    assert "Error" in await leader.call("IpamDriver.RequestPool", **request)
    await leader.request()
    assert "Error" not in await leader.call("IpamDriver.RequestPool", **request)


async def test_an_encrypted_network_is_refused_in_a_plain_cluster(leader: Node) -> None:
    reply = await leader.call("NetworkDriver.AllocateNetwork", NetworkID=NETWORK, Options={"encrypted": ""})
    assert "needs an encrypted cluster" in reply["Err"]


@pytest.mark.parametrize("owner", ["web.1." + "t" * 25, "vm"])
async def test_a_task_gets_a_claimed_address_only_while_the_store_cannot_say_so(
    leader: Node, worker: Node, swarm: Swarm, owner: str
) -> None:
    await leader.follow()
    await worker.follow()
    intent, own = Intent(swarm.store), worker.site.own
    await intent.hosts.create("h2")
    ended = await intent.ports.create(PortSpec(aliases=(owner,), network="back", addresses=("10.0.0.4",)))

    async def start() -> Port:
        spec = PortSpec(network=ended.network, addresses=ended.ips, host="h2", device="task")
        return await worker.site.create_port("default", spec, is_owned=True)

    with pytest.raises(Taken):
        await start()
    worker.lose_store()
    task = await start()
    own.replica._set_outage("")
    await own.write()
    if owner == "vm":
        assert task.id in own.lost
        return
    assert own.records.port(task.id), "the other port's host may not have written its end yet"
    assert "address 10.0.0.4" in worker.problems
    await intent.ports.delete(ended.id)
    await own.write()
    assert (await intent.ports.get(task.id)).ips == ended.ips
