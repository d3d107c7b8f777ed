"""The remedy for a crowded neighbour table. It changes a whole machine, so only `scripts/kernel` runs it."""

import subprocess
from pathlib import Path

import pytest

from plait.doctor.checks.devices import crowded_neighbour_tables

pytestmark = pytest.mark.skipif(
    "User Mode Linux" not in Path("/proc/cpuinfo").read_text(),
    reason="this kernel is not the tests' own: see `make kernel`",
)
DEFAULTS = [f"net.ipv{version}.neigh.default.gc_thresh3=1024" for version in (4, 6)]


def test_the_pasted_remedy_ends_the_warning_also_after_a_boot() -> None:
    (finding,) = crowded_neighbour_tables(1000)
    remedy = str(finding.fault).split("'")[-2]
    subprocess.run(["sh", "-c", remedy], check=True)
    assert not list(crowded_neighbour_tables(1000))

    subprocess.run(["sysctl", *DEFAULTS], check=True)
    subprocess.run(["sysctl", "--system", "--pattern", "gc_thresh3"], check=True)  # As a boot does.
    assert not list(crowded_neighbour_tables(1000))
    subprocess.run(["sysctl", *DEFAULTS], check=True)
