"""What a container that misbehaves costs its neighbour on the same host.

    bench/run noisy [--rounds 3] [--rates 2000,40000] [--seconds 1] [--only DHCP ...]
    bench/run noisy --no-fast-path --compare         the userspace switch alone; also without per-port limits
    scripts/kernel -- bench/run noisy --compare      the kernel's datapath
    bench/run noisy --ports 8 --compare              the flood of a project; also without its limit

The noisy one sends whole frames of one kind at an even rate. Its neighbour is in another project, and both
are filtered. In turns it pings another host, opens a connection there, and asks its own host for a name and
for its lease; it asks again 2 ms after each answer.

Sender, switch and agent share the machine's cores, and no network can give back the sender's own CPU. So
before each round the same sender floods a dead end, a veth pair in its container, and the ratio is taken
against that. The ratio to an idle machine is shown, too. A flood begins with a burst that its rate limit lets
pass: the first half second counts for the longest wait and for losses, but not for the percentile.

Each kind has a row at the highest rate; at the others only the worst kind has one.
"""

import argparse
import multiprocessing
import os
import socket
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count, cycle, islice
from statistics import median
from typing import NamedTuple

import dns.message
from tests.support.traffic import crafted
from tests.support.traffic.wire import Wire

from dhcp import request
from frame.figures import percentile
from frame.record import Record
from plait.flows.alias import SERVICES_MAC
from plait.lab.answering import TCP_PORT, Answering, client_socket, connect
from plait.lab.endpoint import Endpoint
from plait.lab.errors import LabError
from plait.lab.lab import Lab, uses_kernel_datapath
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.wire.internet import ETH_IPV4, PROTO_UDP

GATEWAY = "10.0.0.1"
PATIENCE_S = 0.5
BURST_S = 0.002
ONSET_S = 0.5
PORTS = 60_000
DEAD_END = "dead0"
BROADCAST = "ff:ff:ff:ff:ff:ff"
_MORE_FRAGMENTS = 0x2000


def noises(own: Endpoint, far: Endpoint) -> dict[str, Callable[[int], bytes]]:
    """Return for each kind of noise what makes its frame with a number."""
    me, it = (own.mac, own.v4), (far.mac, far.v4)
    flows, question = count(), _query(own.name)

    def nobody(number: int) -> str:
        return f"10.0.{1 + number // 250 % 250}.{1 + number % 250}"

    def new_ports() -> dict[str, int]:
        high, low = divmod(next(flows), PORTS)
        return {"sport": 1024 + low, "dport": 10_000 + high}

    def solicitation(number: int) -> bytes:
        number %= 1 << 16
        target = socket.inet_pton(socket.AF_INET6, f"fd00::1:{number:x}")
        group = f"ff02::1:ff01:{number:x}"
        return crafted.icmpv6(
            (own.mac, own.v6), (crafted.multicast_mac(group), group), b"\x87" + bytes(7) + target
        )

    def fragment(number: int) -> bytes:
        id = number % (1 << 16)
        packet = crafted.ip(own.v4, far.v4, PROTO_UDP, bytes(1024), fragment=_MORE_FRAGMENTS, id=id)
        return crafted.ethernet(own.mac, far.mac, ETH_IPV4, packet)

    def query(number: int) -> bytes:
        return crafted.udp(me, (SERVICES_MAC, GATEWAY), question, sport=1024 + number % PORTS, dport=53)

    return {
        "first packets": lambda number: crafted.udp(me, it, b"", **new_ports()),
        "connections": lambda number: crafted.syn(me, it, **new_ports()),
        "ARP": lambda number: crafted.arp(
            own.mac, BROADCAST, operation=1, sender=me, target=("00:00:00:00:00:00", nobody(number))
        ),
        "ND": solicitation,
        "DHCP": lambda number: request(own.mac, own.v4),
        "DNS": query,
        "fragments": fragment,
        "foreign addresses": lambda number: crafted.udp((own.mac, nobody(number)), it, b""),
    }


def _query(name: str) -> bytes:
    return dns.message.make_query(name, "A").to_wire()


Frames = dict[Endpoint, list[bytes]]
"""The frames of each sender."""


@contextmanager
def noise(frames: Frames, device: str, *, rate: int, seconds: float) -> Iterator[None]:
    """A process sends for `seconds`, at `rate` in all; the block ends when it has."""

    def send() -> None:
        with ExitStack() as stack:
            wires = {stack.enter_context(Wire(own.namespace, device)): cycle(frames[own]) for own in frames}
            began, sent = time.monotonic(), 0
            while (passed_s := time.monotonic() - began) < seconds:
                due = int(passed_s * rate / len(wires)) - sent
                for wire, endless in wires.items():
                    wire.send(*islice(endless, due))
                sent += due
                time.sleep(BURST_S)

    sender = multiprocessing.get_context("fork").Process(target=send)
    sender.start()
    yield
    sender.join()


def questions(own: Endpoint, far: Endpoint) -> dict[str, Callable[[], object]]:
    """Return what the neighbour asks; each raises OSError or LabError without an answer."""
    query, lease = _query(own.name), request(own.mac, own.v4)

    def ping() -> None:
        if not Pinger(own.namespace, [far.v4], interval_s=PATIENCE_S).is_answered(tries=1):
            raise TimeoutError

    def name() -> None:
        with client_socket(own, GATEWAY, socket.SOCK_DGRAM, PATIENCE_S) as asking:
            asking.sendto(query, (GATEWAY, 53))
            asking.recv(512)

    def renew() -> None:
        wire.send(lease)
        wire.until(lambda frame: frame[34:38] == struct.pack("!HH", 67, 68), timeout_s=PATIENCE_S)

    wire = Wire(own.namespace)
    opened = partial(connect, own, far.v4, TCP_PORT, patience_s=PATIENCE_S)
    return {"ping": ping, "connection": opened, "name": name, "lease": renew}


def asked_ms(asking: dict[str, Callable[[], object]], seconds: float) -> tuple[list[float], int]:
    """Return how long the answers took, and how many did not come."""
    times, lost, ends = [], 0, time.monotonic() + seconds
    for question in cycle(asking.values()):
        if (began := time.monotonic()) > ends:
            break
        try:
            question()
            times.append(1000 * (time.monotonic() - began))
        except (OSError, LabError):
            lost += 1
        time.sleep(BURST_S)
    return times, lost


class Round(NamedTuple):
    """The neighbour's times beside a flood into the dead end, and beside one into the network."""

    dead_end_ms: list[float]
    onset_ms: list[float]
    flood_ms: list[float]
    lost: int


def one_round(frames: Frames, asking: dict[str, Callable[[], object]], *, rate: int, seconds: float) -> Round:
    with noise(frames, DEAD_END, rate=rate, seconds=seconds):
        dead_end_ms, _ = asked_ms(asking, seconds)
    with noise(frames, "eth0", rate=rate, seconds=ONSET_S + seconds):
        onset_ms, lost_first = asked_ms(asking, ONSET_S)
        flood_ms, lost = asked_ms(asking, seconds)
    return Round(dead_end_ms, onset_ms, flood_ms or [1000 * PATIENCE_S], lost_first + lost)


def ratios(rounds: list[Round]) -> list[float]:
    """Return each round's p99 against that beside the dead end."""
    dead_end_ms = median(percentile(each.dead_end_ms or [1000 * PATIENCE_S], 99) for each in rounds)
    return [percentile(each.flood_ms, 99) / dead_end_ms for each in rounds]


def report(
    add: Callable[..., object], played: dict[str, list[Round]], shown: list[str], *, rate: int
) -> None:
    at, rounds = f"{rate:,} a second", [each for kind in played.values() for each in kind]
    for kind in shown:
        add("p99, against a dead end", ratios(played[kind]), at=f"{kind}, {at}", unit="×")
    add("p99", [percentile(each.flood_ms, 99) for each in rounds], at=f"all kinds, {at}")
    add("longest wait", [max(each.onset_ms + each.flood_ms) for each in rounds], at=f"all kinds, {at}")
    add("questions lost", [each.lost for each in rounds], at=f"all kinds, {at}", unit="")


def project(lab: Lab, name: str, *, ports: int = 1) -> tuple[list[Endpoint], Endpoint]:
    """Return endpoints on the first host and one on the second, in a project, network and group of theirs."""
    with lab.frontend.in_project(name):
        lab.network(name, "10.0.0.0/16", "fd00::/64")
        lab.frontend.run(lambda intent: intent.groups.create(name))
        *near, far = (
            lab.endpoint(f"{name}-{number}", network=name, host=host, groups=(name,))
            for number, host in enumerate(["h1"] * ports + ["h2"])
        )
    for each in near:
        wait_until(partial(each.reaches, far.v4), f"{each.name} reaches {far.name}")
    return near, far


def measure(record: Record, options: argparse.Namespace, who: str, rates: list[int], **agent: int) -> None:
    """Play the floods in a new lab, whose agents have these options."""
    add = partial(record.add, who=who)
    with Lab.up(f"noisy-{os.getpid()}", hosts=2, fast_path=False if options.no_fast_path else None) as lab:
        lab.start_agents(**agent)
        (noisy, its_peer), ((neighbour,), peer) = (
            project(lab, "noisy", ports=options.ports),
            project(lab, "calm"),
        )
        asking, makers = questions(neighbour, peer), {each: noises(each, its_peer) for each in noisy}
        for each in noisy:
            each.exec("ip", "link", "add", DEAD_END, "up", "type", "veth", "peer", "name", "dead1")
            each.exec("ip", "link", "set", "dead1", "arp", "off", "up")

        def rounds_of(kind: str, rate: int) -> Iterator[Round]:
            frames, numbers = Frames(), range(int(rate * (ONSET_S + options.seconds) / len(noisy)))
            for _ in range(options.rounds):
                if not frames or kind == "first packets":  # Repeated, they would be of running flows.
                    frames = {each: list(map(makers[each][kind], numbers)) for each in noisy}
                yield one_round(frames, asking, rate=rate, seconds=options.seconds)

        with Answering(peer):
            asked_ms(asking, options.seconds)
            calm = [percentile(asked_ms(asking, options.seconds)[0], 99) for _ in range(options.rounds)]
            add("p99", calm, at="no noise")
            for rate in rates:
                played = {kind: list(rounds_of(kind, rate)) for kind in options.only or makers[noisy[0]]}
                worst = max((median(ratios(rounds)), kind) for kind, rounds in played.items())[1]
                report(add, played, [*played] if rate == max(rates) else [worst], rate=rate)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rates", default="2000,40000", help="frames a second")
    parser.add_argument("--seconds", type=float, default=1.0)
    parser.add_argument("--only", action="append", help="a kind of noise")
    parser.add_argument("--ports", type=int, default=1, help="that flood together")
    parser.add_argument("--no-fast-path", action="store_true")
    parser.add_argument("--compare", action="store_true", help="repeat the highest rate without the budgets")
    options = parser.parse_args()
    rates, is_project = [int(each) for each in options.rates.split(",")], options.ports > 1
    parts = {"kernel": uses_kernel_datapath(), "switch-alone": options.no_fast_path, "project": is_project}
    record = Record("noisy", part="-".join(name for name, applies in parts.items() if applies))
    measure(record, options, "Plait", rates)
    if options.compare and is_project:
        measure(record, options, "no project's budget", [max(rates)], project_first_packets_per_s=0)
    elif options.compare:
        measure(record, options, "no budgets", [max(rates)], port_first_packets_per_s=0)


if __name__ == "__main__":
    main()
