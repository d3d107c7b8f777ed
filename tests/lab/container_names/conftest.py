"""Two hosts whose Docker has never heard of Plait's resolver, and a DNS server that stands for the world."""

import socket
from collections.abc import Iterator
from pathlib import Path

import dns.message
import dns.rcode
import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.conftest import Engines
from tests.support.conntrack import is_tracking, tracks_anyway
from tests.support.internet import PATIENCE_S, Internet, upstream_of

from plait.lab.engine import Engine, start_engines
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.net.containers.dns_redirect import DOCKER
from plait.net.devices import namespaces


@pytest.fixture(scope="package")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, cluster=True) as lab:
        yield lab


@pytest.fixture(scope="package")
def underlay() -> None:
    """Not judged in this lab."""


@pytest.fixture(scope="package")
def internet(lab: Lab) -> Iterator[Internet]:
    with (internet := Internet()).serving(lab):
        yield internet


@pytest.fixture(scope="package")
def all_engines(lab: Lab, internet: Internet) -> Engines:
    lab.start_agents(docker=True, dns_upstreams=upstream_of(lab))
    for host in lab.hosts.values():
        Engine(host).configuration.write_text("{}")
        Engine(host).resolv_conf.write_text(f"nameserver {upstream_of(lab)}\n")
    return start_engines(lab.hosts.values())


@pytest.fixture
def engines(all_engines: Engines) -> Iterator[Engines]:
    yield all_engines
    for engine in all_engines.values():
        if containers := engine.docker("ps", "--all", "--quiet").split():
            engine.docker("rm", "--force", *containers)
        engine.docker("network", "prune", "--force")


class Stub:
    """A DNS client in a container."""

    def __init__(self, engine: Engine, container: str) -> None:
        self.namespace: Path = engine.namespaces()[container]

    def connect(self, kind: int = socket.SOCK_DGRAM) -> socket.socket:
        opened = namespaces.inside(self.namespace, lambda: socket.socket(type=kind))
        opened.settimeout(PATIENCE_S)
        opened.connect(DOCKER)
        return opened

    def __call__(self, name: str, type: str = "A", kind: int = socket.SOCK_DGRAM) -> set[str]:
        with self.connect(kind) as opened:
            return exchange(opened, name, type)

    def waits_for(self, name: str, *values: str) -> None:
        wait_until(lambda: self(name) == set(values), f"{name} is {values}")

    def nft(self, command: str) -> str:
        return namespaces.output("nsenter", f"--net={self.namespace}", "nft", command)

    def tables(self) -> set[str]:
        """Return Plait's tables, without the one that stays in the place of Docker's rules."""
        names = set(self.nft("list tables").split()) - {"plait-dns-docker"}
        return {name for name in names if name.startswith("plait")}

    def has_nat(self) -> bool:
        """Whether the resolver's redirect is NAT."""
        return "table ip plait-dns\n" in self.nft("list tables") + "\n"

    def is_tracking(self) -> bool:
        return namespaces.inside(self.namespace, is_tracking)

    def waits_for_no_tracker(self) -> None:
        wait_until(lambda: not self.has_nat() and self.is_tracking() == tracks_anyway(), "the tracker is off")


def exchange(opened: socket.socket, name: str, type: str = "A") -> set[str]:
    """Return the values of the next answer, or its code if it has none."""
    by_tcp = opened.type == socket.SOCK_STREAM
    opened.sendall(dns.message.make_query(name, type).to_wire(prepend_length=by_tcp))
    answer = dns.message.from_wire(opened.recv(65535)[2 * by_tcp :])
    values = {record.to_text() for records in answer.answer for record in records}
    return values or {dns.rcode.to_text(answer.rcode())}
