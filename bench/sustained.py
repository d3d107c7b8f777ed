"""Sustained load on a stock kernel with 1 GB, beside the same programs on a bridge like Docker's.

    bench/run sustained [--seconds 300] [--rate 60] [--suite bookworm]

The lab of `tests/lab/load` runs in QEMU, whose clock counts instructions, so this machine may be busy. Two
further hosts route their bridges over WireGuard. All loads run at once: on the bridge with the stock tracker,
and on Plait with the size that it sets.
"""

import argparse
import json
import platform
import re
import subprocess
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from typing import NamedTuple

from tests.lab.load import scene
from tests.lab.load.scene import Side, Wrk

from frame import database, emulator
from frame.pair import take_large_packets
from frame.record import Record
from peers import plain_wireguard
from plait.features.port_limits.tracker import KernelTracker
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.errors import require
from plait.lab.lab import Lab

BRIDGE, PLAIT = "bridge", "Plait"
LIKE_DOCKER = """table ip docker {
    chain published { tcp dport 81 dnat to 172.17.0.2; }
    chain in { type nat hook prerouting priority -100; fib daddr type local jump published; }
    chain own { type nat hook output priority -100; fib daddr type local jump published; }
    chain out { type nat hook postrouting priority 100; ip saddr 172.17.0.0/16 masquerade; }
}"""


class Pgbench(NamedTuple):
    """A query on a new connection. PostgreSQL forks for each, so it gets a twentieth of the others' load."""

    client: Endpoint
    address: str

    def hold(self, per_s: float, seconds: int) -> tuple[int, int]:
        inside = "nsenter", f"--net={netns.RUN_NETNS / self.client.namespace}", database.program("pgbench")
        target = f"host={self.address} user=postgres sslmode=disable gssencmode=disable connect_timeout=2"
        command = *inside, "-C", "-n", "--file=-", f"--rate={per_s / 20}", f"--time={seconds}", target
        done = subprocess.run(command, input="SELECT 1;\n", capture_output=True, text=True, check=False)
        return sum(map(int, re.findall(r"actually processed: (\d+)", done.stdout))), bool(done.returncode)


def on_bridge(lab: Lab, stack: ExitStack) -> Side:
    hosts = [lab.host(name) for name in ("h3", "h4")]
    for host in hosts:
        host.switch.kill_vswitchd()
    plain_wireguard.connect(hosts, stack)
    near, far = (plain_wireguard.bridged(lab, host) for host in hosts)
    client, proxy = (plain_wireguard.bridged(lab, hosts[0], number) for number in (1, 2))
    for port, to in ((443, f"{proxy.v4}:443"), (scene.PUBLISHED_PORT, f"{near.v4}:80")):
        hosts[0].run("nft", f"add rule ip docker published tcp dport {port} dnat to {to}")
    servers = {"near": near, "remote": far}
    for server in servers.values():
        scene.serve_page(lab, server.namespace)
    sites = {f"{name}.example.com": f"{end.v4}:80" for name, end in servers.items()}
    scene.serve_plain_proxy(lab, proxy.namespace, sites)
    return Side(client, servers, {name: end.v4 for name, end in servers.items()})


def start_loads(lab: Lab, side: Side) -> list[Wrk | Pgbench]:
    for server in side.servers.values():
        database.start(lab, server.namespace)
    queries = (Pgbench(side.client, address) for address in side.addresses.values())
    return [*dict(scene.web_loads(lab, side)).values(), *queries]


def hold(who: str, side: Side, loads: Sequence[Wrk | Pgbench], per_s: float, seconds: int) -> None:
    with ThreadPoolExecutor(len(loads)) as pool:
        running, most = [pool.submit(load.hold, per_s, seconds) for load in loads], 0
        while wait(running, timeout=2).not_done:
            most = max(most, side.entries())
    answered, failed = map(sum, zip(*(each.result() for each in running), strict=True))
    for what, value, unit in (
        ("answered requests", answered, "requests"),
        ("failed requests", failed, "requests"),
        ("most entries in the tracker", most, "entries"),
        ("size of the tracker", tracker_size(), "entries"),
    ):
        print(json.dumps([platform.release(), what, who, value, unit]), flush=True)


def tracker_size() -> int:
    return int((scene.TRACKER / "nf_conntrack_max").read_text())


def measure(per_s: float, seconds: int) -> None:
    with Lab.up("sustained", hosts=4, provider=True, encryption=True) as lab, ExitStack() as stack:
        take_large_packets(lab)
        lab.provider.remove_filter()
        for host in lab.hosts.values():
            host.run("nft", LIKE_DOCKER)
        bridge, plait = on_bridge(lab, stack), scene.on_plait(lab, dns=False, lease_ttl_s=120)
        theirs, ours = start_loads(lab, bridge), start_loads(lab, plait)
        hold(BRIDGE, bridge, theirs, per_s, seconds)
        # A server's agent does this itself. Those of a lab are not in the machine's first namespace.
        KernelTracker().adjust(0, tracker_size())
        hold(PLAIT, plait, ours, per_s, seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seconds", type=int, default=300, help="of sustained load")
    parser.add_argument("--rate", type=float, default=60, help="requests a second, of each load")
    parser.add_argument("--suite", default="bookworm", help="a release of Debian")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        measure(options.rate, options.seconds)
        return
    require("wrk", "pgbench", "caddy", "nginx")
    database.create()
    record = Record("sustained")
    for kernel, what, who, value, unit in emulator.run(__file__, options.suite, memory="1G"):
        record.add(what, [value], who=who, at=kernel, unit=unit)


if __name__ == "__main__":
    main()
