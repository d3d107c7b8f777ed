"""The instructions that encrypted traffic costs on Debian's kernels, beside plain WireGuard.

    bench/run instructions [--runs 3] [--suites bookworm trixie]

A lab runs in QEMU, whose clock counts instructions, so this machine may be busy. Two hosts have real agents,
encryption and the host uplink. The other two route a bridge over WireGuard. All four have NAT rules like
Docker's. A figure has all instructions of both hosts, their wire, the client and the server; only the agents
are stopped meanwhile.

A stream's cost depends on how many packets each step finds waiting. So it is measured twice: as the one
processor schedules it, and with whole batches.
"""

import argparse
import json
import platform
import signal
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from frame.pair import take_large_packets
from frame.record import Record
from peers import plain_wireguard
from plait.intent import Intent, egress
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import UNDERLAY_LINK
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.policy import Protocol
from plait.model.services import ServicePort

FRAME = Path(__file__).parent / "frame"
PLAIN, PLAIT = "plain WireGuard", "Plait"
ONE_BACKEND, TWO_BACKENDS = "Plait, a service with one backend", "Plait, a service with two backends"
OURS, THEIRS = ("h1", "h2"), ("h3", "h4")
LIKE_DOCKER = """table ip docker {
    chain published { tcp dport 81 dnat to 172.17.0.2; }
    chain in { type nat hook prerouting priority -100; fib daddr type local jump published; }
    chain own { type nat hook output priority -100; fib daddr type local jump published; }
    chain out { type nat hook postrouting priority 100; ip saddr 172.17.0.0/16 masquerade; }
}"""


class Load(NamedTuple):
    """The arguments of `exchanges.c`, and the number of units in them."""

    what: str
    connections: int
    requests: int
    request_bytes: int
    units: int


STREAM = Load("a byte of a stream", 1, 4, 1_500_000, units=6_000_000)
BATCHED = STREAM._replace(what="a byte of a stream in whole batches")
REQUEST = Load("a request of 64 bytes", 1, 200, 64, units=200)
CONNECTION = Load("a connection with one request", 80, 1, 64, units=80)


class Contender(NamedTuple):
    """`ends` are the client and then its servers."""

    address: str
    port: int
    ends: Sequence[Endpoint]


@contextmanager
def contenders() -> Iterator[tuple[Lab, dict[str, Contender]]]:
    with Lab.up("counted", hosts=4, provider=True, encryption=True) as lab, ExitStack() as stack:
        take_large_packets(lab)
        lab.provider.remove_filter()
        for host in lab.hosts.values():
            host.run("nft", LIKE_DOCKER)
        theirs = [lab.host(name) for name in THEIRS]
        for host in theirs:
            host.switch.kill_vswitchd()
        plain_wireguard.connect(theirs, stack)
        plain = [plain_wireguard.bridged(lab, host) for host in theirs]
        yield lab, {PLAIN: Contender(plain[1].v4, 80, plain), **on_plait(lab)}


def on_plait(lab: Lab) -> dict[str, Contender]:
    """Return the contenders in a network as Docker's plugin creates it: with egress, and without groups."""
    run, network = lab.frontend.run, lab.network("web", "10.0.0.0/24")
    uplink = run(lambda intent: egress.enable_host_uplink(intent.store))
    run(lambda intent: egress.connect(intent, network, router=None, external=uplink.id))
    for name in OURS:
        lab.host(name).start_agent(dns=False, lease_ttl_s=120)
    lab.wait_ready(*OURS, timeout_s=300)
    client = lab.endpoint("client", network="web", host="h1")
    servers = [lab.endpoint(name, network="web", host="h2") for name in ("one", "two")]

    def service(port: int, backends: Sequence[Endpoint]) -> Contender:
        spec = ServiceSpec(name=f"at-{port}", network="web", ports=(ServicePort(Protocol.TCP, port, port),))

        async def create(intent: Intent) -> str:
            made = await intent.services.create(spec)
            for each in backends:
                await intent.backends.add(made.id, each.name)
            return made.ips[0]

        return Contender(run(create), port, (client, *backends))

    found = {
        PLAIT: Contender(servers[0].v4, 80, (client, servers[0])),
        ONE_BACKEND: service(8001, servers[:1]),
        TWO_BACKENDS: service(8002, servers),
    }
    for each in found.values():
        wait_until(partial(client.reaches, each.address), f"{each.address} answers", timeout_s=60)
    wait_until(lambda: not lab.host("h1").ask("status")["pending"], "the switch has all flows")
    return found


def use_whole_batches(lab: Lab) -> None:
    """Poll the wire as a network card does, and let no thread that wakes interrupt another."""
    Path("/sys/kernel/debug/sched/features").write_text("NO_WAKEUP_PREEMPTION")
    script = f"""cd /sys/class/net
        ethtool -K {UNDERLAY_LINK} gro on
        echo 200000 >{UNDERLAY_LINK}/gro_flush_timeout; echo 1 >{UNDERLAY_LINK}/napi_defer_hard_irqs
        for each in $(wg show all peers | cut -f1); do echo 1 >$each/threaded; done"""
    for host in lab.hosts.values():
        # A veth polls only for a peer that has no segmentation offload.
        peer = f"ethtool -K {host.name} tso off tx-udp-segmentation off"
        for namespace, lines in ((lab.settings.fabric, peer), (host.namespace, script)):
            subprocess.check_output(["ip", "netns", "exec", namespace, "sh", "-ec", lines])


@contextmanager
def agents_stopped(lab: Lab) -> Iterator[None]:
    with ExitStack() as stack:
        for host in map(lab.host, OURS):
            agent = host.agent
            assert agent is not None, host.last_log_line
            agent.id.signal(signal.SIGSTOP)
            stack.callback(agent.id.signal, signal.SIGCONT)
            # The switch would spend this turn's instructions on the cached flows of the last one.
            host.switch.appctl("revalidator/purge")
        yield


def count(lab: Lab, program: str, load: Load, contender: Contender) -> float:
    """Return the instructions for a unit of the load."""
    numbers = contender.port, load.connections, load.requests, load.request_bytes
    namespaces = (netns.RUN_NETNS / each.namespace for each in contender.ends)
    with agents_stopped(lab):
        busy_ns = subprocess.check_output([program, contender.address, *map(str, numbers), *namespaces])
    return int(busy_ns) / load.units


def take_turns(lab: Lab, program: str, load: Load, among: Mapping[str, Contender], runs: int) -> None:
    """Print one line of JSON with the costs of a load."""
    costs = defaultdict(list)
    for run in range(runs):
        for who in reversed(list(among)) if run % 2 else among:
            costs[who].append(count(lab, program, load, among[who]))
    print(json.dumps({"kernel": platform.release(), "what": load.what, "costs": costs}), flush=True)


def measure(program: str, runs: int) -> None:
    with contenders() as (lab, everyone):
        direct = {who: everyone[who] for who in (PLAIN, PLAIT)}
        for load, among in ((REQUEST, everyone), (CONNECTION, everyone), (STREAM, direct)):
            take_turns(lab, program, load, among, runs)
        use_whole_batches(lab)
        take_turns(lab, program, BATCHED, direct, runs)


def add(record: Record, *, kernel: str, what: str, costs: Mapping[str, Sequence[float]]) -> None:
    for who, own in costs.items():
        record.add(what, own, who=who, at=kernel, unit="instructions")
        if who != PLAIN:
            ratios = [plain / each for plain, each in zip(costs[PLAIN], own, strict=True)]
            record.add(f"{what}, against {PLAIN}", ratios, who=who, at=kernel, unit="×")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--suites", nargs="+", default=["bookworm", "trixie"], help="releases of Debian")
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        measure(options.inside, options.runs)
        return
    record = Record("instructions")
    # The emulated machine would take minutes to compile these.
    subprocess.run([sys.executable, "-m", "compileall", "-q", "src", "bench"], check=True)
    with tempfile.TemporaryDirectory() as folder:
        program = f"{folder}/exchanges"
        subprocess.run(["gcc", "-O2", "-pthread", "-o", program, FRAME / "exchanges.c"], check=True)
        inside = sys.executable, __file__, "--inside", program, "--runs", str(options.runs)
        for suite in options.suites:
            command = [FRAME / "emulated", suite, *inside]
            done = subprocess.run(
                command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False
            )
            if done.returncode:
                sys.exit(f"the machine with {suite} has failed:\n{done.stdout}")
            for line in done.stdout.splitlines():
                if line.startswith("{"):
                    add(record, **json.loads(line))


if __name__ == "__main__":
    main()
