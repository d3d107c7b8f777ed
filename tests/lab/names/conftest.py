"""Names in a lab of their own: two hosts, tenants with the same addresses and names, and servers outside.

blue    www on h1, db on h2 (also found as sql), 300 endpoints of one name that are only announced
red     the same addresses; its own db, on h1
green   joined with blue by a router: cache on h2
"""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import dns.flags
import dns.message
import dns.rcode
import dns.rrset
import pytest
from tests.lab.conftest import lab_name
from tests.lab.names.upstream import Upstream

from plait.intent import Intent
from plait.intent.services.service_spec import ServiceSpec
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Endpoint as Announced
from plait.model.entities import Network
from plait.model.security.policy import Protocol
from plait.model.services import ServicePort
from plait.reach.watch import WatchReach

MANY = 300
GATEWAY_V4, GATEWAY_V6 = "10.0.0.1", "fd00:10::1"
PUBLIC = "127.0.0.2"
"""A second server, on h1 itself, that knows no name and is faster than the first."""


class Named:
    """The world of these tests."""

    def __init__(self, lab: Lab, upstream: Upstream) -> None:
        self.lab = lab
        self.upstream = upstream
        self.upstreams = f"{lab.host('h2').address},{PUBLIC}"
        self.blue = lab.network("blue", "10.0.0.0/24", "fd00:10::/64")
        self.red = lab.network("red", "10.0.0.0/24", "fd00:10::/64")
        self.green = lab.network("green", "10.5.0.0/24")
        self.www = self.endpoint("www", self.blue, "h1")
        self.db = self.endpoint("db", self.blue, "h2", aliases=("sql",))
        self.reddb = self.endpoint("reddb", self.red, "h1", aliases=("db",))
        self.cache = self.endpoint("cache", self.green, "h2")

        async def work(intent: Intent) -> None:
            await intent.routers.create("r")
            for network in (self.blue, self.green):
                for subnet in await intent.subnets.list(network.id):
                    await intent.interfaces.add("r", subnet.id)
            ports = (ServicePort(Protocol.TCP, 80, 80, "http"),)
            await intent.services.create(ServiceSpec(name="shop", network=self.blue.id, ports=ports))
            for backend in ("www", "db"):
                await intent.backends.add("shop", backend)
            plane = WatchReach(intent.store, "h2")
            await plane.announce(
                *(
                    Announced(
                        network=self.green.id,
                        port=f"many{number}",
                        mac=f"02:11:00:00:{number >> 8:02x}:{number & 255:02x}",
                        host="h2",
                        ips=(f"10.5.{1 + (number >> 8)}.{number & 255}",),
                        names=("many",),
                    )
                    for number in range(MANY)
                )
            )

        lab.frontend.run(work)
        self.wait_resolved(self.www, "db", "many.green", "shop", "cache")
        self.wait_resolved(self.db, "www")

    def endpoint(self, name: str, network: Network, host: str, *, aliases: tuple[str, ...] = ()) -> Endpoint:
        """An endpoint, with other names besides its own."""
        made = self.lab.endpoint(name, network=network.id, host=host)
        if aliases:
            self.lab.frontend.run(lambda intent: intent.ports.set(name, aliases=aliases))
        return made

    def wait_resolved(self, asker: Endpoint, *names: str, at: str = GATEWAY_V4) -> None:
        """The names have arrived where `asker` asks."""
        for name in names:
            wait_until(lambda name=name: self.values(asker, name, at=at), f"{asker.name} resolves {name}")

    def dig(self, asker: Endpoint, *words: str, at: str = GATEWAY_V4) -> dns.message.Message:
        """Return dig(1)'s answer, read from its output."""
        output = asker.exec("dig", f"@{at}", "+tries=2", "+time=2", "+nostats", "+nocmd", *words)
        return _read(output)

    def values(self, asker: Endpoint, *words: str, at: str = GATEWAY_V4) -> list[str]:
        """The values alone, sorted."""
        answer = self.dig(asker, *words, at=at)
        return sorted(item.to_text() for rrset in answer.answer for item in rrset)


def _read(output: str) -> dns.message.Message:
    """dig's words without the comments that dnspython does not know."""
    head = next(line for line in output.splitlines() if "->>HEADER<<-" in line)
    code = head.partition("status: ")[2].partition(",")[0]
    flags = next(line for line in output.splitlines() if line.startswith(";; flags:"))
    answer = dns.message.Message()
    answer.set_rcode(dns.rcode.from_text(code))
    for word in flags.partition("flags: ")[2].partition(";")[0].split():
        answer.flags |= dns.flags.from_text(word)
    section: list[dns.rrset.RRset] | None = None
    for line in output.splitlines():
        if line.startswith(";;"):
            section = {"ANSWER": answer.answer, "AUTHORITY": answer.authority}.get(
                line.removeprefix(";; ").partition(" ")[0]
            )
        elif section is not None and line and not line.startswith(";"):
            name, ttl, class_, type, value = line.split(None, 4)
            section.append(dns.rrset.from_text(name, int(ttl), class_, type, value))
    return answer


@pytest.fixture(scope="package")
def named() -> Iterator[Named]:
    with Lab.up(lab_name(), hosts=2) as lab:
        h2 = lab.host("h2")
        public = Upstream(lab.host("h1").namespace, PUBLIC, knows={})
        with Upstream(h2.namespace, h2.address) as upstream, public:
            lab.start_agents(dns_upstreams=f"{h2.address},{PUBLIC}")
            yield Named(lab, upstream)


@pytest.fixture(scope="session")
def musl(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A program that asks as musl does, which Alpine's busybox and most small images have."""
    return _compiled("musl-gcc", tmp_path_factory)


@pytest.fixture(scope="session")
def glibc(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The same with glibc."""
    return _compiled("gcc", tmp_path_factory)


def _compiled(compiler: str, directories: pytest.TempPathFactory) -> Path:
    program = directories.mktemp(compiler) / "lookup"
    source = Path(__file__).with_name("lookup.c")
    subprocess.run([compiler, "-O1", "-o", str(program), str(source)], check=True)
    return program
