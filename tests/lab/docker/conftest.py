"""Three hosts, each with a real Docker engine and an agent that is its plugin; one set for all tests."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count

import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.outage import STORES, store_as
from tests.lab.outside.ways import external

from plait.intent import audit
from plait.lab.engine import Engine, start_engines
from plait.lab.errors import LabError, require
from plait.lab.lab import Lab
from plait.lab.waiting import WaitedInVain, wait_until
from plait.model.entities import Network
from plait.model.security.policy import CLOSED
from plait.store import keys

_numbers = count(1)

Engines = dict[str, Engine]
MakeNetwork = Callable[..., str]


@pytest.fixture(scope="package")
def lab() -> Iterator[Lab]:
    """Three hosts with uplinks and agents, shared by all tests that leave them as they found them."""
    try:
        require("dockerd", "docker")
    except LabError as error:
        pytest.skip(str(error))
    with Lab.up(lab_name(), hosts=3, outside=True, cluster=True) as lab:
        lab.start_agents(docker=True)
        yield lab


@pytest.fixture(scope="package")
def underlay() -> None:
    """Not judged in this lab."""


@pytest.fixture(scope="package")
def internet(lab: Lab) -> Network:
    """The external network that the lab's gateway is on."""
    return external(lab)


@pytest.fixture(scope="package")
def all_engines(lab: Lab) -> Engines:
    return start_engines(lab.hosts.values())


@pytest.fixture(params=STORES)
def store(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def engines(lab: Lab, internet: Network, all_engines: Engines, store: str) -> Iterator[Engines]:
    """By host. After a test its containers and networks are removed, and then nothing is left of them."""
    before = _stands(lab, internet)
    with store_as(store, lab):
        yield all_engines
    with ThreadPoolExecutor() as pool:
        list(pool.map(_clear, all_engines.values()))
    try:
        wait_until(lambda: _stands(lab, internet) == before, "nothing is left of containers and networks")
    except WaitedInVain:
        after = _stands(lab, internet)
        assert after == before, f"changed: {[sorted(after[place] ^ before[place]) for place in after]}"
    wait_until(lambda: not lab.differences(), "all flows equal a fresh compile")
    assert lab.frontend.run(lambda intent: audit(intent.store)) == []


@pytest.fixture
def network(engines: Engines) -> MakeNetwork:
    """Makes a Docker network, by default on all hosts, which stands for one of Plait's of the same name."""

    def make(*options: str, hosts: tuple[str, ...] = ("h1", "h2", "h3")) -> str:
        name = f"net{next(_numbers)}"
        with ThreadPoolExecutor() as pool:
            create = partial(create_network, name, *options)
            list(pool.map(create, [engines[host] for host in hosts]))
        return name

    return make


def create_network(name: str, *options_and_engine: str | Engine) -> None:
    *options, engine = options_and_engine
    assert isinstance(engine, Engine)
    drivers = ("--driver", "plait", "--ipam-driver", "plait")
    engine.docker("network", "create", *drivers, "--opt", f"plait.network={name}", *map(str, options), name)


def _clear(engine: Engine) -> None:
    if containers := engine.docker("ps", "--all", "--quiet").split():
        engine.docker("rm", "--force", *containers)
    engine.docker("network", "prune", "--force")


def _stands(lab: Lab, internet: Network) -> dict[str, set[str]]:
    """All that Docker could have left in the store and on the hosts.

    Addresses that hosts have outside are theirs, once they had a use for them. The group that closes ports
    stays, too, and so do a host's reports.
    """
    stored = lab.frontend.run(lambda intent: intent.store.snapshot(keys.ROOT)).items
    passing = (keys.CURSORS, keys.HEALTH, keys.HOSTS, keys.HOST_REPORTS, keys.epoch.prefix())
    closed = stored.get(keys.name("group", "default", CLOSED))
    lasting = (internet.id, CLOSED, closed.value.decode() if closed else CLOSED)
    things = {key for key in stored if not key.startswith(passing) and not any(id in key for id in lasting)}
    devices = {name: set(host.run("ls", "/sys/class/net").split()) for name, host in lab.hosts.items()}
    return {"the store": things, **devices}
