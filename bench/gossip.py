"""How fast gossip converges, how soon it detects dead hosts, and what it costs; in virtual time.

    bench/run gossip [--sizes 3,100,1000,10000] [--changes 200] [--quiet-s 60] [--loss 0.05]

The hosts are the real state machines with real packets, in one process and on a network that loses 5 % of
them and delays the others by 0.1 to 2 ms. All take part in one network. Virtual time does not depend on the
machine or its load. The figures leave out the CPU time that real hosts would add, and a keyed hash stands in
for signatures of the same size. The hosts know each other from the start. Under churn one host in a hundred
dies each second, at least one every two seconds, and another one returns. More than 1,000 hosts get a rest of
10 s, 10 changes, one death and no churn.
"""

import argparse
import gc
from collections.abc import Sequence
from random import Random

from tests.support.gossip.cluster import Cluster, Host
from tests.support.gossip.network import Weather

from frame.record import Record
from plait.reach.gossip.knowledge import Changed, Event

NETWORK = "n"
CHANGES_PER_S = 10
RECORD = b"x" * 200
"""As large as an endpoint's."""
PATIENCE_S = 30.0
MOST_WITH_CHURN = 1000
MOST_DEATHS = 5


class Watch:
    """Hosts that do not know of a change yet, and the time until all knew of it."""

    def __init__(self, cluster: Cluster) -> None:
        self.took_ms: list[float] = []
        self._cluster = cluster
        self._missing: dict[tuple[str, str], tuple[float, set[str]]] = {}
        cluster.on_events = self._record_events

    def written(self, owner: str, key: str) -> None:
        """Note a change that all live participants have to receive."""
        others = {host.name for host in self._cluster.living() if host.node.is_complete(NETWORK)} - {owner}
        self._missing[owner, key] = self._cluster.clock.now, others

    def died(self, name: str) -> None:
        """Note a host's death: it need not receive changes, and other hosts need not receive its own."""
        for change in [change for change in self._missing if change[0] == name]:
            del self._missing[change]
        for change in list(self._missing):
            self._without(change, name)

    @property
    def waited_for(self) -> int:
        return len(self._missing)

    def _record_events(self, host: Host, events: Sequence[Event]) -> None:
        for event in events:
            if isinstance(event, Changed) and (event.owner, event.key) in self._missing:
                self._without((event.owner, event.key), host.name)

    def _without(self, change: tuple[str, str], name: str) -> None:
        began, missing = self._missing[change]
        missing.discard(name)
        if not missing:
            del self._missing[change]
            self.took_ms.append(1000 * (self._cluster.clock.now - began))


def cluster_of(size: int, loss: float) -> Cluster:
    cluster = Cluster(size, Weather(loss=loss))
    cluster.start_acquainted(size, NETWORK)
    cluster.run(5)
    return cluster


def agree(cluster: Cluster, changes: int, *, churn: bool) -> list[float]:
    """Return the milliseconds that each change took, announced by hosts in turn."""
    watch, random = Watch(cluster), Random(1)
    dead: list[str] = []
    next_death = cluster.clock.now
    for number in range(changes):
        if churn and cluster.clock.now >= next_death:
            next_death += min(2.0, 100 / len(cluster.hosts))
            if dead:
                cluster.start(dead.pop(0), [NETWORK])
            victim = random.choice(cluster.living()).name
            cluster.kill(victim)
            watch.died(victim)
            dead.append(victim)
        owner = random.choice([host for host in cluster.living() if host.node.is_complete(NETWORK)])
        key = f"p{number}"
        watch.written(owner.name, key)
        cluster.write(owner.name, NETWORK, key, RECORD)
        cluster.run(1 / CHANGES_PER_S)
    cluster.clock.run_until(cluster.clock.now + PATIENCE_S, lambda: not watch.waited_for)
    if watch.waited_for:
        raise SystemExit(f"{watch.waited_for} changes are not known everywhere after {PATIENCE_S:g} s")
    return watch.took_ms


def find(cluster: Cluster, deaths: int) -> list[float]:
    """Milliseconds until each of the others knows of each death."""
    took = []
    for host in cluster.living()[:deaths]:
        began, before = cluster.clock.now, len(cluster.downs)
        cluster.kill(host.name)
        cluster.run(6)
        took += [1000 * (at - began) for at, _, dead in cluster.downs[before:] if dead == host.name]
    return took


def sent(cluster: Cluster) -> int:
    return sum(cluster.network.sent_bytes.values())


def measure(record: Record, size: int, changes: int, quiet_s: float, loss: float) -> None:
    at = f"{size:,} hosts"
    cluster = cluster_of(size, loss)
    before = sent(cluster)
    cluster.run(quiet_s)
    record.add("bytes sent at rest", [(sent(cluster) - before) / size / quiet_s], at=at, unit="B/s a host")
    record.add(f"taken for dead in {quiet_s:g} s", [len(cluster.downs)], at=at, unit="hosts")
    before, began = sent(cluster), cluster.clock.now
    record.add("change known to all", agree(cluster, changes, churn=False), at=at)
    spent = (sent(cluster) - before) / size / (cluster.clock.now - began)
    record.add(f"bytes sent at {CHANGES_PER_S} changes/s", [spent], at=at, unit="B/s a host")
    deaths = 1 if size > MOST_WITH_CHURN else min(size - 2, MOST_DEATHS)
    record.add("death known", find(cluster, deaths), at=at)
    if size <= MOST_WITH_CHURN:
        took = agree(cluster_of(size, loss), changes, churn=True)
        record.add("change known to all, under churn", took, at=at)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--sizes", default="3,100,1000,10000", help="hosts (default 3,100,1000,10000)")
    parser.add_argument("--changes", type=int, default=200, help="changes for each size (default 200)")
    parser.add_argument("--quiet-s", type=float, default=60, help="virtual seconds at rest (default 60)")
    parser.add_argument("--loss", type=float, default=0.05, help="share of datagrams lost (default 0.05)")
    options = parser.parse_args()
    record = Record("gossip")
    # A full collection would walk through all hosts' lists of all hosts.
    gc.set_threshold(20_000, 10, 10**9)
    for size in map(int, options.sizes.split(",")):
        is_large = size > MOST_WITH_CHURN
        quiet_s, changes = (10.0, 10) if is_large else (options.quiet_s, options.changes)
        measure(record, size, changes, quiet_s, options.loss)
        gc.collect()


if __name__ == "__main__":
    main()
