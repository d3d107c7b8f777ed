"""What the other hosts of a large cluster cost an agent that shares no network with them.

    bench/run hosts [--hosts 1000] [--runs 3]

One real agent with its switch and etcd. The other hosts exist in the store alone, and write what their agents
would (`lab/probing_hosts.py`), one commit after the other. A loss ends when the lease of each unreachable
host ends. In a partition, probes between two halves of the hosts stop while all reach the store.

watches   all that the agent has open        reads    keys and prefixes that it asked etcd for
events    records that etcd sent to it       bytes    all that it received from etcd
"""

import argparse
import ipaddress
import os
import re
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence, Set
from contextlib import contextmanager, suppress

from msgspec.structs import replace
from tests.support.probing_hosts import ROUNDS, ProbingHosts

from frame.meters import cpu_s, tcp_received_bytes, wait_calm
from frame.record import Record
from plait.agent.api.calls import CallFailed
from plait.intent import Intent
from plait.lab.host import AS_INSTALLED
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model import codec
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Delete, Put, Write

OPTIONS = {"lease_ttl_s": 300, **AS_INSTALLED}
ELSEWHERE = ipaddress.ip_network("198.18.0.0/15")
"""A prefix for benchmarks (RFC 2544). The lab has no route there, so these hosts use no ARP entries."""
REST_S = 2.0
UNITS = {"reads": "", "events": "", "bytes": "bytes", "CPU": "ms"}


class Cluster:
    """The lab's host among `count` others; `figures` has the values by occasion and meter."""

    def __init__(self, lab: Lab, count: int) -> None:
        self.figures: defaultdict[tuple[str, str], list[float]] = defaultdict(list)
        self._lab = lab
        self._host = lab.host("h1")
        lab.start_agents(**OPTIONS)
        own = lab.frontend.run(lambda intent: intent.hosts.get("h1")).live
        assert own is not None
        self._others = [replace(own, name=f"far{n}", vtep=str(ELSEWHERE[n + 1])) for n in range(count)]
        self._put(self._others)

    def start(self) -> None:
        self._host.kill_agent()
        wait_calm([self._lab], patience_s=0)
        with self._metered("start"):
            self._host.start_agent(**OPTIONS)
            self._wait_for_hosts(len(self._others))
        self.figures["start", "watches"].append(self._of_etcd("etcd_debugging_mvcc_watcher_total"))

    def rest(self) -> None:
        with self._metered(f"{REST_S:g} s at rest"):
            time.sleep(REST_S)

    def lose(self, count: int) -> None:
        lost = self._others[:count]
        names, hosts = {each.name for each in lost}, ProbingHosts(self._others)
        with self._metered(f"{count} lost"):
            witnesses = self._probe(hosts, lambda prober, probed: True, names)
            time.sleep(1)  # The hearing.
            self._commit([Delete(keys.host(name)) for name in names])
            self._put([replace(each, misses=()) for each in witnesses])
            self._wait_for_hosts(len(self._others) - count)
        with self._metered(f"{count} joining"):
            self._put(lost)

    def part(self) -> None:
        half = {each.name for each in self._others[::2]}
        hosts = ProbingHosts(self._others)
        with self._metered("partition"):
            self._probe(hosts, lambda prober, probed: (prober in half) == (probed in half))

    def _probe(
        self, hosts: ProbingHosts, answers: Callable[[str, str], bool], dead: Set[str] = frozenset()
    ) -> list[LiveHost]:
        """Play rounds until the hosts have missed the silent ones and write no more; return their records."""
        records: list[LiveHost] = []
        for _ in range(ROUNDS - 1):
            hosts.round(answers, dead)
        while written := hosts.round(answers, dead):
            self._put(written)
            records += written
            for record in written:
                hosts.read(record)
        return records

    def _put(self, records: Sequence[LiveHost]) -> None:
        self._commit([Put(keys.host(each.name), codec.encode(each)) for each in records])

    def _commit(self, writes: Sequence[Write]) -> None:
        async def work(intent: Intent) -> None:
            for write in writes:
                await intent.store.commit([], [write])

        self._lab.frontend.run(work)

    def _wait_for_hosts(self, others: int) -> None:
        def has_all() -> bool:
            with suppress(CallFailed):
                status = self._host.ask("status")
                return bool(status["hosts"] == others + 1 and {*status["components"].values()} == {"ok"})
            return False

        wait_until(has_all, f"the agent knows {others} other hosts", timeout_s=60, every_s=0.25)

    @contextmanager
    def _metered(self, occasion: str) -> Iterator[None]:
        before = self._used()
        yield
        wait_calm([self._lab], patience_s=0)
        for meter, now, earlier in zip(UNITS, self._used(), before, strict=True):
            self.figures[occasion, meter].append(now - earlier)

    def _used(self) -> tuple[float, ...]:
        """Read the meters of `UNITS`."""
        agent = self._host.agent
        return (
            self._of_etcd("etcd_mvcc_range_total"),
            self._of_etcd("etcd_debugging_mvcc_events_total"),
            tcp_received_bytes(self._host.namespace, agent.id.pid) if agent else 0,
            1000 * cpu_s(agent.id.pid) if agent else 0,
        )

    def _of_etcd(self, metric: str) -> float:
        url = self._lab.settings.store_url.replace("etcd://", "http://")
        with urllib.request.urlopen(f"{url}/metrics") as answer:
            return float(re.findall(rf"^{metric} (\S+)$", answer.read().decode(), re.MULTILINE)[0])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--hosts", type=int, default=1000)
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    record = Record("hosts")
    with Lab.up(f"b{os.getpid()}", hosts=1, store="etcd") as lab:
        cluster = Cluster(lab, options.hosts)
        for _ in range(options.runs):
            cluster.start()
            cluster.rest()
            cluster.lose(1)
            cluster.lose(options.hosts // 10)
            cluster.part()
    for (occasion, meter), values in cluster.figures.items():
        record.add(f"{occasion}: {meter}", values, at=f"{options.hosts:,} hosts", unit=UNITS.get(meter, ""))


if __name__ == "__main__":
    main()
