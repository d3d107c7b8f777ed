"""A connectivity test: its request, the layout of its endpoints, and the hosts' reports.

    network front   a client on each host, in security group clients
       | router     it may have a gateway on an external network
    network back    a server on each host, in security group servers; a service in front of each

The request has no address, port number or payload: all of them follow from this module, so no request can
make an agent send anything else.
"""

import re
from collections.abc import Sequence
from enum import StrEnum
from typing import ClassVar, Literal, NamedTuple

import msgspec

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import Entity

MAX_HOSTS = 100
LEASE_S = 10.0
"""The lifetime of a request after its command has died, and of a report after its agent has died."""

Version = Literal[4, 6]
VERSIONS: tuple[Version, ...] = (4, 6)

ROUTER = "between"
ALLOWED_PORT, DENIED_PORT, PUBLIC_PORT = 7001, 7002, 7003
"""Servers listen on all three. Their rules admit clients to the first, and any source to the last."""
SERVICE_PORT = 80

_ID = re.compile(r"[0-9a-f]{12}\Z")


class Role(NamedTuple):
    """An endpoint or service that each host has in the test.

    Addresses are from 198.18.0.0/15, which RFC 2544 reserves for tests, and from a unique local IPv6 prefix.
    """

    kind: str
    network: str
    group: str
    subnet: int
    first: int

    def name(self, number: int) -> str:
        """Return its name on the host with that index in the request."""
        return f"{self.kind}-{number}"

    def address(self, number: int, version: Version) -> str:
        """Return its address on the host with that index in the request."""
        return self._address(self.first + number, version)

    def addresses(self, number: int) -> tuple[str, ...]:
        return tuple(self.address(number, version) for version in VERSIONS)

    def gateway(self, version: Version) -> str:
        """Return the address of the router, and of the resolver."""
        return self._address(1, version)

    @property
    def prefixes(self) -> tuple[str, ...]:
        return f"198.18.{self.subnet}.0/24", f"fd70:6c61:6974:{self.subnet}::/64"

    def _address(self, last: int, version: Version) -> str:
        return f"198.18.{self.subnet}.{last}" if version == 4 else f"fd70:6c61:6974:{self.subnet}::{last}"


CLIENT = Role("client", "front", "clients", subnet=1, first=10)
SERVER = Role("server", "back", "servers", subnet=2, first=10)
SERVICE = Role("service", "back", "", subnet=2, first=10 + MAX_HOSTS)


class Stage(StrEnum):
    """Hosts `plug` their endpoints in, then they `probe`."""

    PLUG = "plug"
    PROBE = "probe"


class Check(StrEnum):
    """The checks that a client makes, each in both families."""

    NETWORK = "network"
    ROUTER = "router"
    GROUPS = "groups"
    LARGE = "large"
    DHCP = "dhcp"
    NAMES = "names"
    SERVICE = "service"
    OUT = "out"
    IN = "in"


class Outcome(StrEnum):
    """A check is `skipped` if it does not apply, or if one that it builds on has failed."""

    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"


class Request(Entity, frozen=True, kw_only=True, gc=False):
    """A test of `hosts`. `stage` None: its networks are not created yet. `ready`: the hosts that probe."""

    kind: ClassVar[str] = "connectivity test"

    id: str
    hosts: tuple[str, ...]
    stage: Stage | None = None
    ready: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if not is_id(self.id):
            raise Invalid(f"id {self.id[:40]!r} is not 12 hex digits")
        if len(self.hosts) > MAX_HOSTS:
            raise Invalid(f"{len(self.hosts)} hosts are too many for one test", f"name at most {MAX_HOSTS}")
        for host in self.hosts:
            checks.name(host, "host")
        if len(set(self.ready)) != len(self.ready) or not set(self.ready) <= set(self.hosts):
            raise Invalid("the hosts that are ready are not those of the test")

    def number(self, host: str) -> int:
        """Return a host's index in the request."""
        return self.hosts.index(host)


class Result(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """One check from the reporting host to the endpoint on host `to`. `detail` explains the outcome.

    `passing_bytes`: the size of the largest packet that arrives, if large ones do not.
    """

    check: Check
    version: Version
    to: str
    outcome: Outcome
    detail: str = ""
    passing_bytes: int | None = None


class Report(Entity, frozen=True, kw_only=True, gc=False):
    """A host has carried out `stage`, or has a `problem` that ends its part."""

    kind: ClassVar[str] = "connectivity report"

    stage: Stage
    problem: str = ""
    results: tuple[Result, ...] = ()


def is_id(text: str) -> bool:
    """Whether a text can be the id of a test."""
    return _ID.match(text) is not None


def project_of(id: str) -> str:
    """Return the project that holds all objects of a test, and no others."""
    return f"connectivity-{id}"


def next_host(host: str, hosts: Sequence[str]) -> str:
    """Return the host after `host`, in a ring."""
    return hosts[(hosts.index(host) + 1) % len(hosts)]
