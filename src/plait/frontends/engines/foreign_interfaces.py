"""The interfaces of podman's and CNI's containers that are not Plait's.

These engines name no other network to a plugin, and report no later `network connect`. A socket for the
kernel's notices would keep the container's namespace alive. So each namespace is read again and again, at
intervals that grow with the container's age.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.frontends.engines.reconciler import ContainerReconciler
from plait.model.entities import Port
from plait.net import links, routing
from plait.net.namespaces import inside
from plait.net.threads import to_its_end

FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.05, 30.0


class ForeignInterfaces(Part):
    """Keeps `Container.foreign_networks` of the containers that are known by their namespace."""

    def __init__(self, site: Site, reconciler: ContainerReconciler) -> None:
        self._site = site
        self._reconciler = reconciler
        self._followed: set[str] = set()

    async def run(self) -> None:
        """Run until cancelled."""
        await self._site.engine.gate.opened()
        await self._site.own.replica.ready.wait()
        async with asyncio.TaskGroup() as group:
            while True:
                self._reconciler.has_new_namespace.clear()
                for id, container in self._reconciler.containers.items():
                    if container.namespace and id not in self._followed:
                        self._followed.add(id)
                        group.create_task(self._follow(id, container.namespace))
                await self._reconciler.has_new_namespace.wait()

    async def _follow(self, id: str, namespace: str) -> None:
        pause_s = FIRST_PAUSE_S
        while id in self._reconciler.containers:
            with suppress(OSError):  # The container is ending.
                self._note(id, await to_its_end(partial(inside, namespace, _interfaces)))
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
        self._followed.remove(id)

    def _note(self, id: str, interfaces: Collection[tuple[str, str, bool]]) -> None:
        if (before := self._reconciler.containers.get(id)) is None:
            return
        ports = self._site.engine.view.members("ports of namespace", before.namespace).values()
        ours = {port.mac for port in ports if isinstance(port, Port)}
        foreign = {name: has_egress for name, mac, has_egress in interfaces if mac not in ours}
        after = replace(before, foreign_networks=tuple(foreign), has_foreign_egress=any(foreign.values()))
        if after != before:
            self._reconciler.put_later(after)


def _interfaces() -> list[tuple[str, str, bool]]:
    """Return each routed interface to another namespace, with its MAC and whether it has a default route."""
    routes = [route for route in routing.routes() if not route.prefix.startswith(("fe80:", "ff00:"))]
    return [
        (name, links.mac(name), any(prefix.endswith("/0") for prefix in prefixes))
        for name, state in sorted(links.states().items())
        if state.leads_away
        and (prefixes := [route.prefix for route in routes if route.device == state.index])
    ]
