"""The notices of subnets that are filling up."""

from plait.intent.commit.address_holders import address_holders, in_pool
from plait.intent.commit.spares import holder
from plait.intent.errors import some
from plait.intent.label_objects import read_census
from plait.model.entities import Network, Problem, Subnet
from plait.model.health import fault_kinds
from plait.model.networks import addresses
from plait.store import keys
from plait.store.api import Item, Store
from plait.store.reads import below, readable

NEARLY_FULL = 0.9
TINY = 8
"""A subnet with at most so many addresses was made for the endpoints that it has."""


async def subnet_notices(store: Store) -> list[Problem]:
    """Spare addresses and those of ended services count as free, because any endpoint can have them."""
    networks, claims = await store.snapshots([keys.NETWORKS, keys.ADDRESSES])
    used: dict[str, dict[str, Item]] = {}
    for key, item in claims.items.items():
        if holder(item.value) is None:
            used.setdefault(key.removeprefix(keys.ADDRESSES).partition("/")[0], {})[key] = item
    subnets = list(readable(Subnet, {k: item for k, item in networks.items.items() if keys.is_subnet(k)}))

    def is_filling(*together: Subnet) -> bool:
        enough = NEARLY_FULL * sum(addresses.space(subnet).size for subnet in together)
        if sum(len(used.get(subnet.id, {})) for subnet in together) < enough:
            return False
        return sum(len(in_pool(subnet, used.get(subnet.id, {}))) for subnet in together) >= enough

    notices, census = [], None
    for subnet in filter(is_filling, subnets):
        if (size := addresses.space(subnet).size) <= TINY:
            continue
        holders = await address_holders(store, subnet, owners := in_pool(subnet, used[subnet.id]))
        siblings = (s for s in subnets if (s.network, s.version) == (subnet.network, subnet.version))
        if not holders.is_docker_pool and not is_filling(*siblings):
            continue  # New ports get the addresses of another subnet.
        network = next(readable(Network, below(networks.items, keys.network(subnet.network))), None)
        remedy = holders.remedy(network.name if network else subnet.network, subnet.project)
        if holders.has_idle_services:
            census = census or await read_census(store)
        if holders.has_idle_services and census and (hosts := census.unreported.get(subnet.project)):
            remedy = (
                f"services of labels can't end without the report of {some('host', list(hosts))}: "
                "start Docker and the agent there, upgrade the agent, or delete the host"
            )
        fault = fault_kinds.SUBNET_NEARLY_FULL(used=len(owners), size=size, holders=holders.text)
        notices.append(fault.with_remedy(remedy).of(Subnet.kind, subnet.prefix, subnet.project))
    return notices
