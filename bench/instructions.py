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
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from frame.counting import (
    CONNECTION,
    OURS,
    REQUEST,
    STREAM,
    Contender,
    emulate,
    take_turns,
)
from frame.pair import take_large_packets
from frame.record import Record
from peers import plain_wireguard
from plait.intent import Intent, egress
from plait.intent.services.service_spec import ServiceSpec
from plait.lab.endpoint import Endpoint
from plait.lab.host import UNDERLAY_LINK
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.policy import Protocol
from plait.model.services import ServicePort

PLAIN, PLAIT = "plain WireGuard", "Plait"
ONE_BACKEND, TWO_BACKENDS = "Plait, a service with one backend", "Plait, a service with two backends"
THEIRS = ("h3", "h4")
LIKE_DOCKER = """table ip docker {
    chain published { tcp dport 81 dnat to 172.17.0.2; }
    chain in { type nat hook prerouting priority -100; fib daddr type local jump published; }
    chain own { type nat hook output priority -100; fib daddr type local jump published; }
    chain out { type nat hook postrouting priority 100; ip saddr 172.17.0.0/16 masquerade; }
}"""
BATCHED = STREAM._replace(what="a byte of a stream in whole batches")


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
        yield lab, {PLAIN: Contender(plain[1].v4, 80, [end.namespace for end in plain]), **on_plait(lab)}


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

        return Contender(run(create), port, [end.namespace for end in (client, *backends)])

    found = {
        PLAIT: Contender(servers[0].v4, 80, (client.namespace, servers[0].namespace)),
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


def measure(program: str, runs: int) -> None:
    with contenders() as (lab, everyone):
        direct = {who: everyone[who] for who in (PLAIN, PLAIT)}
        for load, among in ((REQUEST, everyone), (CONNECTION, everyone), (STREAM, direct)):
            take_turns(lab, program, load, among, runs)
        use_whole_batches(lab)
        take_turns(lab, program, BATCHED, direct, runs)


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
    for suite in options.suites:
        emulate(record, suite, __file__, options.runs)


if __name__ == "__main__":
    main()
