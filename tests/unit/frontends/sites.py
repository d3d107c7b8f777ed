"""A host's `Site` without a switch, for tests of frontends."""

from collections.abc import Callable
from dataclasses import dataclass

from plait.agent.engine import Engine
from plait.agent.frontend import Site
from plait.agent.replica.own_ports import OwnPorts
from plait.net.docker.engine import DockerEngine


@dataclass(frozen=True)
class SiteWithDocker(Site):
    """`ask_docker` stands in for Docker's socket."""

    ask_docker: Callable | None = None

    def docker_engine(self) -> DockerEngine:
        return DockerEngine(self.ask_docker) if self.ask_docker else super().docker_engine()


class Relay:
    """A relay that finds no files of Docker's. `detached`: the devices that the controller has named."""

    def __init__(self):
        self.detached = set()

    async def saved_container(self, sandbox):
        return None

    async def detach_from_gateway_bridge(self, device):
        self.detached.add(device)


def site_of(config, store, engine=None, **more) -> Site:
    engine = engine or Engine(config.host)
    return SiteWithDocker(config, OwnPorts(store, config.host, engine.faults), engine, None, **more)
