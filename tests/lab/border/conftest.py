"""An encrypted cluster of h1 and h2, and a rack of FRR on h4. h3 is left for a second cluster."""

from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

import pytest
from tests.lab.conftest import lab_name
from tests.lab.observe.conftest import do, plait

from plait.lab.answering import connect
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.rack import MACHINE, Rack, start_rack
from plait.lab.waiting import WaitedInVain, wait_until

eventually = partial(wait_until, timeout_s=60, every_s=0.2)


class Site(NamedTuple):
    """`one` on h1, `two` on h2 and the rack's `machine` are in the shared network."""

    lab: Lab
    rack: Rack
    one: Endpoint
    two: Endpoint
    machine: Endpoint

    def wait_for(self, command: str, text: str) -> None:
        wait_prints(self.lab, command, text)


def wait_prints(lab: Lab, command: str, text: str) -> None:
    """Wait until a command prints a text."""
    try:
        eventually(lambda: text in " ".join(plait(lab, command)[1].split()), f"{command} has {text!r}")
    except WaitedInVain as error:
        error.add_note(plait(lab, command)[1])
        raise


def answerer(client: Endpoint, address: str, port: int) -> str:
    """Return the name of the endpoint that answers a connection; "" if none does."""
    try:
        return connect(client, address, port, patience_s=2)
    except OSError:
        return ""


def wait_reaches(source: Endpoint, target: Endpoint) -> None:
    for address in target.addresses:
        eventually(partial(source.reaches, address), f"{source.name} reaches {address}")


@pytest.fixture(scope="package")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=4, provider=True, cluster=True, rack=True) as lab:
        yield lab


@pytest.fixture(scope="package")
def site(lab: Lab) -> Site:
    for name in ("h1", "h2"):
        lab.host(name).start_agent()
    rack = start_rack(lab)
    lab.wait_ready("h1", "h2")
    assert not [*lab.journal.speakers()]
    do(
        lab,
        f"bgp add {rack.host.address} --as 65000",
        "network create web --vni 100 --subnet 10.1.0.0/24 --subnet fd00:1::/64",
        "network share web --target 65000:100",
    )
    one, two = lab.endpoint("one", network="web", host="h1"), lab.endpoint("two", network="web", host="h2")
    eventually(lambda: rack.vtep_of(one.mac, 100) and rack.vtep_of(two.mac, 100), "FRR has both endpoints")
    return Site(lab, rack, one, two, lab.find_endpoint(MACHINE))
