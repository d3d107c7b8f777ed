"""Five hosts and three members of etcd meet one fault after the other, under traffic and random work.

    python -m tests.soak [--minutes 10 | --faults 200] [--seed 1] [--reach evpn] [--only "agent killed" ...]

A round brings about a fault, lets users work, and repairs it. Then the store has to be sound, every port
up, every flow as a fresh compile has it, and every pair of a network has to answer, but none across networks.
All kinds come once before one comes again; after them come rounds with several faults at once. The same seed
brings the same faults to the same hosts. The report lists each outage and its length.

One host has Docker, and all have a cluster's defaults: WireGuard, gossip, self-checks and the host uplink. An
endpoint on each host pings 100 times a second, streams, and uses a service. A full disk is simulated by a
limit on the size of the process's files, and only the clocks of agents and resolvers jump.

Status 1: an endpoint had an unexpected outage, a thread died, or an audit failed, which leaves the lab up.
"""

import argparse
import os
import random
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import islice

from tests.soak.faults import FAULTS
from tests.soak.report import Report
from tests.soak.stage import HOSTS, MEMBERS, Stage
from tests.soak.threads import exit_code_of
from tests.soak.users import Users
from tests.soak.verdict import SETTLE_S, judge
from tests.soak.witnesses import NETWORK, Witnesses

from plait.intent import IntentError
from plait.lab.errors import LabError
from plait.lab.lab import Lab
from plait.store.api import StoreError

SEVERAL = "several at once"
MIXED_ROUNDS = 4
"""For each time that all kinds have come."""
ACT_EVERY_S = 0.7


def main() -> int:
    options = _options()
    print(f"seed {options.seed}", flush=True)
    lab = Lab.up(f"soak-{os.getpid()}", hosts=HOSTS, cluster=True, members=MEMBERS, persistent=True)
    report = Report()
    try:
        _run(lab, options, report)
    except (LabError, IntentError, StoreError, AssertionError) as error:
        print(f"FAILED with seed {options.seed}: {error}\nthe lab stands: plait lab down --name {lab.name}")
        lab.close()
        return 1
    except BaseException:
        lab.down()
        raise
    finally:
        print(report)
    lab.down()
    return int(bool(report.breaches))


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--minutes", type=float, default=10.0)
    length.add_argument("--faults", type=int, help="so many rounds")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--containers", type=int, default=15)
    parser.add_argument("--reach", default="", help="the agents' option, in place of a cluster's")
    for flag, meaning in (("--only", "a kind that is to come"), ("--without", "a kind that is left out")):
        parser.add_argument(flag, action="append", default=[], choices=FAULTS, metavar="KIND", help=meaning)
    return parser.parse_args()


def _run(lab: Lab, options: argparse.Namespace, report: Report) -> None:
    # Users have dice of their own, because their actions depend on which ones succeed.
    choose = random.Random(options.seed)
    stage = Stage(lab, options.reach, random.Random(options.seed))
    users = Users(lab, random.Random(options.seed), options.containers)
    stage.begin()
    users.begin()
    kinds = [
        kind
        for kind in options.only or FAULTS
        if kind not in options.without and (stage.speakers or FAULTS[kind].hits != "gobgp")
    ]
    with ExitStack() as serving:
        witnesses = Witnesses(lab, serving)
        stage.offer_to_docker(NETWORK)
        witnesses.wait_all_talk()
        until = time.monotonic() + 60 * options.minutes
        rounds = _rounds(kinds, stage, choose, is_mixed=not options.only)
        for number, faults in enumerate(islice(rounds, options.faults), 1):
            lasts_s = max(choose.uniform(*FAULTS[kind].lasts_s) for kind in faults)
            _say(f"{number}: {', '.join(f'{k} ({h})' for k, h in faults.items())} for {lasts_s:.1f} s")
            _say(_round(stage, users, witnesses, report, faults=faults, lasts_s=lasts_s))
            judge(stage, users)
            if options.faults is None and time.monotonic() > until:
                break
    _say("every audit was clean")


def _rounds(
    kinds: Sequence[str], stage: Stage, choose: random.Random, *, is_mixed: bool
) -> Iterator[dict[str, str]]:
    """Yield the faults of each round, with what they hit: a host or "store", each once at most."""

    def aimed(chosen: Sequence[str]) -> dict[str, str]:
        hosts = choose.sample(list(stage.lab.hosts), len(chosen))
        fixed = {"store": "store", "docker": stage.engine.host.name}
        by_victim = {fixed.get(FAULTS[k].hits, host): k for k, host in zip(chosen, hosts, strict=True)}
        return {kind: victim for victim, kind in by_victim.items()}

    while True:
        yield from (aimed([kind]) for kind in choose.sample(kinds, len(kinds)))
        for _ in range(MIXED_ROUNDS if is_mixed else 0):
            yield aimed(choose.sample(kinds, min(3, len(kinds))))


def _round(
    stage: Stage,
    users: Users,
    witnesses: Witnesses,
    report: Report,
    *,
    faults: dict[str, str],
    lasts_s: float,
) -> str:
    lab = stage.lab
    with witnesses.listening(faults.values()) as (near, far):
        with ExitStack() as lasting:
            for kind, victim in faults.items():
                lasting.enter_context(FAULTS[kind].happen(stage, lab.hosts.get(victim, lab.host("h1"))))
            ends = time.monotonic() + lasts_s
            while time.monotonic() < ends:
                users.act()
                time.sleep(max(0, min(ACT_EVERY_S, ends - time.monotonic())))
        stage.wait_ready(timeout_s=SETTLE_S)
        witnesses.wait_all_talk()
    kind, *more = faults
    return report.add(SEVERAL if more else kind, near, far, is_heard=bool(more) or FAULTS[kind].is_heard)


def _say(what: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {what}", flush=True)


if __name__ == "__main__":
    sys.exit(exit_code_of(main))
