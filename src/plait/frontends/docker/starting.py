"""The container that Docker is starting, or connecting, when it asks the plugin for an endpoint.

The request names neither the container nor its labels. Docker's list of containers has the candidates.
Docker holds that container's lock until the plugin answers, so a candidate whose inspection returns is
another one. Several remain if Docker works on several at once.

Source: moby, daemon/start.go (`containerStart`), container_operations.go (`ConnectToNetwork`), inspect.go.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial

import msgspec

from plait.frontends.docker.engine import DockerEngine, ListedContainer
from plait.frontends.docker.service_labels import SERVICE_ID
from plait.frontends.engines import labels
from plait.frontends.engines.containers import NetworkFacts
from plait.frontends.http import HttpError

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
        self._engine = engine
        self._sandboxes: dict[frozenset[str], str] = {}
        """The network namespaces of running containers, by their endpoints: one inspection is enough."""
        self._inspections: set[asyncio.Task[bool]] = set()
        """They end when Docker answers. Cancelling them would leave requests open at a relay."""

    async def candidates(
        self, network: str, sandbox: str, names: Mapping[str, str], facts: NetworkFacts
    ) -> list[ListedContainer] | None:
        """Return the containers one of which comes to a Docker network; None if Docker does not answer.

        `sandbox`: the container's network namespace. `names`: the ids of networks by Docker's names.
        """
        try:
            async with asyncio.timeout(_BUSY_LISTS_WITHIN_S if self.has_started else _LISTS_WITHIN_S):
                listed = await self._engine.containers()
        except _TROUBLE:
            return None
        running = {each.endpoints for each in listed}
        self._sandboxes = {key: path for key, path in self._sandboxes.items() if key in running}
        found = [
            each
            for each in listed
            if each.may_join(network, names) and self._sandboxes.get(each.endpoints, sandbox) == sandbox
        ]
        return await self._locked(found, partial(_traits, facts=facts)) or found

    async def among(self, titles: Collection[str], network: str, names: Mapping[str, str]) -> set[str] | None:
        """Return those of these containers that Docker is bringing to a network; None as `candidates`."""
        try:
            async with asyncio.timeout(_LISTS_WITHIN_S):
                listed = await self._engine.containers()
        except _TROUBLE:
            return None

        def title(each: ListedContainer) -> str:
            return each.title if each.title in titles else ""

        # The last are inspected first: if all of these return, the others need no inspection.
        found = sorted((each for each in listed if each.may_join(network, names)), key=title)
        return set(map(title, await self._locked(found, title))) - {""}

    async def _locked(
        self, found: Sequence[ListedContainer], traits: Callable[[ListedContainer], object]
    ) -> list[ListedContainer]:
        """Return the candidates whose inspections have not returned, as soon as these are all alike."""
        remaining, waiting = {each.id: each for each in found}, list(found)
        asked: dict[asyncio.Task[bool], str] = {}
        while len(set(map(traits, remaining.values()))) > 1 and (waiting or asked):
            while waiting and len(asked) < _AT_ONCE:
                task = asyncio.create_task(self._inspect(listed := waiting.pop()))
                asked[task] = listed.id
                self._inspections.add(task)
                task.add_done_callback(self._inspections.discard)
            done, _ = await asyncio.wait(
                asked, timeout=_INSPECTS_WITHIN_S, return_when=asyncio.FIRST_COMPLETED
            )
            if not done:
                break
            for task in done:
                id = asked.pop(task)
                if task.result():
                    del remaining[id]
        return list(remaining.values())

    async def _inspect(self, listed: ListedContainer) -> bool:
        """Return whether Docker has answered."""
        try:
            container = await self._engine.container(listed.id)
        except _TROUBLE:
            return False
        if container is not None and container.joined:
            endpoints = frozenset(each.endpoint_id for each in container.joined)
            self._sandboxes[endpoints] = container.network_settings.sandbox_key
        return True


def _traits(container: ListedContainer, facts: NetworkFacts) -> object:
    """Return all of a candidate that the plugin's answer depends on."""
    ours = {
        each for each in (container.labels or {}).items() if labels.is_ours(each[0]) or each[0] == SERVICE_ID
    }
    named = frozenset(facts.groups_naming(labels.workload_of(container.labels or {}, container.title)))
    return container.state == "running", frozenset(container.networks), frozenset(ours), named


def other_networks(
    starting: list[ListedContainer] | None, network: str, names: Mapping[str, str]
) -> frozenset[str | None]:
    """Return the Docker networks that the container may have besides this one.

    None is among them if one is not known. `names`: the ids of networks by Docker's names.
    """
    if starting is None:
        return frozenset((None,))
    stopped = [each for each in starting if each.state != "running"]
    found = {
        joined.network_id or names.get(name)
        for each in stopped or starting
        for name, joined in each.networks.items()
    }
    return frozenset(found - {network})
