"""A store with the manager m1, which runs db and api-1, and the confined host h2, which runs api-2."""

from typing import NamedTuple

from msgspec.structs import replace

from plait.cluster.confinement.committing import Committer
from plait.cluster.confinement.reading import Reading
from plait.cluster.confinement.rights import confinement_writes
from plait.intent.errors import NotGranted
from plait.model.cluster.grants import Grant
from plait.model.cluster.membership import Admission, ClusterSettings
from plait.model.codec import encode
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import Entity, FixedAddress, Network, Port, Subnet
from plait.model.routing.external import Publication
from plait.model.security.policy import Group, Protocol
from plait.model.services import Backend, Declaration, Service, ServicePort
from plait.store import keys
from plait.store.api import Committed, Delete, Put, Store
from plait.store.kinds import key_of, records_of
from plait.store.memory import MemoryStore

WEB = Network(id="aaaaaaaa", name="web", vni=5001)
BANK = Network(id="bbbbbbbb", name="bank", vni=5002)
UPLINK = Network(id="cccccccc", name="uplink", vni=5003, physical="public")
SUBNETS = {
    network: Subnet(
        id=f"{network.id}ffffffff",
        name=network.name,
        network=network.id,
        prefix=f"10.0.{number}.0/27",
        gateway=f"10.0.{number}.1",
        resolver=f"10.0.{number}.30",
    )
    for number, network in enumerate((WEB, BANK, UPLINK))
}


def at(*numbers: int, network: Network = WEB) -> tuple[FixedAddress, ...]:
    subnet = SUBNETS[network]
    return tuple(FixedAddress(subnet.id, subnet.prefix.replace("0/27", str(number))) for number in numbers)


def port(name: str, number: int, host: str = "h2", network: Network = WEB) -> Port:
    return Port(
        id=f"{network.id}{number:08}",
        name=name,
        network=network.id,
        mac=f"02:00:00:00:00:{number:02}",
        addresses=at(number, network=network),
        host=host,
    )


API_GROUP, DB_GROUP = Group(id="dddddd01", name="api"), Group(id="dddddd02", name="db")
DB, PEER, OWN, NEW = port("db", 2, "m1"), port("api-1", 3, "m1"), port("api-2", 4), port("api-3", 5)
"""The store lacks `NEW`, and all objects below."""
LABELS = Declaration(ports=(ServicePort(protocol=Protocol.TCP, number=80, target=80),))
API = Service(
    id="eeeeee01",
    name="api",
    network=WEB.id,
    mac="02:00:00:00:01:01",
    addresses=at(20),
    ports=LABELS.ports,
    declared=LABELS,
)
OWN_BACKEND = Backend(service=API.id, port=OWN.id, network=WEB.id, ips=OWN.ips, slots=(0,), declared=LABELS)
PEER_BACKEND = replace(OWN_BACKEND, port=PEER.id, ips=PEER.ips, slots=(1,))
PUBLISHED = Publication(
    id="ffffff01",
    name="http",
    network=UPLINK.id,
    protocol=Protocol.TCP,
    number=8080,
    target_port=80,
    host="h2",
    port=OWN.id,
    port_network=WEB.id,
    inside=OWN.ips,
)
DOCKER = DockerNetwork(host="h2", id="d" * 64, network=WEB.id)

GRANT = Grant(
    networks=("web",),
    groups=("api",),
    names=("api-*",),
    workloads=("shop/api",),
    services=("api",),
    sites=("api.example.com",),
    published=("8080/tcp",),
)
MEMBER = Admission(host="h2", public_key="00", permit="01", address="192.0.2.2", expires_at=0, signed_by="")
CONFINED, MANAGER = replace(MEMBER, grants=(GRANT,)), replace(MEMBER, host="m1", is_manager=True)
SETTINGS = ClusterSettings(encryption="wireguard", authorities=(), mesh_network="198.19.0.0/24")
ACCEPTED = "accepted"


class Removed(NamedTuple):
    thing: Entity


Change = Entity | Removed | dict[str, bytes | None]
"""An object that is created, replaced or removed with all its claims and copies; or single records."""


async def changes_in(store: Store, *changes: Change) -> dict[str, bytes | None]:
    records: dict[str, bytes | None] = {}
    for change in changes:
        match change:
            case dict():
                records |= change
            case Removed(thing):
                records |= dict.fromkeys(records_of(thing))
            case Admission():
                records[keys.admitted(change.host)] = encode(change)
            case ClusterSettings():
                records[keys.SETTINGS] = encode(change)
            case _:
                if former := await Reading(store).find(type(change), key_of(change)):
                    records |= dict.fromkeys(records_of(former))
                records |= records_of(change)
    return records


async def write(store: Store, *changes: Change) -> None:
    """Change the store as an operator does."""
    records = (await changes_in(store, *changes)).items()
    await store.commit([], [Delete(key) if value is None else Put(key, value) for key, value in records])
    await store.commit([], await confinement_writes(Reading(store), "h2"))


async def store_with(*changes: Change) -> MemoryStore:
    store = MemoryStore()
    await write(
        store, *SUBNETS, *SUBNETS.values(), API_GROUP, DB_GROUP, DB, PEER, OWN, MANAGER, CONFINED, SETTINGS
    )
    if changes:
        await write(store, *changes)
    return store


async def contents(store: Store) -> dict[str, bytes]:
    items = (await store.snapshot(keys.ROOT)).items
    return {key: item.value for key, item in items.items() if not key.startswith(keys.PROBLEMS)}


async def verdict(*changes: Change, given: list[Change] | None = None) -> str:
    """Return `ACCEPTED`, or the refusal of h2's commit. An operator has made the changes `given` before."""
    store = await store_with(*given or ())
    before, records = await contents(store), await changes_in(store, *changes)
    try:
        assert isinstance(await Committer().commit(store, "h2", [], records), Committed)
    except NotGranted as refusal:
        assert await contents(store) == before
        return str(refusal)
    after = await contents(store)
    assert {key: after.get(key) for key in records} == records
    return ACCEPTED
