"""Owners of meters on this host: they have numbers in the space "meter". Pure.

a local port with rate limits                                 --> "port/<port>/<direction>"
a local port without them, in a network that has them         --> "port/<port>/<direction>"
a floating IP with rate limits whose endpoint is local        --> "floating/<id>/<direction>"
a floating IP with rate limits and published ports            --> "floating/<id>/<direction>"
a router with rate limits and a gateway                       --> "router/<id>/<direction>"
"""

from collections.abc import Iterable, Iterator
from typing import Final

from plait.model.entities import Network, Port
from plait.model.networks.qos import Qos, TrafficDirection
from plait.model.routing.external import FloatingAddress
from plait.model.routing.routers import Router
from plait.model.view.hooks import FEATURE_VIEW
from plait.model.view.records import Key
from plait.model.view.view import View

LIMITED: Final = "limited"
"""The kind of the sets of local ports, networks, floating IPs and routers that have a QoS of their own."""
PORTS, NETWORKS, FLOATING, ROUTERS = (
    Key(LIMITED, each) for each in ("port", "network", "floating", "router")
)


def of_port(port: str, way: TrafficDirection) -> str:
    """The owner of a port's meter."""
    return f"port/{port}/{way}"


def of_floating(floating: str, way: TrafficDirection) -> str:
    """The owner of a floating IP's meter."""
    return f"floating/{floating}/{way}"


def of_router(router: str, way: TrafficDirection) -> str:
    """The owner of a router's meter."""
    return f"router/{router}/{way}"


def meters_wanted(view: View) -> Iterator[str]:
    """The owners that need a number."""
    for each in FEATURE_VIEW:
        yield from each.meters(view)
    for port in view.members(*PORTS).values():
        if isinstance(port, Port) and port.qos is not None:
            yield from (of_port(port.id, way) for way in _limited(port.qos))
    for network in view.members(*NETWORKS).values():
        if not isinstance(network, Network) or network.qos is None:
            continue
        ways = _limited(network.qos)
        for port in view.members("ports of network", network.id).values():
            if isinstance(port, Port) and port.qos is None:
                yield from (of_port(port.id, way) for way in ways)
    for floating in view.members(*FLOATING).values():
        if not isinstance(floating, FloatingAddress) or floating.qos is None:
            continue
        if floating.router or view.holder(floating.port_network or "", floating.inside or "") is not None:
            yield from (of_floating(floating.id, way) for way in _limited(floating.qos))
    for router in view.members(*ROUTERS).values():
        if isinstance(router, Router) and router.qos is not None:
            yield from (of_router(router.id, way) for way in _limited(router.qos))


def may_differ(view: View, dirty: Iterable[Key]) -> bool:
    """Whether the wanted meters may differ after a change of these keys."""
    has_floating = bool(view.members(*FLOATING))
    for key in dirty:
        if key.kind == LIMITED or (has_floating and key.kind == "holders"):
            return True
        if key.kind == "ports of network":
            network = view.get(Network, key.id)
            if network is not None and network.qos is not None:
                return True
    return False


def _limited(qos: Qos) -> tuple[TrafficDirection, ...]:
    return tuple(way for way in TrafficDirection if qos.limit(way) is not None)
