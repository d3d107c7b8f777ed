"""The state that the follower shares with the other parts, none of which calls it.

follower --> Inventory --> the plugin's calls
follower <-- Doubts <----- published ports, refused starts, the guard
"""

import asyncio
from dataclasses import dataclass, field
from enum import Enum, auto

from plait.net.docker.containers import Container


@dataclass(slots=True)
class Inventory:
    """This host's containers by their ids. Only the follower writes it."""

    has_started: bool = False
    """Docker sends events. Until then it starts the containers that have run before, and answers nothing."""
    titles: dict[str, str] = field(default_factory=dict)
    """The names of all containers, also of those that Docker does not let the agent inspect."""
    started: set[str] = field(default_factory=set)
    """The containers that run, as the events say. Inspections follow later."""
    running: dict[str, Container] = field(default_factory=dict)
    """The last inspection of each running container or guest."""

    def outsiders(self, network: str) -> set[str]:
        """Return the running containers that no inspection has shown in a network (Docker's id)."""
        members = set()
        for id, container in self.running.items():
            if any(joined.network_id == network for joined in container.networks.values()):
                members.add(id)
        return self.started - members


class Several(Enum):
    STOPPED = auto()
    """The containers that do not run: Docker may have a new refusal."""
    JUDGED = auto()
    """The containers on which a verdict may have changed."""


class Doubts:
    """The containers that the follower has to inspect again, although Docker has sent no event."""

    def __init__(self) -> None:
        self._due: dict[str | Several, None] = {}
        self._has_any = asyncio.Event()

    def add(self, doubted: str | Several) -> None:
        """Note a container's id, or several containers."""
        self._due[doubted] = None
        self._has_any.set()

    async def take(self) -> list[str | Several]:
        """Wait for doubts, and return them."""
        await self._has_any.wait()
        self._has_any.clear()
        due, self._due = self._due, {}
        return list(due)
