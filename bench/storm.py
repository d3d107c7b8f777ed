"""The fate of new connections to a service whose backends come and go.

    bench/run storm [--seconds 20] [--rate 500]

Two hosts, sqlite. A service with three backends, two of which serve at any time, on both hosts; four clients,
two on each host, connect by IPv4 or IPv6, ask who is there and hang up. Twice a second one backend is added,
drained or, half a second after it was drained, removed.
"""

import argparse
import itertools
import os
import time
from collections.abc import Sequence
from contextlib import ExitStack

from tests.support.traffic.storm import Storm

from frame.plait import plait
from frame.record import Record
from plait.intent import Intent
from plait.intent.services.service_spec import ServiceSpec
from plait.lab.answering import TCP_PORT, Answering
from plait.lab.endpoint import Endpoint as Container
from plait.lab.lab import Lab
from plait.model.security.policy import Protocol
from plait.model.services import ServicePort

NETWORK, PREFIXES = "shops", ("10.50.0.0/24", "fd00:50::/64")
CLIENTS, BACKENDS = 4, 3
STEP_S = 0.5


class Shop:
    """One service, and the containers that may serve in it."""

    def __init__(self, lab: Lab, servers: Sequence[Container]) -> None:
        self._lab = lab
        network = lab.frontend.run(lambda intent: intent.networks.get(NETWORK)).id
        spec = ServiceSpec(name="shop", network=network, ports=(ServicePort(Protocol.TCP, 80, TCP_PORT),))
        self.service = lab.frontend.run(lambda intent: intent.services.create(spec))
        self._servers = servers

    def change(self, what: str, number: int) -> None:
        """`add`, `drain` or `remove` one of the servers."""
        port = self._servers[number % len(self._servers)].record.port or ""

        async def work(intent: Intent) -> None:
            await getattr(intent.backends, what)(self.service.id, port)

        self._lab.frontend.run(work)


def storm(lab: Lab, stack: ExitStack, seconds: float) -> tuple[list[Storm], int, float]:
    """The clients after it, how many changes there were, and how long it took."""
    lab.network(NETWORK, *PREFIXES)
    hosts = itertools.cycle(lab.hosts)
    servers = [lab.endpoint(f"server-{n}", network=NETWORK, host=next(hosts)) for n in range(BACKENDS)]
    clients = [lab.endpoint(f"client-{n}", network=NETWORK, host=next(hosts)) for n in range(CLIENTS)]
    for each in servers:
        stack.enter_context(Answering(each))
    shop = Shop(lab, servers)
    shop.change("add", 0)
    shop.change("add", 1)
    time.sleep(STEP_S)
    addresses = itertools.cycle(shop.service.ips)
    storms = [Storm(each, next(addresses)).start() for each in clients]
    began, changes = time.monotonic(), 0
    for number in itertools.count():
        for what, whom in (("add", number + 2), ("drain", number), ("remove", number)):
            shop.change(what, whom)
            changes += 1
            time.sleep(STEP_S)
        if time.monotonic() - began > seconds:
            break
    took_s = time.monotonic() - began
    for each in storms:
        each.stop()
    return storms, changes, took_s


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seconds", type=float, default=20)
    parser.add_argument("--rate", type=float, default=500)
    options = parser.parse_args()
    record = Record("storm")
    with ExitStack() as stack:
        contender = stack.enter_context(plait(f"b{os.getpid()}", "sqlite"))
        storms, changes, took_s = storm(contender.lab, stack, options.seconds)
    answered = sum(len(each.answers) for each in storms)
    failed = [reason for each in storms for reason in each.failed]
    at = f"{changes} changes in {took_s:.0f} s"
    record.add("new connections", [answered / took_s], at=at, unit="1/s")
    record.add("failed", [len(failed)], at=at, unit="")
    for reason in sorted(set(failed)):
        print(reason)


if __name__ == "__main__":
    main()
