"""MTUs that lose packets of this host's endpoints without an error anywhere, for the host's health.

Frontends refuse IPv6 below its MTU only for the links that they make, and only at that time. Virtual
machines bring their own links, and the underlay may shrink later, as when a VPN starts.
"""

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import suppress
from math import inf
from time import monotonic

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.model.entities import LiveHost, Network, Port
from plait.model.messages import Message
from plait.model.networks.ipv6_mtu import MIN_MTU_BYTES, too_small_for_ipv6
from plait.model.view.view import View
from plait.net.ip.netlink import route_mtu_bytes
from plait.runtime.tasks import wait_at_most

COMPONENT = "mtu"
ROUTES_EVERY_S = 10.0
_QUIET_S = 0.2


class SmallMtus(Part):
    """Reports the first problem, and "ok" after one. `checks_routes`: plain tunnels take them."""

    def __init__(self, engine: Engine, *, checks_routes: bool) -> None:
        self._engine = engine
        self._checks_routes = checks_routes
        self._wake = engine.wakes_on("room", "network", "plugged in", "port", "host")

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        reported, of_routes, read_at = "ok", "", -inf
        while True:
            self._wake.clear()
            view = self._engine.view
            if self._checks_routes and monotonic() - read_at >= ROUTES_EVERY_S:
                others = [host for host in view.all(LiveHost) if host.name != view.host]
                least = min((host.underlay_mtu_bytes for host in view.all(LiveHost)), default=0)
                of_routes, read_at = await asyncio.to_thread(narrow_route, others, least), monotonic()
            if (state := next(without_ipv6(view), of_routes or "ok")) != reported:
                self._engine.faults.set_state(COMPONENT, reported := state)
            await asyncio.sleep(_QUIET_S)
            await wait_at_most(self._wake, ROUTES_EVERY_S if self._checks_routes else None)


def without_ipv6(view: View) -> Iterator[str]:
    """Yield problem and remedy for each network whose MTU switches IPv6 off at a port of this host."""
    for network in view.all(Network):
        if (view.mtu_bytes(network) or MIN_MTU_BYTES) >= MIN_MTU_BYTES:
            continue
        ports = filter(None, (view.get(Port, id) for id in view.members("plugged in", network.id)))
        has_v6 = any(":" in address for port in ports for address in port.ips)
        if has_v6 and (problem := too_small_for_ipv6(network, view.all(LiveHost))):
            yield Message(*problem)


def narrow_route(others: Iterable[LiveHost], mtu_bytes: int) -> str:
    """Return problem and remedy if a route to another host carries less than `mtu_bytes`; else "". Blocks."""
    for host in others:
        with suppress(OSError):  # There is no route for the moment.
            if (route_bytes := route_mtu_bytes(host.vtep)) < mtu_bytes:
                return Message(
                    f"the route to host {host.name!r} has an MTU of {route_bytes}, but networks use "
                    f"{mtu_bytes}",
                    f"set the underlay's device to {route_bytes} and restart the agent, or "
                    "switch encryption on",
                )
    return ""
