"""Labs for pairs of features: hosts with or without agents, and networks that ask, or have no tunnels."""

from collections.abc import Iterator
from contextlib import ExitStack
from enum import StrEnum

import pytest
from tests.lab.ask.conftest import knows
from tests.lab.chains.conftest import Place
from tests.lab.conftest import lab_name
from tests.lab.direct.conftest import wait_direct
from tests.support import direct

from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import ReachMode, TransportChoice


class Way(StrEnum):
    """How the networks of `Place` work."""

    TUNNELS = "tunnels"
    ASK = "ask"
    RANGES = "ranges"
    """Direct, with an address for each endpoint."""
    NUMBERS = "numbers"
    """Direct, with a number for each connection. The functions' networks keep their tunnels."""
    MIXED = "mixed"
    """The clients' network asks, and the others are direct."""


_VARIANTS = [
    (kind, way) for kind in ("agents", "pool") for way in Way if (kind, way) != ("agents", Way.TUNNELS)
]


def _options(host: LabHost, way: Way) -> dict[str, str]:
    if way is Way.NUMBERS:
        return direct.options(host) | {"direct_ranges": ",".join(direct.single_addresses(host))}
    return direct.options(host) if way in (Way.RANGES, Way.MIXED) else {}


@pytest.fixture(scope="module", params=_VARIANTS, ids="-".join)
def variant(request: pytest.FixtureRequest) -> tuple[str, Way]:
    return request.param


@pytest.fixture(scope="module")
def lab(variant: tuple[str, Way]) -> Iterator[Lab]:
    kind, way = variant
    with Lab.up(lab_name(), hosts=3) as lab:
        if kind == "pool":
            lab.pool.start_controller("c1")
        for host in lab.hosts.values():
            options = _options(host, way)
            if kind == "pool":
                lab.pool.add(host, **direct.of_pool(options))
            else:
                host.start_agent(**options)
        lab.wait_ready(*lab.hosts)
        yield lab


@pytest.fixture(scope="module")
def _place(lab: Lab, variant: tuple[str, Way]) -> Iterator[Place]:
    _, way = variant
    with ExitStack() as whole:
        place = Place(lab, whole)
        asked, untunnelled = {
            Way.TUNNELS: ((), ()),
            Way.ASK: ((place.web, place.db, *place.sides), ()),
            Way.RANGES: ((), (place.web, place.db, *place.sides)),
            Way.NUMBERS: ((), (place.web, place.db)),
            Way.MIXED: ((place.web,), (place.db, *place.sides)),
        }[way]
        for network in asked:
            place.run(lambda intent, id=network.id: intent.networks.set(id, reach=ReachMode.ASK))
        for network in untunnelled:
            place.run(lambda intent, id=network.id: intent.networks.set(id, transport=TransportChoice.DIRECT))
        if asked:
            ends = (*place.clients, place.server)
            pairs = [(one, client) for one in ends for client in place.clients if one is not client]
            wait_until(lambda: not any(knows(*pair) for pair in pairs), "all hosts ask")
        elif untunnelled:
            wait_direct(*place.clients, place.server)
        yield place


@pytest.fixture
def place(_place: Place) -> Iterator[Place]:
    with ExitStack() as _place.stack:
        yield _place
    wait_until(lambda: not _place.lab.differences(), "all flows equal a fresh compile")
