"""The records that a host follows, and those that it writes again into a restored store."""

import random

from plait.agent.replica.records import ReplicaRecords
from plait.model.codec import encode
from plait.model.entities import Port
from plait.store import keys


async def test_a_host_writes_its_containers_ports_again_but_not_a_laptop_s() -> None:
    records = ReplicaRecords("h1", None)
    for number, (id, device) in enumerate({"web": "p1efa-dd581e81b", "ana": "plaitd-da022463"}.items()):
        port = Port(id=id, name=id, network="net", mac=f"02:00:00:00:00:0{number}", host="h1", device=device)
        records.learn(keys.bound.prefix("h1"), {keys.bound("h1", id): encode(port)})
    records.write_again()
    assert list(records.pending) == [keys.bound("h1", "web")]


async def test_a_network_is_in_scope_from_its_first_port_to_its_last() -> None:
    records, bound = ReplicaRecords("h1", None), keys.bound.prefix("h1")
    chance, networks = random.Random(0), {}
    for _ in range(60):
        id, network = chance.choice("abc"), chance.choice(("front", "back", ""))
        networks[id] = network
        port = Port(
            id=id,
            name=id,
            network=network or "none",
            mac=f"02:00:00:00:00:0{id}",
            host="h1",
            device="p1efa-dd581e81b",
        )
        records.learn(bound, {keys.bound("h1", id): encode(port) if network else None})
        reached = records.reachable({bound})
        for name in ("front", "back"):
            assert (keys.network.folder(name) in reached) == (name in networks.values())
