"""One more container on a host that has 1,000, beside Docker's bridge.

    bench/run crowded-start [--size 1000] [--turns 12] [--docker sid] [--earlier COMMIT]

Each side has a host with the population of `bench/run density`, and all exist at the same time. They take
turns in alternating order, and each ratio is that of one turn. With `--earlier`, the agent of that commit
takes turns, too. CPU times include the 3 s after a command.
"""

import argparse
import os
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from itertools import cycle, islice, permutations
from unittest.mock import patch

from tests.earlier import unpack

from bridge import BRIDGE, PLAIT, elapsed_ms
from density import SETTLES_S, CrowdedHost
from frame.meters import cpu_with_children_s
from frame.record import Record
from peers.docker_release import NEWEST, use_docker_of
from plait.lab.lab import Lab

START, REMOVAL = "one more start", "its removal"


def take_turns(crowds: Sequence[CrowdedHost], turns: int) -> None:
    record = Record("crowded-start")
    took_ms: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    daemons = {crowd: crowd.daemons() for crowd in crowds}
    for number, order in enumerate(islice(cycle(permutations(crowds)), turns), len(crowds[0].names)):
        for crowd in order:
            remove = partial(crowd.engine.docker, "rm", "--force", f"c{number}")
            for what, command in (START, partial(crowd.start, number)), (REMOVAL, remove):
                before = {name: cpu_with_children_s(pid) for name, pid in daemons[crowd].items()}
                took_ms[what][crowd.who].append(elapsed_ms(command))
                time.sleep(SETTLES_S)
                for name, pid in daemons[crowd].items():
                    used_s = cpu_with_children_s(pid) - before[name]
                    took_ms[f"{what}, CPU of {name}"][crowd.who].append(1000 * used_s)
    size = f"{len(crowds[0].names):,}"
    for what, sides in sorted(took_ms.items()):
        for who, values in sides.items():
            record.add(what, values, who=who, at=size)
        for who in sorted(sides.keys() - {BRIDGE}) if what in (START, REMOVAL) else ():
            ratios = [ours / theirs for ours, theirs in zip(sides[who], sides[BRIDGE], strict=True)]
            record.add(f"{what}, ratio to the bridge", ratios, who=who, at=size, unit="x")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--size", type=int, default=1000)
    parser.add_argument("--turns", type=int, default=12)
    parser.add_argument("--docker", default=NEWEST)
    parser.add_argument("--earlier")
    options = parser.parse_args()
    use_docker_of(options.docker)
    commits = {PLAIT: None, BRIDGE: None}
    if options.earlier:
        commits[f"Plait at {options.earlier}"] = options.earlier
    crowds: list[CrowdedHost] = []
    with ExitStack() as stack:
        for who, commit in commits.items():
            name = f"b{os.getpid()}-{len(crowds)}"
            lab = stack.enter_context(Lab.up(name, hosts=1, provider=True, cluster=True, fast_path=False))
            with patch.dict(os.environ, {"PYTHONPATH": str(unpack(commit, lab.directory))} if commit else {}):
                crowds.append(CrowdedHost(lab, who))
            crowds[-1].grow(options.size)
            crowds[-1].settle()
        take_turns(crowds, options.turns)


if __name__ == "__main__":
    main()
