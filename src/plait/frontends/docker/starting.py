"""The container that Docker is starting, or connecting, when it asks the plugin for an endpoint.

The request names neither the container nor its labels. Docker's list of containers has the candidates.
Docker holds that container's lock until the plugin answers, so a candidate whose inspection returns is
another one. Several remain if Docker works on several at once.

Source: moby, daemon/start.go (`containerStart`), container_operations.go (`ConnectToNetwork`), inspect.go.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial

import msgspec

from plait.frontends.docker.engine import Container, DockerEngine, ListedContainer
from plait.frontends.docker.service_labels import SERVICE_ID
from plait.frontends.engines import labels
from plait.frontends.engines.containers import NetworkFacts
from plait.frontends.http import HttpError
from plait.tasks import SharedWork

_LISTS_WITHIN_S = 1.0
"""While Docker itself starts, with its containers, it answers no request."""
_BUSY_LISTS_WITHIN_S = 10.0
"""A Docker that has started does answer, however busy it is."""
_INSPECTS_WITHIN_S = 0.25
"""If no inspection returns for so long, Docker works on all remaining candidates."""
_AT_ONCE = 16
_TROUBLE = (OSError, HttpError, msgspec.DecodeError)


class StartingContainers:
    """Finds the containers that a call of the plugin may be about. `has_started`: Docker sends events."""

    def __init__(self, engine: DockerEngine) -> None:
        self.has_started = False
        self.has_endpoint: Callable[[str], bool] = lambda id: False
        """Whether Docker has created an endpoint at this plugin, and has not deleted it."""
        self._engine = engine
        self._listing = SharedWork(self._list)
        self._sandboxes: dict[str, tuple[frozenset[str], str]] = {}
        """The endpoints and the network namespace of running containers, by id."""
        self._inspections: dict[str, asyncio.Task[bool]] = {}
        """They end when Docker answers. Cancelling them would leave requests open at a relay."""
        self._overdue: set[str] = set()
        """The containers whose open inspection has outlasted a wait."""

    async def candidates(
        self, network: str, sandbox: str, names: Mapping[str, str], facts: NetworkFacts, *, by_networks: bool
    ) -> list[ListedContainer] | None:
        """Return the containers one of which comes to a Docker network; None if Docker does not answer.

        `sandbox`: the container's network namespace. `names`: the ids of networks by Docker's names.
        `by_networks`: the answer depends on the container's other networks.
        """
        try:
            async with asyncio.timeout(_BUSY_LISTS_WITHIN_S if self.has_started else _LISTS_WITHIN_S):
                listed = await self._listing.after_now()
        except _TROUBLE:
            return None
        candidates = [
            container
            for container in listed
            if container.may_join(network, names) and not self._is_elsewhere(container, sandbox)
        ]
        return (
            await self._locked_candidates(
                candidates, partial(_traits, facts=facts, by_networks=by_networks), sandbox
            )
            or candidates
        )

    async def among(self, titles: Collection[str], network: str, names: Mapping[str, str]) -> set[str] | None:
        """Return those of these containers that Docker is bringing to a network; None as `candidates`."""
        try:
            async with asyncio.timeout(_LISTS_WITHIN_S):
                listed = await self._listing.after_now()
        except _TROUBLE:
            return None

        def title(container: ListedContainer) -> str:
            return container.title if container.title in titles else ""

        # The last are inspected first: if all of these return, the others need no inspection.
        candidates = sorted(
            (container for container in listed if container.may_join(network, names)), key=title
        )
        # Docker asks for a network's addresses in turn, so a wait for each would add up.
        if waiting := {title(container) for container in candidates if container.id in self._overdue} - {""}:
            return waiting
        return set(map(title, await self._locked_candidates(candidates, title))) - {""}

    async def _locked_candidates(
        self,
        candidates: Sequence[ListedContainer],
        traits: Callable[[ListedContainer], object],
        sandbox: str = "",
    ) -> list[ListedContainer]:
        """Return the candidates that Docker may have locked, as soon as these are all alike.

        Calls that run together share their inspections. The answer to one from before this call may have
        been under way when Docker took the lock. So it rules out only a container that still runs as it did.
        """
        remaining, waiting = (
            {container.id: container for container in candidates},
            [container.id for container in candidates],
        )
        earlier = set(self._inspections.values())
        asked: dict[asyncio.Task[bool], str] = {}
        outdated: list[str] = []

        def are_alike(ids: Iterable[str]) -> bool:
            return len({traits(remaining[id]) for id in ids}) <= 1

        while not are_alike(remaining):
            if not waiting and are_alike(asked.values()):
                waiting, outdated = outdated, []
            while waiting and len(asked) < _AT_ONCE:
                if (id := waiting.pop()) not in self._inspections:
                    self._inspections[id] = asyncio.create_task(self._inspect(id))
                asked[self._inspections[id]] = id
            if not asked:
                break
            done, _ = await asyncio.wait(
                asked, timeout=_INSPECTS_WITHIN_S, return_when=asyncio.FIRST_COMPLETED
            )
            if not done:
                self._overdue.update(asked.values())
                break
            for task in done:
                id = asked.pop(task)
                endpoints, known_sandbox = self._sandboxes.get(id, ((), ""))
                if task in earlier and (
                    known_sandbox == sandbox or not any(map(self.has_endpoint, endpoints))
                ):
                    outdated.append(id)
                elif task.result():
                    del remaining[id]
        return list(remaining.values())

    async def _list(self) -> list[ListedContainer]:
        """Docker may never answer, and later callers wait for this request."""
        async with asyncio.timeout(_BUSY_LISTS_WITHIN_S if self.has_started else _LISTS_WITHIN_S):
            return await self._engine.containers()

    async def _inspect(self, id: str) -> bool:
        """Return whether Docker has answered."""
        try:
            self.note(await self._engine.container(id))
        except _TROUBLE:
            return False
        finally:
            del self._inspections[id]
            self._overdue.discard(id)
        return True

    def note(self, container: Container | None) -> None:
        """Remember the network namespace of an inspected container, so that it needs no other inspection."""
        if container is not None and container.joined:
            endpoints = frozenset(joined.endpoint_id for joined in container.joined)
            self._sandboxes[container.id] = endpoints, container.network_settings.sandbox_key

    def forget(self, id: str) -> None:
        """Drop a container that has ended."""
        self._sandboxes.pop(id, None)

    def _is_elsewhere(self, container: ListedContainer, sandbox: str) -> bool:
        endpoints, known_sandbox = self._sandboxes.get(container.id, (None, ""))
        return endpoints == container.endpoints and known_sandbox != sandbox


def _traits(container: ListedContainer, facts: NetworkFacts, *, by_networks: bool) -> object:
    """Return all of a candidate that the plugin's answer depends on."""
    ours = {
        label
        for label in (container.labels or {}).items()
        if labels.is_ours(label[0]) or label[0] == SERVICE_ID
    }
    named = frozenset(facts.groups_naming(labels.workload_of(container.labels or {}, container.title)))
    return (
        frozenset(ours),
        named,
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
