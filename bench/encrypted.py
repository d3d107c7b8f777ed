"""What a default cluster carries, beside containers routed over plain WireGuard and beside Docker's networks.

    scripts/kernel -- bench/run encrypted       the kernel's datapath and WireGuard, by CPU second
    bench/run encrypted [--runs 9] [--megabytes 50] [--datagrams 10000]      this machine's
    PATH=$(scripts/unpack sid wireguard-go)/usr/bin:$PATH bench/run encrypted     the newest wireguard-go

User Mode Linux lacks the ciphers' instructions, so `instructions.py` says more about servers.

Four hosts with one NIC each run Docker as it is installed. Two have Plait as `plait cluster init` leaves it.
The other two have no agent: they route their bridges over WireGuard, and form a swarm. A published port is
asked by a machine behind the hosts' gateway. The contenders take turns in alternating order, and each ratio
is the median of the turns' ratios. The kernel's datapath is measured by the CPU time of the whole machine,
and the userspace datapath by the clock.
"""

import argparse
import os
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial

from frame.datagrams import datagrams_a_second
from frame.meters import processor_s
from frame.pair import PORT, Pair, gbit_a_second, take_large_packets
from frame.record import Record
from peers import plain_wireguard
from peers.docker_networks import container, form_swarm
from peers.overlay import SEEN_BY_IPTABLES
from plait.lab import fabric, host, netns
from plait.lab.engine import Engine, start_engines
from plait.lab.lab import Lab, uses_kernel_datapath
from plait.net.devices import wireguard
from plait.net.devices.offloads import checksum_offload_on

HOSTS, PUBLISHED = "two hosts", "a published port"
PLAIT, PLAIN, BARE = "Plait", "plain WireGuard", "bare VXLAN over WireGuard"
OVERLAY, IPSEC, BRIDGE = "Docker's overlay, not encrypted", "Docker's overlay with IPsec", "Docker's bridge"
BASES = {HOSTS: PLAIN, PUBLISHED: BRIDGE}
STREAM, DATAGRAMS = "one stream", "datagrams of 64 bytes"
PUBLISH = ("--publish", f"{PORT}:{PORT}/tcp", "--publish", f"{PORT}:{PORT}/udp")


@contextmanager
def contenders() -> Iterator[dict[str, dict[str, Pair]]]:
    """Yield the pairs by place and contender, in the order of their turns."""
    with Lab.up(f"b{os.getpid()}", hosts=4, provider=True, encryption=True) as lab, ExitStack() as stack:
        for name in ("h1", "h2"):
            lab.host(name).start_agent(docker=True, self_checks=None, **host.AS_INSTALLED)
        lab.wait_ready("h1", "h2")
        lab.enable_host_uplink()
        engines = list(start_engines(lab.hosts.values()).values())
        ours, theirs = engines[:2], engines[2:]
        clear_the_wire(lab)

        def pair(network: str, ends: list[Engine], *options: str) -> Pair:
            client, _ = stack.enter_context(container(ends[0], network, network))
            return Pair(client, *stack.enter_context(container(ends[1], network, network, *options)))

        for engine in ours:
            engine.docker(
                "network",
                "create",
                "--driver",
                "plait",
                "--ipam-driver",
                "plait",
                "-o",
                "plait.network=bench",
                "bench",
            )
        plain_wireguard.route_over_wireguard(theirs, stack)
        form_swarm(theirs, [engine.host.address for engine in theirs])
        one, other = (engine.host for engine in theirs)
        between = {
            PLAIT: pair("bench", ours, *PUBLISH),
            PLAIN: pair(plain_wireguard.NETWORK, theirs, *PUBLISH),
            BARE: Pair(
                plain_wireguard.bare_vxlan(lab, one, other)[0], *plain_wireguard.bare_vxlan(lab, other, one)
            ),
        }
        overlays = {OVERLAY: ("clear",), IPSEC: ("--opt", "encrypted", "sealed")}
        if not has_esp(one):
            print(f"without {IPSEC}: this kernel has no ESP", file=sys.stderr)
            del overlays[IPSEC]
        for who, options in overlays.items():
            theirs[0].docker("network", "create", "--driver", "overlay", "--attachable", *options)
            between[who] = pair(options[-1], theirs)
        published = {
            PLAIT: Pair(lab.provider.far, between[PLAIT].server, ours[1].host.address),
            BRIDGE: Pair(lab.provider.far, between[PLAIN].server, other.address),
        }
        yield {HOSTS: between, PUBLISHED: published}


def clear_the_wire(lab: Lab) -> None:
    """Make the lab's own network cheap: work that all contenders share would move their ratios towards 1."""
    take_large_packets(lab)
    gateway = lab.settings.fabric
    for namespace, device in ((gateway, fabric.BRIDGE), (gateway, "far"), (lab.provider.far, "eth0")):
        netns.inside(namespace, partial(checksum_offload_on, device))
    lab.provider.remove_filter()
    netns.configure(gateway, {SEEN_BY_IPTABLES: 0})


def has_esp(at: host.LabHost) -> bool:
    state = ("src", "192.0.2.1", "dst", "192.0.2.2", "proto", "esp", "spi", "1000")
    cipher = ("aead", "rfc4106(gcm(aes))", "0x" + "01" * 20, "64")
    command = ("ip", "-n", at.namespace, "xfrm", "state", "add", *state, *cipher)
    return not subprocess.run(command, capture_output=True, check=False).returncode


def take_turns(
    pairs: Mapping[str, Pair], measure: Callable[[Pair], float], runs: int
) -> dict[str, list[float]]:
    values: dict[str, list[float]] = defaultdict(list)
    for run in range(runs + 1):
        for who in reversed(list(pairs)) if run % 2 else pairs:
            value = measure(pairs[who])
            if run:  # The first run warms caches.
                values[who].append(value)
    return values


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--runs", type=int, default=9)
    parser.add_argument("--megabytes", type=float, default=50, help="of one stream")
    parser.add_argument("--datagrams", type=int, default=10_000, help="of one turn")
    options, is_kernel = parser.parse_args(), uses_kernel_datapath()
    clock, second = (processor_s, "CPU s") if is_kernel else (time.monotonic, "s")
    measures: dict[str, tuple[str, Callable[[Pair], float]]] = {
        STREAM: ("Gbit", partial(gbit_a_second, gigabytes=options.megabytes / 1000, clock=clock)),
        DATAGRAMS: ("1", partial(datagrams_a_second, count=options.datagrams, clock=clock)),
    }
    with contenders() as places:
        record = Record("encrypted", part="" if wireguard.is_kernels() else f"go-{_go_version()}")
        for where, pairs in places.items():
            for what, (unit, measure) in measures.items():
                values, base = take_turns(pairs, measure, options.runs), BASES[where]
                for who in pairs:
                    record.add(what, values[who], who=who, at=where, unit=f"{unit}/{second}")
                for who in (each for each in pairs if each != base):
                    ratios = [own / other for own, other in zip(values[who], values[base], strict=True)]
                    record.add(f"{what}, against {base}", ratios, who=who, at=where, unit="×")


def _go_version() -> str:
    """Return the date in the version of wireguard-go, such as 20250522."""
    first = subprocess.run(["wireguard-go", "--version"], capture_output=True, text=True, check=True).stdout
    return first.split()[1].rpartition(".")[2]


if __name__ == "__main__":
    main()
