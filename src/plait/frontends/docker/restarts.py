"""Containers that Docker could not start during an outage of the store: they are started after it.

Docker asks once. When a site gets its power back, hosts are often up before the store is, and a container
with `--restart always` would stay down for good: Docker restarts what has ended, not what never began. The
reason of a failed start stays with the container: so nothing has to be remembered, by whichever agent.
"""

import asyncio
from contextlib import suppress

import msgspec
import structlog

from plait.agent.frontend import Site
from plait.frontends.docker.engine import Engine
from plait.frontends.http import HttpError
from plait.retry import Retry
from plait.store import keys
from plait.store.api import StoreError

log = structlog.get_logger("plait.docker")

PROMISE = "Plait starts it when the store is back, if it is to restart"
"""Stands in the reason of a start that was refused for want of the store."""


class Restarts:
    """Starts the containers that the plugin refused while the store was unavailable."""

    def __init__(self, site: Site, engine: Engine) -> None:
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
