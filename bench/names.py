"""How many DNS queries one host answers, and what that costs flows that change meanwhile.

    bench/run names [--rounds 5] [--rate 12000] [--seconds 4] [--clients 4]

Containers of one host ask by dnsperf, at an even rate and for names of endpoints of both families; what is
answered crosses the switch twice. A stub host's endpoint changes its address in the store every 20 ms; the
clock starts before the commit and stops when the switch reports that it has the flow. Rounds with and without
queries take turns. The switch (userspace), the agent, the resolver, the store's client and dnsperf share the
machine's cores. The containers stand for many, so per-port limits do not apply to them.
"""

import argparse
import os
import re
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from frame import plan
from frame.changing import CHANGE_EVERY_S, Changes, record_updates
from frame.meters import cpu_s, pids, wait_calm
from frame.plait import Plait, plait
from frame.record import Record
from plait.intent import Intent
from plait.lab.endpoint import Endpoint as Container
from plait.lab.lab import Lab

NAMES = 500
"""Different ones, which are asked for over and over."""


@dataclass
class Asked:
    """Results of all clients of a round."""

    sent: int
    answered: int
    per_s: float
    latency_ms: float


def gateway(lab: Lab, network: str) -> str:
    async def find(intent: Intent) -> str:
        subnets = await intent.subnets.list(network)
        return next(each.gateway for each in subnets if each.version == 4 and each.gateway)

    return lab.frontend.run(find)


@contextmanager
def questions() -> Iterator[str]:
    """A file as dnsperf reads it."""
    with tempfile.NamedTemporaryFile("w", suffix=".txt") as file:
        for number in range(NAMES):
            name = f"client{number % 4}" if number % 2 else f"nobody{number}"
            file.write(f"{name}.plait.internal {'A' if number % 4 < 2 else 'AAAA'}\n")
        file.flush()
        yield file.name


def begin(client: Container, at: str, file: str, *, rate: int, seconds: float) -> "subprocess.Popen[str]":
    words = f"dnsperf -s {at} -d {file} -l {seconds:g} -Q {rate} -c 4 -T 1 -q 400 -t 2"
    command = ["ip", "netns", "exec", client.namespace, *words.split()]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def totals(texts: Sequence[str]) -> Asked:
    """Return the sum of all clients; the latency is the slowest one's mean."""

    def number(text: str, what: str) -> float:
        found = re.search(rf"{what}:\s+([0-9.]+)", text)
        if found is None:
            raise SystemExit(f"dnsperf printed no {what!r}:\n{text}")
        return float(found.group(1))

    return Asked(
        sent=sum(int(number(text, "Queries sent")) for text in texts),
        answered=sum(int(number(text, "Queries completed")) for text in texts),
        per_s=sum(number(text, "Queries per second") for text in texts),
        latency_ms=1000 * max(number(text, r"Average Latency \(s\)") for text in texts),
    )


def resolver_pid(lab: Lab) -> int:
    path = lab.host("h1").directory / "agent.resolver.sock.pid"
    return int(path.read_text().split()[0])


def measure(record: Record, contender: Plait, options: argparse.Namespace) -> None:
    lab = contender.lab
    network = lab.frontend.run(lambda intent: intent.networks.get(plan.TESTED)).id
    clients = [
        lab.endpoint(f"client{number}", network=network, host="h1", addresses=(f"10.0.3.{number + 1}",))
        for number in range(options.clients)
    ]
    at = gateway(lab, network)
    changes = Changes(contender, network)
    changes.begin()
    count = int(options.seconds / CHANGE_EVERY_S / 2)
    agent, resolver = pids(lab)["h1/agent"], resolver_pid(lab)
    quiet: list[float] = []
    loaded: list[float] = []
    rounds: list[Asked] = []
    shares: list[float] = []
    of_agent: list[float] = []
    with questions() as file:
        for _ in range(options.rounds):
            wait_calm([lab])
            quiet += changes.latencies_ms(count)
            used, used_by_agent, began = cpu_s(resolver), cpu_s(agent), time.monotonic()
            with ExitStack() as running:
                rate = options.rate // options.clients
                processes = [
                    running.enter_context(begin(each, at, file, rate=rate, seconds=options.seconds))
                    for each in clients
                ]
                loaded += changes.latencies_ms(count)
                rounds.append(totals([process.communicate(timeout=60)[0] for process in processes]))
            took_s = time.monotonic() - began
            shares.append(100 * (cpu_s(resolver) - used) / took_s)
            of_agent.append(100 * (cpu_s(agent) - used_by_agent) / took_s)
    report(record, rounds, quiet, loaded, shares, of_agent, options.rate)


def report(
    record: Record,
    rounds: Sequence[Asked],
    quiet: Sequence[float],
    loaded: Sequence[float],
    shares: Sequence[float],
    of_agent: Sequence[float],
    rate: int,
) -> None:
    at = f"{rate:,} questions/s"
    answers = [each.per_s for each in rounds]
    record.add("names, answers", answers, at=at, unit="1/s")
    record.add("names, answered", [100 * each.answered / each.sent for each in rounds], at=at, unit="%")
    record.add("names, until the answer, mean", [each.latency_ms for each in rounds], at=at)
    record.add("resolver's CPU", shares, at=at, unit="% of a core")
    record.add("agent's CPU", of_agent, at=at, unit="% of a core")
    record_updates(record, quiet, loaded, at_rest="no questions", at=at)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--rate", type=int, default=12_000)
    parser.add_argument("--seconds", type=float, default=4)
    parser.add_argument("--clients", type=int, default=4)
    options = parser.parse_args()
    record = Record("names")
    with plait(f"b{os.getpid()}-names", "sqlite", port_first_packets_per_s=0) as contender:
        measure(record, contender, options)


if __name__ == "__main__":
    main()
