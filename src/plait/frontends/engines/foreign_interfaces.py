"""The interfaces of podman's and CNI's containers that are not Plait's.

These engines name no other network to a plugin, and report no later `network connect`. A socket for the
kernel's notices would keep the container's namespace alive. So each namespace is read again and again, at
intervals that grow with the container's age.
"""

from functools import partial

from plait.model.entities import Port
from plait.model.view.view import View
from plait.net.devices import links
from plait.net.devices.namespaces import inside
from plait.net.ip import routing
from plait.runtime.threads import to_its_end


async def foreign_interfaces(view: View, namespace: str) -> dict[str, bool]:
    """Return whether each interface of another network has a default route, by name. Raises OSError."""
    interfaces = await to_its_end(partial(inside, namespace, _interfaces))
    ports = view.members("ports of namespace", namespace).values()
    ours = {port.mac for port in ports if isinstance(port, Port)}
    return {name: has_egress for name, mac, has_egress in interfaces if mac not in ours}


def _interfaces() -> list[tuple[str, str, bool]]:
    """Return each routed interface to another namespace, with its MAC and whether it has a default route."""
    routes = [route for route in routing.routes() if not route.prefix.startswith(("fe80:", "ff00:"))]
    return [
        (name, links.mac(name), any(prefix.endswith("/0") for prefix in prefixes))
        for name, state in sorted(links.states().items())
        if state.leads_away
        and (prefixes := [route.prefix for route in routes if route.device == state.index])
    ]
