"""Load on a server with 1 GB, for longer than its tracker keeps a closed connection."""

import os
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.lab.conftest import lab_name
from tests.lab.load.scene import TRACKER, on_plait, web_loads

from plait.features.port_limits.tracker import KernelTracker
from plait.flows.punt import Punt
from plait.lab import netns
from plait.lab.lab import Lab

pytestmark = pytest.mark.skipif(
    "PROCESSOR_TIME" not in os.environ,
    reason="the tracker's size is global, and this kernel is not that of scripts/kernel",
)
STOCK_ENTRIES, PER_S, SECONDS = 8192, 20, 130
"""A bridge takes an entry for each connection of two of the loads at most, so 4,800."""
SOURCE_PORTS = "10000 10199"
"""Each POST takes one. They come round as fast as the proxy's whole range would at 5,500 POSTs a second."""
_SIZES = TRACKER / "nf_conntrack_max", TRACKER / "nf_conntrack_buckets"


@pytest.fixture(autouse=True)
def _stock_tracker() -> Iterator[None]:
    before = {file: file.read_text() for file in _SIZES}
    for file in _SIZES:
        file.write_text(str(STOCK_ENTRIES))
    yield
    for file, text in before.items():
        file.write_text(text)


def test_the_kernel_takes_the_larger_size() -> None:
    size = KernelTracker().adjust(0, STOCK_ENTRIES)
    assert [int(file.read_text()) for file in _SIZES] == [size, size // 2]
    assert size >= 32 * STOCK_ENTRIES


def test_no_request_fails_even_if_the_tracker_keeps_its_size() -> None:
    """A lab's agents can't enlarge it, because they are not in the machine's first namespace."""
    with Lab.up(lab_name(), hosts=2, provider=True, cluster=True) as lab:
        loads = dict(web_loads(lab, side := on_plait(lab)))
        port_range = TRACKER.parent / "ipv4/ip_local_port_range"
        proxy = lab.host("h1").ask("proxy")["namespace"]
        netns.inside(proxy, lambda: port_range.write_text(SOURCE_PORTS))
        with ThreadPoolExecutor(len(loads)) as pool:
            results = dict(
                zip(loads, pool.map(lambda load: load.hold(PER_S, SECONDS), loads.values()), strict=True)
            )
        print(results, side.entries(), "entries")
        assert not any(failed for _, failed in results.values())
        # wrk reports no error for a connection that waits for ever.
        assert all(answered > 0.8 * PER_S * SECONDS for answered, _ in results.values())
        assert "exceed their connection limit" not in lab.host("h1").agent_log.read_text()
        assert side.entries() < 0.6 * STOCK_ENTRIES
        assert netns.inside(proxy, port_range.read_text).split() == SOURCE_PORTS.split()
        # No meter can limit these loads at a higher rate, because their packets pass none.
        statistics = lab.host("h1").switch.ofctl("meter-stats", "br-int")
        metered = {
            int(id): int(count)
            for id, count in re.findall(r"meter:(\d+) .*packet_in_count:(\d+)", statistics)
        }
        assert metered.pop(Punt.TUNNEL_PROBE) > 0
        assert sum(metered.values()) < SECONDS, metered
