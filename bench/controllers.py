"""The cost of a switch on a controller, and of a controller's death.

    bench/run controllers [--switches 50] [--taken-over 20] [--runs 3] [--rest 30] [--store etcd]

Every host is a real Open vSwitch with one endpoint; all are in one network of both families, so each host
knows all others. The peer is an agent on one more host of the same network. For the takeover two controllers
share the switches, and h1 pings all other endpoints in turn, by IPv4 and IPv6.
"""

import argparse
import os
import time
from functools import partial

from tests.support.flowwatch import FlowWatch

from frame.meters import cpu_s, memory_mb, pids, wait_calm
from frame.record import Record
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until

INTERVAL_S = 0.00085
"""Less than a millisecond, because the pinger does not catch up after a stall."""
AROUND = 1000
"""Pings answered before the kill, and after the takeover."""
REST_WINDOWS = 3


def populate(lab: Lab) -> list[Endpoint]:
    """Give each host an endpoint, and wait until all hosts know all."""
    lab.network("blue", "10.0.0.0/24", "fd00:10::/64")
    ends = [lab.endpoint(f"on-{host}", network="blue", host=host, timeout_s=60) for host in lab.hosts]
    wait_until(lambda: not lab.differences(), "all flows are in step", timeout_s=60)
    return ends


def at_rest(record: Record, switches: int, *, store: str, rest_s: float) -> None:
    with Lab.up(f"b{os.getpid()}-rest", hosts=switches + 1, store=store) as lab:
        *driven, peer = lab.hosts
        controller = lab.pool.start_controller("c1").id.pid
        wait_calm([lab], without="ovs")
        empty_mb = memory_mb(controller)
        lab.host(peer).start_agent()
        for name in driven:
            lab.pool.add(lab.host(name))
        lab.pool.wait_settled(*driven, timeout_s=120)
        populate(lab)
        wait_calm([lab], without="ovs", timeout_s=20)
        watched = {"controller": controller, "one agent": pids(lab)[f"{peer}/agent"]}
        shares: dict[str, list[float]] = {who: [] for who in watched}
        for _ in range(REST_WINDOWS):
            began, before = time.monotonic(), {who: cpu_s(pid) for who, pid in watched.items()}
            time.sleep(rest_s / REST_WINDOWS)
            for who, pid in watched.items():
                shares[who].append(100 * (cpu_s(pid) - before[who]) / (time.monotonic() - began))
        add = partial(record.add, at=f"{switches} switches, {store}")
        for who, pid in watched.items():
            add("memory", [memory_mb(pid)], who=who, unit="MB")
            add("CPU at rest", shares[who], who=who, unit="%")
        each_mb = (memory_mb(controller) - empty_mb) / switches
        add("memory for each switch", [each_mb], who="controller", unit="MB")


def kill(lab: Lab, source: Endpoint, addresses: list[str]) -> dict[str, float]:
    """Kill the controller of the source's host, and start it again; return the losses of both takeovers."""
    victim = lab.pool.records().claims[source.host.name]
    watches = [FlowWatch.start(host) for host in lab.hosts.values()]
    pings = Pinger(source.namespace, addresses, interval_s=INTERVAL_S).start()
    pings.wait_answered(AROUND)
    began, sent = time.monotonic(), pings.sent
    lab.pool.kill(victim)
    lab.pool.wait_settled(*lab.hosts)
    took_s = time.monotonic() - began
    rate = (pings.sent - sent) / took_s
    lab.pool.start_controller(victim)
    lab.pool.wait_settled(*lab.hosts)
    pings.wait_answered(AROUND)
    return {
        "pings lost": pings.stop().lost,
        "flow changes": sum(len(watch.stop()) for watch in watches),
        "pings a second": rate,
        "seconds until all are driven": took_s,
    }


def takeover(record: Record, switches: int, *, store: str, runs: int) -> None:
    with Lab.up(f"b{os.getpid()}-kill", hosts=switches, store=store) as lab:
        lab.pool.start(controllers=2)
        source, *others = populate(lab)
        addresses = [address for other in others for address in (other.v4, other.v6)]
        for address in addresses:
            wait_until(partial(source.reaches, address), f"{address} is reached")
        kills = [kill(lab, source, addresses) for _ in range(runs)]
    for figure in kills[0]:
        record.add(
            f"controller killed: {figure}",
            [each[figure] for each in kills],
            at=f"{switches} switches, {store}",
            unit="s" if "seconds" in figure else "",
        )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--switches", type=int, default=50, help="on one controller; 0: leave it out")
    parser.add_argument("--taken-over", type=int, default=20, help="switches of two controllers; 0: none")
    parser.add_argument("--runs", type=int, default=3, help="kills")
    parser.add_argument("--rest", type=float, default=30, help="seconds at rest")
    parser.add_argument("--store", default="etcd")
    options = parser.parse_args()
    record = Record("controllers")
    if options.switches:
        at_rest(record, options.switches, store=options.store, rest_s=options.rest)
    if options.taken_over:
        takeover(record, options.taken_over, store=options.store, runs=options.runs)


if __name__ == "__main__":
    main()
