"""Floating addresses, and what becomes of them when ports go."""

import pytest
from tests.unit.intent.outside import routed_out

from plait.intent import Full, Intent, IntentError, InUse, NotFound, PortSpec, Taken, audit
from plait.intent.external.publishing import parse_number
from plait.intent.external.snat_addresses import claim_exit
from plait.intent.services.service_spec import ServiceSpec
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import AddressPair
from plait.model.routing.external import FloatingAddress
from plait.model.security.policy import Protocol
from plait.model.services import ServicePort
from plait.store import keys
from plait.store.memory import MemoryStore


async def test_a_floating_address_is_a_ports_in_three_places(intent: Intent, store: MemoryStore) -> None:
    await routed_out(intent)
    free = await intent.floating.create("ext", name="f")
    assert (free.address, free.port, free.inside) == ("203.0.113.2", None, None)
    port = await intent.ports.get("a")
    made = await intent.floating.assign("f", "a")
    assert (made.port, made.port_network, made.inside) == (port.id, port.network, "10.0.0.2")
    record = (await store.get([keys.floating(made.id)])).items[keys.floating(made.id)].value
    assert decode(FloatingAddress, record) == made
    below = keys.floating_of_network(port.network, made.id)
    assert (await store.get([below])).items[below].value == record
    assert list((await store.snapshot(keys.used.prefix(port.id))).items) == [
        keys.used(port.id, "floating", made.id)
    ]
    released = await intent.floating.release("203.0.113.2")
    assert released == free
    assert (await store.snapshot(keys.USED)).items == {}
    assert await intent.floating.list() == [free]
    await intent.floating.delete(free.id)
    assert await intent.floating.list() == []


async def test_a_floating_address_is_made_for_an_address_of_a_port(intent: Intent, refused) -> None:
    await routed_out(intent)
    await intent.secondary_addresses.add("a", address="10.0.0.77")
    create = intent.floating.create
    first = await create("ext", port="a")
    assert first.inside == "10.0.0.2"
    second = await create("ext", port="a", inside="10.0.0.77", address="203.0.113.99")
    assert (second.address, second.inside) == ("203.0.113.99", "10.0.0.77")
    six = await create("ext", port="a", version=6)
    assert (six.address, six.inside) == ("2001:db8::2", "fd00::2")
    assert (await create("ext", port="b", inside="fd00::3")).address == "2001:db8::3"
    assert [each.address for each in await intent.floating.list()] == [
        "203.0.113.2",
        "203.0.113.99",
        "2001:db8::2",
        "2001:db8::3",
    ]


async def test_a_floating_address_that_can_not_be_is_refused(
    intent: Intent, store: MemoryStore, refused
) -> None:
    await routed_out(intent)
    ext = await intent.networks.get("ext")
    await claim_exit(store, "h1", ext.id)
    await intent.floating.create("ext", name="f", address="203.0.113.9")
    create = intent.floating.create
    await refused(create("ext", name="f"), Taken, "there is a floating IP 'f' in project 'default'")
    await refused(create("ext", address="203.0.113.9"), Taken, "203.0.113.9 is taken by floating IP 'f'")
    await refused(create("ext", address="203.0.113.1"), Invalid, "203.0.113.1 is the gateway of")
    await refused(create("ext", address="203.0.113.2"), Taken, "203.0.113.2 is taken by host 'h1'")
    await refused(create("ext", address="203.0.113.255"), Invalid, "network or broadcast address")
    await refused(
        create("ext", address="198.51.100.1"),
        IntentError,
        "198.51.100.1 lies outside the subnets of network 'ext' (203.0.113.0/24, 2001:db8::/64)",
    )
    await refused(create("ext", address="x"), Invalid, "address 'x' is not an IPv4 or IPv6 address")
    await refused(create("web"), IntentError, "network 'web' is not external")
    await refused(create("nope"), NotFound, "there is no network 'nope'")
    await refused(create("ext", port="nope"), NotFound, "there is no port 'nope'")
    await refused(create("ext", inside="10.0.0.2"), Invalid, "inside address 10.0.0.2 belongs to a port")
    families = "are of two families: choose one for both"
    await refused(create("ext", address="2001:db8::9", inside="10.0.0.2", port="a"), Invalid, families)
    await refused(create("ext", address="203.0.113.7", version=6), Invalid, families)
    await refused(
        create("ext", port="a", inside="10.0.0.3"), IntentError, "port 'a' has no address 10.0.0.3: choose"
    )
    await intent.networks.create("only4", physical="lab", subnets=["198.51.100.0/24"])
    await refused(create("only4", version=6), NotFound, "network 'only4' has no IPv6 subnet")
    await intent.ports.create(PortSpec(network="web", name="four", addresses=("10.0.0.50",)))
    await refused(create("ext", port="four", version=6), IntentError, "port 'four' has no IPv6 address, but")


async def test_a_full_pool_is_named(intent: Intent, refused) -> None:
    await routed_out(intent, pool=("203.0.113.5", "203.0.113.6"))
    made = [(await intent.floating.create("ext")).address for _ in range(2)]
    assert made == ["203.0.113.5", "203.0.113.6"]
    await refused(intent.floating.create("ext"), Full, "all of 203.0.113.5-203.0.113.6 of 203.0.113.0/24")
    assert (await intent.floating.create("ext", address="203.0.113.7")).address == "203.0.113.7"
    await intent.floating.delete("203.0.113.5")
    assert (await intent.floating.create("ext")).address == "203.0.113.5"


async def test_one_address_stands_for_one_and_each_has_one(intent: Intent, refused) -> None:
    await routed_out(intent)
    await intent.floating.create("ext", name="f", port="a")
    await intent.floating.create("ext", name="g")
    port = await intent.ports.get("a")
    await refused(
        intent.floating.assign("f", "b"),
        Taken,
        f"floating IP 203.0.113.2 is assigned to port 'a' ({port.id}) already: "
        "run 'plait floating release f'",
    )
    await refused(
        intent.floating.assign("g", "a"),
        Taken,
        "address 10.0.0.2 of port 'a' has floating IP 203.0.113.2 already: run 'plait floating release f'",
    )
    await refused(intent.floating.release("g"), IntentError, "203.0.113.3 is not assigned")
    await refused(intent.floating.get("203.0.113.77"), NotFound, "no floating IP '203.0.113.77'")


async def test_a_floating_address_may_stand_for_one_that_ports_share(
    intent: Intent, store: MemoryStore, refused
) -> None:
    await routed_out(intent)
    for name in ("a", "b"):
        await intent.ports.set(name, address_pairs=[AddressPair("10.0.0.200/32")])
    made = await intent.floating.create("ext", name="f", port="a", inside="10.0.0.200")
    assert made.inside == "10.0.0.200"
    again = intent.floating.create("ext", port="b", inside="10.0.0.200")
    await refused(again, Taken, "address 10.0.0.200 of port 'b' has floating IP 203.0.113.2 already")
    await refused(intent.ports.set("a", address_pairs=[]), InUse, "run 'plait floating release f' first")
    assert await audit(store) == []


@pytest.mark.parametrize("inside", ["10.0.0.2", "10.0.0.200"])
async def test_an_address_has_one_floating_ip_of_each_external_network(
    intent: Intent, store: MemoryStore, refused, inside: str
) -> None:
    await routed_out(intent)
    await intent.ports.set("a", address_pairs=[AddressPair("10.0.0.200/32")])
    await intent.networks.create("second", physical="lab", subnets=["198.51.100.0/24"])
    await intent.routers.create("other")
    await intent.interfaces.add("other", "web4", address="10.0.0.254")
    await intent.gateways.set("other", "second")
    for network in ("ext", "second"):
        made = await intent.floating.create(network, port="a", inside=inside)
        await refused(intent.floating.create(network, port="a", inside=inside), Taken, made.address)
    assert [each.inside for each in await intent.floating.list()] == [inside, inside]
    assert await audit(store) == []


async def test_without_a_way_out_the_command_that_makes_one_is_named(intent: Intent, refused) -> None:
    await routed_out(intent)
    await intent.networks.create("lone", subnets=["10.9.0.0/24"])
    lone = await intent.ports.create(PortSpec(network="lone", name="lone"))
    subnet = lone.addresses[0].subnet
    create = intent.floating.create
    problem = "no router connects address 10.9.0.2 of port 'lone' to network 'ext': "
    await refused(
        create("ext", port="lone"),
        IntentError,
        f"{problem}'plait router interface add ROUTER {subnet}' and 'plait router set-gateway ROUTER ext'",
    )
    await intent.subnets.create("lone", "10.8.0.0/24", name="beside")
    await intent.interfaces.add("edge", "beside")
    await refused(
        create("ext", port="lone"),
        IntentError,
        f"{problem}'plait router interface add edge {subnet}' attaches its subnet to router 'edge', "
        "which has that gateway",
    )
    await intent.interfaces.remove("edge", "beside")
    await intent.routers.create("r")
    await intent.interfaces.add("r", subnet)
    await refused(
        create("ext", port="lone"),
        IntentError,
        f"{problem}'plait router set-gateway r ext' connects 'r' to it",
    )
    await intent.networks.create("lab", physical="lab")
    await intent.gateways.set("r", "lab")
    await refused(
        create("ext", port="lone"),
        IntentError,
        "router 'r' has its gateway on another network: choose that network",
    )
    await intent.gateways.unset("r")
    await intent.gateways.set("r", "ext")
    assert (await create("ext", port="lone")).inside == "10.9.0.2"


async def test_another_projects_port_and_address_are_not_ones_own(
    intent: Intent, store: MemoryStore, refused
) -> None:
    await routed_out(intent)
    other = Intent(store, project="other")
    await intent.floating.create("ext", name="f", address="203.0.113.9")
    port = await intent.ports.get("a")
    await other.floating.create("default/ext", name="f")
    await refused(other.floating.assign("f", "a"), NotFound, "there is no port 'a' in project 'other'")
    await refused(other.floating.assign("f", port.id), NotFound, f"there is no port '{port.id}' in project")
    await refused(other.floating.get("203.0.113.9"), NotFound, "no floating IP '203.0.113.9' in project")
    await refused(other.floating.create("ext"), NotFound, "there is no network 'ext' in project 'other'")


async def test_the_id_selects_an_address_that_two_networks_have(intent: Intent, refused) -> None:
    await routed_out(intent)
    await intent.networks.create("lab", physical="lab", subnets=["203.0.113.0/24"])
    one = await intent.floating.create("ext", address="203.0.113.9")
    await intent.floating.create("lab", address="203.0.113.9")
    await refused(intent.floating.get("203.0.113.9"), IntentError, "there are 2 floating IPs")
    assert await intent.floating.get(one.id) == one


async def test_an_address_that_something_leads_to_stays_the_ports(intent: Intent, refused) -> None:
    await routed_out(intent)
    await intent.secondary_addresses.add("a", address="10.0.0.77")
    await intent.floating.create("ext", name="f", port="a", inside="10.0.0.77")
    leads = "203.0.113.2 is assigned to 10.0.0.77 of port 'a': run 'plait floating release f' first"
    await refused(intent.secondary_addresses.remove("a", "10.0.0.77"), InUse, leads)
    await refused(intent.ports.set("a", addresses=("10.0.0.2", "fd00::2")), InUse, leads)
    await intent.ports.set("a", addresses=("10.0.0.77", "10.0.0.78"))
    await intent.floating.release("f")
    assert (await intent.secondary_addresses.remove("a", "10.0.0.77")).ips == ("10.0.0.78",)


async def test_a_port_that_goes_lets_go_of_everything_at_once(
    intent: Intent, store: MemoryStore, watched_commits
) -> None:
    await routed_out(intent)
    await intent.floating.create("ext", name="f", port="a")
    await intent.floating.create("ext", name="other", port="b")
    await intent.published.publish(parse_number("80"), network="ext", port="a")
    ports = (ServicePort(Protocol.TCP, 80, 80),)
    await intent.services.create(ServiceSpec(name="s", network="web", ports=ports))
    await intent.backends.add("s", "a")
    port = await intent.ports.get("a")
    before = len(watched_commits)
    await intent.ports.delete("a")
    assert len(watched_commits) - before == 1
    free = await intent.floating.get("f")
    assert (free.port, free.inside) == (None, None)
    assert (await intent.floating.get("other")).port is not None
    assert await intent.published.list() == []
    assert (await store.snapshot(keys.used.prefix(port.id))).items == {}
    assert (await store.snapshot(keys.SERVICES)).items.keys() == {
        keys.service((await intent.services.get("s")).id)
    }


async def test_a_port_that_much_leads_to_goes_in_steps_that_are_each_whole(intent: Intent, store) -> None:
    await routed_out(intent)
    addresses = [f"10.0.0.{number}" for number in range(100, 125)]
    await intent.ports.create(PortSpec(network="web", name="big", addresses=tuple(addresses)))
    for address in addresses:
        await intent.floating.create("ext", port="big", inside=address)
    for port in range(1, 20):
        await intent.published.publish(parse_number(str(port)), network="ext", port="big")
    await intent.connections.connect("a", "big")
    await intent.ports.delete("big")
    assert {each.port for each in await intent.floating.list()} == {None}
    assert len(await intent.floating.list()) == 25
    assert await intent.published.list() == []


async def test_a_network_that_goes_with_its_ports_lets_go_of_addresses_outside(intent: Intent) -> None:
    await routed_out(intent)
    await intent.floating.create("ext", name="f", port="a")
    await intent.routers.delete("edge", cascade=True)
    await intent.networks.delete("web", cascade=True)
    assert (await intent.floating.get("f")).port is None


@pytest.fixture
def watched_commits(store: MemoryStore, monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Every commit that was made since."""
    made: list[object] = []
    commit = store.commit

    async def watched(compares, writes):
        if writes:
            made.append(writes)
        return await commit(compares, writes)

    monkeypatch.setattr(store, "commit", watched)
    return made


async def test_a_floating_address_takes_the_mac_that_it_is_given(intent: Intent, refused) -> None:
    await routed_out(intent)
    mac = "fa:16:3e:00:00:05"
    assert (await intent.floating.create("ext", mac="FA-16-3E-00-00-05")).mac == mac
    await refused(intent.floating.create("ext", mac=mac), Taken, f"MAC {mac} is taken in network 'ext'")
    assert await audit(intent.store) == []


async def test_a_peers_gateway_serves_floating_ips_and_published_ports_once_a_route_leads_there(
    intent: Intent, store: MemoryStore, refused
) -> None:
    await routed_out(intent)
    await intent.networks.create("partner", physical="partner")
    await intent.subnets.create("partner", "198.51.100.0/24")
    await intent.hosts.create("h1")
    side = await intent.routers.create("side")
    await intent.gateways.set("side", "partner", hosts=["h1"])
    for ends in (("edge", "side"), ("side", "edge")):
        await intent.peerings.add(*ends)
    await refused(intent.floating.create("partner", port="a"), IntentError, "no router connects")
    await intent.routes.add("edge", "172.16.0.0/12", via="side")
    assert (await intent.floating.create("partner", port="a")).inside == "10.0.0.2"
    shared = await intent.floating.create("partner")
    await intent.published.publish_all([parse_number("80")], port="b", address=shared.id)
    assert (await intent.floating.get(shared.id)).router == side.id
    assert await audit(store) == []
