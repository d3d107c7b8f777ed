"""The objects that hold a subnet's addresses, for the refusal of a full one and the notice before that."""

from collections import Counter
from collections.abc import Collection
from typing import NamedTuple

from plait.intent.commit import spares
from plait.intent.errors import counted, some
from plait.model.compose.applications import project_option
from plait.model.entities import Subnet
from plait.model.networks import addresses
from plait.model.services import Service
from plait.store import keys
from plait.store.api import Reader
from plait.store.reads import Items, portions, read_all, readable


class AddressHolders(NamedTuple):
    """`text` is like "9 services without backends (pr-1, pr-2, pr-3, ...), 3 ports and 1 router".

    `has_idle_services`: some of them are services without backends. `is_docker_pool`: a Docker network takes
    its addresses from this subnet, and can't be given a further one.
    """

    text: str
    has_idle_services: bool
    is_docker_pool: bool

    def remedy(self, network: str, project: str) -> str:
        """`network`: the name of the subnet's network."""
        unused = "remove containers" if self.is_docker_pool else "delete ports"
        if self.has_idle_services:
            unused = "remove stopped containers, delete unused services"
        if self.is_docker_pool:
            return f"{unused}, or remove the Docker network on each host, and create it with a larger subnet"
        return f"{unused}, or 'plait subnet create PREFIX --network {network}{project_option(project)}'"


def in_pool(subnet: Subnet, claims: Items) -> list[bytes]:
    """Return the owners of those of a subnet's claims that count against its capacity."""
    pool = addresses.space(subnet)
    return [item.value for key, item in claims.items() if addresses.number(key.rpartition("/")[2]) in pool]


async def address_holders(store: Reader, subnet: Subnet, owners: Collection[bytes]) -> AddressHolders:
    """Describe the result of `in_pool`. Only services have names, as the others may be other projects'."""
    counts, ids = Counter[str](), list[str]()
    for owner in owners:
        if owner == spares.ENDED_OWNER:
            counts["ended service"] += 1
        elif b"/" in owner:
            counts["spare address" if spares.holder(owner) else "host"] += 1
        elif (id := owner.decode(errors="replace")).startswith(subnet.network):
            counts["port"] += 1
        else:
            ids.append(id)
    records = await read_all(store, (key(id) for id in set(ids) for key in (keys.service, keys.floating)))
    services = list(
        readable(Service, {k: item for k, item in records.items() if k.startswith(keys.SERVICES)})
    )
    idle = await _without_backends(store, services)
    counts["service"] = len(services) - len(idle)
    counts["floating IP"] = sum(keys.floating(id) in records for id in ids)
    counts["router"] = len(ids) - len(services) - counts["floating IP"]
    parts = [counted(count, kind) for kind, count in counts.most_common() if count]
    if idle:
        parts.insert(0, some("service", idle).replace(" (", " without backends (", 1))
    text = " and ".join(filter(None, (", ".join(parts[:-1]), *parts[-1:])))
    docked = (await store.snapshot(keys.docked.prefix(subnet.network))).items.values()
    return AddressHolders(text, bool(idle), any(subnet.id.encode() in item.value.split() for item in docked))


async def _without_backends(store: Reader, services: list[Service]) -> list[str]:
    names = []
    for portion in portions(services):
        backends = await store.snapshots([keys.backend.prefix(service.id) for service in portion])
        names += [service.name for service, own in zip(portion, backends, strict=True) if not own.items]
    return names
