"""The first demo's hosts and containers in a lab: real switches and agents, and real packets."""

from collections.abc import Callable, Sequence

from plait.lab.answering import connect
from plait.lab.demo.cast import Cast, Container
from plait.lab.demo.demo_stage import Check, Stage
from plait.lab.endpoint import Endpoint
from plait.lab.errors import LabError
from plait.lab.streams import TcpStream
from plait.lab.waiting import WaitedInVain, wait_until

_CONNECTIONS = 16
"""Connections to a service of two backends: one in 32,768 runs sees only one of them."""


class LabCast(Stage, Cast):
    """Each container is an endpoint of the lab."""

    def endpoint(self, container: Container) -> Endpoint:
        return self.lab.find_endpoint(container.name)

    def network(self, name: str, *subnets: str) -> None:
        self.lab.network(name, *subnets)

    def container(
        self,
        name: str,
        *,
        network: str,
        host: str,
        addresses: tuple[str, ...] = (),
        gateways: Sequence[str] = (),
    ) -> Container:
        endpoint = self.lab.endpoint(name, network=network, host=host, addresses=addresses)
        for gateway in gateways:
            endpoint.exec("ip", "route", "replace", "default", "via", gateway)
        return Container(name, endpoint.mac, endpoint.addresses)

    def remove(self, container: Container) -> None:
        self.endpoint(container).delete()

    def pings(self, source: Container, address: str, *, whom: str) -> Check:
        report = self.endpoint(source).ping(address)
        return f"{source.name} pings {whom} at {address}: {report}", report.lost == 0

    def reaches(self, source: Container, address: str) -> bool:
        return self.endpoint(source).reaches(address)

    def neighbour(self, source: Container, address: str) -> str:
        entry = self.endpoint(source).exec("ip", "neigh", "show", address)
        return entry.partition(" lladdr ")[2].partition(" ")[0]

    def connects(self, source: Container, target: Container, address: str, port: int) -> bool:
        namespaces = self.endpoint(source).namespace, self.endpoint(target).namespace
        try:
            stream = TcpStream(*namespaces, address, port=port, connect_timeout_s=1).start()
        except LabError:
            return False
        stream.wait_received(1)
        return stream.stop().whole

    def backends(self, client: Container, address: str) -> set[str]:
        endpoint, answers = self.endpoint(client), set()
        for _ in range(_CONNECTIONS):
            try:
                answers.add(connect(endpoint, address, patience_s=1))
            except OSError:
                answers.add("")
        return answers

    def soon(self, condition: Callable[[], bool]) -> bool:
        """The effect of a command follows its answer by a few milliseconds."""
        try:
            return wait_until(condition, "the claim", timeout_s=5)
        except WaitedInVain:
            return False
