"""Adding and removing the cluster's BGP neighbours."""

from collections.abc import Sequence

from plait.features.border.model import BgpNeighbour
from plait.features.border.records import NEIGHBOURS, neighbour_key
from plait.intent.commit.transactions import Failed, Plan, carry_out
from plait.intent.errors import NotFound
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.underlay.mesh import MeshHost, endpoint
from plait.store import keys, screened
from plait.store.api import Delete, PrefixUnchanged, Put, Store
from plait.store.reads import decode_all, read_below, read_item

MAX_NEIGHBOURS = 64


async def add_neighbours(
    store: Store,
    addresses: Sequence[str],
    *,
    asn: int,
    local_asn: int | None = None,
    hosts: Sequence[str] = (),
) -> list[BgpNeighbour]:
    """Add neighbours, or replace those with these addresses. Raises Invalid, IntentError.

    `local_asn` None: the cluster keeps its AS, or takes that of its first neighbour.
    """
    wanted = _canonical(addresses)
    await _refuse_members(store, wanted)
    for host in hosts:
        if await read_item(store, keys.inventory(checks.name(host, "host"))) is None:
            raise NotFound(f"there is no host {host!r}", "'plait host list' shows all")

    async def make(failed: Failed) -> Plan[list[BgpNeighbour]]:
        stored = await store.snapshot(NEIGHBOURS)
        before = decode_all(BgpNeighbour, stored.items)
        others = [neighbour for neighbour in before if neighbour.address not in wanted]
        own_asn = local_asn or (before[0].local_asn if before else asn)
        if others and others[0].local_asn != own_asn:
            problem = f"this cluster is in AS {others[0].local_asn}, not {own_asn}"
            raise Invalid(problem, "leave out --local-as, or remove the other neighbors first")
        if len(others) + len(wanted) > MAX_NEIGHBOURS:
            raise Invalid(f"a cluster has at most {MAX_NEIGHBOURS} neighbors", "use a route reflector")
        names = tuple(sorted(set(hosts)))
        added = [BgpNeighbour(address=address, asn=asn, local_asn=own_asn, hosts=names) for address in wanted]
        writes = tuple(Put(neighbour_key(neighbour.address), encode(neighbour)) for neighbour in added)
        return Plan(added, (PrefixUnchanged(NEIGHBOURS, stored.revision),), writes)

    return await carry_out(store, make, "BGP neighbors")


async def remove_neighbours(store: Store, addresses: Sequence[str]) -> list[BgpNeighbour]:
    """Remove all these neighbours, or none. Raises Invalid, NotFound."""
    unwanted = _canonical(addresses)

    async def make(failed: Failed) -> Plan[list[BgpNeighbour]]:
        stored = await store.snapshot(NEIGHBOURS)
        known = {neighbour.address: neighbour for neighbour in decode_all(BgpNeighbour, stored.items)}
        for address in unwanted:
            if address not in known:
                raise NotFound(f"there is no BGP neighbor {address}", "'plait bgp list' shows all")
        writes = tuple(Delete(neighbour_key(address)) for address in unwanted)
        removed = [known[address] for address in unwanted]
        return Plan(removed, (PrefixUnchanged(NEIGHBOURS, stored.revision),), writes)

    return await carry_out(store, make, "BGP neighbors")


def _canonical(addresses: Sequence[str]) -> list[str]:
    return list(dict.fromkeys(str(spelling.address(address)) for address in addresses))


async def _refuse_members(store: Store, addresses: Sequence[str]) -> None:
    owners: dict[str, str] = {}
    for host in await screened.live_hosts(store):
        owners |= dict.fromkeys((*host.vteps, host.border), host.name)
    for member in await read_below(store, MeshHost, keys.MESH):
        owners |= {endpoint(at)[0]: member.name for at in member.endpoints}
    for address in addresses:
        if address in owners:
            problem = f"{address} is this cluster's own host {owners[address]!r}"
            raise Invalid(problem, "name a router, or a host of another cluster")
