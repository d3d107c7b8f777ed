"""The cost of one TCP stream between two hosts on Open vSwitch's kernel datapath, beside Docker's overlay.

    bench/run overlay [--runs 5] [--gigabytes 2]     on a machine whose kernel has the datapath
    scripts/kernel -- bench/run overlay              on any other

Two more contenders show what a fast path could add to this datapath: the fast path itself, beside a userspace
switch in the same kernel, and a bare veth pair, which does no forwarding at all.

The pairs of containers take turns: iperf3 sends the given number of gigabytes, and the CPU time is that of
the whole machine. In one that `scripts/kernel` boots, most of it is copying, and eBPF is interpreted: take
the ratios. Both ends are batch tasks, so that no path pays for more switches between them than another.

The security group allows port 5201 and nothing else, and so does the filter of the bridge with vxlan.
"""

import argparse
import os
import sys
from collections import defaultdict

from frame.pair import PORT, Pair, gbit_a_cpu_second, take_large_packets
from frame.record import Record
from peers.kernel_paths import wired
from peers.overlay import overlay
from plait.intent import Intent
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import UNDERLAY_BRIDGE, UNDERLAY_LINK
from plait.lab.lab import Lab, uses_kernel_datapath
from plait.model.security.policy import Direction, Protocol

NETWORK, GROUP = "ends", "ends"
PLAIT, FILTERED = "Plait", "Plait, filtered"
OVERLAY, FILTERED_OVERLAY = "kernel bridge and vxlan", "the same, filtered"
FAST, VETH = "fast path, filtered", "bare veth"
COMPARED = (
    (PLAIT, OVERLAY),
    (FILTERED, FILTERED_OVERLAY),
    (FILTERED, OVERLAY),
    (FAST, FILTERED),
    (VETH, FILTERED),
)


def free_underlay(lab: Lab) -> None:
    """Give each host's address to its link, as operators do who have the kernel's datapath.

    On a bridge of the same datapath, a packet has one hash inside its tunnel and outside of it, and the
    datapath looks for the right mask anew each time.
    """
    for host in lab.hosts.values():
        host.switch.vsctl("del-br", UNDERLAY_BRIDGE)
        address = f"{host.address}/{lab.settings.underlay_prefix_length}"
        netns.ip_batch(
            [f"addr add {address} dev {UNDERLAY_LINK}", f"link set {UNDERLAY_LINK} arp on up"],
            namespace=host.namespace,
        )


def plait(lab: Lab, name: str, *groups: str) -> list[Endpoint]:
    """A container on each host, both in these groups."""
    return [
        lab.endpoint(f"{name}{number}", network=NETWORK, host=host, groups=groups)
        for number, host in enumerate(lab.hosts, start=1)
    ]


async def make_group(intent: Intent) -> None:
    await intent.groups.create(GROUP, isolated=True)
    await intent.rules.add(GROUP, Direction.INGRESS, protocol=Protocol.TCP, ports=(PORT, PORT))


def pair_of(ends: list[Endpoint]) -> Pair:
    client, server = ends
    return Pair(client.namespace, server.namespace, server.v4)


def start(lab: Lab) -> None:
    lab.start_agents()
    lab.network(NETWORK, "10.1.0.0/16")
    lab.frontend.run(make_group)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--gigabytes", type=float, default=2)
    options = parser.parse_args()
    if not uses_kernel_datapath():
        sys.exit("this machine's kernel has no Open vSwitch datapath: scripts/kernel -- bench/run overlay")
    record = Record("overlay")
    with (
        Lab.up(f"b{os.getpid()}", hosts=2) as lab,
        Lab.up(f"b{os.getpid()}-fast", hosts=2, userspace=True, fast_path=True) as fast,
        wired() as veth,
    ):
        if not fast.settings.fast_path:
            sys.exit("this kernel refuses the programs of the fast path")
        free_underlay(lab)
        start(lab)
        start(fast)
        take_large_packets(fast)
        pairs = {
            PLAIT: pair_of(plait(lab, "open")),
            OVERLAY: pair_of(overlay(lab)),
            FILTERED_OVERLAY: pair_of(overlay(lab, 1, open_port=PORT)),
            FILTERED: pair_of(plait(lab, "filtered", GROUP)),
            FAST: pair_of(plait(fast, "filtered", GROUP)),
            VETH: veth,
        }
        results: dict[str, list[float]] = defaultdict(list)
        for run in range(options.runs + 1):
            for name in reversed(pairs) if run % 2 else pairs:
                carried = gbit_a_cpu_second(pairs[name], options.gigabytes, [lab, fast])
                if run:  # the first one also warms caches
                    results[name].append(carried)
        counts = fast.host("h1").ask("status")["fast_path"]
    for name in pairs:
        record.add("TCP", results[name], who=name, unit="Gbit/CPU s")
    past = 100 * counts["sent"] / (counts["sent"] + counts["slow"])
    record.add("packets sent past the switch", [past], who=FAST, unit="%")
    for name, base in COMPARED:
        # Run by run: the machine's own pace changes.
        times = [own / other for own, other in zip(results[name], results[base], strict=True)]
        record.add("TCP, against", times, at=base, who=name, unit="×")


if __name__ == "__main__":
    main()
