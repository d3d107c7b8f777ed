"""How long a new port takes: from the call that creates it to the first ping across hosts.

    bench/run port-up [--runs 15] [--scales 0,10000] [--without-ovn] [--earlier COMMIT] [--brief]
    scripts/kernel -- bench/run port-up --scales 0       in the kernel datapath

The container and its link exist beforehand, and a far container on the other host pings it every 2 ms. The
clock starts when the frontend's call begins and stops when the first reply is back. Plait (on etcd, on
SQLite, and without the fast path, as beside the kernel's datapath) and OVN take turns, each in a lab of its
own. The single steps are measured in separate runs, because observing them costs time. Growth is against labs
without background ports that take their turns in the very same rounds. With `--earlier`, the agents of that
commit take turns, too, because the ratio to OVN differs between machines.

The clock of `scripts/kernel` runs 20 times slower while its machine computes, so those figures show mostly
the waiting. They have no single steps.

Containers know each other's MAC, because a kernel that asked in vain would ask again only a second later.
"""

import argparse
import os
import statistics
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from tests.earlier import unpack

from frame import plan
from frame.contender import Contender
from frame.meters import wait_calm
from frame.parts import PARTS, CpuMeter, Observer, Onlooker
from frame.plait import Plait, plait
from frame.record import Record
from peers.ovn import missing, ovn
from plait.lab.endpoint import Endpoint
from plait.lab.lab import uses_kernel_datapath
from plait.lab.pinger import Pinger
from plait.net.ovs.vswitch.types import USERSPACE

PARTS_RUNS = 9


def port_up_ms(contender: Contender, far: Endpoint, number: int, onlooker: Observer | None = None) -> float:
    """Milliseconds of one new port; leaves nothing behind."""
    new = plan.container(contender.lab, f"new{number}", "h1", number=100 + number)
    plan.acquaint(new, far)
    pings = Pinger(far.namespace, [new.v4], interval_s=0.002).start()
    # On a slow machine these pings alone keep the far switch from resting.
    wait_calm([contender.lab], without="h2/ovs-vswitchd")
    if onlooker is not None:
        onlooker.begin()
    began = time.monotonic()
    contender.attach(new)
    if onlooker is not None:
        onlooker.returned()
    if not pings.wait_answered(1, timeout_s=60):
        stuck = {name: host.ask("status") for name, host in contender.lab.hosts.items() if host.agent}
        sys.exit(f"{contender.name}: no ping after 60 s; {stuck or 'see the logs of OVN'}")
    at = pings.first_answered_at
    assert at is not None
    if onlooker is not None:
        onlooker.end(at)
    pings.stop(wait_s=0)
    contender.detach(new)
    new.remove()
    return 1000 * (at - began)


def far_end(contender: Contender) -> Endpoint:
    far = plan.container(contender.lab, "far", "h2", number=1)
    contender.attach_all([far])
    return far


def measure(
    record: Record,
    contenders: Sequence[Contender],
    empty: Sequence[Contender],
    scales: Sequence[int],
    runs: int,
    *,
    with_steps: bool,
) -> None:
    """Measure all scales. `empty` never grow: each is the baseline of one contender at the last scale."""
    fars = {contender.lab.name: far_end(contender) for contender in (*contenders, *empty)}
    number = 0
    for scale in scales:
        for contender in contenders:
            contender.grow(scale)
        growth = scale == scales[-1] and scale > 0
        rounds = [*contenders, *(empty if growth else ())]
        wait_calm([contender.lab for contender in rounds])
        took: dict[str, list[float]] = {contender.lab.name: [] for contender in rounds}
        for run in range(runs + 1):
            for contender in rounds:
                ms = port_up_ms(contender, fars[contender.lab.name], number := number + 1)
                if run:  # the first one also warms caches
                    took[contender.lab.name].append(ms)
        show(record, {contender: took[contender.lab.name] for contender in contenders}, scale)
        if growth:
            for without in empty:
                full = next(each for each in contenders if each.name == without.name)
                values = took[without.lab.name]
                record.add("port-up", values, who=without.name, at=f"0 ports, beside {scale:,}")
                ratio = statistics.median(took[full.lab.name]) / statistics.median(values)
                at = f"{scale:,} against 0 ports"
                record.add("port-up, growth", [ratio], who=full.name, at=at, unit="×")
        if scale in (scales[0], scales[-1]) and with_steps:
            number = parts(record, contenders, fars, scale, number)


def show(record: Record, took: Mapping[Contender, Sequence[float]], scale: int) -> None:
    at = f"{scale:,} ports"
    for contender, values in took.items():
        record.add("port-up", values, who=contender.name, at=at)
    for peer in (each for each in took if not isinstance(each, Plait)):
        for ours in (each for each in took if each is not peer):
            ratio = statistics.median(took[ours]) / statistics.median(took[peer])
            record.add("port-up, times OVN", [ratio], who=ours.name, at=at, unit="×")


def parts(
    record: Record, contenders: Sequence[Contender], fars: dict[str, Endpoint], scale: int, number: int
) -> int:
    """Where the time goes: the CPU time of each kind of process, and the steps of Plait on etcd."""
    for contender in contenders:
        meter = CpuMeter(contender.lab)
        for _ in range(PARTS_RUNS):
            port_up_ms(contender, fars[contender.lab.name], number := number + 1, meter)
        for kind, values in sorted(meter.took_ms.items()):
            record.add(f"port-up, CPU of {kind}", values, who=contender.name, at=f"{scale:,} ports")
        if not isinstance(contender, Plait) or contender.name != "Plait, etcd":
            continue
        with Onlooker(contender.lab) as onlooker:
            for _ in range(PARTS_RUNS):
                port_up_ms(contender, fars[contender.lab.name], number := number + 1, onlooker)
        for name in PARTS:
            values = onlooker.values(name)
            if values:
                record.add(f"port-up, until {name}", values, who=contender.name, at=f"{scale:,} ports")
    return number


@contextmanager
def earlier(commit: str) -> Iterator[Plait]:
    with TemporaryDirectory() as folder, ExitStack() as stack:
        with patch.dict(os.environ, PYTHONPATH=str(unpack(commit, Path(folder)))):
            contender = stack.enter_context(plait(f"b{os.getpid()}-earlier", "etcd"))
        contender.name = f"Plait at {commit}, etcd"
        yield contender


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--runs", type=int, default=15)
    parser.add_argument("--scales", default="0,10000", help="background ports, rising")
    parser.add_argument("--without-ovn", action="store_true")
    parser.add_argument("--earlier")
    parser.add_argument("--brief", action="store_true", help="only etcd, without growth and single steps")
    options = parser.parse_args()
    part = "brief" if options.brief else "empty" if options.scales == "0" else ""
    record = Record("port-up", part="kernel" if uses_kernel_datapath() else part)
    lack = missing()
    if lack:
        print(f"without OVN: {lack}", file=sys.stderr)
    with ExitStack() as stack:
        contenders: list[Contender] = [
            stack.enter_context(plait(f"b{os.getpid()}-{store}", store))
            for store in (("etcd",) if options.brief else ("etcd", "sqlite"))
        ]
        if contenders[0].lab.settings.datapath == USERSPACE and not options.brief:
            contenders.append(stack.enter_context(plait(f"b{os.getpid()}-slow", "etcd", fast_path="off")))
        if options.earlier:
            contenders.append(stack.enter_context(earlier(options.earlier)))
        scales = [int(scale) for scale in options.scales.split(",")]
        has_growth = scales[-1] and not options.brief
        empty = [stack.enter_context(plait(f"b{os.getpid()}-etcd-0", "etcd"))] if has_growth else []
        if not (lack or options.without_ovn):
            contenders.append(stack.enter_context(ovn(f"b{os.getpid()}-ovn")))
        measure(
            record,
            contenders,
            empty,
            scales,
            options.runs,
            with_steps=not (options.brief or uses_kernel_datapath()),
        )


if __name__ == "__main__":
    main()
