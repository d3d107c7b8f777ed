"""The work of an agent when an observation begins and ends, on one core and without a switch.

    bench/run observe [--ports 10000] [--runs 5]

The ports are in 100 networks, and 200 of them are on this host.
"""

import argparse
import time

from compile import HERE, world
from frame.record import Record
from plait.apps.taps import DROP_CAUSES
from plait.compile import compile_all
from plait.model.health.observation import Filter, Observation, Selector
from plait.model.view.records import Change, Observed
from plait.model.view.view import View

LOCAL = 200


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ports", type=int, default=10_000)
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args()
    view = View(HERE)
    view.apply(world(options.ports, LOCAL))
    compiler = compile_all(view)
    asked = Observation(id="o", number=0, project="default", filter=Filter(endpoint=Selector(ports=("p1",))))
    took_ms: dict[tuple[str, int], list[float]] = {}
    for what, value in (("begins", Observed(asked, DROP_CAUSES)), ("ends", None)) * options.runs:
        began = time.process_time()
        touched = compiler.update(view.apply([Change(Observed, asked.id, value)]))
        took_ms.setdefault((what, len(touched.flows)), []).append((time.process_time() - began) * 1000)
    record = Record("observe")
    for (what, flows), took in took_ms.items():
        at = f"{options.ports:,} ports; {flows:,} flow-mods"
        record.add(f"an observation {what}", took, at=at, unit="ms CPU")


if __name__ == "__main__":
    main()
