"""The lasting differences between an adopted network and a bridge, as faults of the host.

Rule 1: a warning that the adoption has printed is not repeated. A missing route always is a fault.
Rule 2: a container's aliases are remembered beyond the adoption's end, because the program that ends it may
drop them.
"""

import asyncio
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.docker.adoption import shown_ports
from plait.docker.adoption.definitions import Definitions
from plait.docker.adoption.records import (
    SEEN_NOTES,
    Adoption,
    Adoptions,
    FilesRead,
    Inspections,
    LocatedSource,
)
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.net.docker.containers import Container
from plait.net.docker.engine import TROUBLE, DockerEngine
from plait.runtime.tasks import until_tick_s, wait_at_most

_FILES_EVERY_S = 2.0
"""A deployment that changes only a network causes no event in Docker."""
_PAUSE_S = 1.0
"""The changes of this time are judged together."""


class _Seen(msgspec.Struct, frozen=True):
    """`warned`: the containers of rule 1 by name; None before the first look. `aliases`: by their ids."""

    warned: tuple[str, ...] | None = None
    aliases: dict[str, tuple[str, ...]] = {}


class Conditions:
    """Judges the host's adopted networks after each change of a container, a record or a project's files."""

    def __init__(
        self, site: Site, engine: DockerEngine, adoptions: Adoptions, inspections: Inspections
    ) -> None:
        self._faults = site.engine.faults
        self._engine = engine
        self._adoptions = adoptions
        self._inspections = inspections
        self._definitions = Definitions(site.own.records, adoptions)
        self._seen = site.own.records.notes(SEEN_NOTES, _Seen)

    async def run(self) -> None:
        """Run until cancelled."""
        changed, is_due = self._inspections.changed, True
        while True:
            is_due = is_due or changed.is_set() or await self._definitions.read()
            if is_due:
                changed.clear()
                with suppress(*TROUBLE):  # Another part reports a silent Docker.
                    self._faults.set("conditions of adopted networks", *await self._judge())
                    is_due = False
                await asyncio.sleep(_PAUSE_S)
            is_polling = is_due or self._definitions.sources
            await wait_at_most(changed, until_tick_s(_FILES_EVERY_S) if is_polling else None)

    async def read_files(self, network: str) -> LocatedSource | None:
        """Read the projects' files at this moment, and return those of a network."""
        self._definitions.follow(self._inspections.by_id.values())
        await self._definitions.read()
        self._inspections.changed.set()
        return self._definitions.located(network)

    async def note_reading(self, read: FilesRead) -> None:
        self._definitions.sources.put(read.network, read.source)
        await self.read_files(read.network)

    def forget_files(self, network: str) -> None:
        """Note that a new bridge is being adopted, which Compose has made from the present files."""
        self._definitions.sources.put(network, None)

    async def _judge(self) -> list[Fault]:
        if not (self._adoptions.by_name or self._seen or self._definitions.sources):
            return []
        self._definitions.follow(self._inspections.by_id.values())
        await self._definitions.read()
        # After the agent's start, only the list is complete.
        listed = await self._engine.containers()
        containers = {one.id: self._inspections.by_id.get(one.id) for one in listed}
        faults: list[Fault | None] = []
        for name in sorted({*self._adoptions.by_name, *self._seen}):
            adoption = self._adoptions.by_name.get(name)
            if adoption is not None and adoption.swap is not None:
                continue
            faults += self._of_aliases(name, containers)
            if adoption is not None:
                faults += self._of_ports(adoption, containers.values())
                faults += self._of_network(adoption, {one.state for one in listed if name in one.networks})
        return list(dict.fromkeys(filter(None, faults)))

    def _of_network(self, adoption: Adoption, states: Collection[str]) -> Iterator[Fault | None]:
        """`states`: those of its containers."""
        name, definitions = adoption.name, self._definitions
        if adoption.restored_for and "running" in states:
            self._adoptions.put(name, adoption := replace(adoption, restored_for=""))
        if adoption.restored_for:
            yield fault_kinds.ADOPTED_NETWORK_RESTORED(network=name, use=adoption.restored_for)
        elif (
            not states
            and name in definitions.sources
            and adoption.bridge.compose_project not in definitions.moved
        ):
            yield fault_kinds.ADOPTED_NETWORK_EMPTY(network=name, subnets=", ".join(adoption.wanted.prefixes))
        fault = definitions.judge(adoption)
        if states or (fault and fault.kind is fault_kinds.ADOPTED_NETWORK_OUTDATED):
            yield fault

    def _of_ports(self, adoption: Adoption, containers: Collection[Container | None]) -> Iterator[Fault]:
        needs = list(shown_ports.unmet(list(filter(None, containers)), adoption.wanted))
        seen = self._seen.get(adoption.name, _Seen())
        if seen.warned is None and all(containers):
            seen = replace(seen, warned=tuple(need.container for need in needs))
            self._seen.put(adoption.name, seen)
        for need in needs:
            if need.is_certain:
                yield fault_kinds.ROUTE_WITHOUT_PORT(container=need.container, remedy=need.remedy)
            elif seen.warned is not None and need.container not in seen.warned:
                yield fault_kinds.PORTS_UNSHOWN(
                    container=need.container, problem=need.problem, remedy=need.remedy
                )

    def _of_aliases(self, network: str, containers: Mapping[str, Container | None]) -> Iterator[Fault]:
        seen, adoption = self._seen.get(network, _Seen()), self._adoptions.by_name.get(network)
        remembered = {id: aliases for id, aliases in seen.aliases.items() if id in containers}
        for container in filter(None, containers.values()):
            if aliases := _aliases(container, network):
                if adoption is not None:
                    remembered[container.id] = aliases
            elif container.id in remembered and (
                network in container.networks or (adoption and adoption.restored_for)
            ):
                lost = ", ".join(map(repr, remembered[container.id]))
                yield fault_kinds.ALIASES_LOST(container=container.name, aliases=lost, network=network)
        if adoption is not None:
            self._seen.put(network, replace(seen, aliases=remembered))
        else:
            self._seen.put(network, _Seen(aliases=remembered) if remembered else None)


def _aliases(container: Container, network: str) -> tuple[str, ...]:
    """Return a container's names in a network, without those that Docker gives it anyway."""
    if network not in container.networks:
        return ()
    own = container.name, container.id[:12], container.config.hostname
    return tuple(sorted(set(container.networks[network].aliases or ()).difference(own)))
