"""Leases that are renewed beside an ordered list, in virtual time."""

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from plait.store.interest import Interest
from plait.store.ordered.entries import Entry, Lease, Renew
from plait.store.ordered.pulses import LIST_EVERY_S, PulseRing
from plait.store.ordered.replica import Replica

TTL_S = 10


def pulsing(ttl_s=TTL_S):
    return Lease(ttl_s + LIST_EVERY_S, 1, 0, ttl_s, has_pulses=True)


class Cluster:
    """Hosts that store a pulse every 3 s and read pulses every 2 s."""

    def __init__(self, ttls_s):
        self.leases = {lease: pulsing(ttl_s) for lease, ttl_s in enumerate(ttls_s)}
        self.hosts = {lease: PulseRing(self.leases, 0) for lease in self.leases}
        self.pulses = dict.fromkeys(self.leases, 0)
        self.now = self.reads = 0
        for lease, ring in self.hosts.items():
            ring.note_listed(lease, 0)

    def run(self, seconds):
        for _ in range(seconds):
            self.now += 1
            for lease, ring in self.hosts.items():
                self.pulses[lease] = (self.now + lease) // 3
                if (self.now + lease) % 2:
                    self.watch(ring)

    def watch(self, ring):
        read = set()
        while unread := ring.watched() - read:
            read |= unread
            for lease in unread:
                if ring.is_overdue(
                    lease, self.leases[lease], self.pulses[lease], asked=self.now, answered=self.now
                ):
                    del self.leases[lease]
        self.reads += len(read)


@pytest.mark.ci
def test_each_host_reads_one_pulse_while_all_live():
    cluster = Cluster([TTL_S] * 200)
    cluster.run(40)
    assert (len(cluster.leases), cluster.reads) == (200, 200 * 20)


def test_a_dead_hosts_lease_ends_after_its_time_and_not_before():
    cluster = Cluster([TTL_S] * 20)
    cluster.run(7)
    del cluster.hosts[5]
    cluster.run(TTL_S - 3)
    assert 5 in cluster.leases
    cluster.run(5)
    assert cluster.leases.keys() == cluster.hosts.keys()


@settings(max_examples=20, deadline=None)
@given(
    st.lists(st.sampled_from([8, TTL_S]), min_size=40, max_size=40), st.sets(st.integers(0, 39), min_size=1)
)
def test_exactly_the_leases_of_dead_hosts_end_however_many_die_together(ttls_s, survivors):
    cluster = Cluster(ttls_s)
    cluster.run(7)
    cluster.hosts = {lease: cluster.hosts[lease] for lease in survivors}
    cluster.run(5 * TTL_S)
    assert cluster.leases.keys() == survivors


def test_a_renewal_in_the_list_starts_a_watchers_time_again():
    ring = PulseRing({}, 0)
    assert not ring.is_overdue(1, pulsing(), 7, asked=0, answered=1)
    assert not ring.is_overdue(1, pulsing(), 7, asked=10.9, answered=12)
    assert ring.is_overdue(1, pulsing(), 7, asked=11, answered=12)
    assert not ring.is_overdue(1, msgspec.structs.replace(pulsing(), renewed=2), 7, asked=12, answered=12)


def test_a_pulse_is_enough_only_in_time_and_between_renewals_in_the_list():
    ring = PulseRing({1: pulsing(), 2: Lease(TTL_S, 1, 0)}, 0)
    assert not ring.is_pulse_enough(1, 0)
    ring.note_listed(1, 0)
    ring.note_listed(2, 0)
    assert [ring.is_pulse_enough(*each) for each in ((1, 9.9), (1, TTL_S), (2, 0))] == [True, False, False]
    ring.note_pulsed(1, LIST_EVERY_S - 1)
    assert [ring.is_pulse_enough(1, LIST_EVERY_S + s) for s in (-0.1, 0)] == [True, False]


@pytest.mark.parametrize(
    ("renewals", "deadline"),
    [
        ([["Renew", 1, 0.0, 10.0], ["Renew", 1, 0.0, None]], 10),
        ([Renew(1, 0, 310, 10), Renew(1, 0)], 10),
        ([Renew(1, 0, 310, 10), Renew(1, 0, has_pulses=True)], 310),
        ([Renew(1, 0, 310, 10), Renew(1, 0, has_pulses=True), Renew(1, 0)], 10),
    ],
    ids=["earlier version", "in the list", "by pulses", "back in the list"],
)
def test_the_list_alone_ends_a_lease_with_pulses_only_after_the_long_time(renewals, deadline):
    replica = Replica(Interest())
    for position, request in enumerate(renewals, 1):
        replica.receive(position, msgspec.msgpack.encode(Entry(position, request)), now=0)
    assert list(replica.deadlines()) == [deadline]
