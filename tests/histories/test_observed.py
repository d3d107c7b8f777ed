"""Observations come and go among any other changes: incremental equals full, and none leaves a trace."""

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from tests.support.tiers import sized
from tests.trace.declared import check

from plait.apps.taps import DROP_CAUSES
from plait.flows.flow import Flow
from plait.model.health.observation import Filter, LiveProbe, Observation, Selector, Verdict
from plait.model.security.policy import Protocol
from plait.model.view.records import Change, Observed

from .policies import GROUPS, PREFIXES
from .test_compile import Kept, assert_equals_fresh
from .worlds import NETWORKS, PORTS, batches, full_world


def some(values: tuple[str, ...]) -> st.SearchStrategy[tuple[str, ...]]:
    return st.lists(st.sampled_from(values), max_size=2, unique=True).map(tuple)


selectors = st.builds(
    Selector, ports=some(PORTS), groups=some(GROUPS), networks=some(NETWORKS), prefixes=some(PREFIXES)
)
filters = st.builds(
    Filter,
    source=selectors,
    destination=selectors,
    endpoint=selectors,
    verdict=st.sampled_from((None, *Verdict)),
    ports=st.sampled_from((None, (80, 90))),
)
PROBE = LiveProbe(
    port="p1",
    next_hop="02:00:00:00:00:01",
    source="fd00::1",
    destination="fd00::2",
    protocol=Protocol.TCP,
    number=80,
    token=1,
)


@st.composite
def observations(draw: st.DrawFn) -> Change:
    number, probe = draw(st.integers(0, 1)), draw(st.sampled_from((None, None, PROBE)))
    asked = Observation(id=f"o{number}", number=number, project="default", filter=draw(filters), probe=probe)
    return Change(Observed, asked.id, draw(st.sampled_from((Observed(asked, DROP_CAUSES), None))))


@settings(max_examples=sized(25), deadline=None, derandomize=True, phases=[Phase.generate])
@given(st.lists(st.tuples(observations(), batches), min_size=1, max_size=3))
@pytest.mark.ci
def test_incremental_equals_full_while_observations_come_and_go(
    history: list[tuple[Change, list[Change]]],
) -> None:
    kept = Kept()
    kept.hear(full_world())
    for observation, batch in history:
        kept.hear([observation])
        kept.hear(batch)
        assert_equals_fresh(kept)
    assert not any("observ" in each for each in kept.compiler.failures.values())
    for key, entry in kept.compiler.flows.items():
        check(Flow(key, entry.instructions))
    kept.hear([Change(Observed, id, None) for id in ("o0", "o1")])
    assert_equals_fresh(kept)
