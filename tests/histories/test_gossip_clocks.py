"""Gossip returns when wrong wall clocks are set right, in either direction and in any order."""

import pytest
from tests.support.gossip.cluster import BIRTH_MS, Cluster
from tests.support.gossip.network import Weather

from plait.wire.errors import MalformedMessage

YEAR_MS = 365 * 86_400_000
HOSTS = ("h0", "h1", "h2", "h3")


class RefusingCluster(Cluster):
    def _deliver(self, source: str, address: str, data: bytes) -> None:
        try:
            super()._deliver(source, address, data)
        except MalformedMessage:
            self.hosts[address].go_on()

    def set_right(self, name: str) -> None:
        self.hosts[name].node.set_clock(BIRTH_MS + int(self.clock.now * 1000), self.clock.now)
        self.hosts[name].go_on()


@pytest.mark.parametrize("has_run_before", [False, True])
@pytest.mark.parametrize(
    "years", [(0, 0, 0, -50), (0, 0, 0, 30), (30, 30, 30, 30), (0, 15, 30, -50)], ids=str
)
@pytest.mark.ci
def test_all_hosts_agree_again_when_their_clocks_are_set_right(
    years: tuple[int, ...], has_run_before: bool
) -> None:
    cluster = RefusingCluster(1, Weather(loss=0))
    for name in HOSTS * has_run_before:
        cluster.start(name, ["n"])
        cluster.run(3)
        cluster.write(name, "n", "port", b"earlier")
    for name, wrong_by in zip(HOSTS, years, strict=True):
        if has_run_before:
            cluster.kill(name, only_agent=True)
        cluster.clock_step_ms = wrong_by * YEAR_MS
        host = cluster.start(name, ["n"])
        cluster.run(15)
        cluster.write(name, "n", "port", name.encode())
        host.node.declare_whole(cluster.clock.now)
    for name in HOSTS:
        cluster.set_right(name)
        cluster.run(5)
    cluster.run(20)
    assert (cluster.mistaken(), cluster.disagreements("n")) == ([], [])
    assert all(host.node.know.is_whole("n", owner) for host in cluster.living() for owner in HOSTS)
    cluster.write("h3", "n", "later", b"too")
    cluster.run(2)
    assert cluster.disagreements("n") == []


def test_a_clock_that_goes_back_by_less_than_twenty_years_changes_no_log() -> None:
    cluster = RefusingCluster(1, Weather(loss=0))
    cluster.clock_step_ms = 19 * YEAR_MS
    cards = [cluster.start(name, ["n"]).node.know.cards for name in HOSTS]
    cluster.run(10)
    before = dict(cards[0].logs)
    cluster.set_right("h0")
    assert (len(before), cards[0].logs) == (len(HOSTS), before)
