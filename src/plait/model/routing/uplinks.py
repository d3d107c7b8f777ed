"""Which hosts carry a router's traffic to an external network, by the uplinks that hosts report. Pure.

Rule 1: an uplink is silent until a gateway of the network has answered there, so a new host with an
unconnected bridge never takes traffic.
Rule 2: a silent uplink is avoided only in favour of one that answers. If the gateway itself is down, or
ignores probes, all hosts keep their order.
"""

from collections.abc import Iterable, Iterator, Sequence

from plait.model.entities import LiveHost, Network
from plait.model.networks.segments import physical_of
from plait.model.routing.external import FloatingAddress
from plait.model.routing.routers import Router
from plait.model.routing.topology import Topology, span

PROBES_GATEWAYS = "probes gateways"
"""The ability of agents that report `LiveHost.answering_uplinks`."""


def has_uplink(host: LiveHost, external: Network) -> bool:
    """Return whether a host has a bridge mapping for a network."""
    return any(physical_of(segment) in host.uplinks for segment in external.segments)


def is_answering(host: LiveHost, external: Network) -> bool:
    """Return whether a gateway of the network answers on the host's uplink."""
    return external.segment_at(host.uplinks) in host.answering_uplinks


def is_silent(host: LiveHost, external: Network) -> bool:
    """Return whether the host probes the network's gateways, and none answers."""
    return PROBES_GATEWAYS in host.abilities and not is_answering(host, external)


def by_preference(gateways: Iterable[LiveHost], external: Network) -> list[LiveHost]:
    """Sort a router's live gateway hosts: silent ones come last, and before them those without an agent."""
    hosts = sorted(gateways, key=lambda host: host.is_unattended)
    if any(is_answering(host, external) for host in hosts):
        hosts.sort(key=lambda host: is_silent(host, external))
    return hosts


def relays_of(host: LiveHost, gateways: Sequence[LiveHost], external: Network) -> list[str]:
    """Return those of a router's live gateway hosts that relay the floating IPs of `host`, by preference."""
    is_mapped = has_uplink(host, external)
    if is_mapped and not is_silent(host, external):
        return []
    is_better = is_answering if is_mapped else has_uplink
    return [gateway.name for gateway in by_preference(gateways, external) if is_better(gateway, external)]


def routers_of(topology: Topology, floating: FloatingAddress) -> Iterator[Router]:
    """Yield the routers whose gateway hosts may serve a floating IP."""
    ids = [] if floating.router is None else [floating.router]
    if floating.port_network is not None and floating.inside is not None:
        own = ((interface, interface.router) for interface in topology.interfaces_on(floating.port_network))
        paths = (*own, *topology.routed_out(floating.port_network))
        ids = [id for interface, id in paths if span(interface.prefix).covers(span(floating.inside))]
    for router in filter(None, map(topology.routers.get, ids)):
        if router.gateway is not None and router.gateway.network == floating.network:
            yield router
