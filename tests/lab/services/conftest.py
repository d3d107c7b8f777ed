"""A service in a lab that all tests of a module share: clients and backends on three hosts, in two networks.

web     10.1.0.0/24, fd00:1::/64: clients on h1 and h2; backends on h1 and h2; the service
db      10.2.0.0/24, fd00:2::/64, joined by a router: a client and a backend on h3
"""

import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count
from typing import Any

import pytest
from tests.lab.routing.conftest import Routed, wait_reaches

from plait.flows.pipeline import Table
from plait.intent.services.service_spec import ServiceSpec
from plait.lab.answering import TCP_PORT, UDP_PORT, Answering
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.model.security.policy import Protocol
from plait.model.services import Affinity, Service, ServicePort

STREAM_PORT = 5001
PORTS = (
    ServicePort(Protocol.TCP, 80, TCP_PORT),
    ServicePort(Protocol.UDP, 53, UDP_PORT),
    ServicePort(Protocol.TCP, STREAM_PORT, STREAM_PORT),
)
CHOICES = (Table.SLOT, Table.OTHER_BACKEND)
_TARGET = re.compile(r"nat\(dst=(?:\[([0-9a-f:]+)\]|([0-9.]+)):\d+\)")
_numbers = count(1)


def address(service: Service, version: int) -> str:
    return next(each for each in service.ips if (":" in each) == (version == 6))


class Place:
    """Networks, endpoints and services of one module's tests."""

    def __init__(self, lab: Lab, stack: ExitStack) -> None:
        self.lab = lab
        self.routed = Routed(lab)
        self._answering = stack
        self.router = self.routed.router()
        self.web, self.db = self.routed.network(1, self.router), self.routed.network(2, self.router)
        self.near = self.routed.endpoint(self.web, "h1")
        self.other = self.routed.endpoint(self.web, "h2")
        self.far = self.routed.endpoint(self.db, "h3")
        self.backends = [
            self.backend(self.web, "h1"),
            self.backend(self.web, "h2"),
            self.backend(self.db, "h3"),
        ]
        wait_reaches(self.near, *(each for end in self.backends for each in (end.v4, end.v6)))
        wait_reaches(self.far, *(each for end in self.backends for each in (end.v4, end.v6)))

    def backend(self, network: Network, host: str) -> Endpoint:
        """An endpoint that answers with its name."""
        end = self.routed.endpoint(network, host)
        self._answering.enter_context(Answering(end))
        return end

    def service(
        self,
        *backends: Endpoint,
        affinity: Affinity = Affinity.NONE,
        ports: tuple[ServicePort, ...] = PORTS,
    ) -> Service:
        """In web, in front of these, in force on all hosts."""
        name = f"service-{next(_numbers)}"
        spec = ServiceSpec(name=name, network=self.web.id, ports=ports, affinity=affinity)
        made = self.lab.frontend.run(lambda intent: intent.services.create(spec))
        for each in backends:
            self.add(made, each)
        self.wait_dealt(made, *backends)
        return made

    def add(self, service: Service, end: Endpoint, *, weight: int = 1) -> None:
        self.lab.frontend.run(
            lambda intent: intent.backends.add(service.id, end.record.port or "", weight=weight)
        )

    def weigh(self, service: Service, end: Endpoint, weight: int) -> None:
        self.lab.frontend.run(
            lambda intent: intent.backends.set(service.id, end.record.port or "", weight=weight)
        )

    def drain(self, service: Service, end: Endpoint) -> None:
        self.lab.frontend.run(lambda intent: intent.backends.drain(service.id, end.record.port or ""))

    def remove(self, service: Service, end: Endpoint) -> None:
        self.lab.frontend.run(lambda intent: intent.backends.remove(service.id, end.record.port or ""))

    def delete(self, service: Service) -> None:
        self.lab.frontend.run(lambda intent: intent.services.delete(service.id, cascade=True))
        for host in self.lab.hosts:
            wait_until(lambda host=host: not self._asked(host, service), f"{host} knows no {service.name}")

    def wait_dealt(self, service: Service, *backends: Endpoint) -> None:
        """New connections go to these and nobody else, on every host."""
        expected = {each for end in backends for each in (end.v4, end.v6)}
        for host in self.lab.hosts:
            wait_until(
                lambda host=host: self._asked(host, service) and self._dealt(host) == expected,
                f"{host} deals {service.name} out to {', '.join(end.name for end in backends)}",
            )

    def _asked(self, host: str, service: Service) -> bool:
        """Whether the service is there for the host's clients."""
        flows = self.lab.host(host).switch.ofctl("dump-flows", "br-int", f"table={Table.SERVICE.value}")
        return all(f"nw_dst={each}" in flows or f"ipv6_dst={each}" in flows for each in service.ips)

    def _dealt(self, host: str) -> set[str]:
        switch = self.lab.host(host).switch
        flows = [switch.ofctl("dump-flows", "br-int", f"table={table.value}") for table in CHOICES]
        return {v6 or v4 for v6, v4 in _TARGET.findall("".join(flows))}

    def forget(self) -> None:
        self._answering.close()
        self.routed.remove()


@pytest.fixture(scope="module")
def place(lab: Lab, underlay: None) -> Iterator[Place]:
    with ExitStack() as stack:
        made = Place(lab, stack)
        try:
            yield made
        finally:
            made.forget()


MakeService = Callable[..., Service]


@pytest.fixture
def service(place: Place) -> Iterator[MakeService]:
    """Makes services in the place; removed after the test."""
    made: list[Service] = []

    def make(*backends: Endpoint, **how: Any) -> Service:
        made.append(place.service(*(backends or place.backends), **how))
        return made[-1]

    yield make
    for each in made:
        place.delete(each)
