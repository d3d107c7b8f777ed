"""Networks on physical ones: how they are found, and how they differ from others.

Their gateway is a router outside.
"""

from typing import Any

from plait.intent.errors import IntentError, NotFound
from plait.intent.lookup.network_view import NetworkView, load
from plait.intent.lookup.segments import refuse_lone
from plait.model import checks, host_uplink
from plait.model.entities import Ipv6Mode, Network
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_objects

ENABLE_HOST_UPLINK = "'plait host-uplink enable' switches it on"


async def load_external(store: Store, project: str, ref: str) -> NetworkView:
    """An external network, also of another project: by name, `PROJECT/NAME` or id.

    `host` is the host uplink, unless the project has a network of that name. Raises NotFound, Invalid,
    IntentError for one that is not external, or not the same on every host.
    """
    theirs, slash, name = ref.rpartition("/")
    try:
        view = await load(store, checks.name(theirs, "project") if slash else project, name)
    except NotFound:
        if name != host_uplink.NAME or theirs not in ("", host_uplink.PROJECT):
            raise
        if (uplink := await find_host_uplink(store)) is None:
            raise NotFound("this cluster has no host uplink", ENABLE_HOST_UPLINK) from None
        view = await load(store, uplink.project, uplink.id)
    if view.network.physical is None:
        raise IntentError(
            f"network {view.network.name!r} is not external",
            "name one that is; 'plait network create NAME --external PHYSICAL' creates one",
        )
    refuse_lone(view.subnets)
    return view


async def find_host_uplink(store: Store) -> Network | None:
    """Return the host uplink; None if the cluster has none."""
    found = (await store.snapshot(keys.external.prefix(host_uplink.PHYSICAL))).items
    records = [keys.network(key.rpartition("/")[2]) for key in found]
    return next(iter(await read_objects(store, Network, records)), None)


def refuse_host_uplink(network: Network, thing: str, way_out: str) -> None:
    """Raise IntentError for an object that needs an address of its own, if the network is the host uplink."""
    if host_uplink.is_host_uplink(network):
        raise IntentError(f"the host uplink has only the hosts' own addresses, and none for {thing}", way_out)


async def external_networks(store: Store) -> list[str]:
    """The ids of all external networks: one for each segment of a physical network, so a few."""
    found = (await store.snapshot(keys.EXTERNAL)).items
    return list(dict.fromkeys(key.rpartition("/")[2] for key in found))


def default_settings(network: Network) -> dict[str, Any]:
    """Return the settings of a subnet's endpoints that differ on a physical network: routers there advertise
    IPv6 themselves, and their advertisements pass only if an `ipv6_mode` asks for it."""
    return {} if network.physical is None else {"ipv6_mode": Ipv6Mode.OFF}
