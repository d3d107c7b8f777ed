"""The output of `plait bgp`: neighbours and routes as rows."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import structlog

from plait.model.routing.route_targets import public_targets
from plait.reach.evpn.codec import EVPN
from plait.reach.evpn.gobgp_pb import gobgp_pb2 as pb
from plait.reach.evpn.routes import (
    FloodRoute,
    Learner,
    MacRoute,
    PrefixRoute,
    Route,
    Segment,
    with_wildcards,
)
from plait.reach.evpn.table import Table
from plait.reach.evpn.vteps import Vteps

log = structlog.get_logger("plait.reach")

_SESSIONS = ("unknown", "idle", "connect", "active", "opensent", "openconfirm", "established")
"""PeerState.SessionState"""

_TYPES: Mapping[type[Route], str] = {MacRoute: "mac", FloodRoute: "flood", PrefixRoute: "prefix"}


def neighbours(
    peers: Iterable[pb.Peer], refused: Mapping[str, int], *, malformed: Mapping[str, int] | None = None
) -> Iterator[dict[str, Any]]:
    """A row for each neighbour of the daemon; counts are of EVPN routes, `refused` those of no use here.

    The daemon counts these as accepted. `malformed`: the part of `refused` that may be withdrawn by now.
    """
    for peer in peers:
        counted = next((each.state for each in peer.afi_safis if each.state.family == EVPN), None)
        session, address = peer.state.session_state, peer.conf.neighbor_address
        unused = refused.get(address, 0) - (malformed or {}).get(address, 0)
        yield {
            "neighbor": address,
            "asn": peer.conf.peer_asn,
            "state": _SESSIONS[session] if session < len(_SESSIONS) else str(session),
            "received": counted and counted.received,
            "accepted": counted and max(0, counted.accepted - unused),
            "advertised": counted and counted.advertised,
            "refused": refused.get(address, 0),
        }


def routes(
    table: Table, importers: Mapping[str, Segment | Learner], vteps: Vteps
) -> Iterator[dict[str, Any]]:
    """A row for each route; `network` is the id of the network or router here that imports it, if any.

    `refused`: the reason why none imports it, although the route target matches.
    """
    for route in sorted(table, key=lambda route: route.key):
        taking = (
            id
            for id, importer in importers.items()
            if importer.vni == route.vni and not importer.imports.isdisjoint(with_wildcards(route.targets))
        )
        yield {
            "type": _TYPES[type(route)],
            "mac": None if isinstance(route, FloodRoute) else route.mac,
            "address": _address(route),
            "vtep": route.vtep,
            "host": vteps.name(route.vtep) if route.vtep else None,
            "vni": route.vni,
            "network": next(taking, None),
            "targets": public_targets(route.targets) or sorted(route.targets),
            "distinguisher": route.rd,
            "sequence": route.sequence if isinstance(route, MacRoute) else None,
            "refused": table.refused.get(route.key),
        }


def log_unused_routes(table: Table, importers: Mapping[str, Segment | Learner]) -> None:
    """Log the number of routes whose targets no network or router here imports. `routes` lists them all."""
    taken = {target for importer in importers.values() for target in importer.imports}
    unused = [route for route in table if taken.isdisjoint(route.targets)]
    if unused:
        target = min(unused[0].targets, default="none")
        log.info("some EVPN routes match no import target of this host", routes=len(unused), target=target)


def _address(route: Route) -> str | None:
    """Return the address or prefix that a route announces."""
    if isinstance(route, PrefixRoute):
        return route.prefix
    return route.ip or None if isinstance(route, MacRoute) else None
