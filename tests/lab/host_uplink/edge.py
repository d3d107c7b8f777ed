"""One stage for both drivers: a case runs on Docker's bridge and on Plait, with the same assertions."""

import socket
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.lab.docker.conftest import Engines, create_network

from plait.lab.engine import Engine
from plait.lab.host import LabHost
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.net.devices.namespaces import inside, output

PRIVATE = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")


@dataclass(frozen=True)
class Box:
    """A container, with its addresses and gateways in its first network."""

    namespace: Path | str
    address: str = ""
    gateway: str = ""
    address_v6: str = ""
    gateway_v6: str = ""

    def run(self, *commands: str) -> str:
        """Run this machine's programs in the container's network namespace."""
        return inside(self.namespace, lambda: output("sh", "-ec", "; ".join(commands)))


@dataclass(frozen=True)
class Stage:
    lab: Lab
    engines: Engines
    is_plait: bool = True

    @property
    def engine(self) -> Engine:
        return self.engines["h1"]

    @property
    def other(self) -> Engine:
        """Another host's engine, as far as the driver reaches."""
        return self.engines["h2" if self.is_plait else "h1"]

    @property
    def host(self) -> LabHost:
        return self.engine.host

    @property
    def far(self) -> str:
        return self.lab.provider.far

    def network(self, name: str, *options: str, ours: Iterable[str] = (), is_wide: bool = False) -> None:
        """Create a network; `ours` are options for Plait alone."""
        if not self.is_plait:
            self.engine.docker("network", "create", *options, name)
            return
        for engine in self.engines.values() if is_wide else (self.engine,):
            create_network(name, *options, *(f"--opt={each}" for each in ours), engine)

    def start(
        self, name: str, network: str, *options: str, on: Engine | None = None, run=(IMAGE, "sleep", "3000")
    ) -> Box:
        engine = on or self.engine
        # Docker 20.10 creates a container with only one network.
        further = [each for each in options if each.startswith("--network=")]
        others = (each for each in options if each not in further)
        engine.docker("create", "--stop-signal=KILL", f"--name={name}", f"--network={network}", *others, *run)
        for each in further:
            engine.docker("network", "connect", each.removeprefix("--network="), name)
        engine.docker("start", name)
        return self.box(name, network, engine)

    def box(self, name: str, network: str, engine: Engine | None = None) -> Box:
        engine = engine or self.engine
        at = engine.ask("GET", f"/containers/{name}/json")["NetworkSettings"]["Networks"][network]
        keys = "IPAddress", "Gateway", "GlobalIPv6Address", "IPv6Gateway"
        return Box(engine.namespaces()[name], *(at[key] for key in keys))


def clear(engines: Engines) -> None:
    for engine in engines.values():
        if containers := engine.docker("ps", "--all", "--quiet").split():
            engine.docker("rm", "--force", *containers)
        engine.docker("network", "prune", "--force")


@contextmanager
def rules(host: LabHost, chain: str, *lines: str) -> Iterator[None]:
    """Put rules of iptables at the top of a chain, in this order."""
    with ExitStack() as stack:
        for line in reversed(lines):
            host.run("iptables", "--wait", "-I", chain, *line.split())
            stack.callback(host.run, "iptables", "--wait", "-D", chain, *line.split())
        yield


def datagram_socket(namespace: str | Path, port: int = 0) -> socket.socket:
    made = inside(namespace, lambda: socket.socket(type=socket.SOCK_DGRAM))
    made.bind(("", port))
    made.settimeout(10)
    return made
