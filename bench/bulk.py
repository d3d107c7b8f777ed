"""How long many ports take, until both hosts have confirmed them.

    bench/run bulk [--scales 10000] [--runs 9] [--local 200] [--without-ovn]

Far ports: they are created as a frontend does it; then 50 hosts that exist in the database alone claim them
all at once (Plait: announced; OVN: bound and up); and the clock stops when the switches of both real hosts
have all that follows from them. Local ports: 200 containers on the two hosts, created and plugged in, until
all are up; also without the fast path, as beside the kernel's datapath. Plait on etcd and OVN take turns;
every run begins with new labs, whose hosts are in 100 networks already.
"""

import argparse
import os
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from itertools import count

from frame import plan
from frame.contender import Contender
from frame.meters import wait_calm
from frame.plait import Plait, plait
from frame.record import Record
from peers.ovn import Ovn, missing, ovn

Start = Callable[[str], AbstractContextManager[Contender]]
PLAITS: dict[str, list[Start]] = {
    "far": [partial(plait, store="etcd")],
    "local": [partial(plait, store="etcd"), partial(plait, store="etcd", fast_path="off")],
}
_numbers = count(1)


@contextmanager
def fresh(start: Start) -> Iterator[Contender]:
    """A contender in a new lab, whose hosts take part in all networks and have one far port each."""
    with start(f"b{os.getpid()}-{next(_numbers)}") as contender:
        contender.grow(1)
        wait_calm([contender.lab])
        yield contender


def far_s(contender: Contender, ports: int) -> dict[str, float]:
    """Seconds until each step was done."""
    began = time.monotonic()
    if isinstance(contender, Plait):
        made = contender.create_ports(1, ports)
        created = time.monotonic()
        contender.announce(made)
    else:
        assert isinstance(contender, Ovn)
        contender.create_ports(1, ports)
        created = time.monotonic()
        contender.bind(1, ports)
    placed = time.monotonic()
    contender.confirmed(ports + 1)
    return {
        "created": created - began,
        "placed": placed - began,
        "confirmed": time.monotonic() - began,
    }


def local_s(contender: Contender, ports: int) -> dict[str, float]:
    containers = [
        plan.container(contender.lab, f"c{number}", f"h{1 + number % 2}", number=number + 10)
        for number in range(ports)
    ]
    wait_calm([contender.lab])
    began = time.monotonic()
    contender.attach_all(containers)
    return {"confirmed": time.monotonic() - began}


def measure(record: Record, kind: str, ports: int, runs: int, *, with_ovn: bool) -> None:
    took: dict[str, list[dict[str, float]]] = {}
    for _ in range(runs):
        for start in [*PLAITS[kind], ovn] if with_ovn else PLAITS[kind]:
            with fresh(start) as contender:
                steps = (far_s if kind == "far" else local_s)(contender, ports)
                took.setdefault(contender.name, []).append(steps)
    at = f"{ports:,} {kind} ports"
    for who, each in took.items():
        for step in each[0]:
            record.add(f"bulk, until {step}", [steps[step] for steps in each], who=who, at=at, unit="s")
    if with_ovn:
        medians = {who: statistics.median(steps["confirmed"] for steps in each) for who, each in took.items()}
        _, peer_s = medians.popitem()
        for who, ours_s in medians.items():
            record.add("bulk, times OVN", [ours_s / peer_s], who=who, at=at, unit="×")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--scales", default="10000")
    parser.add_argument("--runs", default="9", help="one number for each scale")
    parser.add_argument("--local", type=int, default=200, help="local ports; 0: none")
    parser.add_argument("--without-ovn", action="store_true")
    options = parser.parse_args()
    record = Record("bulk")
    if lack := missing():
        print(f"without OVN: {lack}", file=sys.stderr)
    with_ovn = not (lack or options.without_ovn)
    runs = [int(number) for number in options.runs.split(",")]
    for scale, times in zip(map(int, options.scales.split(",")), runs, strict=True):
        measure(record, "far", scale, times, with_ovn=with_ovn)
    if options.local:
        measure(record, "local", options.local, runs[-1], with_ovn=with_ovn)


if __name__ == "__main__":
    main()
