"""A service follows the declarations of its containers, and leaves alone what users have made."""

import asyncio

import pytest
from tests.unit.intent.outside import routed_out

from plait.intent import Intent, IntentError, PortSpec, audit
from plait.intent.external.publishing import parse_number
from plait.intent.services.service_spec import ServiceSpec, parse_health, parse_port
from plait.model.services import Declaration, DeclaredPublication, Readiness


class Shop:
    """The service `shop`, whose containers are ports of network `web`."""

    def __init__(self, intent: Intent) -> None:
        self.intent = intent
        self.id = ""

    async def create(self, *, is_declared: bool = True) -> "Shop":
        await routed_out(self.intent)
        spec = ServiceSpec(
            name="shop", network="web", ports=(parse_port("80:8080"),), is_declared=is_declared
        )
        self.id = (await self.intent.services.create(spec)).id
        return self

    async def declare(
        self,
        port: str,
        ports: str = "80:8080",
        *,
        publish: str = "",
        health: str = "",
        readiness: Readiness = Readiness.READY,
    ) -> None:
        outside = (await self.intent.networks.get("ext")).id
        numbers = map(parse_number, publish.split())
        declaration = Declaration(
            ports=tuple(map(parse_port, ports.split())),
            health=parse_health(health).of(None) if health else None,
            published=tuple(DeclaredPublication(outside, n.protocol, n.number, n.inside) for n in numbers),
            readiness=readiness,
        )
        await self.intent.declarations.declare(self.id, (await self.intent.ports.get(port)).id, declaration)

    async def remove(self, port: str) -> None:
        await self.intent.ports.delete(port)
        await self.intent.declarations.settle(self.id)

    async def ports(self) -> set[str]:
        return {f"{each.number}:{each.target}" for each in (await self.intent.services.get(self.id)).ports}

    async def published(self) -> set[str]:
        return {f"{each.number}:{each.target_port}" for each in await self.intent.published.list()}

    async def taking(self) -> set[str]:
        state = await self.intent.services.state(self.id)
        return {each.name for each in state.backends if not each.backend.is_draining}


@pytest.fixture
async def shop(intent: Intent) -> Shop:
    return await Shop(intent).create()


async def test_ports_and_health_check_stay_until_no_container_declares_them(shop: Shop) -> None:
    await shop.declare("a", "80:8080 443", publish="8088:80 8443:443", health="tcp")
    await shop.declare("b", "80:8080", publish="8088:80")
    assert (await shop.ports(), await shop.published()) == ({"80:8080", "443:443"}, {"8088:80", "8443:443"})
    assert (await shop.intent.services.get("shop")).health is not None
    await shop.remove("a")
    assert (await shop.ports(), await shop.published()) == ({"80:8080"}, {"8088:80"})
    assert (await shop.intent.services.get("shop")).health is None
    await shop.remove("b")
    assert (await shop.ports(), await shop.published()) == ({"80:8080"}, set())


async def test_another_target_takes_over_when_its_container_is_ready_and_is_rolled_back(shop: Shop) -> None:
    await shop.declare("a", publish="8088:80")
    await shop.declare("b", "80:9090", publish="8088:80", readiness=Readiness.UNREADY)
    assert (await shop.ports(), await shop.taking()) == ({"80:8080"}, {"a"})
    before = await shop.intent.published.list()
    await shop.declare("b", "80:9090", publish="8088:80")
    assert (await shop.ports(), await shop.taking()) == ({"80:9090"}, {"b"})
    with pytest.raises(IntentError, match="forwards port 80/tcp to 9090, not to 8080"):
        await shop.declare("a", publish="8088:80")
    await shop.remove("b")
    assert (await shop.ports(), await shop.taking()) == ({"80:8080"}, {"a"})
    assert await shop.intent.published.list() == before, "the published port was never closed"


async def test_a_published_number_moves_to_the_port_that_the_newer_container_names(shop: Shop) -> None:
    await shop.declare("a", "80:8080", publish="8088:80")
    await shop.declare("b", "81:8080", publish="8088:81")
    assert await shop.published() == {"8088:81"}
    await shop.remove("b")
    assert (await shop.ports(), await shop.published()) == ({"80:8080"}, {"8088:80"})


async def test_a_stopping_container_is_drained_as_soon_as_another_one_is_ready(shop: Shop) -> None:
    await shop.declare("a")
    await shop.declare("b", readiness=Readiness.UNREADY)
    await shop.intent.declarations.stop(shop.id, (await shop.intent.ports.get("a")).id)
    assert await shop.taking() == {"a"}
    await shop.declare("b")
    assert await shop.taking() == {"b"}


async def test_changes_of_a_user_outlive_releases(shop: Shop) -> None:
    intent = shop.intent
    await shop.declare("a", "80:8080 443")
    ports = tuple(map(parse_port, ("80:8080", "443", "22")))
    await intent.services.set("shop", ports=ports, health=parse_health("tcp"))
    await intent.published.publish(parse_number("8443:443"), network="ext", service="shop")
    await shop.declare("b", "80:9090")
    await intent.backends.drain("shop", "b")
    await shop.remove("a")
    for readiness in (Readiness.UNREADY, Readiness.READY):
        await shop.declare("b", "80:9090", readiness=readiness)
    assert (await shop.ports(), await shop.published()) == ({"80:9090", "443:443", "22:22"}, {"8443:443"})
    assert (await intent.services.get("shop")).health is not None
    assert await shop.taking() == set()


async def test_a_service_of_a_user_keeps_its_ports_and_the_difference_is_refused(intent: Intent) -> None:
    shop = await Shop(intent).create(is_declared=False)
    await shop.declare("a")
    with pytest.raises(IntentError, match="labels did not create it"):
        await shop.declare("b", "80:9090", publish="8088:80")
    assert (await shop.ports(), await shop.published()) == ({"80:8080"}, {"8088:80"})
    await shop.remove("b")
    assert await shop.published() == set()


async def test_a_service_that_an_earlier_version_made_of_the_same_labels_is_adopted(intent: Intent) -> None:
    shop = await Shop(intent).create(is_declared=False)
    for port in ("a", "b"):
        await intent.backends.add("shop", port)
    made = await intent.published.publish(parse_number("8088:80"), network="ext", service="shop")
    await shop.declare("a", publish="8088:80")
    await shop.remove("a")
    assert [each.id for each in await intent.published.list()] == [made.id], "b's host is not upgraded yet"
    await intent.ports.create(PortSpec(network="web", name="c"))
    await shop.declare("c", "80:9090")
    await shop.remove("b")
    assert (await shop.ports(), await shop.published()) == ({"80:9090"}, set())


@pytest.mark.ci
async def test_a_release_replaces_more_than_one_commit_holds(shop: Shop) -> None:
    names = [f"old{number}" for number in range(70)]
    for name in names:
        await shop.intent.ports.create(PortSpec(network="web", name=name))
        await shop.declare(name)
    await shop.declare("a", "80:9090", publish=" ".join(f"{8000 + number}:80" for number in range(30)))
    assert await shop.taking() == {"a"}
    await shop.remove("a")
    assert (await shop.taking(), await shop.published()) == (set(names), set())


@pytest.mark.parametrize("seed", range(20))
async def test_hosts_that_declare_and_remove_at_once_agree_on_the_result(interleaving, seed: int) -> None:
    store = interleaving(seed)
    shop = await Shop(Intent(store)).create()
    await shop.intent.ports.create(PortSpec(network="web", name="c"))
    await shop.declare("a", "80:8080 443", publish="8088:80 8443:443")
    await asyncio.gather(shop.remove("a"), *(shop.declare(n, "80:9090", publish="8088:80") for n in "bc"))
    assert (await shop.ports(), await shop.published()) == ({"80:9090"}, {"8088:80"})
    assert await shop.taking() == {"b", "c"}
    assert await audit(store) == []
