"""The containers that one Traefik gets: the ready ones in its networks that its constraints admit. Pure.

Rule 1: a host's labels lead only to that host's endpoints.
Rule 2: a container is left out until its host has shared each label that the constraints test.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from plait.docker.traefik.constraints import Constraints
from plait.docker.traefik.routes import Server
from plait.model.checks import Invalid
from plait.model.engines.traefik import TraefikOffer, is_traefiks
from plait.model.routing.host_uplink import version_of
from plait.model.view.records import ResolvedEndpoint


@dataclass
class Selection:
    """`offers`: those that have decided about a container, with their hosts. `undecided`: with reasons."""

    servers: list[Server] = field(default_factory=list)
    offers: list[tuple[str, TraefikOffer]] = field(default_factory=list)
    undecided: dict[Server, Invalid] = field(default_factory=dict)


def select(
    offers: Iterable[tuple[str, TraefikOffer]],
    endpoints: Iterable[tuple[str, ResolvedEndpoint]],
    constraints: Constraints,
) -> Selection:
    """`endpoints`: those in Traefik's networks, with their hosts."""
    by_alias: dict[tuple[str, str, str], list[ResolvedEndpoint]] = {}
    for host, endpoint in endpoints:
        for name in endpoint.names if endpoint.ips else ():
            by_alias.setdefault((host, endpoint.network, name), []).append(endpoint)
    selection, decided = Selection(), set[Server]()
    for host, offer in offers:
        in_networks = filter(None, (by_alias.get((host, id, offer.alias)) for id in offer.networks))
        ready: Sequence[ResolvedEndpoint] = next(in_networks, ())
        for endpoint in ready:
            server = Server(offer.labels, min(endpoint.ips, key=version_of), host)
            if server in decided:
                continue
            try:
                if _is_admitted(offer, endpoint, constraints):
                    selection.servers.append(server)
            except Invalid as error:
                selection.undecided[server] = error
                continue
            decided.add(server)
            selection.undecided.pop(server, None)
            if selection.offers[-1:] != [(host, offer)]:
                selection.offers.append((host, offer))
    return selection


def _is_admitted(offer: TraefikOffer, endpoint: ResolvedEndpoint, constraints: Constraints) -> bool:
    labels = dict(offer.labels.labels)
    if offer.container in endpoint.names:
        labels = dict(offer.tested) | labels
    for name in sorted(constraints.names):
        if not is_traefiks(name) and name not in labels:
            raise Invalid(
                f"{endpoint.host or 'this host'} has not shared its label {name}, which the constraints test",
                "start a manager, or upgrade that host",
            )
    return constraints.admit(labels)
