"""One lab for the specification: two rented servers with Plait, and a third with Docker alone."""

from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from importlib import import_module
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name
from tests.lab.specification.name_servers import HOST_SERVERS, RESOLV_CONF
from tests.lab.specification.rows import Scenario, verdict, version
from tests.lab.specification.sides import Side

from plait.intent import audit
from plait.lab.engine import Engine, start_engines
from plait.lab.errors import LabError, require
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

# A lab's agents can't read their hosts' resolv.conf, of which they would take three servers.
OPTIONS = {"docker": True, "dns_upstreams": list(HOST_SERVERS[:3])}
_WITH_PLAIT = ("h1", "h2")


@pytest.fixture(scope="package")
def lab() -> Iterator[Lab]:
    try:
        require("dockerd", "docker")
    except LabError as error:
        pytest.skip(str(error))
    with Lab.up(lab_name(), hosts=3, provider=True, cluster=True) as lab:
        for name in _WITH_PLAIT:
            lab.host(name).start_agent(**OPTIONS)
        lab.wait_ready(*_WITH_PLAIT)
        yield lab


@dataclass
class Observed:
    """A side's observations by row, and the error that ended its scenario early."""

    values: dict[str, object] = field(default_factory=dict)
    error: Exception | None = None

    def of(self, row: str) -> object:
        if row not in self.values:
            raise self.error or AssertionError(f"the scenario did not observe {row}")
        return self.values[row]


class Judge:
    """Runs each scenario once, and compares the sides row by row."""

    def __init__(self, bridge: Side, plait: Side) -> None:
        self._sides = bridge, plait
        self._observed: dict[Scenario, list[Observed]] = {}
        self.docker = bridge.docker
        self.counts: Counter[str] = Counter()

    def check(self, scenario: Scenario, id: str) -> None:
        row = scenario.rows[id]
        if self.docker < version(row.since):
            self.counts["need a newer Docker"] += 1
            pytest.skip(f"the row needs Docker {row.since}: make engines")
        self.counts["run"] += 1
        if scenario not in self._observed:
            self._run(scenario)
        bridge, plait = self._observed[scenario]
        self.counts[verdict(id, row, self.docker, bridge=bridge.of(id), plait=plait.of(id))] += 1

    def _run(self, scenario: Scenario) -> None:
        sides = [replace(side, rows=scenario.rows) for side in self._sides]
        with ThreadPoolExecutor() as pool:
            self._observed[scenario] = list(pool.map(lambda side: _observe(scenario, side), sides))
            list(pool.map(Side.clear, sides))
        frontend = sides[1].lab.frontend
        wait_until(lambda: not frontend.run(lambda intent: intent.networks.list()), "no network is left")
        assert frontend.run(lambda intent: audit(intent.store)) == []
        # An error after the last row would go unnoticed.
        for observed in self._observed[scenario]:
            if observed.error and all(id in observed.values for id in scenario.rows if sides[0].has(id)):
                raise observed.error


def _observe(scenario: Scenario, side: Side) -> Observed:
    observed = Observed()
    try:
        for id, value in scenario.observe(side):
            assert id in scenario.rows, f"the scenario does not declare {id}"
            assert id not in observed.values, f"the scenario observes {id} twice"
            observed.values[id] = value
    except Exception as error:
        error.add_note(f"on {'Plait' if side.is_plait else 'the bridge'}")
        observed.error = error
    return observed


@pytest.fixture(scope="package")
def judge(lab: Lab) -> Iterator[Judge]:
    """At its end it prints the counts, which `pytest -n 0 -s` shows."""
    for engine in map(Engine, lab.hosts.values()):
        engine.configuration.write_text("{}")
        engine.resolv_conf.write_text(RESOLV_CONF)
    one, two, alone = start_engines(lab.hosts.values()).values()
    release = alone.ask("GET", "/version")["Version"]
    judge = Judge(Side(lab, (alone, alone), version(release)), Side(lab, (one, two), version(release)))
    yield judge
    modules = (f"tests.lab.specification.{path.stem}" for path in Path(__file__).parent.glob("*_rows.py"))
    judge.counts["do not apply"] = sum(len(import_module(module).FILE.left_out) for module in modules)
    kinds = ("run", "equal", "differing", "need a newer Docker", "do not apply")
    print(f"\nRows with Docker {release}:", ", ".join(f"{judge.counts[kind]} {kind}" for kind in kinds))
