"""How much containers carry to each other, by Plait and by others, and what it costs.

    bench/run throughput [--runs 5] [--seconds 2]
    bench/run throughput --claims [--at "one host"] --runs 41     only what the claims compare

Contenders that a claim compares are measured right after each other, in alternating order, because a
machine's pace drifts. A figure is the median of the ratios of these turns.

Plait's containers, and OVN's, are in a security group that allows port 5201 and nothing else. "CPU" is that
of the whole machine. Wires between hosts take large packets, as NICs with segmentation offload do. A request
is 64 bytes there and back; a connection is opened, used once and closed, one after the other.
"""

import argparse
import os
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from statistics import quantiles
from typing import NamedTuple

from frame.meters import wait_calm
from frame.pair import PORT, Pair, carries, converses, take_large_packets
from frame.record import Record
from peers.docker_networks import docker_networks
from peers.kernel_paths import tunnelled, wired
from peers.ovn import missing
from peers.ovn_crossing import ovn_crossing
from plait.intent import Intent
from plait.intent.services.service_spec import ServiceSpec
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.model.security.policy import Direction, Protocol
from plait.model.services import ServicePort
from plait.net.ovs.vswitch.types import PortIo

PLAIT, SWITCH, OVN = "Plait", "Plait, userspace switch alone", "OVN, userspace switch"
KERNEL, OVERLAY, BRIDGE, VETH = "kernel bridge and vxlan", "Docker's overlay", "Docker's bridge", "bare veth"
HOSTS, HOST, ROUTED, SERVICE = "two hosts", "one host", "two hosts, routed", "two hosts, by a service"
RATE, COST, LATENCY, OPENED = "one stream, Gbit/s", "CPU, s/GB", "request p50, us", "connections a second"
GROUP, NETWORKS = "ends", ("left", "right")


@contextmanager
def plait(*, fast_path: bool) -> Iterator[tuple[Lab, dict[str, Pair]]]:
    """Yield a lab, and pairs of containers by where they are."""
    with Lab.up(f"b{os.getpid()}-{int(fast_path)}", hosts=2, userspace=True, fast_path=fast_path) as lab:
        lab.start_agents()
        if fast_path:
            take_large_packets(lab)
        for number, name in enumerate(NETWORKS, start=1):
            lab.network(name, f"10.{number}.0.0/16", f"fd00:{number}::/64")
        lab.frontend.run(_join_networks)
        client, beside, far, routed = (
            lab.endpoint(name, network=network, host=host, groups=(GROUP,))
            for name, network, host in (
                ("client", "left", "h1"),
                ("beside", "left", "h1"),
                ("far", "left", "h2"),
                ("routed", "right", "h2"),
            )
        )
        for end, number in ((client, 1), (routed, 2)):
            for gateway in (f"10.{number}.0.1", f"fd00:{number}::1"):
                end.exec("ip", "route", "add", "default", "via", gateway)
        service = lab.frontend.run(_offer)

        def to(server: Endpoint) -> Pair:
            return Pair(client.namespace, server.namespace, server.v4, server.v6)

        yield (
            lab,
            {
                HOSTS: to(far),
                HOST: to(beside),
                ROUTED: to(routed),
                SERVICE: Pair(client.namespace, far.namespace, service),
            },
        )


async def _join_networks(intent: Intent) -> None:
    await intent.routers.create("middle")
    for name in NETWORKS:
        for subnet in await intent.subnets.list(name):
            await intent.interfaces.add("middle", subnet.id)
    await intent.groups.create(GROUP, isolated=True)
    await intent.rules.add(GROUP, Direction.INGRESS, protocol=Protocol.TCP, ports=(PORT, PORT))


async def _offer(intent: Intent) -> str:
    """Make a service whose backend is `far`, and return its address."""
    port = ServicePort(protocol=Protocol.TCP, number=PORT, target=PORT)
    made = await intent.services.create(ServiceSpec(name="offered", network="left", ports=(port,)))
    await intent.backends.add(made.id, "far")
    return next(each.address for each in made.addresses if "." in each.address)


Meter = Callable[[Pair, float], dict[str, float]]
"""Measures a pair for the given seconds, and returns figures by "name, unit"."""


def stream(pair: Pair, seconds: float) -> dict[str, float]:
    rate, cost = carries(pair, seconds)
    return {RATE: rate, COST: cost}


def other_streams(pair: Pair, seconds: float) -> dict[str, float]:
    return {
        "eight streams, Gbit/s": carries(pair, seconds, streams=8)[0],
        "writes of 64 bytes, Gbit/s": carries(pair, seconds, size=64)[0],
        **({"one stream by IPv6, Gbit/s": carries(pair, seconds, v6=True)[0]} if pair.v6 else {}),
    }


def requests(pair: Pair, seconds: float) -> dict[str, float]:
    times = quantiles(converses(pair, "requests", seconds), n=100)
    return {LATENCY: times[49], "request p99, us": times[98]}


def connections(pair: Pair, seconds: float) -> dict[str, float]:
    opened = converses(pair, "connections", seconds)
    return {OPENED: 1e6 * len(opened) / sum(opened)}


class Claim(NamedTuple):
    """The ratio of Plait's figure `what` to that of the contender `base`."""

    where: str
    meter: Meter
    what: str
    base: str


CLAIMS = (
    Claim(HOSTS, stream, RATE, KERNEL),
    Claim(HOSTS, stream, RATE, SWITCH),
    Claim(HOSTS, stream, COST, KERNEL),
    Claim(HOSTS, requests, LATENCY, KERNEL),
    Claim(HOSTS, connections, OPENED, KERNEL),
    Claim(HOST, stream, RATE, BRIDGE),
)
METERS: dict[str, tuple[Meter, ...]] = {
    HOSTS: (stream, other_streams, requests, connections),
    HOST: (stream, other_streams, requests, connections),
    ROUTED: (stream, requests),
    SERVICE: (stream, requests),
}
CONTENDERS = {
    HOSTS: (VETH, OVERLAY, KERNEL, PLAIT, SWITCH),
    HOST: (PLAIT, BRIDGE),
    ROUTED: (PLAIT, OVN),
    SERVICE: (PLAIT,),
}
"""In the order of their turns: Plait is next to the contenders of its claims."""


def is_claimed(where: str, meter: Meter, who: str) -> bool:
    return any((each.where, each.meter) == (where, meter) and who in (PLAIT, each.base) for each in CLAIMS)


def set_up(stack: ExitStack, wanted: set[str]) -> tuple[list[Lab], dict[tuple[str, str], Pair]]:
    """Return the labs of the wanted contenders, and their pairs by place and contender."""
    lab, fast = stack.enter_context(plait(fast_path=True))
    labs, pairs = [lab], {(where, PLAIT): pair for where, pair in fast.items()}
    pairs[HOSTS, KERNEL], pairs[HOSTS, VETH] = stack.enter_context(tunnelled()), stack.enter_context(wired())
    if SWITCH in wanted:
        lab, slow = stack.enter_context(plait(fast_path=False))
        labs.append(lab)
        pairs[HOSTS, SWITCH] = slow[HOSTS]
    if wanted & {OVERLAY, BRIDGE}:
        docker = docker_networks(f"b{os.getpid()}-docker")
        pairs[HOSTS, OVERLAY], pairs[HOST, BRIDGE] = stack.enter_context(docker)
    if OVN in wanted and (lack := missing()):
        print(f"without OVN: {lack}", file=sys.stderr)
    elif OVN in wanted:
        ovn = stack.enter_context(ovn_crossing(f"b{os.getpid()}-ovn", PortIo.PACKET))
        labs.append(ovn.lab)
        pairs[ROUTED, OVN] = Pair(ovn.client.namespace, ovn.server.namespace, ovn.server.v4, ovn.server.v6)
    return labs, pairs


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2)
    parser.add_argument("--claims", action="store_true", help="measure only what the claims compare")
    parser.add_argument("--at", choices=(HOSTS, HOST), help="measure only there")
    options = parser.parse_args()
    rounds = {
        (where, meter): [
            who for who in CONTENDERS[where] if not options.claims or is_claimed(where, meter, who)
        ]
        for where in ([options.at] if options.at else METERS)
        for meter in METERS[where]
    }
    record = Record("throughput", part="claims" if options.claims else "")
    values: dict[tuple[str, str, str], list[float]] = defaultdict(list)
    with ExitStack() as stack:
        labs, pairs = set_up(stack, {who for contenders in rounds.values() for who in contenders})
        for run in range(options.runs + 1):
            for (where, meter), contenders in rounds.items():
                present = [who for who in contenders if (where, who) in pairs]
                for who in reversed(present) if run % 2 else present:
                    wait_calm(labs, patience_s=0.5)
                    for what, value in meter(pairs[where, who], options.seconds).items():
                        values[what, where, who].append(value)
            if not run:
                values.clear()  # The first run warms caches.
    show(record, values)


def show(record: Record, values: dict[tuple[str, str, str], list[float]]) -> None:
    for (what, where, who), measured in sorted(values.items()):
        text, _, unit = what.partition(", ")
        record.add(text, measured, who=who, at=where, unit=unit)
    for where, _, what, base in CLAIMS:
        if (what, where, base) in values:
            pairs = zip(values[what, where, PLAIT], values[what, where, base], strict=True)
            ratios = [own / other for own, other in pairs]
            record.add(f"{what.partition(',')[0]}, against", ratios, at=base, unit="×")


if __name__ == "__main__":
    main()
