"""An address is promised until `Join`: it is refused as early as a port, and is freed if nobody uses it."""

import asyncio
from unittest.mock import patch

import pytest
from tests.histories.dockerd import Refused
from tests.histories.test_docker import restart
from tests.histories.test_docker_faults import on_host, run

from plait.agent.replica.addresses import MIN_SPARES
from plait.docker.driver import promises
from plait.docker.driver.endpoints import CREATED_WITHIN_S
from plait.docker.driver.protocol import MAC
from plait.intent import IntentError, PortSpec
from plait.model.entities import AddressPair
from plait.net.devices.links import LinkUnusable
from plait.store import keys
from plait.store.api import Delete

OWN_MAC, ENDPOINT = "02:00:00:00:00:01", "e" * 64


async def request(docker, mac=OWN_MAC, network="back", address=""):
    reply = await docker.call(
        "RequestAddress", PoolID=docker.pools[network], Address=address, Options={MAC: mac}
    )
    return reply["Address"].partition("/")[0]


async def create(docker, address, mac=OWN_MAC, endpoint=ENDPOINT, **more):
    about = {"NetworkID": docker.networks["back"], "EndpointID": endpoint}
    await docker.call(
        "CreateEndpoint", **about, Interface={"Address": f"{address}/24", "MacAddress": mac}, **more
    )
    return about


async def release(docker, address):
    await docker.call("ReleaseAddress", PoolID=docker.pools["back"], Address=address)


def promised(host):
    """Return the promised addresses, which the disk has, too."""
    addresses = {fixed.address for fixed in host.agent.own.addresses._promised}
    noted = host.agent.own.records.notes(promises._TOPIC, promises.Promise).values()
    assert addresses == {address for promise in noted for address in promise.ips}
    return addresses


def address_of(container, network="back"):
    return container.endpoints[network]["IPAddress"]


@on_host
async def test_a_port_has_its_groups_and_its_link_its_mark_from_the_first_write(host, docker):
    written, records = [], host.agent.own.records
    records.watchers.append(
        lambda changed: written.extend(port.groups for port in host.agent.ports().values())
    )
    jailed = await run(docker, "jailed", {"plait.groups": "jail"})
    assert set(written) == {host.groups["jail"]}
    assert [alias.split()[1] for alias in host.devices.values()] == [
        jailed.endpoints["back"]["EndpointID"][:12]
    ]


@pytest.mark.parametrize("is_cut", [False, True])
@pytest.mark.parametrize("call", ["RequestAddress", "CreateEndpoint"])
def test_a_start_outlasts_an_agent_that_is_killed_before_join(call, is_cut):
    @on_host
    async def scenario(host, docker):
        await docker.create_network("both", "10.3.0.0/24", prefix_v6="fd00:3::/64")
        await asyncio.sleep(2)
        host.set_cut(is_cut)
        host.after(call, host.restart_agent)
        await docker.start(web := docker.create("web", {"plait.groups": "jail"}, ("both",)))
        assert (web.state, web.networks) == ("running", ("both",))
        host.set_cut(False)
        await host.check_settled()

    scenario(29)


@on_host
async def test_the_next_agent_keeps_a_promise_with_the_groups_of_its_options(host, docker):
    about = await create(docker, address := await request(docker), Options={"plait.groups": "jail"})
    docker.is_failing = True  # No search for leftovers ends.
    host.restart_agent()
    assert await request(docker, "02:00:00:00:00:02") != address
    await docker.call("Join", **about, SandboxKey="/run/docker/netns/0123456789ab")
    port = host.agent.ports()[OWN_MAC]
    assert port.ips == (address,)
    assert set(host.groups["jail"]) <= set(port.groups)


@pytest.mark.parametrize("end", ["release", "delete", "dockerd", "agent", "network", "reboot"])
def test_an_unused_promise_is_freed(end):
    @on_host
    async def scenario(host, docker):
        address = await request(docker)
        about = {} if end == "release" else await create(docker, address)
        await asyncio.sleep(30)
        assert (promised(host), host.devices, host.agent.ports()) == ({address}, {}, {})
        match end:
            case "release":
                await release(docker, address)
            case "delete":
                await docker.call("DeleteEndpoint", **about)
                assert promised(host) == set()
                await release(docker, address)
            case "dockerd":
                docker.crash()
                await asyncio.sleep(5)
            case "agent":  # Docker's last calls have found no agent.
                host.restart_agent()
                await asyncio.sleep(5)
            case "network":
                await docker.remove_network("back")
                assert not (await host.intent.store.snapshot(keys.address.prefix(""))).items
            case "reboot":
                with patch.object(promises, "_boot_id", return_value="another"):
                    host.restart_agent()
        assert promised(host) == set()
        if end != "network":
            assert await request(docker, address=address) == address
            await release(docker, address)
        await host.check_settled()
        await host.check_like_fresh()

    scenario(28)


@on_host
async def test_a_late_release_leaves_an_address_to_its_next_promise(host, docker):
    await docker.call("DeleteEndpoint", **await create(docker, address := await request(docker)))
    with patch.object(host.agent.own.addresses, "choose", return_value=address):
        assert await request(docker, "02:00:00:00:00:02") == address
    await release(docker, address)
    assert promised(host) == {address}


@on_host
async def test_a_release_that_a_dead_dockerd_owes_is_not_taken_from_the_next_one(host, docker):
    await docker.call("DeleteEndpoint", **await create(docker, address := await request(docker)))
    docker.crash()
    await asyncio.sleep(5)
    with patch.object(host.agent.own.addresses, "choose", return_value=address):
        assert await request(docker, "02:00:00:00:00:02") == address
    await release(docker, address)
    assert promised(host) == set()


@on_host
async def test_a_recalled_address_stays_with_its_promise(host, docker):
    about = await create(docker, address := await request(docker))
    with pytest.raises(IntentError, match="h1"):
        await host.intent.ports.create(PortSpec(network="back", addresses=(address,)))
    await docker.call("Join", **about, SandboxKey="/run/docker/netns/0123456789ab")
    await asyncio.sleep(15)
    assert [port.ips for port in await host.intent.ports.list()] == [(address,)]


@on_host
async def test_a_recalled_address_is_returned_when_its_promise_ends(host, docker):
    address = await request(docker)
    wanted = asyncio.create_task(host.intent.ports.create(PortSpec(network="back", addresses=(address,))))
    await asyncio.sleep(1)
    assert not wanted.done()
    await release(docker, address)
    assert (await wanted).ips == (address,)


@on_host
async def test_no_other_port_gets_a_promised_address_or_mac(host, docker):
    await create(docker, address := await request(docker))
    with pytest.raises(Refused, match=f"address {address} is taken"):
        await request(docker, "02:00:00:00:00:02", address=address)
    with pytest.raises(Refused, match="another container's"):
        await request(docker)
    with pytest.raises(Refused, match="another container's"):
        await create(docker, address, endpoint="f" * 64)
    with pytest.raises(IntentError, match=f"MAC {OWN_MAC} is taken"):
        await host.agent.own.create("default", PortSpec(network="back", host="h1", mac=OWN_MAC))
    others = await asyncio.gather(*(run(docker, f"c{number}") for number in range(20)))
    assert len({address, *map(address_of, others)}) == 21


@on_host
async def test_a_host_without_the_store_promises_each_of_its_addresses_once(host, docker):
    host.set_cut(True)
    await asyncio.sleep(2)
    addresses = {await request(docker, f"02:00:00:00:01:0{number}") for number in range(MIN_SPARES)}
    assert len(addresses) == MIN_SPARES
    with pytest.raises(Refused, match="does not hold a free address"):
        await request(docker)


@on_host
async def test_a_subnet_that_is_deleted_after_the_promise_is_refused_before_join(host, docker):
    address = await request(docker)
    (subnet,) = await host.intent.subnets.list("back")
    await host.intent.store.commit([], [Delete(keys.subnet(subnet.network, subnet.id))])
    await asyncio.sleep(1)
    with pytest.raises(Refused, match="outside the subnets"):
        await create(docker, address)
    await release(docker, address)
    assert (promised(host), host.devices) == (set(), {})


@pytest.mark.parametrize(
    ("obstacle", "reason"),
    [
        ("container's MAC", "another container's"),
        ("port's MAC", "MAC 02:00:00:00:00:01 is taken"),
        ("address pair", "may send as"),
        ("full subnet", "is full"),
        ("mixed groups", "stateless"),
        ("link", "no memory"),
    ],
)
def test_a_container_that_can_t_have_a_port_is_refused_before_docker_29_would_drop_its_network(
    obstacle, reason
):
    @on_host
    async def scenario(host, docker):
        intent, docker.macs = host.intent, {"web": OWN_MAC}
        await intent.groups.create("plain", stateful=False)
        options = {"plait.groups": "jail,plain"} if obstacle == "mixed groups" else {}
        await docker.create_network("small", "10.3.0.0/28", options)
        match obstacle:
            case "container's MAC":
                docker.macs["first"] = OWN_MAC
                await run(docker, "first", networks=("small",))
            case "port's MAC":
                await intent.ports.create(PortSpec(network="small", host="h1", mac=OWN_MAC))
            case "address pair":
                pairs = (AddressPair("10.9.0.1/32", OWN_MAC),)
                await intent.ports.create(PortSpec(network="small", host="h1", address_pairs=pairs))
            case "full subnet":
                for number in range(13):
                    assert (await run(docker, f"c{number}", networks=("small",))).state == "running"
            case "link":  # Only the kernel's first refusal can't be foreseen.
                host.agent.links.make_veth = lambda *_: fail()
                await run(docker, "first")
        await asyncio.sleep(2)
        await docker.start(web := docker.create("web", {}, ("small",)))
        assert reason in web.error
        assert (web.networks, promised(host)) == (("small",), set())

    async def fail():
        raise LinkUnusable("no memory")

    scenario(29)


@on_host
async def test_a_container_keeps_both_addresses_over_a_restart(host, docker):
    await docker.create_network("both", "10.3.0.0/24", prefix_v6="fd00:3::/64")
    containers = [await run(docker, name, networks=("both",)) for name in ("a", "b")]
    before = sorted(port.ips for port in host.agent.ports().values())
    counts = []
    for container in containers:
        host.after("CreateEndpoint", lambda: counts.append((len(promised(host)), len(host.devices))))
        await restart(docker, container)
    assert counts == [(2, 1), (2, 1)]
    assert sorted(port.ips for port in host.agent.ports().values()) == before
    await host.check_settled()


@on_host
async def test_a_fixed_address_of_either_family_joins_a_chosen_one(host, docker):
    await docker.create_network("both", "10.3.0.0/24", prefix_v6="fd00:3::/64")
    for name, address in (("IPv4Address", "10.3.0.200"), ("IPv6Address", "fd00:3::200")):
        container = docker.create(name.lower(), {"plait.groups": "jail"}, ("both",))
        container.settings["both"] = {"IPAMConfig": {name: address}}
        await docker.start(container)
        assert address in container.endpoints["both"].values()
    await host.check_settled()


@on_host
async def test_a_container_with_a_fixed_mac_gets_its_former_address_under_another_name(host, docker):
    docker.macs = dict.fromkeys(("old", "new"), OWN_MAC)
    address = address_of(old := await run(docker, "old"))
    await docker.stop(old, remove=True)
    assert address_of(await run(docker, "new")) == address


@pytest.mark.parametrize("delay_s", [0.001, 0.004, 0.01, 0.1])
def test_a_join_that_outlives_its_dockerd_leaves_nothing(delay_s):
    @on_host
    async def scenario(host, docker):
        about = await create(docker, await request(docker))
        docker.crash()
        await asyncio.sleep(delay_s)
        await asyncio.wait(
            [joining := asyncio.create_task(docker.call("Join", **about, SandboxKey="/run/x"))]
        )
        joining.exception()
        await host.check_settled()

    scenario(28)


@pytest.mark.parametrize("fixed", [{}, {"IPv4Address": "10.3.0.50"}])
def test_a_refused_ipv6_address_frees_the_ipv4_one_at_once(fixed):
    @on_host
    async def scenario(host, docker):
        async def start(name, **addresses):
            container = docker.create(name, {}, ("both",))
            container.settings["both"] = {"IPAMConfig": addresses}
            await docker.start(container)
            return container

        await docker.create_network("both", "10.3.0.0/24", prefix_v6="fd00:3::/64")
        await asyncio.sleep(2)
        await start("owner", IPv6Address="fd00:3::100")
        refused = await start("typo", IPv6Address="fd00:3::100", **fixed)
        assert "fd00:3::100 is taken" in refused.error
        assert (len(host.agent.ports()), len(host.devices), promised(host)) == (1, 1, set())
        assert (await start("corrected", IPv6Address="fd00:3::101", **fixed)).state == "running"

    scenario(28)


@pytest.mark.parametrize("address", ["", "10.1.0.200"])
@pytest.mark.parametrize("end", ["time", "network"])
def test_an_address_is_freed_if_docker_gives_up_without_a_call(address, end):
    @on_host
    async def scenario(host, docker):
        await asyncio.sleep(5)
        await request(docker, address=address)
        if end == "network":
            await docker.remove_network("back")
            assert not (await host.intent.store.snapshot(keys.address.prefix(""))).items
        else:
            await asyncio.sleep(CREATED_WITHIN_S + 1)
        assert (promised(host), host.devices, host.agent.ports()) == (set(), {}, {})

    scenario(28)


@on_host
async def test_an_endpoint_that_docker_creates_very_late_gets_its_address(host, docker):
    address = await request(docker)
    await asyncio.sleep(CREATED_WITHIN_S + 1)
    await docker.call("Join", **await create(docker, address), SandboxKey="/run/docker/netns/0123456789ab")
    assert host.agent.ports()[OWN_MAC].ips == (address,)


def test_containers_that_restart_at_once_keep_their_addresses_if_docker_names_them():
    @on_host
    async def scenario(host, docker):
        containers = [await run(docker, f"c{number}") for number in range(4)]
        addresses = [*map(address_of, containers)]
        for container in containers:
            await docker.stop(container)
        await asyncio.gather(*map(docker.start, reversed(containers)))
        assert [*map(address_of, containers)] == addresses

    scenario(29)


@on_host
async def test_a_refused_address_spares_an_endpoint_with_that_mac_that_has_joined_meanwhile(host, docker):
    address, has_joined = await request(docker), asyncio.Event()

    async def refuse_late(port, spec):
        await has_joined.wait()
        raise IntentError("address 10.1.0.200 is taken", "choose another")

    with patch.object(host.agent.own, "add_address", refuse_late):
        twin = asyncio.create_task(request(docker, address="10.1.0.200"))
        await asyncio.sleep(1)
        about = await create(docker, address)
        await docker.call("Join", **about, SandboxKey="/run/docker/netns/0123456789ab")
        has_joined.set()
        with pytest.raises(Refused, match="is taken"):
            await twin
    assert [port.ips for port in host.agent.ports().values()] == [(address,)]
