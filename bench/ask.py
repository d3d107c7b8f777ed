"""What a host saves by on-demand lookup, and how long its first packets wait.

    bench/run ask [--ports 10000] [--peers 20] [--store etcd]

Two hosts have 20 endpoints each, in pairs; all others are on hosts that exist in the store alone. All have an
IPv4 and an IPv6 address. Before each round the guests forget their neighbours, and hosts with on-demand
lookup forget all endpoints of other hosts. A datagram's clock runs from its sending to its arrival, with ARP
or ND. The sender's host does a lookup; if the ports are in a security group, the receiver's host does, too.
For a ping both always do.
"""

import argparse
import socket
import time
from collections.abc import Callable
from functools import partial

from frame import plan
from frame.meters import memory_mb, pids, wait_calm
from frame.plait import Plait
from frame.record import Record
from plait.intent import Intent, PortSpec
from plait.lab.answering import client_socket
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.model.entities import ReachMode

REST_S = 0.08
"""Between two first packets, so that each finds the hosts at rest."""
_PORT = 9999
_GROUP = "all"

Clock = Callable[[Endpoint, Endpoint, str], float | None]
"""Returns the milliseconds of a first packet to an address; None if it is lost."""


def datagram_ms(sender: Endpoint, receiver: Endpoint, address: str) -> float | None:
    with (
        client_socket(sender, address, socket.SOCK_DGRAM, 2) as out,
        client_socket(receiver, address, socket.SOCK_DGRAM, 2) as arriving,
    ):
        arriving.bind((address, _PORT))
        began = time.perf_counter()
        out.sendto(b"first", (address, _PORT))
        try:
            arriving.recv(64)
        except TimeoutError:
            return None
        return 1000 * (time.perf_counter() - began)


def ping_ms(sender: Endpoint, receiver: Endpoint, address: str) -> float | None:
    report = sender.ping(address, count=1, wait_s=2)
    return None if report.lost else 1000 * report.rtts_s[0]


class Scene:
    """The network, and its pairs of real endpoints."""

    def __init__(self, lab: Lab, *, ports: int, peers: int, store: str) -> None:
        self.lab, self.ports, self.mode = lab, ports, ReachMode.ASK

        async def work(intent: Intent) -> None:
            await intent.networks.create("n", subnets=["10.0.0.0/16", "fd00::/64"], reach=self.mode)
            await intent.groups.create(_GROUP)

        lab.frontend.run(work)
        background = Plait(lab, store, {})
        background.make_stubs()
        self.pairs = [
            (lab.endpoint(f"a{n}", network="n", host="h1"), lab.endpoint(f"b{n}", network="n", host="h2"))
            for n in range(peers)
        ]
        hosts = sorted(f"stub{n % plan.STUBS}" for n in range(ports - 2 * peers))
        specs = [PortSpec(network="n", host=host, groups=(_GROUP,)) for host in hosts]
        background.announce(lab.frontend.run(lambda intent: intent.ports.create_many(specs), timeout_s=600))

    def set(self, mode: ReachMode, *, is_filtered: bool) -> None:
        async def work(intent: Intent) -> None:
            if mode is not self.mode:
                await intent.networks.set("n", reach=mode)
            for end in (end for pair in self.pairs for end in pair):
                await intent.ports.set(end.name, groups=(_GROUP,) if is_filtered else ())

        self.lab.frontend.run(work)
        self.mode = mode
        self.forget()

    def forget(self) -> None:
        """Wait until each host knows no more than it has to, and rests."""
        known = len(self.pairs) if self.mode is ReachMode.ASK else self.ports

        def is_settled(host: str) -> bool:
            status = self.lab.host(host).ask("status")
            return bool(status["endpoints"] == known and not status["pending"])

        for end in (end for pair in self.pairs for end in pair):
            end.exec("ip", "neigh", "flush", "all")
        for host in self.lab.hosts:
            wait_until(partial(is_settled, host), f"{host} has {known} endpoints", timeout_s=120, every_s=0.2)
        wait_calm([self.lab], patience_s=0.5)

    def first_packets(self, clock: Clock, version: int) -> list[float | None]:
        self.forget()
        times = []
        for sender, receiver in self.pairs:
            time.sleep(REST_S)
            times.append(clock(sender, receiver, receiver.v4 if version == 4 else receiver.v6))
        return times

    def flows(self) -> int:
        """Return the flows of h1 while it talks to all its peers."""
        peers = [address for _, peer in self.pairs for address in peer.addresses]
        pings = Pinger(self.pairs[0][0].namespace, peers, interval_s=0.005).start()
        assert pings.wait_answered(3 * len(peers))
        flows = len(self.lab.host("h1").switch.ofctl("dump-flows", "br-int", "--no-stats").splitlines())
        pings.stop()
        return flows


def measure(record: Record, scene: Scene, *, at: str) -> int:
    """Record the figures of the scene as it is set, and return its flows."""
    who, lost = f"reach {scene.mode}", 0
    for what, clock in (("first datagram", datagram_ms), ("first ping and its answer", ping_ms)):
        for version in (4, 6):
            times = scene.first_packets(clock, version)
            lost += times.count(None)
            arrived = [each for each in times if each is not None]
            record.add(f"{what}, IPv{version}", arrived, who=who, at=at)
    record.add("first packets lost", [lost], who=who, at=at, unit="")
    flows = scene.flows()
    record.add("flows", [flows], who=who, at=at, unit="")
    record.add("agent's memory", [memory_mb(pids(scene.lab)["h1/agent"])], who=who, at=at, unit="MB")
    return flows


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--ports", type=int, default=10_000)
    parser.add_argument("--peers", type=int, default=20)
    parser.add_argument("--store", default="etcd")
    options = parser.parse_args()
    record = Record("ask")
    cases = {
        is_filtered: f"{options.ports:,} ports" + ", one group" * is_filtered for is_filtered in (False, True)
    }
    flows: dict[tuple[ReachMode, bool], int] = {}
    with Lab.up(hosts=2, store=options.store) as lab:
        lab.start_agents(ask_idle_s=2)  # Longer than a round, so that nothing is forgotten during one.
        scene = Scene(lab, ports=options.ports, peers=options.peers, store=options.store)
        for mode in (ReachMode.ASK, ReachMode.ALL):
            for is_filtered, at in cases.items():
                scene.set(mode, is_filtered=is_filtered)
                flows[mode, is_filtered] = measure(record, scene, at=at)
    for is_filtered, at in cases.items():
        percent = 100 * flows[ReachMode.ASK, is_filtered] / flows[ReachMode.ALL, is_filtered]
        record.add("flows of reach ask, of all", [percent], at=at, unit="%")


if __name__ == "__main__":
    main()
