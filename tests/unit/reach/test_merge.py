"""Events of several planes are merged into one view, in any order of events, losses and returns."""

import random

import pytest

from plait.model.entities import Endpoint
from plait.reach.api import Announced, Away, Covered, InSync, Left, Outage, ReachEvent, Withdrawn
from plait.reach.merge import MergedEndpoints
from plait.reach.records import outranks

BOTH = ("one", "other")
N = frozenset({"n"})


def endpoint(port: str, host: str, *, sequence: int = 0, network: str = "n", ip: int = 1) -> Endpoint:
    return Endpoint(
        network=network,
        port=port,
        mac="02:00:00:00:00:01",
        host=host,
        ips=(f"10.0.0.{ip}",),
        sequence=sequence,
    )


def following(merged: MergedEndpoints) -> MergedEndpoints:
    """Return `merged` with interest in `n`, in sync on all planes, and without endpoints."""
    assert list(merged.want(N)) == []
    assert [event for plane in BOTH for event in merged.take(plane, InSync("n"))] == [InSync("n")]
    return merged


def test_endpoint_is_announced_once_and_stays_until_both_planes_withdraw_it() -> None:
    merged = following(MergedEndpoints(BOTH))
    assert list(merged.take("one", Announced(endpoint("p", "a")))) == [Announced(endpoint("p", "a"))]
    assert list(merged.take("other", Announced(endpoint("p", "a")))) == []
    assert list(merged.take("one", Withdrawn("n", "p"))) == []
    assert list(merged.take("other", Withdrawn("n", "p"))) == [Withdrawn("n", "p")]


def test_the_higher_rank_wins_on_either_plane() -> None:
    merged = following(MergedEndpoints(BOTH))
    list(merged.take("one", Announced(endpoint("p", "a", sequence=2))))
    assert list(merged.take("other", Announced(endpoint("p", "b", sequence=1)))) == []


def test_later_record_of_an_owner_counts_on_either_plane() -> None:
    merged = following(MergedEndpoints(BOTH))
    for plane in BOTH:
        list(merged.take(plane, Announced(endpoint("p", "a"))))
    changed = Announced(endpoint("p", "a", ip=2))
    assert list(merged.take("one", changed)) == [changed]
    assert list(merged.take("other", changed)) == []


def test_a_lost_planes_record_stays_until_the_plane_returns_without_it() -> None:
    merged = following(MergedEndpoints(BOTH))
    for port in ("p", "q"):
        list(merged.take("one", Announced(endpoint(port, "a"))))
    assert list(merged.lost("one")) == []
    assert list(merged.take("one", Announced(endpoint("q", "a")))) == []
    assert list(merged.take("one", InSync("n"))) == [Withdrawn("n", "p")]


def test_lost_plane_is_reported_while_networks_wait_for_it() -> None:
    merged = MergedEndpoints(BOTH)
    assert list(merged.lost("other")) == []
    assert list(merged.want(N)) == [Away()]
    assert list(merged.take("one", InSync("n"))) == []
    assert list(merged.lost("other")) == [Away()]
    assert list(merged.take("one", Away())) == [Away()], "the plane reports it itself"
    assert list(merged.take("other", InSync("n"))) == [InSync("n")]
    assert list(merged.lost("other")) == []


def test_stale_records_of_covered_hosts_do_not_count() -> None:
    merged = following(MergedEndpoints(BOTH))
    early, late, uncovered = endpoint("p", "a"), endpoint("q", "a"), endpoint("r", "b")
    for each in (early, late, uncovered):
        list(merged.take("one", Announced(each)))
    list(merged.take("other", Announced(late)))
    assert list(merged.take("other", Covered("n", frozenset("a")))) == [Withdrawn("n", "p")]
    assert list(merged.take("other", Withdrawn("n", "q"))) == [Withdrawn("n", "q")]
    assert [*merged.take("one", Outage()), *merged.take("one", Outage(is_over=True))] == []
    assert list(merged.take("other", Covered("n", frozenset()))) == [Announced(early), Announced(late)]


def test_an_outage_withdraws_nothing_in_a_network_that_is_not_in_sync() -> None:
    merged = MergedEndpoints(BOTH)
    list(merged.want(N))
    list(merged.take("one", Announced(endpoint("p", "a"))))
    assert list(merged.take("one", Outage())) == [Away()]


def test_only_planes_that_are_awaited_hold_up_a_network() -> None:
    merged = MergedEndpoints(["one"])
    list(merged.want(N))
    assert list(merged.take("one", InSync("n"))) == [InSync("n")]
    assert list(merged.take("other", Announced(endpoint("p", "a")))) == [Announced(endpoint("p", "a"))]


class Simulated:
    """A plane that follows changes of interest late."""

    def __init__(self, name: str, merged: MergedEndpoints) -> None:
        self.name = name
        self.records: dict[tuple[str, str], Endpoint] = {}
        self._merged = merged
        self._followed: frozenset[str] = frozenset()

    def put(self, network: str, port: str, record: Endpoint | None) -> list[ReachEvent]:
        before = self.records.pop((network, port), None)
        if record is not None:
            self.records[network, port] = record
        if network not in self._followed or record == before:
            return []
        events = Withdrawn(network, port) if record is None else Announced(record)
        return list(self._merged.take(self.name, events))

    def follow(self, interest: frozenset[str]) -> list[ReachEvent]:
        left, new = sorted(self._followed - interest), sorted(interest - self._followed)
        self._followed = interest
        events: list[ReachEvent] = [Left(network) for network in left]
        for network in new:
            events += [Announced(record) for (place, _), record in self.records.items() if place == network]
            events.append(InSync(network))
        return [event for event in events for event in self._merged.take(self.name, event)]

    def lose(self) -> list[ReachEvent]:
        self._followed = frozenset()
        return list(self._merged.lost(self.name))


@pytest.mark.parametrize("seed", range(40))
def test_merged_events_equal_the_planes_knowledge_without_repetition(seed: int) -> None:
    dice = random.Random(seed)
    merged = MergedEndpoints(BOTH)
    planes = [Simulated(name, merged) for name in BOTH]
    interest: frozenset[str] = frozenset()
    known: dict[tuple[str, str], Endpoint] = {}
    in_sync: set[str] = set()

    def apply(events: list[ReachEvent]) -> None:
        for event in events:
            match event:
                case Announced(endpoint):
                    assert endpoint.network in interest
                    assert known.get((endpoint.network, endpoint.port)) != endpoint
                    known[endpoint.network, endpoint.port] = endpoint
                case Withdrawn(network, port):
                    del known[network, port]
                case InSync(network):
                    assert network not in in_sync
                    in_sync.add(network)
                case Left(network):
                    in_sync.discard(network)
                    for place in [place for place in known if place[0] == network]:
                        del known[place]

    for _ in range(400):
        plane = dice.choice(planes)
        match dice.randrange(8):
            case 0:
                interest = frozenset(network for network in "nm" if dice.random() < 0.6)
                apply(list(merged.want(interest)))
            case 1 | 2:
                apply(plane.follow(interest))
            case 3:
                apply(plane.lose())
            case 4:
                apply(plane.put(dice.choice("nm"), dice.choice("pqr"), None))
            case _:
                network, port, host = dice.choice("nm"), dice.choice("pqr"), dice.choice("ab")
                record = endpoint(port, host, network=network, sequence=dice.randrange(4))
                apply(plane.put(network, port, record))
    for plane in planes:
        apply(plane.follow(interest))
    assert in_sync == interest
    wanted: dict[tuple[str, str], Endpoint] = {}
    for plane in planes:
        for place, record in plane.records.items():
            if place[0] in interest and (place not in wanted or outranks(record, wanted[place])):
                wanted[place] = record
    assert known == wanted
    apply(list(merged.want(frozenset())))
    for plane in planes:
        apply(plane.follow(frozenset()))
    assert (merged._records, merged._announced) == ({}, {})
