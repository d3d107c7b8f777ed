"""The port that receives a floating IP's traffic. For a virtual IP, that is the port that holds it now."""

from collections.abc import Iterable, Mapping

from plait.model.entities import Endpoint, Port
from plait.model.routing.external import FloatingAddress
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_all, readable


async def active_ports(
    store: Store, addresses: Iterable[FloatingAddress], assigned: Mapping[str, Port]
) -> dict[str, Port]:
    """Return the active ports by the ids of floating IPs. `assigned` are their ports by id.

    A virtual IP that no port announces in the store has none. Raises StoreError.
    """
    active: dict[str, Port] = {}
    virtual: dict[str, tuple[str, str]] = {}
    for floating in addresses:
        if (port := assigned.get(floating.port or "")) is None or floating.inside is None:
            continue
        if floating.inside in port.shared_ips:
            virtual[floating.id] = port.network, floating.inside
        else:
            active[floating.id] = port
    holders = await _holders(store, set(virtual.values())) if virtual else {}
    return active | {id: holders[place] for id, place in virtual.items() if place in holders}


async def _holders(store: Store, places: set[tuple[str, str]]) -> dict[tuple[str, str], Port]:
    """Return the port of each (network, address). The last announcement wins over that of a failed host.

    An announcement counts only while its port is on that host and has the pair, because it may outlast both.
    """
    prefixes = sorted({keys.reach.prefix(network) for network, _ in places})
    items = [item for snapshot in await store.snapshots(prefixes) for item in snapshot.items.items()]
    claims = [
        (endpoint, address)
        for endpoint in readable(Endpoint, dict(sorted(items, key=lambda item: item[1].revision)))
        for address in endpoint.ips
        if (endpoint.network, address) in places
    ]
    records = await read_all(store, {keys.port(endpoint.network, endpoint.port) for endpoint, _ in claims})
    ports = {(port.id, port.host): port for port in readable(Port, records)}
    return {
        (endpoint.network, address): port
        for endpoint, address in claims
        if (port := ports.get((endpoint.port, endpoint.host))) and address in port.shared_ips
    }
