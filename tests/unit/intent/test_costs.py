"""The number of keys that an operation reads does not depend on the size of the store."""

from collections.abc import Awaitable, Callable, Sequence
from ipaddress import ip_address

import pytest
from tests.unit.intent.outside import routed_out

from plait.intent import Intent, NotFound, PortSpec
from plait.intent.external.publishing import parse_number
from plait.model.security.policy import Direction, Protocol
from plait.store import keys
from plait.store.api import Put, Snapshot
from plait.store.memory import MemoryStore

Operation = Callable[[Intent], Awaitable[object]]


class Metered(MemoryStore):
    """Counts the reads, and the keys that they return."""

    def __init__(self) -> None:
        super().__init__()
        self.reads = self.keys_read = 0

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        found = await super().snapshots(prefixes)
        self.reads += 1
        self.keys_read += sum(len(each.items) for each in found)
        return found

    async def get(self, keys: Sequence[str]) -> Snapshot:
        found = await super().get(keys)
        self.reads += 1
        self.keys_read += len(found.items)
        return found


async def full(size: int) -> Metered:
    """`size` ports in a network and in a group, rules of that group, floating addresses, published ports."""
    store = Metered()
    intent = Intent(store)
    await routed_out(intent)
    await intent.subnets.create("web", "10.1.0.0/16")
    await intent.groups.create("g")
    await intent.ports.create_many(
        [PortSpec(network="web", name=f"p{number}", groups=("g",)) for number in range(size)]
    )
    for number in range(size):
        await intent.rules.add("g", Direction.INGRESS, protocol=Protocol.TCP, ports=(number, number))
        await intent.floating.create("ext", version=6)
        await intent.published.publish(parse_number(f"{1000 + number}"), network="ext", port="a")
    return store


async def read_by(operation: Operation, store: Metered) -> int:
    """Return how many keys an operation of a new frontend reads."""
    before = store.keys_read
    await operation(Intent(store))
    return store.keys_read - before


OPERATIONS: dict[str, Operation] = {
    "create a port": lambda intent: intent.ports.create(PortSpec(network="web", name="new")),
    "create a port in a group": lambda intent: intent.ports.create(PortSpec(network="web", groups=("g",))),
    "find a port": lambda intent: intent.ports.get("p1"),
    "move a port": lambda intent: intent.ports.set("p1", name="moved"),
    "delete a port": lambda intent: intent.ports.delete("p2"),
    "add a member to a group": lambda intent: intent.members.add("g", ["b"]),
    "add a rule": lambda intent: intent.rules.add("g", Direction.EGRESS),
    "publish a port": lambda intent: intent.published.publish(parse_number("99"), network="ext", port="a"),
    "take back a published port": lambda intent: intent.published.unpublish("1001/tcp"),
    "create a floating address": lambda intent: intent.floating.create("ext", name="f", version=6),
    "find a floating address": lambda intent: intent.floating.get("2001:db8::5"),
    "create a subnet": lambda intent: intent.subnets.create("web", "10.9.0.0/24"),
}


async def test_an_operation_reads_as_many_keys_in_a_large_store_as_in_a_small_one() -> None:
    little, much = await full(4), await full(40)
    for what, operation in OPERATIONS.items():
        assert (what, await read_by(operation, much)) == (what, await read_by(operation, little))


async def test_the_networks_of_many_new_ports_are_read_together() -> None:
    store = Metered()
    networks = [await Intent(store).networks.create(f"n{n}", subnets=[f"10.{n}.0.0/24"]) for n in range(60)]
    specs = [
        PortSpec(network=ref, addresses=(f"10.{n}.0.{last}",))
        for n, network in enumerate(networks)
        for last, ref in ((5, network.name), (6, network.id))
    ]
    store.reads = 0
    ports = await Intent(store).ports.create_many(specs)
    assert [port.network for port in ports[::2]] == [port.network for port in ports[1::2]]
    assert [port.network for port in ports[::2]] == [network.id for network in networks]
    assert store.reads < 10


async def test_claims_are_read_once_for_all_ports_of_a_request_when_the_cursor_is_far_behind() -> None:
    store = Metered()
    intent = Intent(store)
    await intent.networks.create("n", subnets=["10.0.0.0/16"])
    await intent.ports.create_many([PortSpec(network="n") for _ in range(400)])
    (subnet,) = await intent.subnets.list("n")
    await store.commit([], [Put(keys.cursor(subnet.id), b"0")])
    twenty = [PortSpec(network="n") for _ in range(20)]
    assert 400 < await read_by(lambda intent: intent.ports.create_many(twenty), store) < 2 * 400


async def test_the_claims_of_a_full_subnet_are_not_read_for_each_port_of_the_next() -> None:
    store = Metered()
    intent = Intent(store)
    await intent.networks.create("n", subnets=["10.0.0.0/24", "10.0.1.0/24", "10.0.2.0/24"])
    await intent.ports.create_many([PortSpec(network="n") for _ in range(253)])
    first = (await intent.subnets.list("n"))[0]
    # The search began again somewhere in between, and found nothing.
    await store.commit([], [Put(keys.cursor(first.id), b"%d" % int(ip_address("10.0.0.9")))])
    await intent.ports.create_many([PortSpec(network="n") for _ in range(5)])
    assert await read_by(lambda intent: intent.ports.create(PortSpec(network="n")), store) < 10


async def test_a_frontend_that_stays_needs_no_read_for_a_rule_or_a_port_with_its_address() -> None:
    store = Metered()
    intent = Intent(store)
    await intent.hosts.create("h1")
    await intent.networks.create("web", subnets=["10.0.0.0/24"])
    await intent.groups.create("g")
    reads = []
    for number in (5, 6):
        before = store.reads
        await intent.ports.create(PortSpec(network="web", host="h1", addresses=(f"10.0.0.{number}",)))
        rule = await intent.rules.add("g", Direction.INGRESS, remote_group="g")
        reads.append(store.reads - before)
    assert reads[0] > reads[1] == 0
    before = store.reads
    await intent.rules.remove("g", rule.id)
    assert store.reads - before == 1


async def test_a_remembered_host_that_was_deleted_takes_no_port() -> None:
    intent = Intent(MemoryStore())
    await intent.hosts.create("h1")
    await intent.networks.create("web", subnets=["10.0.0.0/24"])
    spec = PortSpec(network="web", name="a", host="h1", addresses=("10.0.0.5",))
    await intent.ports.create(spec)
    await intent.ports.delete("a")
    await intent.hosts.delete("h1")
    with pytest.raises(NotFound, match="host 'h1' is not known"):
        await intent.ports.create(spec)


@pytest.mark.parametrize("is_removal", [False, True])
async def test_a_remembered_group_gives_way_to_one_that_has_taken_its_name(is_removal: bool) -> None:
    store = MemoryStore()
    staying, other = Intent(store), Intent(store)
    await other.groups.create("g")
    await staying.rules.add("g", Direction.INGRESS, name="r")
    await other.groups.set("g", name="former")
    new = await other.groups.create("g")
    if is_removal:
        await other.rules.add("g", Direction.INGRESS, name="r")
        rule = await staying.rules.remove("g", "r")
    else:
        rule = await staying.rules.add("g", Direction.INGRESS, name="s", remote_group="g")
        assert rule.remote_group == new.id
    assert rule.group == new.id
    assert "r" in [each.name for each in await other.rules.list("former")]
