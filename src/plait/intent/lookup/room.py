"""How full the subnets of all projects are."""

from plait.model import addresses
from plait.model.codec import decode
from plait.model.entities import Subnet
from plait.store import keys
from plait.store.api import Reader


async def address_usage(store: Reader) -> dict[str, float]:
    """Return the claimed share of each subnet's pool, 0 to 1, by the subnet's id.

    Addresses outside of a pool do not count against its capacity, and subnets without any address to give are
    left out.
    """
    networks, claims = await store.snapshots([keys.NETWORKS, keys.ADDRESSES])
    subnets = (decode(Subnet, item.value) for key, item in networks.items.items() if keys.is_subnet(key))
    pools = {subnet.id: pool for subnet in subnets if (pool := addresses.space(subnet)).size}
    used = dict.fromkeys(pools, 0)
    for key in claims.items:
        subnet, _, address = key.removeprefix(keys.ADDRESSES).partition("/")
        if subnet in pools and addresses.number(address) in pools[subnet]:
            used[subnet] += 1
    return {subnet: count / pools[subnet].size for subnet, count in used.items()}
