"""Puts this host's containers back into their functions, because a restart gives them new ports.

The store is read once for each start of a container with several networks. No other can be a member.
"""

import asyncio
from collections import Counter, defaultdict

import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.features.chains.model import Function
from plait.features.chains.records import FUNCTION
from plait.intent.errors import IntentError
from plait.model.checks import Invalid
from plait.model.entities import Network, Port
from plait.model.health.faults import Fault, FaultKind
from plait.model.view.records import Key
from plait.runtime.retry import Retry
from plait.store.api import Store, StoreError
from plait.store.reads import readable

log = structlog.get_logger("plait.chains")

NOT_RETURNED = FaultKind(
    "function-member-refused",
    "container {container!r} can't return to function {function!r} ({error})",
    "name its members again with 'plait function set'",
    is_warning=True,
)

Containers = dict[tuple[str, str], dict[str, str]]
"""By project and name, the ids of a container's ports by the names of their networks."""


class ReturningMembers(Part):
    def __init__(self, engine: Engine, store: Store) -> None:
        self._engine = engine
        self._store = store
        self._changed = asyncio.Event()
        engine.on_dirty(self._on_dirty, "port", "network")

    def _on_dirty(self, dirty: set[Key]) -> None:
        """A port without a container's name can't be a member, and must not wait for a look at all others."""
        ports = [self._engine.view.get(Port, key.id) for key in dirty if key.kind == "port"]
        has_network = any(key.kind == "network" for key in dirty)
        if has_network or any(port is None or port.container_name for port in ports):
            self._changed.set()

    async def run(self) -> None:
        await self._engine.gate.opened()
        settled: Containers = {}
        retry = Retry(wake=self._changed)
        while True:
            await self._engine.switch_idle()
            self._changed.clear()
            present = self._containers()
            try:
                faults = await self._add(
                    {key: each for key, each in present.items() if settled.get(key) != each}
                )
            except StoreError:  # The status reports the store.
                await retry.pause()
                continue
            self._engine.faults.set("returning members", *faults)
            if faults:
                await retry.pause()
                continue
            settled = present
            retry.succeeded()
            await self._changed.wait()

    def _containers(self) -> Containers:
        view = self._engine.view
        found: Containers = defaultdict(dict)
        ports = list(view.all(Port))
        stacks = Counter([port.namespace for port in ports])
        for port in ports:
            if port.namespace and stacks[port.namespace] == 1:
                continue
            if (name := port.container_name) and (network := view.get(Network, port.network)):
                found[port.project, name][network.name] = port.id
        return {key: ports for key, ports in found.items() if len(ports) > 1}

    async def _add(self, containers: Containers) -> list[Fault]:
        """Return the refusals; a port that has not reached the store yet is one. Raises StoreError."""
        if not containers:
            return []
        faults = []
        for function in readable(Function, (await self._store.snapshot(FUNCTION.prefix)).items):
            for each in function.containers:
                ports = containers.get((function.project, each.name), {})
                ingress, egress = (ports.get(network) for network in each.networks)
                if ingress and egress and not (function.member_at(ingress) and function.member_at(egress)):
                    from plait.features.chains.intent import Functions

                    try:
                        await Functions(self._store, function.project).put_back(
                            function.id, each, (ingress, egress)
                        )
                        log.info(
                            "container has rejoined its function", container=each.name, function=function.name
                        )
                    except (IntentError, Invalid) as error:
                        faults.append(NOT_RETURNED(container=each.name, function=function.name, error=error))
        return faults
