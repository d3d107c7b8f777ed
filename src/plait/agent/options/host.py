"""This host's name and addresses in the cluster, and the directories of its state."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from plait.agent.options.option import ConfigError, Option
from plait.model import checks


@dataclass(frozen=True, kw_only=True)
class HostOptions:
    """Options for the host's name, store and state."""

    host: Annotated[
        str,
        Option(
            "The name of this host in the cluster. Ports are bound to the name, so a renamed host loses "
            "its ports. If two agents have the same name, the second waits until the first has stopped.",
            automatic="the host's name, up to the first dot",
        ),
    ] = "{hostname}"
    store: Annotated[
        str,
        Option(
            "The URL of the database that holds all intent. All agents and commands must use the same one: "
            "`sqlite:///path` for one machine, `etcd://host:2379,…` (`etcds://` with TLS) for a cluster. "
            "Also `redis://`, `postgresql://`, `ovsdb://`, `zookeeper://` and `nats://`.",
        ),
    ] = "sqlite:///var/lib/plait/plait.db"
    state_dir: Annotated[
        Path,
        Option(
            "The folder for this host's state cache (the last view). Without the cache, an agent that "
            "starts while the store is unavailable can do nothing.",
        ),
    ] = Path("/var/lib/plait")
    socket: Annotated[
        Path,
        Option(
            "The unix socket on which the agent answers this host's commands. Only the agent's user may "
            "connect.",
        ),
    ] = Path("/run/plait/agent.sock")

    def check_host(self) -> None:
        """Raises ConfigError."""
        try:
            checks.name(self.host, "option host")
        except checks.Invalid as error:
            raise ConfigError(str(error)) from None
