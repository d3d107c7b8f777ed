"""The routes that neighbours have sent for a shared network or router, and that GoBGP has not passed on.

GoBGP's API gives no reason, and sends no event. So the agent compares each neighbour's routes with its table,
and derives the reason from the route. Source: `handleUpdate` in pkg/server/peer.go of GoBGP 3.10 and 4.8.
"""

import asyncio
from collections.abc import Callable, Collection, Iterator
from contextlib import aclosing
from time import process_time
from typing import NamedTuple

from plait.features.border.imports import OTHER_TARGET, Imports, Refusal, Scope
from plait.features.border.session import Session
from plait.model.messages import Message
from plait.reach.evpn.codec import Provenance
from plait.reach.evpn.routes import Key, PrefixRoute, Route, is_of_plait

MAX_LISTED = 2000
"""The routes of each neighbour that `plait bgp routes` lists beside the imported and the refused ones."""
_LEAST_PAUSE_S, _PAUSE_PER_WORK = 10.0, 10


def rejection(route: Route, provenance: Provenance, *, vtep: str, asn: int, router_id: str) -> Message:
    """Return why the GoBGP at `vtep` has not passed on a route, even if it has the right target."""
    if route.vtep == vtep:
        return Message("its next hop is this host's own address", "give each side its own border_address")
    if provenance.originator == router_id:
        reason = f"its originator has this host's BGP identifier {router_id}"
        return Message(reason, "give that router another router id")
    if asn in provenance.as_path:
        remedy = "remove all neighbors, and add them again with another --local-as"
        if is_of_plait(route):  # Only a session of Plait 0.5.0 rejects it.
            remedy = "kill gobgpd on this host, and the agent starts one that accepts it"
        return Message(f"its AS path has this cluster's AS {asn}", remedy)
    return Message("GoBGP has rejected it", "compare it with the other routes in 'plait bgp routes'")


def _is_copy(route: Route, scope: Scope) -> bool:
    """Whether a route that has passed this cluster's AS is a router's copy of one of its own prefixes.

    A rack that has this AS and shares the subnet is still reported, for its routes of types 2 and 3.
    """
    if not isinstance(route, PrefixRoute) or is_of_plait(route):
        return False
    return any(subnet.has(route.prefix) for network in scope.networks.values() for subnet in network.routed)


class Listing(NamedTuple):
    """A neighbour's routes, and the reasons for those that are missing in the session's table.

    `own`: the number of this cluster's own routes that it has sent back.
    """

    routes: list[Route]
    refused: dict[Key, Refusal]
    own: int = 0


async def _read(session: Session, neighbour: str, scope: Scope, *, most: int | None) -> Listing:
    """Return a neighbour's first `most` routes; for None, the refused ones among all. Raises GobgpError."""
    gobgp, routes, refused, own = session.gobgp, list[Route](), {}, 0
    judge = Imports(scope, ())
    async with aclosing(session.sent_by(neighbour)) as sent:
        async for route, provenance in sent:
            if judge.has_own_target(route) or (gobgp.asn in provenance.as_path and _is_copy(route, scope)):
                own += 1
            elif provenance.defect:
                refused[route.key] = Refusal("", route.vtep, provenance.defect)
            elif session.table.get(route.key) is None:
                reason = rejection(
                    route, provenance, vtep=scope.underlay.vtep, asn=gobgp.asn, router_id=gobgp.router_id
                )
                if (refusal := judge.refusal_of(route, reason)) is not None:
                    refused[route.key] = refusal
            if most is not None or route.key in refused:
                routes.append(route)
            if len(routes) == most:
                break
    return Listing(routes, refused, own)


class RejectedRoutes:
    """`refusals`: those of the routes that two readings in a row have missed, as one may be on its way."""

    def __init__(self) -> None:
        self.refusals: set[Refusal] = set()
        self._last: dict[str, Listing] = {}

    async def listing(self, session: Session, neighbour: str, scope: Scope) -> Listing:
        """Return a neighbour's first routes, and the refused ones beyond these. Raises GobgpError."""
        first = await _read(session, neighbour, scope, most=MAX_LISTED)
        if len(first.routes) < MAX_LISTED or (last := self._last.get(neighbour)) is None:
            return first
        return Listing(last.routes + first.routes, last.refused | first.refused, first.own)

    async def follow(
        self, session: Session, scope: Callable[[], Scope], on_change: Callable[[], None]
    ) -> None:
        """Read all neighbours after a change, and again while a refusal is new. Raises GobgpError.

        One neighbour's change concerns the others, because the table may have had their routes from it.
        """
        found: dict[Key, Refusal] = {}
        read_at: object = None
        pause_s = _LEAST_PAUSE_S
        try:
            while True:
                await asyncio.sleep(pause_s)
                began, current = process_time(), scope()
                peers = {peer.conf.neighbor_address: peer.state for peer in await session.gobgp.neighbours()}
                updates = {
                    at: (peer.session_state, peer.messages.received.update) for at, peer in peers.items()
                }
                if (updates, current) != read_at:
                    self._last = {at: await _read(session, at, current, most=None) for at in peers}
                    earlier, found = found, {}
                    for listing in self._last.values():
                        found |= listing.refused
                    read_at = (updates, current) if found.keys() <= earlier.keys() else None
                    self.refusals = {found[key] for key in found.keys() & earlier.keys()}
                    on_change()
                pause_s = _LEAST_PAUSE_S + _PAUSE_PER_WORK * (process_time() - began)
        finally:
            self.refusals, self._last = set(), {}

    def faulty(self, shared: Collection[str], connected: Collection[str]) -> Iterator[Refusal]:
        """Yield the refusals to report. `connected`: those of the `shared` segments that use a route.

        There, a route with an unrelated target is another network's, because clusters choose equal VNIs.
        A malformed route has no segment, and the session reports it.
        """
        for refusal in self.refusals:
            is_unrelated = refusal.segment in connected and refusal.reason.startswith(OTHER_TARGET)
            if refusal.segment in shared and not is_unrelated:
                yield refusal
