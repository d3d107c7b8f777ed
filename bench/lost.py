"""How long other hosts keep sending to an unreachable host, and whether they give up one that still forwards.

    bench/run lost [--runs 10] [--hosts 4] [--underlay ipv4]

Each host has an endpoint; the store is an etcd. The last host fails at a random moment: its link is cut, or
all its processes are killed and its link is removed. The clock stops when the last of the other switches has
deleted its flows, as `ovs-ofctl monitor` reports it. Then the host's agent is paused for 6 s of its lease,
while its link loses 30 % of the packets in each direction, and while only h1 can't reach it. On a plain IPv4
underlay, all agents then run while it is cut in two, and while a firewall drops probes.
"""

import argparse
import os
import random
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from itertools import product

from tests.support import power

from frame.parts import Monitor
from frame.record import Record
from plait.flows.pipeline import Table
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.errors import CommandError
from plait.lab.host import AS_INSTALLED, BRIDGE
from plait.lab.lab import Lab
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.wire.tunnel_probe import ECHO_MAC

PAUSE_S = 6.0
"""A lease of 10 s is renewed after each third."""
PROBES = f"-p udp -m string --algo bm --hex-string |{ECHO_MAC:012x}|"
UNDERLAYS = {"ipv4": {}, "ipv6": {"v6_underlay": True}, "mesh": {"encryption": True}, "nat": {"hidden": 1}}


class Stage:
    """A lab whose last host is the victim; the switches of the others are monitored."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        *self._others, self.victim = lab.hosts.values()
        lab.start_agents(timeout_s=90, **AS_INSTALLED)
        lab.network("n", "10.0.0.0/24")
        for host in self._others:
            lab.endpoint(f"on-{host.name}", network="n", host=host.name)
        self.end: Endpoint = lab.endpoint("victim", network="n", host=self.victim.name)
        self._monitors = [Monitor(host) for host in self._others]

    def begin(self) -> float:
        """Wait until all is well, and then for a random part of the probes' period; return the time."""
        self.lab.wait_ready(*self.lab.hosts, timeout_s=90)
        self.until(is_known=True)
        time.sleep(1.5 + random.random() / 2)
        for monitor in self._monitors:
            monitor.begin()
        return time.time()

    def until(self, *, is_known: bool) -> None:
        """Wait until all other switches forward to the victim's endpoint, or none does."""
        match = f"table={Table.L2},dl_dst={self.end.mac}"
        wait_until(
            lambda: all(
                (self.end.mac in host.switch.ofctl("dump-flows", BRIDGE, match)) == is_known
                for host in self._others
            ),
            "all switches agree",
            timeout_s=60,
            every_s=0.25,
        )

    def changes(self) -> list[float]:
        """Return when the other switches changed flows since `begin`."""
        return [at for monitor in self._monitors for at in monitor.flows()]

    def took_ms(self, since: float, *, is_known: bool) -> float:
        self.until(is_known=is_known)
        return 1000 * (max(self.changes()) - since)

    def set_link(self, state: str) -> None:
        netns.ip_batch([f"link set {self.victim.name} {state}"], namespace=self.lab.settings.fabric)


def link_cut(stage: Stage) -> tuple[float, float]:
    """Return the milliseconds until the host is withdrawn, and until it is back."""
    began = stage.begin()
    stage.set_link("down")
    withdrawn_ms = stage.took_ms(began, is_known=False)
    mended = time.time()
    stage.set_link("up")
    return withdrawn_ms, stage.took_ms(mended, is_known=True)


def power_cut(stage: Stage) -> float:
    """Return the milliseconds until the host is withdrawn."""
    began = stage.begin()
    power.cut(stage.lab, stage.victim.name)
    withdrawn_ms = stage.took_ms(began, is_known=False)
    with suppress(CommandError):  # The link may have gone with the host's namespace already.
        stage.end.exec("ip", "link", "del", "eth0")
    power.restore(stage.lab, stage.victim.name)
    stage.victim.start_agent(**AS_INSTALLED)
    stage.end.relink(stage.victim)
    return withdrawn_ms


@contextmanager
def dropping(stage: Stage, *matches: str) -> Iterator[None]:
    """Have the fabric's bridge drop packets; it needs the module br_netfilter."""
    settings = stage.lab.settings
    iptables = f"ip netns exec {settings.fabric} {'ip6tables' if settings.v6_underlay else 'iptables'}"
    for each in matches:
        run(f"{iptables} -A FORWARD {each} -j DROP".split())
    yield
    assert "-c 0 0" not in run(f"{iptables} -v -S FORWARD".split()).partition("\n")[2], "nothing was dropped"
    run(f"{iptables} -F FORWARD".split())


def changes_while_paused(stage: Stage, trouble: Callable[[], AbstractContextManager[object]]) -> int:
    """Return the other switches' changes of flows while the victim's agent can't deny."""
    stage.begin()
    agent = stage.victim.agent
    assert agent is not None
    with trouble():
        agent.id.signal(signal.SIGSTOP)
        time.sleep(PAUSE_S)
        changes = len(stage.changes())
        agent.id.signal(signal.SIGCONT)
    return changes


def changes_while_dropping(stage: Stage, *matches: str) -> int:
    """Return the other switches' changes of flows while all agents run and reach the store."""
    stage.begin()
    with dropping(stage, *matches):
        time.sleep(PAUSE_S)
        return len(stage.changes())


def partitions(lab: Lab) -> Iterator[tuple[str, list[str]]]:
    """Yield faults that stop probes between healthy hosts, each with its matches."""
    addresses = [host.address for host in lab.hosts.values()]
    yield "cut in two", [f"-s {one} -d {other}" for one, other in product(addresses[::2], addresses[1::2])]
    yield "probes to one host dropped", [f"-d {addresses[-1]} {PROBES}"]
    yield "all probes dropped", [PROBES]


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--runs", type=int, default=10)
    parser.add_argument("--hosts", type=int, default=4)
    parser.add_argument("--underlay", choices=UNDERLAYS, default="ipv4")
    options = parser.parse_args()
    record = Record("lost", part="" if options.underlay == "ipv4" else options.underlay)
    with Lab.up(f"b{os.getpid()}", hosts=options.hosts, store="etcd", **UNDERLAYS[options.underlay]) as lab:
        stage, at = Stage(lab), f"{options.hosts} hosts"
        withdrawn, back = zip(*(link_cut(stage) for _ in range(options.runs)), strict=True)
        record.add("link cut: until withdrawn everywhere", withdrawn, at=at)
        record.add("link mended: until known everywhere", back, at=at)
        address = lab.settings.nat_address(stage.victim.index) or stage.victim.address
        lossy = [f"{side} {address} -m statistic --mode random --probability 0.3" for side in ("-s", "-d")]
        for what, trouble in (
            ("agent paused", nullcontext),
            ("and 30 % loss", lambda: dropping(stage, *lossy)),
            ("and cut off from h1", lambda: dropping(stage, f"-s {lab.host('h1').address} -d {address}")),
        ):
            changes = [changes_while_paused(stage, trouble)]
            record.add(f"{what}: changes of other hosts' flows", changes, at=at, unit="")
        for what, matches in partitions(lab) if options.underlay == "ipv4" else ():
            changes = [changes_while_dropping(stage, *matches)]
            record.add(f"{what}: changes of other hosts' flows", changes, at=at, unit="")
        if not lab.settings.encryption:  # `power.restore` can't bring back a host of the mesh.
            killed = [power_cut(stage) for _ in range(options.runs)]
            record.add("power cut: until withdrawn everywhere", killed, at=at)


if __name__ == "__main__":
    main()
