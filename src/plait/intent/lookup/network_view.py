"""A network, its subnets, and the routers and services on it, at one revision, with the address pairs of its
ports as of the same network record."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

import msgspec

from plait.intent.errors import Stale
from plait.intent.lookup import names
from plait.model.codec import decode, encode
from plait.model.entities import AddressPair, Network, Subnet
from plait.model.routing.border import BorderReport, ForeignMac
from plait.model.routing.routers import RouterInterface
from plait.store import keys
from plait.store.api import KeyAt, Put, Revision, Snapshot, Store
from plait.store.reads import portions, readable, with_revisions

_ATTEMPTS = 8
_AT_ONCE = 50


@dataclass(frozen=True, slots=True)
class NetworkView:
    """`unchanged` is the compare that holds as long as nothing of this changed.

    `pairs` are the address pairs of ports: (port id, pair); `services` ids of services by the names that they
    are found by.
    """

    network: Network
    subnets: tuple[Subnet, ...]
    interfaces: tuple[RouterInterface, ...]
    pairs: tuple[tuple[str, AddressPair], ...]
    services: Mapping[str, str]
    unchanged: KeyAt
    revisions: Mapping[str, Revision]
    """Revisions of the subnets' own records, by subnet id."""
    foreign: Mapping[str, str] = field(default_factory=dict)
    """The addresses that BGP announces in a shared network, each with its VTEP."""


async def load(store: Store, project: str, ref: str) -> NetworkView:
    """By name or id, in three reads at most. Raises NotFound.

    Published ports and floating IPs are not read, because there may be thousands.
    """
    for _ in range(_ATTEMPTS):
        network, _revision = await names.resolve(store, Network, project, ref)
        if (view := _view(network.id, await store.snapshots(_prefixes(network.id)))) is not None:
            return await _with_foreign(store, view)
    raise Stale(f"network {ref!r} changes too often to be read", "try again")


async def load_all(store: Store, project: str, refs: Sequence[str]) -> dict[str, NetworkView]:
    """As `load`, in three reads for fifty networks; returns them by `refs`."""
    views = {}
    for some in portions(refs, _AT_ONCE):
        ids = [network.id for network, _ in await names.resolve_all(store, Network, project, some)]
        prefixes = list(dict.fromkeys(prefix for id in ids for prefix in _prefixes(id)))
        found = dict(zip(prefixes, await store.snapshots(prefixes), strict=True))
        for ref, id in zip(some, ids, strict=True):
            view = _view(id, [found[prefix] for prefix in _prefixes(id)])
            views[ref] = await (_with_foreign(store, view) if view else load(store, project, ref))
    return views


async def load_subnet(store: Store, project: str, ref: str) -> tuple[Subnet, NetworkView]:
    """Return a subnet and its network, both read at one revision. Raises NotFound."""
    found, _ = await names.resolve(store, Subnet, project, ref)
    view = await load(store, project, found.network)
    subnet = next((each for each in view.subnets if each.id == found.id), None)
    if subnet is None:
        raise names.not_found(Subnet, project, ref)
    return subnet, view


async def border_reports(store: Store, network: str) -> list[BorderReport]:
    """Return all hosts' reports about a network (an id)."""
    return [*readable(BorderReport, (await store.snapshot(keys.foreign.prefix(network))).items)]


def foreign_machines(reports: Sequence[BorderReport]) -> list[ForeignMac]:
    """Return the machines that any host has learned by BGP, sorted."""
    machines = {machine for report in reports for machine in report.macs}
    return sorted(machines, key=lambda machine: (machine.mac, machine.vtep, machine.ips))


async def _with_foreign(store: Store, view: NetworkView) -> NetworkView:
    if not view.network.is_shared:
        return view
    machines = foreign_machines(await border_reports(store, view.network.id))
    return replace(view, foreign={ip: machine.vtep for machine in machines for ip in machine.ips})


def _prefixes(network: str) -> list[str]:
    return [
        keys.network(network),
        keys.subnet.prefix(network),
        keys.router_on_network.prefix(network),
        keys.service_on_network.prefix(network),
        keys.address_pairs.prefix(network),
    ]


def _view(network: str, found: Sequence[Snapshot]) -> NetworkView | None:
    """Return the view that the snapshots of `_prefixes` show; None if the network is gone."""
    info, subnets, interfaces, services, pairs = (each.items for each in found)
    record = info.get(keys.network(network))
    if record is None:
        return None
    by_revision = with_revisions(Subnet, subnets)
    return NetworkView(
        network=decode(Network, record.value),
        subnets=tuple(
            sorted((each for each, _ in by_revision), key=lambda each: (each.version, each.prefix))
        ),
        interfaces=tuple(decode(RouterInterface, item.value) for item in interfaces.values()),
        pairs=tuple(
            (key.rpartition("/")[2], pair)
            for key, item in pairs.items()
            for pair in msgspec.json.decode(item.value, type=tuple[AddressPair, ...])
        ),
        services={
            name: key.removeprefix(keys.service_on_network.prefix(network))
            for key, item in services.items()
            for name in item.value.decode().split()
        },
        unchanged=KeyAt(keys.network(network), record.revision),
        revisions={subnet.id: revision for subnet, revision in by_revision},
    )


def touched(network: Network) -> Put:
    """Write the network's record again, so that its revision changes with its subnets, too."""
    return Put(keys.network(network.id), encode(network))
