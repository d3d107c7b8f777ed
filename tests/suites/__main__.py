"""Run a suite: python -m tests.suites ci|gate|test-all|kernel|machines [PART…]

Without names, the gate runs all its parts, and another suite those that have not passed at this commit.
"""

import argparse
import os
import sys
from pathlib import Path

from tests.suites import parts
from tests.suites.runner import Record, current_commit, run

_CORES = len(os.sched_getaffinity(0))
_SUITES = {
    "ci": (parts.ci, min(_CORES + 1, 5)),
    "gate": (parts.gate, min(_CORES, 4)),
    "test-all": (parts.test_all, min(_CORES + 1, 5)),  # Labs often wait.
    "kernel": (parts.kernel, min(_CORES, 4)),
    "machines": (parts.machines, 1),
}
"""The parts of each suite, and how many run at a time. A machine of `scripts/kernel` may take 6 GB."""


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.suites", description=__doc__)
    parser.add_argument("suite", choices=_SUITES)
    parser.add_argument("names", nargs="*", metavar="PART")
    options = parser.parse_args()
    list_parts, jobs = _SUITES[options.suite]
    by_name = {part.name: part for part in list_parts()}
    if unknown := [name for name in options.names if name not in by_name]:
        parser.error(f"{options.suite} has no part {unknown[0]!r}: choose from {', '.join(by_name)}")

    record, commit = Record(Path(".venv/suites", options.suite)), current_commit()
    chosen = [by_name[name] for name in dict.fromkeys(options.names or by_name)]
    if not options.names and options.suite != "gate":
        chosen = record.remaining(chosen, commit)
    print(f"{options.suite}: {len(chosen)} of {len(by_name)} parts at {commit}", flush=True)
    has_passed = run(chosen, record, commit=commit, jobs=jobs)
    print("", *map(record.line, by_name.values()), sep="\n")
    return 0 if has_passed else 1


sys.exit(main())
