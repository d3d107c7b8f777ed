"""Docker's part of the agent: the plugin's socket, and the task that follows containers."""

import asyncio
from pathlib import Path

from plait.agent.frontend import Site
from plait.agent.options.config import Config
from plait.agent.part import Part
from plait.frontends.attachments import Attachments
from plait.frontends.docker.containers import Containers
from plait.frontends.docker.plugin import Plugin
from plait.frontends.docker.replies import SOCKET
from plait.frontends.http import serving


class Docker(Part):
    """The Docker frontend of an agent."""

    def __init__(self, site: Site, attachments: Attachments) -> None:
        self._site = site
        self._plugin = Plugin(site, attachments)
        self._containers = Containers(
            site, attachments, self._plugin.networks, self._plugin.endpoints, self._plugin.service_labels
        )
        self.answer = self._plugin.answer
        self.remember = self._plugin.endpoints.remember

    async def run(self) -> None:
        """Answer Docker at this machine's sockets, until cancelled. Raises SocketUnusable, OSError."""
        await self.remember()
        own = Path(self._site.config.docker_plugins) / SOCKET
        async with (
            serving(own, self.answer),
            serving(swarm_socket(self._site.config), self._plugin.answer_swarm),
        ):
            await self.follow()

    async def follow(self) -> None:
        """Follow containers, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._containers.run())
            group.create_task(self._plugin.restarts.run())


def swarm_socket(config: Config) -> Path:
    """Return the socket that a swarm's plugin uses, beside the agent's own socket."""
    return Path(config.socket).with_name("swarm.sock")
