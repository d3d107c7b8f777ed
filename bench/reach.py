"""How long hosts take to learn where an endpoint is, and what its peers notice of a move, by each reach
plane.

    bench/run reach [--runs 20] [--planes watch,evpn]

Three hosts; h2 has an endpoint in the network, which pings. An endpoint comes up on h1, moves to h3, which
had no endpoint in the network before, and is removed. It moves as a machine migrates: its link is ready there
before its port moves. The clock starts when the owner's switch forwards to it, and stops when that of h2
does; both report it by `ovs-ofctl monitor`, to the millisecond. The watch is by SQLite; GoBGP has sessions
between all hosts.
"""

import argparse
import ipaddress
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.daemons import gobgp

from frame.meters import wait_calm
from frame.parts import Monitor
from frame.record import Record
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until

PLANES = ("watch", "gossip", "evpn")
PINGS = 50
"""This many pings are answered before a move and after it."""


@contextmanager
def hosts(planes: str) -> Iterator[Lab]:
    """Three hosts that take part in `planes`, and an endpoint on h2."""
    with Lab.up(hosts=3) as lab:
        if "evpn" in planes:
            gobgp.join(lab.hosts.values())
        lab.start_agents(reach=planes)
        lab.network("n", "10.0.0.0/24")
        lab.endpoint("far", network="n", host="h2")
        yield lab


def announcement_ms(end: Endpoint, monitors: dict[str, Monitor]) -> float:
    """Return the time from when the endpoint's own switch forwards to it until that of h2 does."""
    there = f"load:{int(ipaddress.ip_address(end.host.address)):#x}->NXM_NX_TUN_IPV4_DST"
    received_at = wait_until(lambda: monitors["h2"].led(end.mac, there), "h2 hears of it")
    ready = monitors[end.host.name].led(end.mac, "->NXM_NX_REG1")
    assert received_at is not None
    assert ready is not None
    return 1000 * (received_at - ready)


def measure(record: Record, planes: str, runs: int) -> None:
    new, moved, silent = [], [], []
    with hosts(planes) as lab:
        monitors = {name: Monitor(host) for name, host in lab.hosts.items()}
        far = lab.find_endpoint("far")

        for number in range(runs):
            wait_calm([lab], patience_s=0.5)
            for monitor in monitors.values():
                monitor.begin()
            end = lab.endpoint(f"e{number}", network="n", host="h1")
            new.append(announcement_ms(end, monitors))
            pings = Pinger(far.namespace, [end.v4]).start()
            pings.wait_answered(PINGS)
            end.move("h3")
            moved.append(announcement_ms(end, monitors))
            pings.wait_answered(PINGS)
            silent.append(1000 * pings.stop().worst_gap_s)
            end.delete()
    record.add("new endpoint, until another host leads to it", new, who=planes)
    record.add("moved endpoint, until another host leads there", moved, who=planes)
    record.add("moved endpoint, no ping answered for", silent, who=planes)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--runs", type=int, default=20)
    parser.add_argument("--planes", action="append", help=f"repeatable; default: {' '.join(PLANES)}")
    options = parser.parse_args()
    record = Record("reach")
    for planes in options.planes or PLANES:
        measure(record, planes, options.runs)


if __name__ == "__main__":
    main()
