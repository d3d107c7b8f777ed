"""The transport `direct` beside VXLAN, between two hosts of one link.

    bench/run direct [--runs 5] [--seconds 1]     the userspace datapath, or the kernel's where there is one
    scripts/kernel -- bench/run direct            the kernel's datapath, on any machine

"vxlan" shares its hosts with the direct networks. "vxlan at its best" has its own hosts: with the fast path
beside the userspace datapath, and with the underlay's address on the NIC in the kernel's. The pairs of
containers take turns, and the CPU time is that of the whole machine.
"""

import argparse
import os
import re
import statistics
from collections import defaultdict

from tests.support import direct

from frame.meters import wait_calm
from frame.pair import Pair, carries, converses, take_large_packets
from frame.record import Record
from overlay import free_underlay
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import TransportChoice
from plait.net.ovs.vswitch.types import KERNEL

VXLAN, BEST = "vxlan", "vxlan at its best"
ADDRESSES, FULL_MTU, NUMBERS = "direct", "direct, MTU 1500", "direct, numbers"
UNITS = {"TCP": "Gbit/CPU s", "request and answer": "µs", "connection": "µs"}


def start(lab: Lab) -> None:
    """h1 and h2 have ranges, h3 has one address."""
    for host in lab.hosts.values():
        single = {"direct_ranges": ",".join(direct.single_addresses(host))} if host.name == "h3" else {}
        host.start_agent(**direct.options(host) | single)
    lab.wait_ready(*lab.hosts)


def pair_in(lab: Lab, name: str, transport: TransportChoice, far: str = "h2", mtu: int | None = None) -> Pair:
    """A network of its own, with a container on h1 and one on `far`."""
    lab.frontend.run(
        lambda intent: intent.networks.create(
            name, subnets=["10.1.0.0/24"], transport=transport, mtu_bytes=mtu
        )
    )
    client, server = (lab.endpoint(f"{name}-{host}", network=name, host=host) for host in ("h1", far))
    wait_until(lambda: client.reaches(server.v4), f"the containers of {name} reach each other")
    return Pair(client.namespace, server.namespace, server.v4)


def tunnelled(lab: Lab) -> int:
    """Return the packets of direct networks that h1 has sent into tunnels."""
    networks = lab.frontend.run(lambda intent: intent.networks.list())
    matches = (f"table={Table.TRANSPORT},{NETWORK.field}={each.vni}" for each in networks if each.is_direct)
    flows = "".join(lab.host("h1").switch.ofctl("dump-flows", "br-int", each) for each in matches)
    return sum(map(int, re.findall(r"n_packets=(\d+)", flows)))


def measure(pair: Pair, seconds: float) -> dict[str, float]:
    _, cpu_s_a_gigabyte = carries(pair, seconds)
    return {
        "TCP": 8 / cpu_s_a_gigabyte,
        "request and answer": statistics.median(converses(pair, "requests", seconds / 4)),
        "connection": statistics.median(converses(pair, "connections", seconds / 4)),
    }


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=1)
    options = parser.parse_args()
    results: dict[tuple[str, str], list[float]] = defaultdict(list)
    with (
        Lab.up(f"b{os.getpid()}", hosts=3, fast_path=False) as lab,
        Lab.up(f"b{os.getpid()}-best", hosts=2) as best,
    ):
        record = Record("direct")
        if lab.settings.datapath == KERNEL:
            free_underlay(best)
        else:
            take_large_packets(best)
        start(lab)
        best.start_agents()
        pairs = {
            VXLAN: pair_in(lab, "tunnel", TransportChoice.VXLAN),
            ADDRESSES: pair_in(lab, "addresses", TransportChoice.DIRECT),
            FULL_MTU: pair_in(lab, "full", TransportChoice.DIRECT, mtu=1500),
            NUMBERS: pair_in(lab, "numbers", TransportChoice.DIRECT, far="h3"),
            BEST: pair_in(best, "tunnel", TransportChoice.VXLAN),
        }
        for run in range(options.runs):
            for name in reversed(pairs) if run % 2 else pairs:
                wait_calm([lab, best])
                for what, value in measure(pairs[name], options.seconds).items():
                    results[what, name].append(value)
        strayed = tunnelled(lab)
    for what, unit in UNITS.items():
        for name in pairs:
            record.add(what, results[what, name], who=name, unit=unit)
        for name in list(pairs)[1:]:
            # Run by run: the machine's own pace changes.
            times = [
                own / other for own, other in zip(results[what, name], results[what, VXLAN], strict=True)
            ]
            record.add(f"{what}, against", times, at=VXLAN, who=name, unit="×")
    record.add("packets of direct networks in tunnels", [strayed], unit="packets")


if __name__ == "__main__":
    main()
