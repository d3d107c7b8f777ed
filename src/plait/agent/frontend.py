"""Frontends: interfaces for other programs, such as a container engine's plugin, that run in the agent.

The agent knows none of them. Its caller passes an extension that makes their parts from this host's `Site`:

    Driver(..., extensions=[lambda driver: [Docker(driver.site)]])
"""

from collections.abc import AsyncGenerator, Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from plait.agent.engine import Engine
from plait.agent.options.config import Config
from plait.agent.replica.own_ports import OwnPorts
from plait.intent import Intent
from plait.model.entities import DEFAULT_PROJECT
from plait.net.host_links import HostLinks
from plait.store import keys
from plait.store.api import Store

if TYPE_CHECKING:
    from plait.agent.feeds.reach import ReachFeed
    from plait.agent.host_uplink.uplink import HostUplink
    from plait.agent.report.ports import Reporting

Ask = Callable[[str, str], AsyncGenerator[bytes, None]]
"""Method and target of an HTTP request -> the answer's body in portions, the first of them empty."""


@dataclass(frozen=True, slots=True)
class Site:
    """A frontend's access to its host. It writes containers by `own` and other intent by `intent`, and reads
    the results in `engine.view` and `ports`.

    `others`: None if there are no other hosts. `takes_offloads`: whether endpoints may leave
    checksums and segments to the host. `ask_docker`: None if Docker answers on this machine, at the socket of
    the options. `host_uplink`: None on a host without an agent."""

    config: Config
    own: OwnPorts
    engine: Engine
    ports: "Reporting"
    others: "ReachFeed | None" = None
    takes_offloads: Callable[[], bool] = lambda: True
    links: HostLinks = field(default_factory=HostLinks)
    ask_docker: Ask | None = None
    host_uplink: "HostUplink | None" = None
    _intents: dict[str, Intent] = field(default_factory=dict)

    @property
    def store(self) -> Store:
        """The real store."""
        return self.own.replica

    def intent(self, project: str = DEFAULT_PROJECT) -> Intent:
        """The same object every time: it remembers networks, which makes a second port there cheaper.

        Raises Invalid for an invalid name.
        """
        if project not in self._intents:
            self._intents[project] = Intent(self.store, project=project)
        return self._intents[project]

    def nearest(self, project: str, network: str) -> Intent:
        """Return a project in the replica if that has the network (an id), and otherwise in the store."""
        is_replicated = self.own.replica.has(keys.network.folder(network))
        return self.own.intent(project) if is_replicated else self.intent(project)

    def forget(self, project: str) -> None:
        """Drop the `intent` of a project that does not return."""
        self._intents.pop(project, None)
