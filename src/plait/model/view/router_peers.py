"""Gateway hosts: their order of preference, and which hosts have to watch each other.

    a host with endpoints behind such a router --- each of the router's gateway hosts
    a gateway host                             --- the router's other gateway hosts

Rule 1: the first live host in the order of preference (`model/routing/uplinks.py`) is active.
Rule 2: a host without a working uplink comes last on its own list; the other hosts treat it as dead
meanwhile.

Both ends of a pair derive the same result, so neither asks the other. Pure.
"""

from collections.abc import Collection, Iterator, Sequence

from plait.model.entities import Endpoint
from plait.model.routing.routers import Router
from plait.model.view.view import View


def gateway_hosts(router: Router) -> tuple[str, ...]:
    """Return the router's gateway hosts, the preferred one first; (): each host does its own SNAT."""
    return () if router.gateway is None else router.gateway.hosts


def in_order(hosts: Sequence[str], *, here: str, leads_out: bool) -> tuple[str, ...]:
    """Return the gateway hosts in the order that `here` uses: it is last if it has no working uplink."""
    return tuple(hosts) if leads_out else tuple(sorted(hosts, key=lambda each: each == here))


def first_living(hosts: Sequence[str], *, up: Collection[str], here: str, leads_out: bool) -> str | None:
    """Return the router's active gateway host, as `here` sees it; `here` itself counts as alive."""
    ordered = in_order(hosts, here=here, leads_out=leads_out)
    return next((each for each in ordered if each == here or each in up), None)


def peers(view: View) -> frozenset[str]:
    """Return the hosts whose failure this host has to notice at once."""
    found: set[str] = set()
    for router in view.all(Router):
        hosts = gateway_hosts(router)
        if not hosts:
            continue
        networks = {interface.network for interface in view.topology.served_by(router.id)}
        if view.host in hosts:
            found.update(hosts)
            found.update(_hosts_of(view, networks))
        elif any(view.members("ports of network", network) for network in networks):
            found.update(hosts)
    return frozenset(found - {view.host})


def _hosts_of(view: View, networks: Collection[str]) -> Iterator[str]:
    for network in networks:
        for endpoint in view.members("endpoints", network).values():
            if isinstance(endpoint, Endpoint):
                yield endpoint.host
