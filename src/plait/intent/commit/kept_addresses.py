"""The addresses of ended services, which the next service of the same name gets again.

    alloc/ip/<subnet>/<address>         "spare/_ended"
    spare/_ended/<subnet>/<address>     the id and the name of the service

They are stored as the spare addresses of a host that can't exist. So no agent follows them, every version
respects them, and they end with their subnet. Any client that needs one takes it at once (`spares.recall`).
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from plait.intent.commit import spares
from plait.model.entities import Subnet
from plait.model.services import Service
from plait.store import keys
from plait.store.api import Delete, KeyAt, Put, Store, Write

MAX_PER_SUBNET = 256
"""A large subnet never needs an address back, so it drops the oldest beyond this number."""


class KeptAddress(NamedTuple):
    """`service`: the id that the service had. `unchanged` holds while the address is kept."""

    service: str
    address: str
    unchanged: KeyAt

    @property
    def removal(self) -> Write:
        """The write that goes with a new owner's claim."""
        return Delete(spares.spare_key(spares.ENDED, self.unchanged.key))


def label_name(name: str, aliases: tuple[str, ...]) -> str:
    """Return the name in a service's label. A namesake in a second network has that as its alias."""
    return (*aliases, name)[0].lower()


def keeping(service: Service) -> Iterator[Put]:
    """Yield the writes that keep the addresses of a service that the same commit deletes."""
    owner = f"{service.id} {label_name(service.name, service.aliases)}".encode()
    for fixed in service.addresses:
        yield Put(keys.address(fixed.subnet, fixed.address), spares.ENDED_OWNER)
        yield Put(keys.spare(spares.ENDED, fixed.subnet, fixed.address), owner)


async def kept_for(store: Store, subnets: Iterable[Subnet], name: str) -> list[KeptAddress]:
    """Return the addresses that these subnets keep for a `label_name`."""
    prefixes = [keys.spare.prefix(spares.ENDED, subnet.id) for subnet in subnets]
    services = {}
    for snapshot in await store.snapshots(prefixes) if prefixes else ():
        for key, item in snapshot.items.items():
            id, _, kept_name = item.value.decode(errors="replace").partition(" ")
            if kept_name == name:
                services[spares.claim_key(key)] = id
    claims = (await store.get(list(services))).items if services else {}
    return [
        KeptAddress(services[key], key.rpartition("/")[2], KeyAt(key, claim.revision))
        for key, claim in claims.items()
        if claim.value == spares.ENDED_OWNER
    ]


async def trim(store: Store, subnet: str) -> None:
    """Free the oldest addresses of a subnet (an id) beyond `MAX_PER_SUBNET`."""
    kept = (await store.snapshot(keys.spare.prefix(spares.ENDED, subnet))).items
    await spares.release(store, sorted(kept, key=lambda key: kept[key].revision)[:-MAX_PER_SUBNET])
