"""How much later a DNS answer arrives when a rule with a domain has to open its address first.

    bench/run domains [--names 500]

Two containers of one host take turns, one in no security group and one with a rule for `*.example.com`. Each
query has a fresh name and address, so the resolver asks the upstream server, and the switch gets flows.
"""

import argparse
import os
import time

from tests.support.internet import Internet, address_of, resolve, upstream_of

from frame.record import Record
from plait.intent import Intent
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.model.security.policy import Action, Direction


def answer_ms(client: Endpoint, name: str) -> float:
    began = time.perf_counter()
    if (answer := resolve(client, name)) != address_of(name):
        raise SystemExit(f"{name} was answered with {answer}")
    return 1000 * (time.perf_counter() - began)


async def create_group(intent: Intent) -> None:
    await intent.groups.create("sandbox", egress=Action.DENY)
    await intent.rules.add("sandbox", Direction.EGRESS, domain="*.example.com")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--names", type=int, default=500)
    names, record = parser.parse_args().names, Record("domains")
    with Lab.up(f"b{os.getpid()}-dom", hosts=1, outside=True) as lab, Internet().serving(lab):
        lab.start_agents(dns_upstreams=upstream_of(lab))
        lab.network("net", "10.0.0.0/24")
        lab.frontend.run(create_group)
        clients = [
            lab.endpoint(name, network="net", host="h1", groups=groups)
            for name, groups in (("free", ()), ("held", ("sandbox",)))
        ]
        for each in clients:
            each.exec("ip", "route", "replace", "default", "via", "10.0.0.1")
        pairs = [
            [answer_ms(each, f"v6-{number + 1}.{each.name}.example.com") for each in clients]
            for number in range(names)
        ]
    record.add("answer, not held", [free for free, _ in pairs])
    record.add("answer, held", [held for _, held in pairs])
    record.add("a held answer is later by", [held - free for free, held in pairs])


if __name__ == "__main__":
    main()
