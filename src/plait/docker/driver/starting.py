"""The container that Docker is starting, or connecting, when it asks the plugin for an endpoint.

The request names neither the container nor its labels. At `Join`, Docker's files have the container of the
sandbox. They are no interface of Docker's, so without them its list of containers has the candidates, and the
network's inspection names the one that has the endpoint. Docker writes a container's name, labels and
networks to the file before its list shows them.

An address is requested before there is an endpoint. But Docker holds the container's lock until the plugin
answers, so a candidate whose inspection returns is another one. That is enough to prefer an address.

Rule 1: the list costs both daemons time for each container. So on a crowded host the plugin asks for a part
of it where that is sure to have the container, and does not inspect the crowd. It asks for no list to prefer
the address of a container that no longer exists.

Source: moby, daemon/start.go (`containerStart`), container_operations.go (`ConnectToNetwork`), inspect.go;
network.go (`buildContainerAttachments`); container/container.go (`CheckpointTo`).
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from functools import partial

from plait.docker.containers.identities import Starting
from plait.docker.containers.inventory import Inventory
from plait.docker.swarm.catalog import SERVICE_ID
from plait.frontends.engines import labels
from plait.frontends.engines.containers import NetworkFacts
from plait.model.entities import FormerNames
from plait.net.docker.containers import ListedContainer
from plait.net.docker.engine import TROUBLE, DockerEngine
from plait.runtime.tasks import SharedWork

_LISTS_WITHIN_S = 1.0
"""While Docker itself starts, with its containers, it answers no request."""
_BUSY_LISTS_WITHIN_S = 10.0
"""A Docker that has started does answer, however busy it is."""
_INSPECTS_WITHIN_S = 0.25
"""If no inspection returns for so long, Docker works on all remaining candidates."""
_AT_ONCE = 16
CROWD = 32
"""With more running containers, a host is crowded. With fewer, one list for several starts is cheaper."""


class StartingContainers:
    """Finds the containers that a call of the plugin may be about.

    `former_names` returns those of a container, by its id and its name. `owner_of` returns the id of the
    container that has a sandbox, or "", and `saved` that container from Docker's files.
    """

    def __init__(
        self,
        engine: DockerEngine,
        inventory: Inventory,
        former_names: Callable[[str, str], FormerNames],
        owner_of: Callable[[str], str] = lambda sandbox: "",
        saved: Callable[[str], ListedContainer | None] = lambda id: None,
    ) -> None:
        self._inventory = inventory
        self._former_names = former_names
        self._owner_of = owner_of
        self._saved = saved
        self._engine = engine
        self._listing = SharedWork(partial(self._list, only_stopped=False))
        self._listing_of_stopped = SharedWork(partial(self._list, only_stopped=True))
        self._inspections: dict[str, asyncio.Task[None]] = {}
        """They end when Docker answers. Cancelling them would leave requests open at a relay."""
        self._overdue: set[str] = set()
        """The containers whose open inspection has outlasted a wait."""

    @property
    def has_started(self) -> bool:
        """See `Inventory.has_started`."""
        return self._inventory.has_started

    async def candidates(
        self,
        network: str,
        endpoint: str,
        names: Mapping[str, str],
        facts: NetworkFacts,
        *,
        sandbox: str,
        by_networks: bool,
        identify: Callable[[ListedContainer], Awaitable[Starting]],
    ) -> list[Starting] | None:
        """Return the containers one of which has a joining endpoint; None if Docker does not answer.

        They are alike, unless Docker stops answering. `names`: the ids of networks by Docker's names.
        `by_networks`: the answer depends on the container's other networks.
        """
        found = None
        with suppress(*TROUBLE):
            async with asyncio.timeout(_BUSY_LISTS_WITHIN_S if self.has_started else _LISTS_WITHIN_S):
                possible = await self._owner(sandbox) or [
                    listed for listed in await self._listing.after_now() if listed.may_join(network, names)
                ]
                found = [Starting(listed, None) for listed in possible]
                found = [await identify(listed) for listed in possible]
                former = {self._former_names(listed.id, listed.name) for listed in possible}
                traits = {_traits(candidate, facts, by_networks=by_networks) for candidate in found}
                if len(traits) > 1 or len(former) > 1:
                    title = (await self._engine.endpoint_names(network)).get(endpoint)
                    return [candidate for candidate in found if candidate.container.name == title] or found
        return found

    async def endpoints(self, network: str) -> Collection[str]:
        """Return the ids of a network's endpoints. This needs no container's lock. Raises `TROUBLE`."""
        async with asyncio.timeout(_BUSY_LISTS_WITHIN_S if self.has_started else _LISTS_WITHIN_S):
            return await self._engine.endpoint_names(network)

    async def _owner(self, sandbox: str) -> list[ListedContainer]:
        """Return the container of a sandbox, if that is cheaper than the whole list."""
        if not self.has_started or not (id := self._owner_of(sandbox)):
            return []
        if (saved := self._saved(id)) is not None:
            return [saved]
        return await self._engine.containers_with_id(id) if len(self._running_names()) > CROWD else []

    async def among(self, titles: Collection[str], network: str, names: Mapping[str, str]) -> set[str] | None:
        """Return those of these containers that Docker is bringing to a network; None as `candidates`."""
        running = self._running_names()
        is_crowded = len(running) > CROWD
        if is_crowded and self.has_started and set(titles).isdisjoint(self._inventory.titles.values()):
            return set()
        only_stopped = is_crowded and set(titles).isdisjoint(running)
        listing = self._listing_of_stopped if only_stopped else self._listing
        try:
            async with asyncio.timeout(_LISTS_WITHIN_S):
                listed = await listing.after_now()
        except TROUBLE:
            return None
        remaining = {
            container.id: container.name if container.name in titles else ""
            for container in listed
            if container.may_join(network, names)
        }
        titled = {id: title for id, title in remaining.items() if title}
        if titled and only_stopped:
            remaining = dict.fromkeys(self._inventory.outsiders(network), "") | remaining
        # A wait for the last candidate's inspection is shorter than the inspections of a crowd.
        skips_others = len(remaining) - len(titled) > CROWD
        if skips_others:
            remaining = titled
        # Docker asks for a network's addresses in turn, so a wait for each would add up.
        if overdue := {remaining[id] for id in self._overdue & remaining.keys()} - {""}:
            return overdue
        while len(set(remaining.values())) > (0 if skips_others else 1):
            # Those with a title come first: if all of these return, the others need no inspection.
            ids = sorted(remaining, key=lambda id: not remaining[id])[:_AT_ONCE]
            for id in (id for id in ids if id not in self._inspections):
                self._inspections[id] = asyncio.create_task(self._inspect(id))
            asked = {self._inspections[id]: id for id in ids}
            await asyncio.wait(asked, timeout=_INSPECTS_WITHIN_S, return_when=asyncio.FIRST_COMPLETED)
            if not (answered := [id for task, id in asked.items() if task.done()]):
                self._overdue.update(ids)
                break
            for id in answered:
                del remaining[id]
        return set(remaining.values()) - {""}

    def _running_names(self) -> set[str | None]:
        return set(map(self._inventory.titles.get, self._inventory.started))

    async def _list(self, *, only_stopped: bool) -> list[ListedContainer]:
        """Docker may never answer, and later callers wait for this request.

        It outlasts their short waits, because dockerd builds all abandoned lists once it has started.
        """
        async with asyncio.timeout(_BUSY_LISTS_WITHIN_S):
            return await (self._engine.stopped_containers() if only_stopped else self._engine.containers())

    async def _inspect(self, id: str) -> None:
        try:
            with suppress(*TROUBLE):
                await self._engine.container(id)
        finally:
            del self._inspections[id]
            self._overdue.discard(id)


def _traits(candidate: Starting, facts: NetworkFacts, *, by_networks: bool) -> object:
    """Return all of a candidate that the plugin's answer depends on."""
    container, identity, service = candidate
    if identity is None or identity.is_refused or service is not None:
        return container.id
    ours = {
        label
        for label in (container.labels or {}).items()
        if labels.is_ours(label[0]) or label[0] == SERVICE_ID
    }
    return (
        frozenset(ours),
        facts.restrictions(container.name, identity.workload),
        by_networks and (container.state == "running", frozenset(container.networks)),
    )


def other_networks(
    starting: list[ListedContainer] | None, network: str, names: Mapping[str, str]
) -> frozenset[str | None]:
    """Return the Docker networks that the container may have besides this one.

    None is among them if one is not known. `names`: the ids of networks by Docker's names.
    """
    if starting is None:
        return frozenset((None,))
    stopped = [container for container in starting if container.state != "running"]
    ids = {
        joined.network_id or names.get(name)
        for container in stopped or starting
        for name, joined in container.networks.items()
    }
    return frozenset(ids - {network})
