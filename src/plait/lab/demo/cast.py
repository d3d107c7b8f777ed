"""The hosts and containers that the first demo's story needs. A lab provides them, or the simulator."""

from abc import abstractmethod
from collections.abc import Callable, Sequence
from typing import NamedTuple

from plait.lab.demo.demo_stage import Check, Narrator

HOSTS = ("h1", "h2", "h3")


class Container(NamedTuple):
    """A container of the story, with its IPv4 address first."""

    name: str
    mac: str
    addresses: tuple[str, ...]

    @property
    def v4(self) -> str:
        return self.addresses[0]

    @property
    def v6(self) -> str:
        return self.addresses[1]


class Cast(Narrator):
    """A narrator with three hosts, whose containers send packets."""

    @abstractmethod
    def network(self, name: str, *subnets: str) -> None:
        """Create a network."""

    @abstractmethod
    def container(
        self,
        name: str,
        *,
        network: str,
        host: str,
        addresses: tuple[str, ...] = (),
        gateways: Sequence[str] = (),
    ) -> Container:
        """Start a container, with a default route by each of the gateways."""

    @abstractmethod
    def remove(self, container: Container) -> None:
        """Remove a container and its port."""

    @abstractmethod
    def pings(self, source: Container, address: str, *, whom: str) -> Check:
        """Check that every ping to an address of the container `whom` is answered."""

    @abstractmethod
    def reaches(self, source: Container, address: str) -> bool:
        """Return whether any ping is answered."""

    @abstractmethod
    def neighbour(self, source: Container, address: str) -> str:
        """Return the MAC that a container has resolved for an address; "" if it has none."""

    @abstractmethod
    def connects(self, source: Container, target: Container, address: str, port: int) -> bool:
        """Return whether a TCP connection to a port of the target comes about."""

    @abstractmethod
    def backends(self, client: Container, address: str) -> set[str]:
        """Return the containers that answer new connections to port 80; "" stands for a failed connection."""

    @abstractmethod
    def soon(self, condition: Callable[[], bool]) -> bool:
        """Return whether a condition holds once the hosts have applied the last command."""
