"""The port that a name leads to, and the reasons why there is none."""

import pytest

from plait.features.forward.records import FORWARDS
from plait.features.forward.target import resolve
from plait.intent import Intent, PortSpec
from plait.intent.errors import IntentError
from plait.intent.services.service_spec import ServiceSpec
from plait.model.codec import encode
from plait.model.entities import Health, LiveHost, PortState, PortStatus
from plait.model.security.policy import Protocol
from plait.model.services import Affinity, ServicePort
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore


@pytest.fixture
async def intent() -> Intent:
    """Host `h1` forwards, `old` can't, and `stopped` has no agent. All ports but `unplugged` are up."""
    intent = Intent(store := MemoryStore())
    for host, abilities in {"h1": (FORWARDS,), "old": (), "stopped": (FORWARDS,)}.items():
        live = LiveHost(name=host, vtep="192.0.2.1", abilities=abilities)
        health = [] if host == "stopped" else [Put(keys.health(host), encode(Health(host=host)))]
        await store.commit([], [Put(keys.host(host), encode(live)), *health])
    for number, network in enumerate(("shop", "blog")):
        await intent.networks.create(network, subnets=[f"10.0.{number}.0/24"])
    for name, network, host, more in (
        ("shop-db-1", "shop", "h1", {"aliases": ("db",)}),
        ("blog-db-1", "blog", "h1", {"aliases": ("db",)}),
        ("app-a", "shop", "h1", {"aliases": ("app",), "namespace": "one"}),
        ("app-b", "blog", "h1", {"aliases": ("app",), "namespace": "one"}),
        ("web-1", "shop", "stopped", {"aliases": ("replica",)}),
        ("web-2", "shop", "h1", {"aliases": ("replica",)}),
        ("web-3", "shop", "h1", {}),
        ("both", "blog", "h1", {}),
        ("legacy", "shop", "old", {}),
    ):
        port = await intent.ports.create(PortSpec(name=name, network=network, host=host, **more))
        status = PortStatus(port=port.id, host=host, state=PortState.UP, sequence=port.sequence)
        await store.commit([], [Put(keys.status(host, port.id), encode(status))])
    await intent.ports.create(PortSpec(name="unplugged", network="shop", host="h1"))
    await intent.ports.create(PortSpec(name="nowhere", network="shop"))
    ports = (ServicePort(Protocol.TCP, 80, 8080),)
    await intent.services.create(ServiceSpec(name="both", network="shop", ports=ports))
    await intent.services.create(ServiceSpec(name="web", network="shop", ports=ports, aliases=("www",)))
    for backend in ("web-1", "web-2", "web-3"):
        await intent.backends.add("web", backend)
    return intent


async def chosen(intent: Intent, name: str, *, caller: str = "ana") -> set[tuple[str, int]]:
    targets = [await resolve(intent.store, "default", name, 80, caller=caller) for _ in range(40)]
    return {(each.port.name, each.number) for each in targets}


@pytest.mark.parametrize(
    ("name", "port"),
    [
        ("shop-db-1", "shop-db-1"),
        ("shop-db-1.shop", "shop-db-1"),
        ("DB.blog.", "blog-db-1"),
        ("app", "app-b"),
        ("replica", "web-2"),
        ("port/both", "both"),
    ],
)
async def test_a_name_leads_to_a_port_that_is_up(intent: Intent, name: str, port: str) -> None:
    assert await chosen(intent, name) == {(port, 80)}


async def test_a_service_chooses_among_the_backends_that_can_take_connections(intent: Intent) -> None:
    assert await chosen(intent, "www") == {("web-2", 8080), ("web-3", 8080)}
    await intent.services.set("web", affinity=Affinity.CLIENT)
    ((kept, _),) = await chosen(intent, "web")
    await intent.backends.drain("web", kept)
    assert await chosen(intent, "svc/web") == {("web-2", 8080), ("web-3", 8080)} - {(kept, 8080)}


@pytest.mark.parametrize(
    ("project", "name", "number", "says"),
    [
        ("default", "wep-2", 80, "no port or service 'wep-2' .* did you mean 'web-2'"),
        ("default", "10.0.0.2", 80, "no port or service '10.0.0.2'"),
        ("default", "h1", 22, "no port or service 'h1'"),
        ("default", "../x y", 80, "no port or service"),
        ("default", "service/web-2", 80, "no service 'web-2'"),
        ("other", "web-2", 80, "no port or service 'web-2' in project 'other'"),
        ("other", "replica.shop", 80, "no port or service"),
        ("default", "db", 80, r"2 networks \(blog, shop\): write db.NETWORK"),
        ("default", "both", 80, "write port/both or service/both"),
        ("default", "service/both", 80, "has no healthy backend"),
        ("default", "web", 8080, "has no TCP port 8080: choose 80"),
        ("default", "web-1", 80, "the agent on host 'stopped' of port 'web-1' is not running"),
        ("default", "legacy", 80, "can't forward: leave its option host_services on"),
        ("default", "unplugged", 80, "is not up"),
        ("default", "nowhere", 80, "is on no host"),
    ],
)
async def test_a_refusal_names_its_reason(
    intent: Intent, project: str, name: str, number: int, says: str
) -> None:
    with pytest.raises(IntentError, match=says):
        await resolve(intent.store, project, name, number, caller="ana")


async def test_the_id_of_another_projects_port_is_unknown(intent: Intent) -> None:
    target = await resolve(intent.store, "default", "web-2", 80, caller="ana")
    assert await resolve(intent.store, "default", target.port.id, 80, caller="ana") == target
    with pytest.raises(IntentError, match="no port or service"):
        await resolve(intent.store, "other", target.port.id, 80, caller="ana")


@pytest.mark.parametrize(
    ("project", "more", "says"),
    [
        ("default", {"device": "plaitd-0123abcd"}, "is a device"),
        ("default", {"is_auxiliary": True}, "belongs to Plait itself"),
        ("plait", {}, "belongs to Plait itself"),
    ],
)
async def test_devices_and_proxies_are_no_targets_even_as_backends(
    intent: Intent, project: str, more: dict, says: str
) -> None:
    own = Intent(intent.store, project=project)
    await own.networks.create("n", subnets=["10.9.0.0/24"])
    port = await own.ports.create(PortSpec(name="p", network="n", host="h1", aliases=("alias",), **more))
    status = PortStatus(port=port.id, host="h1", state=PortState.UP, sequence=port.sequence)
    await own.store.commit([], [Put(keys.status("h1", port.id), encode(status))])
    await own.services.create(ServiceSpec(name="s", network="n", ports=(ServicePort(Protocol.TCP, 80, 22),)))
    await own.backends.add("s", "p")
    for name in ("p", port.id, "alias", "s"):
        with pytest.raises(IntentError, match=says):
            await resolve(own.store, project, name, 80, caller="ana")


async def test_a_container_is_reached_by_any_of_its_ports_that_is_up(intent: Intent) -> None:
    for port in ("unplugged", "app-b"):
        await intent.ports.set(port, workload="shop/app", aliases=("unplugged",), namespace="two")
    for name in ("unplugged", "shop/app"):
        assert await chosen(intent, name) == {("app-b", 80)}


async def test_a_port_is_a_target_by_the_last_of_many_aliases_and_by_no_other_name(intent: Intent) -> None:
    await intent.ports.set("web-3", aliases=tuple(f"site{number}" for number in range(200)))
    assert await chosen(intent, "site199") == {("web-3", 80)}
    assert await chosen(intent, "replica") == {("web-2", 80)}
