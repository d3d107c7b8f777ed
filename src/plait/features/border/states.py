"""The notice of `plait status` about shared networks and routers in a cluster without a BGP neighbour."""

from plait.diagnose.border_faults import has_evpn_plane
from plait.diagnose.extension import ObjectOverview
from plait.features.border.records import NEIGHBOURS
from plait.model.entities import Health, Network
from plait.model.health.faults import FaultKind
from plait.model.routing.routers import Router
from plait.store import keys, screened
from plait.store.api import Store
from plait.store.kinds import object_at
from plait.store.reads import readable

NO_NEIGHBOUR = FaultKind(
    "bgp-no-neighbor",
    "it is shared, but the cluster has no BGP neighbor",
    "add one with 'plait bgp add ADDRESS --as NUMBER'",
    is_warning=True,
    is_notice=True,
    subject="neighbors",
)


async def overviews(store: Store) -> list[ObjectOverview]:
    """Return the networks and routers whose route targets have no effect.

    The reach plane `evpn` has its own GoBGP, whose neighbours are not in the store.
    """
    neighbours, networks, routers = await store.snapshots([NEIGHBOURS, keys.NETWORKS, keys.ROUTERS])
    if neighbours.items:
        return []
    # Only a few records have `import_targets` or `export_targets`, so the others are not decoded.
    items = {
        key: item for key, item in {**networks.items, **routers.items}.items() if b"_targets" in item.value
    }
    of_networks, of_routers = (
        {key: item for key, item in items.items() if object_at(key) is kind} for kind in (Network, Router)
    )
    shared: list[Network | Router] = [
        *(network for network in readable(Network, of_networks) if network.is_shared),
        *(router for router in readable(Router, of_routers) if router.speaks_bgp),
    ]
    healths = [*readable(Health, await screened.below(store, keys.HEALTH))] if shared else []
    if not healths or any(map(has_evpn_plane, healths)):
        return []
    return [
        ObjectOverview(owner.kind, owner.name, owner.project, "idle", (NO_NEIGHBOUR(),)) for owner in shared
    ]
