"""Containers that have a restart policy, and whose start the plugin has refused.

Docker restarts a container that has ended, but gives up after one refused start, and sends no event. So such
a container is a problem in the status until it runs or is removed. If it lacked only the store, for an
address that the host does not hold, the agent starts it when the store is back. After a crash, its own former
endpoint may still have its address or published port; the agent starts it once leftovers are removed. Docker
also gives up when the agent is down for 15 s, so a new agent starts those containers, too.
"""

import asyncio
from contextlib import suppress

import msgspec
import structlog

from plait.agent.frontend import Site
from plait.frontends.docker.endpoints import DockerEndpoints
from plait.frontends.docker.engine import Container, DockerEngine
from plait.frontends.docker.protocol import SOCKET
from plait.frontends.engines.reconciler import ContainerReconciler
from plait.frontends.http import HttpError
from plait.intent import Full, Taken
from plait.retry import Retry
from plait.store import keys
from plait.store.api import StoreError

log = structlog.get_logger("plait.docker")

PROMISE = "Plait starts it when the store is back, if it is to restart"
"""Ends the reason of a start that was refused for want of the store."""
_AFTER_LEFTOVERS = "Plait tries again when it has removed leftover endpoints, if it is to restart"
_WITHOUT_AGENT = (f"/{SOCKET}: connect: ", 'plugin "plait" not found')
"""Docker's own errors for a plugin that it has used before, and for one that it has not."""
_NOTES, _SOURCE = "refusals", "start"
_REMEMBERED = 64


class RefusedContainers:
    """Finds containers by the plugin's last refusals, which Docker keeps in their state."""

    def __init__(
        self, site: Site, engine: DockerEngine, reconciler: ContainerReconciler, endpoints: DockerEndpoints
    ) -> None:
        self._endpoints = endpoints
        self._site = site
        self._engine = engine
        self._reconciler = reconciler
        self._reasons = site.own.records.notes(_NOTES, list[str]).get("last", [])
        self._refused: set[str] = set()
        self._has_news = asyncio.Event()
        self._has_news.set()

    def note(self, error: Exception) -> str:
        """Note that a start was refused, and return the reason for Docker."""
        reason = str(error)
        if isinstance(error, StoreError):
            reason += f"; {PROMISE}"
        elif isinstance(error, Taken | Full) and self._endpoints.may_have_leftovers:
            reason += f"; {_AFTER_LEFTOVERS}"
        self._reasons = [*(other for other in self._reasons if other != reason), reason][-_REMEMBERED:]
        self._site.own.records.note(_NOTES, "last", self._reasons)
        self._has_news.set()
        return reason

    async def run(self) -> None:
        """Run until cancelled."""
        while await self._has_news.wait():
            async for _ in Retry():
                is_new = self._has_news.is_set()
                self._has_news.clear()
                try:
                    listed = await self._engine.containers() if is_new else ()
                    for id in self._refused.union(
                        container.id for container in listed if container.state != "running"
                    ):
                        await self._check(id)
                except (OSError, HttpError, msgspec.DecodeError):
                    self._has_news.set()
                if not self._refused and not self._has_news.is_set():
                    break

    async def _check(self, id: str) -> None:
        container = await self._engine.container(id)
        error = (
            container.state.error if container and container.restarts and not container.state.running else ""
        )
        lacked_agent = any(text in error for text in _WITHOUT_AGENT)
        refusals = (reason for reason in (*self._reasons, PROMISE) if reason in error)
        reason = "the agent was down" if lacked_agent else next(refusals, None)
        if container is None or reason is None:
            self._refused.discard(id)
            self._reconciler.report(id, _SOURCE, ())
            return
        self._refused.add(id)
        self._reconciler.report(
            id, _SOURCE, [f"container {container.title!r} could not start, because {reason}"]
        )
        # Another refusal replaces the container's error.
        with suppress(StoreError, HttpError):
            if lacked_agent or (_AFTER_LEFTOVERS in error and not self._endpoints.may_have_leftovers):
                await self._start(container)
            elif PROMISE in error:
                await self._site.store.get([keys.host(self._site.config.host)])
                await self._start(container)

    async def _start(self, container: Container) -> None:
        log.info("container is started again", container=container.title)
        if container.lost_network is not None:
            await self._engine.connect(container.lost_network, container.id)
        await self._engine.start(container.id)
