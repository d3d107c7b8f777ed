"""Networks on physical ones: how they are found, and how they differ from others.

Their gateway is a router outside. No two networks share a segment; one network may have several:

    subnets are on all of them   something outside joins them, and an address can be on every host
    each subnet is on one        external routers connect them, and a port's address follows from its host

Plait's routers are on every host, and so are ingress and egress: none of them is on the second kind.
"""

from collections.abc import Container, Iterable
from dataclasses import replace
from typing import Any

from plait.intent.errors import IntentError, InUse, NotFound, Taken, some
from plait.intent.lookup.network_view import NetworkView, load
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import Ipv6Mode, Network, Subnet
from plait.model.networks.segments import physical_of, place_of
from plait.model.routing import host_uplink
from plait.store import keys
from plait.store.api import Compare, PrefixUnchanged, Store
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


async def refuse_taken_segments(store: Store, network: Network) -> tuple[Compare, ...]:
    """Return compares that hold as long as no other network is on a segment of `network`. Raises Taken.

    Only a VLAN tag distinguishes the packets of two networks that arrive by one uplink.
    """
    compares: list[Compare] = []
    for segment in network.segments:
        physical, vlan = place_of(segment)
        taken = await store.snapshot(keys.vlan.prefix(physical))
        there = await store.snapshot(keys.external.prefix(physical))
        called = {key.rpartition("/")[2]: item.value.decode() for key, item in there.items.items()}
        tagged = {item.value.decode(): key.rpartition("/")[2] for key, item in taken.items.items()}
        for id, name in called.items():
            if id != network.id and tagged.get(id) == (None if vlan is None else str(vlan)):
                where = "untagged on" if vlan is None else f"in VLAN {vlan} of"
                raise Taken(
                    f"network {name!r} is {where} physical network {physical!r} already",
                    f"choose another --vlan, or 'plait subnet create PREFIX --network {name}' gives it "
                    "another subnet",
                )
        if vlan is None:
            compares.append(PrefixUnchanged(keys.external.prefix(physical), there.revision))
    return tuple(compares)


async def check_place(store: Store, subnet: Subnet, view: NetworkView) -> tuple[Compare, ...]:
    """Return compares that hold while a subnet can be where it is to be. Raises Invalid, InUse."""
    network = view.network
    if subnet.physical is not None and subnet.physical not in _physicals(network):
        there = f"choose one of {', '.join(_physicals(network))}" if network.segments else "it is in tunnels"
        raise Invalid(f"network {network.name!r} is not on physical network {subnet.physical!r}", there)
    others = (each for each in view.subnets if each.id != subnet.id)
    unlike = next((each for each in others if (each.physical is None) != (subnet.physical is None)), None)
    if unlike is not None:
        where = "all segments" if unlike.physical is None else f"physical network {unlike.physical!r} alone"
        raise Invalid(
            f"subnet {unlike.prefix} of network {network.name!r} is on {where}",
            "name a physical network for each subnet there, or for none",
        )
    if subnet.physical is None:
        return ()
    if any(each.subnet == subnet.id for each in view.interfaces):
        raise InUse(f"a router is on subnet {subnet.prefix}", "run 'plait router interface remove' first")
    way_out = "put the subnet on all segments, or run 'plait router unset-gateway ROUTER' first"
    return (await refuse_gateways_on(store, network, " on every host", way_out),)


async def refuse_gateways_on(store: Store, network: Network, where: str, way_out: str) -> Compare:
    """Return a compare that holds while no router has its gateway on a network. Raises InUse."""
    found = await store.snapshot(keys.gateway.prefix(network.id))
    if called := [item.value.decode() for item in found.items.values()]:
        raise InUse(
            f"network {network.name!r} is the gateway network of {some('router', called)}{where}", way_out
        )
    return PrefixUnchanged(keys.gateway.prefix(network.id), found.revision)


def refuse_lost_place(network: Network, subnets: Iterable[Subnet]) -> None:
    """Raises InUse for a subnet on a physical network that the network has no segment of any more."""
    lost = next((each for each in subnets if each.physical not in (None, *_physicals(network))), None)
    if lost is not None:
        raise InUse(
            f"subnet {lost.prefix} of network {network.name!r} is on physical network {lost.physical!r}",
            "delete it first, or keep the segment there",
        )


def within_reach(view: NetworkView, host: str | None, uplinks: Container[str]) -> NetworkView:
    """Return a network with the subnets that a port of `host` can have an address of. Raises IntentError.

    `uplinks`: the physical networks that the host reaches.
    """
    if all(each.physical is None for each in view.subnets):
        return view
    segment = view.network.segment_at(uplinks)
    subnets = tuple(each for each in view.subnets if segment and each.physical == physical_of(segment))
    if subnets:
        return replace(view, subnets=subnets)
    called = f"each subnet of network {view.network.name!r} is on one physical network"
    if host is None:
        raise IntentError(f"{called}, and the port is on no host yet", "name a host, a subnet or an address")
    where = "has no uplink to any" if segment is None else f"uses {segment}, where no subnet is"
    raise IntentError(f"{called}, and host {host!r} {where}", "choose another host, or name a subnet")


def refuse_lone(subnets: Iterable[Subnet]) -> None:
    """Raises IntentError for subnets that some hosts don't reach, where a router of Plait would be."""
    lone = next((each for each in subnets if each.physical is not None), None)
    if lone is not None:
        raise IntentError(
            f"subnet {lone.prefix} is on physical network {lone.physical!r} alone, and routers on every host",
            "choose another subnet, or leave it to the routers of the physical network",
        )


def _physicals(network: Network) -> tuple[str, ...]:
    return tuple(map(physical_of, network.segments))
