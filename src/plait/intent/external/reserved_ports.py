"""The ports of the hosts that members of projects may not publish. The API enforces that."""

import msgspec
from msgspec.structs import replace

from plait.intent.commit.transactions import Failed, Plan, carry_out
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.model.codec import encode
from plait.model.routing.external import Publication, ReservedPorts
from plait.store import keys
from plait.store.api import Put, Store
from plait.store.reads import read_below, read_object

OF_NEW_CLUSTERS = ReservedPorts(ranges=((1, 1023),), loopback=True)


class _Token(msgspec.Struct):
    role: str
    project: str | None


async def read_reserved(store: Store) -> ReservedPorts | None:
    """Return None if no admin has chosen; then nothing is reserved."""
    return (await read_object(store, ReservedPorts, keys.RESERVED_PORTS))[0]


async def reserve(store: Store, **fields: object) -> None:
    """Change the given fields. Ports that are published stay. Raises Invalid."""

    async def make(failed: Failed) -> Plan[None]:
        before, unchanged = await read_object(store, ReservedPorts, keys.RESERVED_PORTS)
        after = replace(before or ReservedPorts(), **fields)
        return Plan(None, [unchanged], [Put(keys.RESERVED_PORTS, encode(after))])

    await carry_out(store, make, ReservedPorts.kind)


async def held_by_members(store: Store, reserved: ReservedPorts) -> list[Publication]:
    """Return the reserved ports that projects with a member's token have published."""
    if (uplink := await find_host_uplink(store)) is None:
        return []
    items = (await store.snapshot(keys.API_TOKENS)).items.values()
    tokens = (msgspec.json.decode(item.value, type=_Token) for item in items)
    projects = {token.project for token in tokens if token.role == "member"}
    return [
        each
        for each in await read_below(store, Publication, keys.publication_on_network.prefix(uplink.id))
        if each.project in projects and (reserved.has_number(each) or reserved.has_address(each))
    ]
