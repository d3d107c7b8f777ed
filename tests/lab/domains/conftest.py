"""A host with an agent, a network with egress, and an internet of the tests' own."""

import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count

import pytest
from tests.lab.conftest import lab_name
from tests.lab.observe.conftest import do
from tests.lab.outside.ways import Inside, external, wait_leads_out
from tests.support.internet import HTTPS, Internet, connect, echoes, upstream_of

from plait.lab.answering import client_socket
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4

_numbers = count(1)


class World:
    """`free` is an endpoint in no security group."""

    def __init__(self, lab: Lab, internet: Internet) -> None:
        self.lab, self.internet, self.host = lab, internet, lab.host("h1")
        self.inside = Inside(lab, external(lab))
        self.free = self.inside.endpoint("h1")
        wait_leads_out(self.free)

    def group(self, *rules: str, flags: str = "--egress deny") -> str:
        """Return a new group with these egress rules, and one for the connections of `passing`."""
        name = f"g{next(_numbers)}"
        rules = (*rules, f"--cidr {FAR_V4} --protocol tcp")
        do(self.lab, f"group create {name} {flags}", *(f"rule add {name} --egress {each}" for each in rules))
        return name

    def member(self, *groups: str) -> Endpoint:
        return self.inside.endpoint("h1", groups=groups)


def passing(end: Endpoint, *addresses: str, port: int = HTTPS) -> set[str]:
    """Return the addresses that accept a connection before a later, allowed one has had its echo."""
    with ExitStack() as stack:
        attempts = {
            stack.enter_context(client_socket(end, each, socket.SOCK_STREAM, 0)): each for each in addresses
        }
        for attempt, address in attempts.items():
            attempt.connect_ex((address, port))
        with connect(end, FAR_V4) as later:
            assert all(echoes(later) for _ in range(3))
        return {attempts[each] for each in select.select([], list(attempts), [], 0)[1]}


@contextmanager
def lab_with_internet(*, cluster: bool = True) -> Iterator[tuple[Lab, Internet]]:
    with (
        Lab.up(lab_name(), hosts=1, outside=True, cluster=cluster) as lab,
        (internet := Internet()).serving(lab),
    ):
        yield lab, internet


@pytest.fixture(scope="package")
def world() -> Iterator[World]:
    with lab_with_internet() as (lab, internet):
        lab.start_agents(dns_upstreams=upstream_of(lab))
        yield World(lab, internet)


@pytest.fixture(scope="package")
def underlay() -> None:
    """Not judged in this lab."""
