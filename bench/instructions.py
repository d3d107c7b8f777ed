"""The instructions that traffic costs on Debian's kernel, with the agents, beside Docker's own networks.

    bench/run instructions [--rows PATTERN] [--contenders peer default on] [--runs 5] [--suite bookworm]

Real agents and Debian's newest Docker run in QEMU, whose clock counts instructions, so this machine may be
busy. Nothing is stopped. A figure has what a load adds to the same lab at rest: in both hosts with their
daemons, the wire, the client and the server. The rest has its own row. A ratio is the peer's median divided
by each of Plait's runs, so above 1 Plait is cheaper.

A run lasts 2 s, after a warm-up. A small program sends requests of 64 bytes on one connection (2,000 a
second), opens connections with one request each (400), or downloads (125 MB). Through WireGuard it sends
fewer. Each daemon is counted with its cheapest run, at rest as under load. So work that recurs at least every
2 s is included, and rarer work, which would swamp a count, is not.

The project's peer is a Docker bridge on each of two hosts without Plait, routed over plain WireGuard. It
neither filters nor balances, and has no `br_netfilter`. With the fast path on, an open connection between
containers is counted once it is in the cache. The slow pool has 100 connections with a group and a service,
which were busy 15 s before the count, and now have one request a second each. Its runs last 10 s.

A visitor is wrk on four open connections. The shop is a minimal application in Python, which sends three
queries to PostgreSQL on the other host. The page is one of nginx. The peer's Caddy has its defaults.

In the swarm, a client asks the virtual address of three tasks on the other node. Plait has no groups there,
and encrypts only beside the overlay with IPsec.
"""

import argparse
import json
import platform
import re
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import cache, partial
from statistics import median
from typing import NamedTuple

from frame import counted_labs as labs
from frame import counting, database, emulator
from frame.counted_labs import DEFAULT, FAST, PEER
from frame.counting import Exchanges, Visits
from frame.record import Record
from peers.docker_release import NEWEST, use_docker_of
from plait.lab.errors import require

CONTENDERS = {PEER: "", DEFAULT: "Plait", FAST: "Plait with the fast path"}
BRIDGE, WIREGUARD, OVERLAY = "Docker's bridge", "plain WireGuard", "Docker's overlay"

REQUEST = Exchanges("a request", 2000)
CONNECTION = Exchanges("a connection", 400, connections=0)
DOWNLOAD = Exchanges("a MB of a download", 125, answer_bytes=1_000_000)
PLAIN = REQUEST, CONNECTION, DOWNLOAD
ENCRYPTED = REQUEST._replace(per_s=1200), CONNECTION._replace(per_s=200), DOWNLOAD._replace(per_s=5)
SLOW_POOL = Exchanges("a request of a slow pool", 100, connections=100, seconds=10)
# Caddy collects its garbage every few hundred requests.
SHOP = Visits("the shop by HTTPS", "https://shop.example.com/", 500)
PUBLISHED_SHOP = Visits("the shop by a published port", f"http://shop:{labs.APPLICATION_PORT}/", 300)
PAGE = Visits("a page by HTTPS", "https://page.example.com/", 500)
POST = PAGE._replace(what="a POST by HTTPS", method="POST")


class Row(NamedTuple):
    """The first of the `contenders` is the measure of the others, and is called `peer`."""

    path: str
    load: Exchanges | Visits
    peer: str
    contenders: tuple[str, ...] = tuple(CONTENDERS)

    @property
    def name(self) -> str:
        return f"{self.path}: {self.load.what}"


ROWS = (
    *(Row(path, load, BRIDGE) for path in (labs.PUBLISHED, labs.EGRESS, labs.WITHIN) for load in PLAIN),
    *(Row(labs.BETWEEN, load, WIREGUARD) for load in ENCRYPTED),
    *(Row(labs.TRACKED_WITHIN, load, BRIDGE) for load in PLAIN),
    *(Row(labs.TRACKED_BETWEEN, load, WIREGUARD) for load in ENCRYPTED),
    *(Row(labs.VISITOR, load, f"{BRIDGE} and {WIREGUARD}") for load in (SHOP, PUBLISHED_SHOP)),
    *(Row(labs.VISITOR, load, BRIDGE, (PEER, DEFAULT)) for load in (PAGE, POST)),
    Row(labs.TRACKED_WITHIN, SLOW_POOL, CONTENDERS[DEFAULT], (DEFAULT, FAST)),
    *(Row(labs.SWARM, load, OVERLAY) for load in PLAIN),
    # The running tasks keep their MTU, which is too large for a download through WireGuard.
    *(Row(labs.ENCRYPTED_SWARM, load, f"{OVERLAY} with IPsec", (PEER, DEFAULT)) for load in ENCRYPTED[:2]),
)


def count(stage: labs.Stage, rows: Sequence[Row], runs: int) -> Iterator[tuple[str, list[float]]]:
    """Yield the figures of a stage, each with its name."""
    stage.lab.close()  # This process would follow the store.
    counting.separate_daemons()
    rest = cache(partial(counting.at_rest, stage.lab, runs=runs))
    windows_of = cache(lambda load, route: load.count(stage.lab, route, runs))
    for row in rows:
        route, requests, at_rest = stage.routes[row.path], row.load.requests, rest(row.load.seconds)
        if row is rows[0]:
            yield f"{stage.name}: a second at rest", [window.per_s for window in at_rest]
        windows = windows_of(row.load, route)
        yield row.name, [cost / requests for cost in row.load.beyond(at_rest, windows)]
        if row.load is SLOW_POOL:
            yield (
                f"{row.name}, with the machine's rest",
                [cost / requests for cost in counting.steady(windows)],
            )


def measure(rows: Sequence[Row], contenders: Sequence[str], runs: int) -> None:
    """Print a line of JSON for each figure. It runs in the emulated machine."""
    chosen = {
        each: [row for row in rows if each in row.contenders and each in contenders] for each in CONTENDERS
    }
    for stage in labs.stages({each: {row.path for row in own} for each, own in chosen.items()}):
        here = [row for row in chosen[stage.contender] if row.path in stage.routes]
        for what, values in count(stage, here, runs) if here else ():
            print(json.dumps([platform.release(), what, stage.contender, values]), flush=True)


def add_figures(record: Record, kernel: str, what: str, costs: dict[str, list[float]]) -> None:
    add = partial(record.add, at=kernel)
    row = max((row for row in ROWS if what.startswith(row.name)), key=lambda row: len(row.name), default=None)
    for contender in (each for each in CONTENDERS if each in costs):
        values, who = costs[contender], CONTENDERS[contender] or (row.peer if row else "the peer")
        add(what, values, who=who, unit="instructions")
        if row and contender != row.contenders[0] and (theirs := costs.get(row.contenders[0])):
            add(f"{what}, against {row.peer}", [median(theirs) / ours for ours in values], who=who, unit="×")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rows", default="", help="a regular expression, such as '^egress|the shop'")
    parser.add_argument("--contenders", nargs="+", choices=CONTENDERS, default=list(CONTENDERS))
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--suite", default="bookworm", help="a release of Debian")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    try:
        rows = [row for row in ROWS if re.search(options.rows, row.name)]
    except re.error as error:
        parser.error(f"--rows {options.rows!r} is no regular expression: {error}")
    if not rows:
        parser.error(
            "\n  ".join([f"no row matches {options.rows!r}; the rows are:", *(r.name for r in ROWS)])
        )
    if options.inside:
        measure(rows, options.contenders, options.runs)
        return
    require("qemu-system-x86_64", "gcc", "wrk", "caddy", "nginx", "pg_ctlcluster")
    use_docker_of(NEWEST)
    counting.compile_program()
    database.create()
    is_whole = len(rows) == len(ROWS) and set(options.contenders) == set(CONTENDERS)
    record = Record("instructions", part="" if is_whole else "part")
    figures: defaultdict[tuple[str, str], dict[str, list[float]]] = defaultdict(dict)
    try:
        for kernel, what, contender, values in emulator.run(__file__, options.suite, memory="4G"):
            print(f"{what} ({contender}):", *(f"{value:,.0f}" for value in values), file=sys.stderr)
            figures[kernel, what][contender] = values
    finally:
        for (kernel, what), costs in figures.items():
            add_figures(record, kernel, what, costs)


if __name__ == "__main__":
    main()
