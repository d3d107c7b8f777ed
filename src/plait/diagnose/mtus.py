"""Networks that ask for a larger MTU than the hosts carry."""

from collections.abc import Iterable

from plait.model.entities import LiveHost, Network, Problem
from plait.model.health import fault_kinds
from plait.store import keys, screened
from plait.store.api import Store
from plait.store.reads import readable


async def capped_mtus(store: Store, networks: Iterable[Network]) -> dict[str, int]:
    """Return the MTU that the endpoints get, by the id of each network that asks for more."""
    asking = [network for network in networks if network.mtu_bytes is not None]
    if not asking:
        return {}
    from plait.model.view.records import Change  # Most commands start faster without a view.
    from plait.model.view.view import View

    view = View("")
    view.apply(Change(LiveHost, host.name, host) for host in await screened.live_hosts(store))
    in_force = ((network, view.mtu_bytes(network)) for network in asking)
    return {network.id: size for network, size in in_force if size and size != network.mtu_bytes}


async def mtu_notices(store: Store) -> list[Problem]:
    stored = (await store.snapshot(keys.NETWORKS)).items
    networks = list(readable(Network, {key: item for key, item in stored.items() if key.endswith("/info")}))
    capped = await capped_mtus(store, networks)
    return [
        fault_kinds.NETWORK_MTU_TOO_LARGE(asked=network.mtu_bytes, mtu=capped[network.id]).of(
            Network.kind, network.name, network.project
        )
        for network in networks
        if network.id in capped
    ]
