"""Services and their backends: what is made, what is refused, and what stays as it is."""

import asyncio
import itertools

import pytest
from tests.support.stores import FaultyStore

from plait.intent import Intent, PortSpec, audit
from plait.intent.errors import Full, IntentError, InUse, NotFound, Taken
from plait.intent.lookup.uses import uses_of
from plait.intent.services.service_spec import HealthCheckChange, ServiceSpec, parse_health, parse_port
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.entities import AddressPair, Ipv6Mode
from plait.model.networks import addresses
from plait.model.security.policy import Protocol
from plait.model.services import Affinity, BackendHealth, Check, HealthCheck, ServicePort
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore


def spec(name="web", network="n", *ports, **others):
    return ServiceSpec(
        name=name, network=network, ports=tuple(parse_port(each) for each in ports or ("80",)), **others
    )


@pytest.fixture
async def world(intent):
    """Networks n (both families) and m, ports a, b, c in n and d in m."""
    await intent.networks.create("n", subnets=["10.0.0.0/24", "fd00::/64"])
    await intent.networks.create("m", subnets=["10.1.0.0/24"])
    for name in "abc":
        await intent.ports.create(PortSpec(network="n", name=name))
    await intent.ports.create(PortSpec(network="m", name="d"))
    return intent


async def test_a_service_gets_an_address_of_each_family_and_a_mac(world, store) -> None:
    service = await world.services.create(spec("web", "n", "80:8080/tcp=http", "53/udp", aliases=("www",)))
    assert service.ips == ("10.0.0.5", "fd00::5")
    assert service.mac.startswith("02:")
    assert service.ports == (
        ServicePort(Protocol.TCP, 80, 8080, "http"),
        ServicePort(Protocol.UDP, 53, 53),
    )
    below = (await store.snapshot(keys.service_on_network.prefix(service.network))).items
    assert {key: item.value for key, item in below.items()} == {
        keys.service_on_network(service.network, service.id): b"web www"
    }
    assert await world.services.get(service.id) == service == await world.services.get("web")
    assert await world.services.list() == [service] == await world.services.list(network="n")
    assert await world.services.list(network="m") == []


async def test_a_service_has_the_addresses_that_are_asked_for_or_those_of_a_subnet(world) -> None:
    service = await world.services.create(spec(addresses=("10.0.0.100", "fd00::100")))
    assert service.ips == ("10.0.0.100", "fd00::100")
    (v6,) = [each for each in await world.subnets.list("n") if each.version == 6]
    assert (await world.services.create(spec("six", subnets=(v6.prefix,)))).ips == ("fd00::5",)


async def test_a_service_in_a_network_whose_endpoints_number_themselves_does_so_too(intent) -> None:
    await intent.networks.create("n")
    await intent.subnets.create("n", "fd00::/64", ipv6_mode=Ipv6Mode.SLAAC)
    first = await intent.services.create(spec())
    assert first.ips == (addresses.autonomous((await intent.subnets.list("n"))[0], first.mac),)


@pytest.mark.parametrize(
    ("requested", "error", "text"),
    [
        (spec(network="nowhere"), NotFound, "there is no network 'nowhere'"),
        (spec(subnets=("10.1.0.0/24",)), NotFound, "network 'n' has no subnet '10.1.0.0/24'"),
        (spec(addresses=("10.1.0.9",)), IntentError, "lies outside the subnets of network 'n'"),
        (spec(addresses=("10.0.0.1",)), Invalid, "is the gateway of 10.0.0.0/24"),
        (spec(addresses=("10.0.0.2",)), Taken, "address 10.0.0.2 is taken by port 'a'"),
        (spec(addresses=("10.0.0.8", "10.0.0.9")), Invalid, "one address of IPv4 is the most"),
        (spec(addresses=("10.0.0.255",)), Invalid, "network or broadcast"),
        (spec(addresses=("bad",)), Invalid, "is not an IPv4 or IPv6 address"),
        (spec("a"), Taken, "name 'a' is taken by port 'a'"),
        (spec("A"), Taken, "name 'a' is taken by port 'a'"),
        (spec(aliases=("b",)), Taken, "name 'b' is taken by port 'b'"),
        (spec("tasks.web"), Invalid, "means all endpoints of a service"),
        (spec("a b"), Invalid, "is not a name"),
        (spec("ends-"), Invalid, "is not a domain name"),
        (spec(aliases=tuple(f"x{i}" for i in range(17))), Invalid, "17 aliases: 16 is the most"),
        (spec("web", "n", "80", "80:81"), Invalid, "has port 80/tcp twice"),
        (spec("web", "n", "80=x", "81=X"), Invalid, "two ports called 'x'"),
        (ServiceSpec(name="web", network="n", ports=()), Invalid, "has no port: give one with --port"),
        (spec("web", "n", *(str(i) for i in range(1, 130))), Invalid, "129 ports: 128 is the most"),
        (spec(health=HealthCheck(Check.UDP)), Invalid, "has no udp port that health check udp could probe"),
        (spec("web", "n", "5/sctp", health=HealthCheck(Check.TCP)), Invalid, "no tcp port"),
    ],
)
async def test_a_service_that_cannot_be_is_refused(world, refused, requested, error, text) -> None:
    await refused(world.services.create(requested), error, text)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "can't be read"),
        ("80:", "can't be read"),
        ("80/", "can't be read"),
        ("80=", "can't be read"),
        ("x/tcp", "can't be read"),
        ("-1", "can't be read"),
        ("٨٠", "can't be read"),
        ("80/icmp", "icmp has no ports"),
        ("80/gre", "gre has no ports: choose tcp, udp or sctp"),
        ("0", "port 0 is out of range"),
        ("80:65536", "port 65536 is out of range"),
        ("80=a_b", "is no service name"),
    ],
)
def test_a_port_that_cannot_be_read_says_why(text, problem) -> None:
    with pytest.raises(Invalid, match=problem):
        parse_port(text)


@pytest.mark.parametrize("text", ["ping", "tcp:/x", "udp:", ""])
def test_a_health_check_that_cannot_be_read_says_why(text) -> None:
    with pytest.raises(Invalid, match="health check"):
        parse_health(text)


@pytest.mark.parametrize(
    "change",
    [
        HealthCheckChange(check=Check.TCP, interval_ms=99),
        HealthCheckChange(check=Check.TCP, interval_ms=200, timeout_ms=300),
        HealthCheckChange(check=Check.TCP, rise=0),
        HealthCheckChange(check=Check.HTTP, path="x"),
        HealthCheckChange(check=Check.HTTP, path="/\n"),
        HealthCheckChange(check=Check.TCP, port=0),
        HealthCheckChange(interval_ms=1000),
    ],
)
def test_a_health_check_that_cannot_be_is_refused(change) -> None:
    with pytest.raises(Invalid):
        change.of(None)


async def test_a_service_is_changed_in_what_is_given(world, store) -> None:
    await world.services.create(spec("web", "n", "80", health=HealthCheck(Check.HTTP, path="/x")))
    await world.services.set("web", name="shop", aliases=("store",), affinity=Affinity.CLIENT)
    assert (await world.services.get("shop")).aliases == ("store",)
    changed = await world.services.set("shop", health=HealthCheckChange(interval_ms=500))
    assert changed.health == HealthCheck(Check.HTTP, path="/x", interval_ms=500, timeout_ms=500)
    assert (await world.services.set("shop", health=parse_health("tcp"))).health == HealthCheck(Check.TCP)
    assert (await world.services.set("shop", health=None)).health is None
    await world.ports.create(PortSpec(network="n", name="web"))
    with pytest.raises(Taken, match="name 'web' is taken by port 'web'"):
        await world.services.set("shop", aliases=("web",))
    with pytest.raises(Invalid, match="no tcp port"):
        await world.services.set("shop", ports=(parse_port("1/udp"),), health=parse_health("tcp"))


async def test_a_name_of_a_service_is_no_name_of_a_port_of_its_network(world) -> None:
    await world.services.create(spec(aliases=("www",)))
    for port_spec in (
        PortSpec(network="n", name="web"),
        PortSpec(network="n", name="WWW"),
        PortSpec(network="n", name="z", hostname="Web"),
    ):
        with pytest.raises(Taken, match="is taken by service 'web'"):
            await world.ports.create(port_spec)
    with pytest.raises(Taken, match="is taken by service 'web'"):
        await world.ports.set("a", name="www")
    with pytest.raises(Taken, match="is taken by service 'web'"):
        await world.ports.set("a", hostname="web")
    assert (await world.ports.create(PortSpec(network="m", name="web"))).name == "web"
    await world.services.delete("web")
    await world.ports.set("a", hostname="web")


async def test_a_hostname_of_a_port_is_no_name_of_a_service_of_its_network(world) -> None:
    await world.ports.set("a", hostname="Shop")
    with pytest.raises(Taken, match="name 'shop' is taken by port 'a'"):
        await world.services.create(spec("shop"))
    assert (await world.services.create(spec("shop", "m"))).name == "shop"
    await world.ports.set("a", hostname=None)
    with pytest.raises(Taken, match="there is a service 'shop' in project"):
        await world.services.create(spec("shop"))
    assert (await world.services.create(spec("other", aliases=("shop",)))).aliases == ("shop",)


async def test_two_services_of_a_network_share_no_name(world) -> None:
    await world.services.create(spec(aliases=("www",)))
    with pytest.raises(Taken, match="name 'www' is taken by service 'web'"):
        await world.services.create(spec("x", aliases=("WWW",)))


async def test_nobody_gets_an_address_of_a_service(world) -> None:
    await world.services.create(spec(addresses=("10.0.0.100",)))
    with pytest.raises(Taken, match=r"address 10\.0\.0\.100 is taken by service 'web'"):
        await world.ports.create(PortSpec(network="n", addresses=("10.0.0.100",)))
    with pytest.raises(Taken, match=r"10\.0\.0\.100 of an address pair is taken by service 'web'"):
        await world.ports.set("a", address_pairs=(AddressPair("10.0.0.100/32"),))
    (v4,) = [each for each in await world.subnets.list("n") if each.version == 4]
    with pytest.raises(Taken, match=r"10\.0\.0\.100 is taken by service 'web'"):
        await world.subnets.set(v4.id, gateway="10.0.0.100")
    await world.routers.create("r")
    with pytest.raises(Taken, match=r"10\.0\.0\.100 is taken by service 'web'"):
        await world.interfaces.add("r", v4.id, address="10.0.0.100")
    for port in "abc":
        await world.ports.delete(port)
    with pytest.raises(InUse, match="by service 'web'"):
        await world.subnets.delete(v4.id)


async def test_a_service_gets_no_address_that_a_port_may_send_as(world) -> None:
    await world.ports.set("a", address_pairs=(AddressPair("10.0.0.5/32"),))
    assert (await world.services.create(spec())).ips[0] == "10.0.0.6"
    with pytest.raises(Taken, match="one that port 'a'"):
        await world.services.create(spec("x", addresses=("10.0.0.5",)))


async def test_a_network_with_a_service_goes_by_force_only(world) -> None:
    await world.services.create(spec())
    await world.backends.add("web", "a")
    with pytest.raises(InUse, match=r"network 'n' has 1 service \(web\)"):
        await world.networks.delete("n")
    await world.networks.delete("n", cascade=True)
    assert await world.services.list() == []


# -- backends


def slots(backends):
    return [each.slots for each in backends]


async def test_slots_are_the_lowest_free_ones_and_stay(world) -> None:
    await world.services.create(spec())
    made = [await world.backends.add("web", port, weight=2) for port in "abc"]
    assert slots(made) == [(0, 1), (2, 3), (4, 5)]
    assert (await world.backends.set("web", "b", weight=4)).slots == (2, 3, 6, 7)
    assert (await world.backends.set("web", "b", weight=1)).slots == (2,)
    await world.backends.remove("web", "a")
    assert (await world.backends.add("web", "a", weight=4)).slots == (0, 1, 3, 6)
    state = await world.services.state("web")
    assert slots(each.backend for each in state.backends) == [(0, 1, 3, 6), (2,), (4, 5)]


async def test_a_drained_backend_keeps_its_slots(world) -> None:
    await world.services.create(spec())
    before = await world.backends.add("web", "a", weight=2)
    drained = await world.backends.drain("web", "a")
    assert (drained.is_draining, drained.slots) == (True, before.slots)
    assert (await world.backends.drain("web", "a")) == drained
    assert (await world.backends.drain("web", "a", draining=False)) == before


@pytest.mark.parametrize("weight", [0, -1, 17])
async def test_a_weight_that_cannot_be_is_refused(world, refused, weight) -> None:
    await world.services.create(spec())
    await refused(world.backends.add("web", "a", weight=weight), Invalid, f"weight {weight} is out of range")
    await world.backends.add("web", "a")
    await refused(world.backends.set("web", "a", weight=weight), Invalid, f"weight {weight} is out of range")


async def test_a_backend_that_cannot_be_is_refused(world, refused) -> None:
    await world.services.create(spec())
    await world.backends.add("web", "a")
    await refused(world.backends.add("web", "a"), Taken, "is a backend of service 'web' already")
    await refused(world.backends.add("web", "x"), NotFound, "there is no port 'x'")
    await refused(world.backends.add("x", "a"), NotFound, "there is no service 'x'")
    await refused(world.backends.set("web", "b", weight=2), NotFound, "not a backend of service 'web'")
    await refused(world.backends.remove("web", "b"), NotFound, "not a backend of service 'web'")
    await refused(world.backends.drain("web", "b"), NotFound, "not a backend of service 'web'")
    await refused(
        world.backends.add("web", "d"), IntentError, "'plait router interface add ROUTER SUBNET...'"
    )
    await world.networks.create("bare")
    await world.ports.create(PortSpec(network="bare", name="bare"))
    await refused(world.backends.add("web", "bare"), Invalid, "has no address")


async def test_a_name_that_others_have_by_now_leads_to_them(world) -> None:
    for _ in range(2):
        service = await world.services.create(spec())
        port = await world.ports.create(PortSpec(network="n", name="again"))
        made = await world.backends.add("web", "again")
        assert (made.service, made.port) == (service.id, port.id)
        assert await world.backends.remove(service.id, port.id) == made
        await world.ports.delete("again")
        with pytest.raises(NotFound, match="no port 'again'"):
            await world.backends.add("web", "again")
        await world.services.delete("web")
        with pytest.raises(NotFound, match="no service 'web'"):
            await world.backends.add("web", "a")


async def test_a_backend_needs_an_address_of_a_family_of_the_service(world, refused) -> None:
    await world.services.create(spec(addresses=("fd00::100",)))
    await world.ports.create(PortSpec(network="n", name="four", addresses=("10.0.0.50",)))
    await refused(world.backends.add("web", "four"), Invalid, "which are not of one family")


async def test_a_backend_may_be_where_routers_lead(world) -> None:
    await world.services.create(spec())
    await world.routers.create("r")
    for network in "nm":
        (subnet,) = [each for each in await world.subnets.list(network) if each.version == 4]
        await world.interfaces.add("r", subnet.id)
    assert (await world.backends.add("web", "d")).ips == ("10.1.0.2",)


async def test_the_backends_of_a_service_weigh_so_much_and_no_more(world, refused) -> None:
    await world.services.create(spec())
    ports = await world.ports.create_many([PortSpec(network="n") for _ in range(64)])
    for port in ports:
        await world.backends.add("web", port.id, weight=16)
    await refused(world.backends.add("web", "a"), Full, "weigh 1024 already")
    await world.services.delete("web")


async def test_a_port_is_behind_so_many_services_and_no_more(world, refused) -> None:
    for number in range(33):
        await world.services.create(spec(f"s{number}"))
    for number in range(32):
        await world.backends.add(f"s{number}", "a")
    await refused(world.backends.add("s32", "a"), Full, "32 services or other objects use port 'a'")
    await world.ports.set("a", addresses=("10.0.0.200",))
    await world.ports.delete("a")


async def test_a_deleted_port_leaves_its_services(world, store) -> None:
    service = await world.services.create(spec())
    backend = await world.backends.add("web", "a")
    await world.backends.add("web", "b")
    health = BackendHealth(service=service.id, port=backend.port, host="h", is_alive=False)
    await store.commit((), (Put(keys.backend_health(service.id, backend.port), encode(health)),))
    await world.ports.delete("a")
    assert [each.name for each in (await world.services.state("web")).backends] == ["b"]


async def test_a_service_hears_of_other_addresses_of_its_backends(world) -> None:
    service = await world.services.create(spec())
    await world.backends.add("web", "a")
    await world.ports.set("a", addresses=("10.0.0.200",))
    await world.secondary_addresses.add("a", address="fd00::200")
    state = await world.services.state(service.id)
    assert state.backends[0].backend.ips == ("10.0.0.200", "fd00::200")
    with pytest.raises(InUse, match="run 'plait backend remove SERVICE a' first"):
        await world.ports.set("a", addresses=())


async def test_the_state_of_a_service_says_who_found_a_backend_dead(world, store) -> None:
    service = await world.services.create(spec(health=HealthCheck(Check.TCP)))
    backend = await world.backends.add("web", "a")
    health = BackendHealth(service=service.id, port=backend.port, host="h1", is_alive=False, reason="refused")
    await store.commit((), (Put(keys.backend_health(service.id, backend.port), encode(health)),))
    (state,) = (await world.services.state("web")).backends
    assert (state.checked_by, state.is_alive, state.is_chosen) == ("h1", False, False)
    assert "is on no host" in state.reason  # which counts more than the result of a health check
    await world.services.delete("web")
    assert (await store.snapshot(keys.SERVICES)).items == {}


async def test_a_service_with_many_backends_goes_whole(world, store) -> None:
    service = await world.services.create(spec())
    ports = await world.ports.create_many([PortSpec(network="n") for _ in range(150)])
    for port in ports:
        await world.backends.add("web", port.id)
    await world.services.delete(service.id)
    assert (await store.snapshot(keys.SERVICES)).items == {}
    assert (await store.snapshot(keys.USED)).items == {}
    assert (await uses_of(store, ports[0].id)).found == ()


# -- rivals


async def test_two_backends_never_get_one_slot(interleaving) -> None:
    for seed in range(5):
        store = interleaving(seed)
        intent = Intent(store)
        await intent.networks.create("n", subnets=["10.0.0.0/24"])
        await intent.services.create(spec())
        names = [f"p{number}" for number in range(12)]
        await intent.ports.create_many([PortSpec(network="n", name=name) for name in names])
        users = [Intent(store) for _ in names]
        await asyncio.gather(
            *(user.backends.add("web", name, weight=2) for user, name in zip(users, names, strict=True))
        )
        await asyncio.gather(
            *(user.backends.set("web", name, weight=3) for user, name in zip(users, names, strict=True))
        )
        assert store.conflicts > 0, "the rivals did not meet"
        taken = [
            slot for each in (await intent.services.state("web")).backends for slot in each.backend.slots
        ]
        assert sorted(taken) == list(range(36))
        assert await audit(store) == []


async def test_only_one_of_a_port_and_a_service_gets_a_name_that_both_want(interleaving) -> None:
    for seed in range(30):
        store = interleaving(seed)
        await Intent(store).networks.create("n", subnets=["10.0.0.0/24"])
        requests = (
            Intent(store).ports.create(PortSpec(network="n", name="web")),
            Intent(store).services.create(spec()),
            Intent(store).ports.create(PortSpec(network="n", name="x", hostname="WEB")),
            Intent(store).services.create(spec("y", aliases=("web",))),
        )
        made = await asyncio.gather(*requests, return_exceptions=True)
        kinds = [type(each).__name__ for each in made]
        assert sorted(set(kinds) - {"Taken"}) in (["Port"], ["Service"]), kinds
        assert kinds.count("Service") <= 1
        assert await audit(store) == []


async def test_a_backend_named_by_ids_costs_one_read_and_belongs_to_this_project() -> None:
    store = FaultyStore(MemoryStore())
    intent = Intent(store)
    await intent.networks.create("n", subnets=["10.0.0.0/24"])
    port = await intent.ports.create(PortSpec(network="n", name="a"))
    service = await intent.services.create(spec())
    store.asked.clear()
    await Intent(store).backends.add(service.id, port.id)
    assert [store.count(call) for call in ("get", "snapshots")] == [0, 1]
    with pytest.raises(NotFound):
        await Intent(store, project="other").backends.remove(service.id, port.id)


class Overtaken(MemoryStore):
    """A store in which somebody else is faster: what `rival` does comes before the next commit."""

    rival = None

    async def commit(self, compares, writes):
        rival, self.rival = self.rival, None
        if rival is not None:
            await rival
        return await super().commit(compares, writes)


def port_by_name(intent):
    return intent.ports.create(PortSpec(network="n", name="web"))


def port_by_hostname(intent):
    return intent.ports.create(PortSpec(network="n", name="x", hostname="WEB"))


def port_by_change(intent):
    return intent.ports.set("a", hostname="web")


def service_by_name(intent):
    return intent.services.create(spec())


def service_by_alias(intent):
    return intent.services.create(spec("y", aliases=("web",)))


PORTS, SERVICES = (port_by_name, port_by_hostname, port_by_change), (service_by_name, service_by_alias)


@pytest.mark.parametrize(
    ("slow", "fast"),
    [*itertools.product(PORTS, SERVICES), *itertools.product(SERVICES, PORTS), SERVICES, SERVICES[::-1]],
)
async def test_slower_request_for_a_name_is_refused(slow, fast) -> None:
    store = Overtaken()
    intent = Intent(store)
    await intent.networks.create("n", subnets=["10.0.0.0/24"])
    await intent.ports.create(PortSpec(network="n", name="a"))
    store.rival = fast(Intent(store))
    with pytest.raises(Taken, match="name 'web'"):
        await slow(intent)
    assert await audit(store) == []


@pytest.mark.ci
async def test_services_made_at_once_share_no_address(interleaving) -> None:
    store = interleaving(3)
    await Intent(store).networks.create("n", subnets=["10.0.0.0/24", "fd00::/64"])
    made = await asyncio.gather(*(Intent(store).services.create(spec(f"s{i}")) for i in range(20)))
    assert len({address for each in made for address in each.ips}) == 40
    assert await audit(store) == []


async def test_a_backend_comes_behind_no_service_and_before_no_port_that_go_at_once(interleaving) -> None:
    for seed in range(30):
        store = interleaving(seed)
        intent = Intent(store)
        await intent.networks.create("n", subnets=["10.0.0.0/24"])
        await intent.services.create(spec())
        await intent.ports.create(PortSpec(network="n", name="a"))
        goes = Intent(store).ports.delete("a") if seed % 2 else Intent(store).services.delete("web")
        made = await asyncio.gather(Intent(store).backends.add("web", "a"), goes, return_exceptions=True)
        assert not isinstance(made[1], BaseException)
        assert await audit(store) == []


@pytest.mark.ci
async def test_backends_follow_addresses_that_change_while_they_are_added(interleaving) -> None:
    for seed in range(30):
        store = interleaving(seed)
        intent = Intent(store)
        await intent.networks.create("n", subnets=["10.0.0.0/24"])
        await intent.services.create(spec())
        await intent.ports.create(PortSpec(network="n", name="a"))
        await asyncio.gather(
            Intent(store).backends.add("web", "a"),
            Intent(store).ports.set("a", addresses=("10.0.0.99",)),
            Intent(store).secondary_addresses.add("a", address="10.0.0.98"),
        )
        assert await audit(store) == []
