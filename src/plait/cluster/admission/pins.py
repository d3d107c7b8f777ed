"""Managers pin each member's address and key in the mesh, because a member can write any into its own record.

Rule 1: a pin follows its host's record, except to an address or a key that another host holds. So hosts of
all versions change keys and rejoin as they always did, and existing clusters get their pins by an upgrade.
Rule 2: of two records without a pin, the owner of the address's claim wins, and then the older record.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import TypeVar

from msgspec.structs import replace

from plait.cluster.etcd.reconciling import keep_reconciled
from plait.model.checks import Invalid
from plait.model.cluster.membership import Admission
from plait.model.codec import decode, encode
from plait.model.entities import Entity
from plait.model.underlay.mesh import MeshHost, holders
from plait.store import keys
from plait.store.api import Conflict, Item, Put, Store
from plait.store.reads import as_read

E = TypeVar("E", bound=Entity)


async def keep_pinned(store: Store) -> None:
    """Run until cancelled."""
    await keep_reconciled(store, [keys.MESH, keys.ADMITTED], lambda _: pin(store), what="pins of the mesh")


async def pin(store: Store) -> None:
    """Update all pins. Raises StoreError."""
    prefixes = [keys.MESH, keys.ADMITTED, keys.MESH_ADDRESSES]
    mesh, admitted, claims = (snapshot.items for snapshot in await store.snapshots(prefixes))
    members = dict(_by_host(Admission, admitted))
    records = {host: record for host, record in _by_host(MeshHost, mesh) if record.name == host}

    def seniority(record: MeshHost) -> tuple[bool, int]:
        claim = claims.get(keys.mesh_address(record.address))
        is_claimed = claim is not None and claim.value == record.name.encode()
        return not is_claimed, mesh[keys.mesh_host(record.name)].revision

    pins = {host: member.mesh_pin for host, member in members.items()}
    holder = holders(sorted(records.values(), key=seniority), pins)
    for host, member in members.items():
        if host not in records and keys.mesh_host(host) in mesh:
            continue  # An unreadable record may be a newer version's.
        wanted = records[host].address_and_key if host in records else ()
        if (held := tuple(value for value in wanted if holder[value] == host)) != member.mesh_pin:
            unchanged = as_read(admitted, keys.admitted(host)), as_read(mesh, keys.mesh_host(host))
            write = Put(keys.admitted(host), encode(replace(member, mesh_pin=held)))
            if isinstance(await store.commit(unchanged, [write]), Conflict):
                return  # That change causes another call.


def _by_host(kind: type[E], items: Mapping[str, Item]) -> Iterator[tuple[str, E]]:
    for key, item in items.items():
        with suppress(Invalid):  # `plait status` shows an unreadable record.
            yield key.rpartition("/")[2], decode(kind, item.value)
