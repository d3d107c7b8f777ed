"""The agent of a small cluster at rest: CPU, wake-ups, and the memory of its processes.

    bench/run idle [--seconds 60] [--earlier COMMIT]

It runs on one of three hosts with 10 containers. Compare CPU times only within one run.

CPU time includes the programs that the agent runs, and wake-ups include gRPC's threads. With
`--earlier`, the agents of that commit rest in the same seconds, in a lab of their own. `bench/footprint`
measures an installed host.
"""

import argparse
import compileall
import os
import time
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from tests.earlier import unpack
from tests.lab.costs import ten_containers, wake_ups

from frame.meters import cpu_with_children_s, memory_mb, pids
from frame.record import Record

PLAIT = "Plait"
UNITS = {"CPU": "% core", "wake-ups": "1/s", "wake-ups without gRPC": "1/s"}
BASELINE = f"{PLAIT} at b61fbb31"
SETTLES_S = 10


def used(agent: int) -> dict[str, float]:
    return {
        "CPU": 100 * cpu_with_children_s(agent),
        "wake-ups": wake_ups(agent),
        "wake-ups without gRPC": wake_ups(agent, with_grpc=False),
    }


def processes(agent: int) -> dict[str, int]:
    """Return the agent and its lasting Python processes."""
    named = {"agent": agent}
    for children in Path(f"/proc/{agent}/task").glob("*/children"):
        for child in children.read_text().split():
            if "\0-m\0" in (command := Path(f"/proc/{child}/cmdline").read_text()):
                named["relay" if "host_uplink.relay" in command else "resolver"] = int(child)
    return named


def measure(agents: dict[str, int], seconds: float) -> None:
    record, before = Record("idle"), {who: used(agent) for who, agent in agents.items()}
    time.sleep(seconds)
    after = {who: used(agent) for who, agent in agents.items()}
    for what, unit in UNITS.items():
        for who in agents:
            rate = (after[who][what] - before[who][what]) / seconds
            record.add(what, [rate], who=who, unit=unit)
    if BASELINE in agents:
        now, then = (after[who]["CPU"] - before[who]["CPU"] for who in (PLAIT, BASELINE))
        record.add("CPU beside b61fbb31", [now / then], unit="×")
    for who, agent in agents.items():
        for name, pid in processes(agent).items():
            record.add(f"memory without files, {name}", [memory_mb(pid, "RssAnon")], who=who, unit="MB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--earlier")
    options = parser.parse_args()
    with TemporaryDirectory() as folder, ExitStack() as stack:
        labs = {PLAIT: stack.enter_context(ten_containers(f"b{os.getpid()}-idle"))}
        if options.earlier:
            source = unpack(options.earlier, Path(folder))
            compileall.compile_dir(source, quiet=1)  # Compiling would leave the agent larger.
            with patch.dict(os.environ, PYTHONPATH=str(source)):
                labs[f"Plait at {options.earlier}"] = stack.enter_context(ten_containers(f"b{os.getpid()}-e"))
        time.sleep(SETTLES_S)
        measure({who: pids(lab)["h1/agent"] for who, (lab, _) in labs.items()}, options.seconds)


if __name__ == "__main__":
    main()
