"""The container that Docker is starting, or connecting, when it asks the plugin for an endpoint.

The request names neither the container nor its labels. Docker's list of containers has the candidates.
Docker holds that container's lock until the plugin answers, so a candidate whose inspection returns is
another one. Several remain if Docker works on several at once.

Source: moby, daemon/start.go (`containerStart`), container_operations.go (`ConnectToNetwork`), inspect.go.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial

import msgspec
import structlog

from plait.agent.frontend import Site
from plait.frontends.docker.engine import DockerEngine, ListedContainer
from plait.frontends.docker.service_labels import SERVICE_ID
from plait.frontends.engines import labels
from plait.frontends.engines.domain_groups import groups_for
from plait.frontends.http import HttpError
from plait.intent import IntentError, NotFound
from plait.intent.closing import closed_group
from plait.intent.policy.workloads import GroupsByWorkload
from plait.model.checks import Invalid
from plait.model.policy import CLOSED
from plait.retry import Retry
from plait.store import keys
from plait.store.api import StoreError

_LISTS_WITHIN_S = 1.0
"""While Docker itself starts, with its containers, it answers no request."""
_INSPECTS_WITHIN_S = 0.25
"""If no inspection returns for so long, Docker works on all remaining candidates."""
_AT_ONCE = 16
_TROUBLE = (OSError, HttpError, msgspec.DecodeError)

Labels = Mapping[str, str]

log = structlog.get_logger("plait.docker")

PROMISE = "Plait starts it when the store is back, if it is to restart"
"""Stands in the reason of a start that was refused for want of the store."""


class StartingContainers:
    """Finds the containers that a call of the plugin may be about."""

    def __init__(self, engine: DockerEngine) -> None:
        self._engine = engine
        self._sandboxes: dict[frozenset[str], str] = {}
        """The network namespaces of running containers, by their endpoints: one inspection is enough."""
        self._inspections: set[asyncio.Task[bool]] = set()
        """They end when Docker answers. Cancelling them would leave requests open at a relay."""

    async def candidates(
        self, network: str, sandbox: str, names: Mapping[str, str], naming: GroupsByWorkload
    ) -> list[ListedContainer] | None:
        """Return the containers one of which comes to a Docker network; None if Docker does not answer.

        `sandbox`: the container's network namespace. `names`: the ids of networks by Docker's names.
        `naming`: the groups that name containers.
        """
        try:
            async with asyncio.timeout(_LISTS_WITHIN_S):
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
        return await self._locked(found, partial(_traits, naming=naming)) or found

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


def as_label(container: ListedContainer, naming: GroupsByWorkload) -> Labels:
    """Return the groups that name a container as the label that would ask for them."""
    groups = naming.get(labels.workload_of(container.labels or {}, container.title))
    return {labels.GROUPS[0]: ",".join(groups)} if groups else {}


def _traits(container: ListedContainer, naming: GroupsByWorkload) -> object:
    """Return all of a candidate that the plugin's answer depends on."""
    ours = {
        each for each in (container.labels or {}).items() if labels.is_ours(each[0]) or each[0] == SERVICE_ID
    }
    ours.update(as_label(container, naming).items())
    return container.state == "running", frozenset(container.networks), frozenset(ours)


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


async def first_groups(
    site: Site, project: str, asked: Sequence[Sequence[Labels]] | None, *, is_unclear: bool
) -> tuple[str, ...]:
    """Return the groups (ids) that filter an endpoint until its container has been inspected.

    `asked` has the labels of each candidate and of its service. If all name the same groups, these are
    returned, and otherwise the group that closes ports. If the candidates are unknown, the endpoint is closed
    if the project ever had a closed one. `is_unclear`: a label of its network or of its service can't be
    followed yet. Raises StoreError.
    """
    intent = site.intent(project)
    if is_unclear:
        return (await closed_group(intent),)
    if asked is None:
        try:
            return ((await intent.groups.get(CLOSED)).id,)
        except NotFound:
            return ()
    if not any(labels.may_filter(each) for candidate in asked for each in candidate):
        return ()
    # It exists from now on, for the starts during which Docker does not answer.
    closed = await closed_group(intent)
    with suppress(Invalid, IntentError):
        named = {frozenset(name for each in of_one for name in labels.read_groups(each)) for of_one in asked}
        domains = {labels.read_domains(*of_one) for of_one in asked}
        if len(named) == len(domains) == 1:
            groups = [(await intent.groups.get(name)).id for name in sorted(named.pop())]
            return (*groups, *await groups_for(intent, domains.pop()))
    return (closed,)


class ContainerRestarter:
    """Starts the containers that the plugin refused while the store was unavailable.

    Docker asks once. When a site gets its power back, hosts are often up before the store is, and a container
    with `--restart always` would stay down for good: Docker restarts what has ended, not what never began.
    The reason of a failed start stays with the container, so no agent has to remember anything.
    """

    def __init__(self, site: Site, engine: DockerEngine) -> None:
        self._site = site
        self._engine = engine
        self._refused = asyncio.Event()
        # By an agent before this one, perhaps.
        self._refused.set()

    def refused(self) -> None:
        """A start was refused for want of the store."""
        self._refused.set()

    async def run(self) -> None:
        """For ever."""
        while await self._refused.wait():
            async for _ in Retry():
                self._refused.clear()
                with suppress(StoreError, OSError, HttpError, msgspec.DecodeError):
                    await self._site.store.get([keys.host(self._site.config.host)])
                    await self._start_all()
                    break

    async def _start_all(self) -> None:
        for listed in await self._engine.containers():
            if listed.state == "running":
                continue
            container = await self._engine.container(listed.id)
            if container is not None and container.restarts and PROMISE in container.state.error:
                log.info("container is started again", container=container.title)
                try:
                    if container.lost_network is not None:
                        await self._engine.connect(container.lost_network, listed.id)
                    await self._engine.start(listed.id)
                except HttpError as error:
                    log.warning("container can't be started", container=container.title, reason=str(error))
