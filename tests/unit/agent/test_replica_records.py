"""The records that a host writes again into a restored store."""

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
