"""A host joins the mesh: it claims an address there, and announces how to reach it.

Rule 1: a host keeps its address as long as the store knows it.
Rule 2: a host that lost its key with its disk replaces the one in the store, unless an agent of its name
runs: that is another host.
Rule 3: a restored store may have the key of a former machine. A join with a token replaces it.
"""

from ipaddress import IPv4Address, IPv4Network, ip_address

from msgspec.structs import replace

from plait.intent.commit.transactions import Failed, Plan, carry_out, changed, remove_object
from plait.intent.errors import Full, Taken
from plait.model.underlay.mesh import MeshHost
from plait.store import keys
from plait.store.api import Reader, Store
from plait.store.kinds import records_of
from plait.store.reads import read_object, readable


async def join_mesh(
    store: Store, here: MeshHost, network: IPv4Network, *, has_token: bool = False
) -> MeshHost:
    """Write a host's part in the mesh, and return it with the address that it has.

    The address is the one in the store; of a new host `here.address`, if that is free, else the lowest free
    one of `network`. Raises Taken (the name), Full, Stale.
    """

    async def make(failed: Failed) -> Plan[MeshHost]:
        known, unchanged = await read_object(store, MeshHost, keys.mesh_host(here.name))
        if is_another_machine(known, here) and not has_token:
            await _refuse_rival(store, here.name)
        if known is not None and ip_address(known.address) in network:
            wanted = replace(here, address=known.address)
        else:
            taken = await _taken_addresses(store)
            is_free = here.address not in taken and ip_address(here.address) in network
            wanted = here if is_free else replace(here, address=_free_address(taken, network))
        before = {} if known is None else records_of(known)
        compares, writes = changed(before, records_of(wanted), key=unchanged.key, revision=unchanged.revision)
        return Plan(wanted, compares, writes)

    return await carry_out(store, make, f"the part of host {here.name!r} in the mesh")


def is_another_machine(known: MeshHost | None, here: MeshHost) -> bool:
    return known is not None and known.public_key != here.public_key and known.identity != here.identity


async def leave_mesh(store: Store, host: str) -> None:
    """Remove a host's part in the mesh, if it has one: other hosts then drop its packets. Raises Stale."""
    await remove_object(store, MeshHost, keys.mesh_host(host), f"the part of host {host!r} in the mesh")


async def _refuse_rival(store: Reader, host: str) -> None:
    """Only a running agent has a health record. It may be the caller's own (rule 3)."""
    if (await store.get([keys.health(host)])).items:
        raise Taken(
            f"another agent runs as {host!r}, or the store has a former machine's WireGuard key",
            "if this machine replaces that one, run 'plait cluster join TOKEN' on it; if both run, give "
            "every agent a name of its own (option host)",
        )


async def _taken_addresses(store: Reader) -> set[str]:
    """Any member can remove a claim, or name an address without one. So the records count, too."""
    claims, records = await store.snapshots([keys.MESH_ADDRESSES, keys.MESH])
    claimed = {key.removeprefix(keys.MESH_ADDRESSES) for key in claims.items}
    return claimed | {record.address for record in readable(MeshHost, records.items)}


def _free_address(taken: set[str], network: IPv4Network) -> str:
    """The last address is left out: on each host it is the next hop into the mesh."""
    for number in range(int(network[1]), int(network[-2])):
        if (address := str(IPv4Address(number))) not in taken:
            return address
    raise Full(f"all addresses of the mesh {network} are taken", "choose a larger one (option mesh_network)")
