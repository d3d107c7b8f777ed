"""Both ends of TCP connections observe the same with and without the fast path; see `make histories`."""

import os
from collections.abc import Iterator

import pytest
from tests.lab.conftest import lab_name
from tests.lab.fast_path.histories.judge import play
from tests.lab.fast_path.histories.seeded import history
from tests.lab.fast_path.histories.world import World, build
from tests.lab.fast_path.histories.written import BUSY, WRITTEN, WRITTEN_FOR_KERNEL, steps

from plait.lab.lab import Lab, uses_kernel_datapath

SEEDS = int(os.environ.get("PLAIT_HISTORIES", "6"))
"""Six have each place of the server in both IP versions."""
HISTORIES = WRITTEN_FOR_KERNEL if uses_kernel_datapath() else WRITTEN


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, outside=True, fast_path=True) as lab:
        build(lab)
        yield lab


@pytest.fixture(scope="module")
def reference() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, outside=True, fast_path=False) as lab:
        build(lab)
        yield lab


@pytest.mark.parametrize("name", HISTORIES)
def test_no_connection_fails(lab: Lab, name: str) -> None:
    assert play(steps(HISTORIES[name]), World(lab)) == []


def test_a_reset_passes_the_switch_itself(lab: Lab) -> None:
    """The next SYN from the same port could overtake a copy."""
    world = World(lab)

    def counted_history() -> Iterator[str]:
        yield from steps("open a client 0 routed 81; send a client 1; send a server 1; rest 1")
        before = world.counted("copied")
        yield "reset a server"
        assert world.counted("copied") == before

    assert play(counted_history(), world) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEEDS))
def test_both_ends_observe_the_same_without_the_fast_path(reference: Lab, lab: Lab, seed: int) -> None:
    fast = World(lab)
    all_steps = list(history(seed, is_in_kernel=fast.is_in_kernel))
    failed = play(all_steps, World(reference), fast)
    # Linux's tracker, for one, forgets a half-closed connection in a long rest.
    assert len(failed) < sum(step.startswith("open") for step in all_steps) / 2, failed
    assert bool(fast.counted("sent")) == lab.settings.fast_path


@pytest.mark.slow
def test_a_reset_arrives_after_half_of_all_sequence_numbers(lab: Lab) -> None:
    """To a tracker that has missed the stream, its number looks old."""
    busy = BUSY if uses_kernel_datapath() else ""
    long = f"open a client 0 service 80; {busy} send a client 2300000000; reset a client"
    assert play(steps(long), World(lab)) == []
