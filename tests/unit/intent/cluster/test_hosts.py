from plait.intent import Intent, InUse, NotFound, PortSpec, Taken
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.entities import Endpoint, FixedAddress, Health, LiveHost, Port, PortState, PortStatus
from plait.model.routing.external import HostSnatAddresses
from plait.reach.watch import WatchReach
from plait.store import keys
from plait.store.api import Delete, Put
from plait.store.kinds import records_of
from plait.store.memory import MemoryStore


async def live(store: MemoryStore, name: str) -> None:
    health = encode(Health(host=name, components=(("switch flows", "ok"),)))
    record = encode(LiveHost(name=name, vtep="172.16.0.1"))
    await store.commit((), (Put(keys.host(name), record), Put(keys.health(name), health)))


async def test_a_host_is_known_before_and_after_it_lives(store: MemoryStore, intent: Intent) -> None:
    await intent.hosts.create("h1", labels={"rack": "a"})
    await live(store, "h2")
    found = await intent.hosts.list()
    assert [(each.host.name, each.alive) for each in found] == [("h1", False), ("h2", True)]
    assert found[1].health is not None
    assert found[1].health.ready
    assert (await intent.hosts.get("h1")).host.labels == {"rack": "a"}


async def test_a_known_host_is_not_made_twice(intent: Intent, refused) -> None:
    await intent.hosts.create("h1")
    await refused(intent.hosts.create("h1"), Taken, "host 'h1' is known already")
    await refused(intent.hosts.create("a b"), Invalid, "host 'a b' is not a name")


async def test_labels_can_be_set_and_removed(intent: Intent) -> None:
    await intent.hosts.create("h1", labels={"a": "1", "b": "2"})
    assert (await intent.hosts.set("h1", labels={"a": None, "c": "3"})).labels == {"b": "2", "c": "3"}


async def test_a_host_that_lives_or_has_ports_stays(store: MemoryStore, intent: Intent, refused) -> None:
    await intent.hosts.create("h1")
    await live(store, "h1")
    await refused(intent.hosts.delete("h1"), InUse, "host 'h1' is alive: stop its agent first")
    await store.commit((), (Delete(keys.host("h1")), Delete(keys.health("h1"))))
    await intent.networks.create("web")
    await intent.ports.create(PortSpec(network="web", host="h1", name="p"))
    await refused(intent.hosts.delete("h1"), InUse, "host 'h1' has 1 port")
    await intent.ports.delete("p")
    await intent.hosts.delete("h1")
    await refused(intent.hosts.get("h1"), NotFound, "host 'h1' is not known")


async def test_a_host_is_shown_with_its_own_addresses_outside(store: MemoryStore, intent: Intent) -> None:
    await intent.hosts.create("h1")
    await intent.hosts.create("h2")
    wan = await intent.networks.create("wan", subnets=("203.0.113.0/24",), physical="out")
    (subnet,) = await intent.subnets.list("wan")
    addresses = (FixedAddress(subnet.id, "203.0.113.5"),)
    outside = HostSnatAddresses(host="h2", network=wan.id, mac="02:00:00:00:00:01", addresses=addresses)
    await store.commit((), tuple(Put(key, value) for key, value in records_of(outside).items()))
    assert [each.exits for each in await intent.hosts.list()] == [(), (outside,)]
    assert (await intent.hosts.get("h1")).exits == ()
    assert (await intent.hosts.get("h2")).exits == (outside,)


async def test_a_host_whose_agent_was_stopped_is_forgotten_at_once(
    store: MemoryStore, intent: Intent, refused
) -> None:
    await intent.hosts.create("h1")
    await live(store, "h1")
    await store.commit((), (Delete(keys.health("h1")),))
    assert (await intent.hosts.get("h1")).alive
    await intent.hosts.delete("h1")
    await refused(intent.hosts.get("h1"), NotFound, "host 'h1' is not known")


async def test_a_port_can_be_on_a_host_that_only_lives(store: MemoryStore, intent: Intent) -> None:
    await live(store, "h7")
    await intent.networks.create("web")
    assert (await intent.ports.create(PortSpec(network="web", host="h7"))).host == "h7"


async def test_a_host_that_died_leaves_nothing_in_the_store_once_it_is_deleted(
    store: MemoryStore, intent: Intent
) -> None:
    await intent.networks.create("web", subnets=["10.0.0.0/24"])
    await intent.hosts.create("h1")
    before = (await store.snapshot("")).items.keys() | {keys.CURSORS + "vni"}
    await intent.hosts.create("h2")

    async def come_up(name: str) -> Port:
        port = await intent.ports.create(PortSpec(name=name, network="web", host="h2", device=name))
        status = PortStatus(port=port.id, host="h2", state=PortState.UP)
        await store.commit([], [Put(keys.status("h2", port.id), encode(status))])
        endpoint = Endpoint(network=port.network, port=port.id, mac=port.mac, host="h2", ips=port.ips)
        await WatchReach(store, "h2").announce(endpoint)
        return port

    deleted, moved = await come_up("deleted"), await come_up("moved")
    await intent.ports.delete(deleted.id)
    await intent.ports.set(moved.id, host="h1")
    await intent.hosts.delete("h2")
    # This one goes with its lease: an agent that comes back meanwhile knows the store by it.
    assert [key for key in (await store.snapshot("")).items if "/h2" in key] == [keys.written("h2")]
    await intent.ports.delete(moved.id)
    left = (await store.snapshot("")).items.keys() - before
    assert {key for key in left if not key.startswith(keys.CURSORS)} == {keys.written("h2")}
