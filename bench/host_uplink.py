"""How much passes in and out by the host's own address, beside Docker's bridge.

    scripts/kernel -- bench/run host-uplink --gigabytes 0.5 --seconds 0.2             the kernel's datapath
    bench/run host-uplink [--runs 7] [--gigabytes 2] [--seconds 2] [--docker sid]     this machine's

Two hosts with one NIC each run Debian's newest Docker with its default settings. One has Plait as
`plait cluster init` leaves it; the other one has no agent. Each has a container with a published port, and a
machine behind their gateway is the other end. The two take turns in alternating order, and a ratio is the
median of the turns' ratios. Both ends of a stream are batch tasks, so that task switches cost both the same.
A connection is opened, used once and closed, one after the other.
"""

import argparse
import os
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

from frame.meters import processor_s
from frame.pair import PORT, Pair, converses, gbit_a_cpu_second, take_large_packets
from frame.record import Record
from peers.docker_release import NEWEST, use_docker_of
from plait.lab import fabric, netns
from plait.lab.engine import Engine, start_engines
from plait.lab.image import IMAGE
from plait.lab.lab import Lab, uses_kernel_datapath
from plait.lab.outside import FAR_V4
from plait.net.devices.offloads import checksum_offload_on

IN, OUT = "in", "out"
STREAM, CONNECTIONS = "one stream, Gbit a CPU second", "connections a CPU second"


@contextmanager
def contenders() -> Iterator[dict[str, dict[str, Pair]]]:
    """Yield the pairs of Plait and of Docker's bridge, by direction."""
    with Lab.up(f"b{os.getpid()}", hosts=2, provider=True, encryption=True) as lab, ExitStack() as stack:
        lab.host("h1").start_agent(docker=True)
        lab.wait_ready("h1")
        lab.enable_host_uplink()
        take_large_packets(lab)
        for namespace, device in (
            (lab.settings.fabric, fabric.BRIDGE),
            (lab.settings.fabric, "far"),
            (lab.provider.far, "eth0"),
        ):
            netns.inside(namespace, partial(checksum_offload_on, device))
        ours, theirs = start_engines(lab.hosts.values()).values()
        ours.docker("network", "create", "--driver", "plait", "--ipam-driver", "plait", "bench")
        theirs.docker("network", "create", "bench")
        version = theirs.docker("version", "--format", "{{.Server.Version}}").partition("+")[0]
        yield {"Plait": pairs(lab, ours, stack), f"Docker {version}'s bridge": pairs(lab, theirs, stack)}


def pairs(lab: Lab, engine: Engine, stack: ExitStack) -> dict[str, Pair]:
    """Start a container with a published port; return it as the server, and as the client."""
    options = ("--detach", "--name", "one", "--network", "bench", "--publish", f"{PORT}:{PORT}")
    engine.docker("run", *options, IMAGE, "sleep", "36000")
    name, far = lab.settings.namespace(f"{engine.host.name}-one"), lab.provider.far
    netns.RUN_NETNS.joinpath(name).symlink_to(engine.namespaces()["one"])
    stack.callback(netns.RUN_NETNS.joinpath(name).unlink)
    return {IN: Pair(far, name, engine.host.address), OUT: Pair(name, far, FAR_V4)}


def connections(pair: Pair, seconds: float) -> float:
    """The work of starting the two programs is measured, too, and subtracted."""
    used_s, counts = [], []
    for lasting_s in (0, seconds):
        before = processor_s()
        counts.append(len(converses(pair, "connections", lasting_s)))
        used_s.append(processor_s() - before)
    return counts[1] / (used_s[1] - used_s[0])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--runs", type=int, default=7)
    parser.add_argument("--gigabytes", type=float, default=2, help="of one stream")
    parser.add_argument("--seconds", type=float, default=2, help="of one series of connections")
    parser.add_argument("--docker", default=NEWEST, help="a Debian release, or `installed`")
    arguments, is_kernel = parser.parse_args(), uses_kernel_datapath()
    use_docker_of(arguments.docker)
    record = Record("host-uplink", part="" if is_kernel else "userspace")
    measures: dict[str, Callable[[Pair], float]] = {
        STREAM: partial(gbit_a_cpu_second, gigabytes=arguments.gigabytes),
        CONNECTIONS: partial(connections, seconds=arguments.seconds),
    }
    with contenders() as sides:
        for what, measure in measures.items():
            for direction in (IN, OUT):
                values: dict[str, list[float]] = defaultdict(list)
                for run in range(arguments.runs):
                    for who in list(sides)[:: -1 if run % 2 else 1]:
                        values[who].append(measure(sides[who][direction]))
                for who in sides:
                    record.add(what, values[who], who=who, at=direction, unit="")
                ratios = [ours / theirs for ours, theirs in zip(*(values[who] for who in sides), strict=True)]
                record.add(f"{what}, to Docker's bridge", ratios, at=direction, unit="x")


if __name__ == "__main__":
    main()
