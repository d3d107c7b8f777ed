"""A cache of recent things is as large as the living things need."""

import re
from pathlib import Path

import plait
from plait.agent.engine import Engine
from plait.model.entities import LiveHost
from plait.model.recent import SPARE, Recent, memo
from plait.model.view.records import Change


def test_the_oldest_entries_are_dropped_and_a_renewed_one_stays() -> None:
    recent = Recent[int, str]()
    for number in range(1, 3 * SPARE):
        recent.put(0, "renewed")
        recent.put(number, "passing")
    assert {key for key, _ in recent.items()} == {0, *range(2 * SPARE + 1, 3 * SPARE)}


def test_all_things_that_lived_at_once_fit_when_they_end_together() -> None:
    living = set(range(1000))
    recent = Recent[int, str](living.__len__)
    while living:
        recent.put(living.pop(), "ended")
    assert len(recent) == 1000
    for number in range(1000, 5000):
        recent.put(number, "passing")
    assert len(recent) < 1000 + SPARE


def test_results_are_forgotten_when_more_records_have_ended_than_live() -> None:
    engine, result = Engine("h1"), memo(10)(object)
    hosts = [LiveHost(name=f"h{number}", vtep="192.0.2.1") for number in range(4 * SPARE)]
    engine.change(Change(LiveHost, host.name, host) for host in hosts)
    first = result()
    engine.change(Change(LiveHost, host.name, None) for host in hosts[: 2 * SPARE])
    assert result() is first
    engine.change([Change(LiveHost, hosts[-1].name, None)])
    assert result() is not first


def test_each_large_cache_of_a_function_is_a_memo() -> None:
    """The codecs in `wire` can't import it, and their large cache has the fields of OpenFlow as its keys."""
    files = (file for file in Path(plait.__file__).parent.rglob("*.py") if "wire" not in file.parts)
    for file in files:
        for size in re.findall(r"lru_cache\((?:maxsize=)?([\d_]+|None)\)", file.read_text()):
            assert size != "None", file
            assert int(size) <= 1024, file
