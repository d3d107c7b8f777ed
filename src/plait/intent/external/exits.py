"""Addresses that hosts have on external networks. Agents claim them; this module removes them with their
subnet.

Rule 1: the subnet is removed first. An agent claims only from existing subnets, so no address returns.
"""

import msgspec

from plait.intent.commit.transactions import Failed, Plan, carry_out, changed, gone
from plait.model.entities import Subnet
from plait.model.external import Exit
from plait.store import keys
from plait.store.api import Compare, Revision, Store, Write
from plait.store.kinds import records_of
from plait.store.reads import with_revisions

_AT_ONCE = 20
"""The number of hosts whose SNAT addresses one commit changes."""


def is_exit(owner: bytes) -> bool:
    """Whether a claim of an address or a MAC is a host's."""
    return b"/" in owner


async def exits_of(store: Store, network: str) -> list[tuple[Exit, Revision]]:
    """Return the hosts' SNAT addresses on an external network (an id), with their revisions."""
    found = (await store.snapshot(keys.EXITS)).items
    return with_revisions(Exit, {key: item for key, item in found.items() if key.endswith(f"/{network}")})


class Leaving(msgspec.Struct, frozen=True):
    """A commit that takes the addresses of a subnet from some hosts; `are_all`: no other host has one."""

    compares: list[Compare]
    writes: list[Write]
    are_all: bool


async def leaving(store: Store, subnet: Subnet) -> Leaving:
    """Take the subnet's addresses from as many hosts as fit into one commit besides the subnet. A host that
    has no other address loses its `Exit` record."""
    there = [
        (exit, revision)
        for exit, revision in await exits_of(store, subnet.network)
        if any(fixed.subnet == subnet.id for fixed in exit.addresses)
    ]
    compares: list[Compare] = []
    writes: list[Write] = []
    for exit, revision in there[:_AT_ONCE]:
        kept = tuple(fixed for fixed in exit.addresses if fixed.subnet != subnet.id)
        after = records_of(msgspec.structs.replace(exit, addresses=kept)) if kept else {}
        key = keys.exit(exit.host, exit.network)
        more, puts = changed(records_of(exit), after, key=key, revision=revision)
        compares.extend(more)
        writes.extend(puts)
    return Leaving(compares, writes, len(there) <= _AT_ONCE)


async def leave_subnet(store: Store, subnet: Subnet) -> None:
    """Take from hosts the addresses that they had of a subnet which is gone."""

    async def make(failed: Failed) -> Plan[bool]:
        some = await leaving(store, subnet)
        return Plan(some.are_all, some.compares, some.writes)

    while not await carry_out(store, make, f"host SNAT addresses of subnet {subnet.prefix}"):
        pass


async def leave_network(store: Store, network: str) -> None:
    """Release the hosts' addresses on an external network that was deleted."""

    async def make(failed: Failed) -> Plan[bool]:
        there = await exits_of(store, network)
        removed = [key for exit, _ in there[:_AT_ONCE] for key in records_of(exit)]
        return Plan(bool(there[_AT_ONCE:]), (), gone(removed))

    while await carry_out(store, make, f"host SNAT addresses of network {network}"):
        pass
