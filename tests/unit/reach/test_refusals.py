"""Records of other hosts that are refused show in the verdict of health for as long as they exist."""

import pytest

from plait.agent.faults import Faults
from plait.model.codec import encode
from plait.model.entities import Endpoint, LiveHost
from plait.reach.hosts import LeasedHosts
from plait.reach.liveness import Liveness
from plait.reach.refusals import Refusals
from plait.reach.watch_events import Joined, endpoint_at
from plait.store import keys
from plait.store.follow import Full

KEY = keys.reach("n", "p", "h2")
SOUND = encode(Endpoint(port="p", network="n", host="h2", mac="02:00:00:00:00:01"))


@pytest.mark.parametrize("later", [SOUND, None], ids=["replaced", "removed"])
def test_an_unreadable_location_is_a_fault_until_it_changes(later: bytes | None) -> None:
    faults, reports = Faults("h1"), []
    faults.on_change = reports.append
    refusals = faults.refusals("watch")
    endpoint_at(KEY, b"{", refusals)
    endpoint_at(KEY, later, refusals)
    (problem,), after = reports
    assert (problem.text.startswith(f"{KEY} is refused"), after) == (True, ())


def test_locations_are_not_reported_after_their_network_is_left() -> None:
    joined = Joined("h1", Refusals())
    list(joined.take_network("n", Full(1, {KEY: b"{", keys.reach("n", "q\x1b", "h2"): SOUND})))
    assert joined.refusals.text.endswith(", and 1 more")
    joined.forget("n")
    assert joined.refusals.text == ""


def test_a_host_record_is_not_reported_after_a_snapshot_without_it() -> None:
    refusals = Refusals()
    hosts = LeasedHosts(Liveness(0), refusals, lambda losses, touched: None)
    hosts.take(Full(1, {keys.host("h\x1b"): encode(LiveHost(name="h3", vtep="192.0.2.3"))}), 0)
    assert "h\\x1b is refused" in refusals.text
    hosts.take(Full(2, {}), 0)
    assert refusals.text == ""
