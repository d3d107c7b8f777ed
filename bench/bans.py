"""The agent beside a long block list, against the same agent without it.

    bench/run bans [--bans 10000] [--networks 20] [--seconds 30] [--starts 10]

DOCKER-USER jumps to a chain with one rule for each address, as with fail2ban. CPU time includes the programs
that the agent runs.
"""

import argparse
import os
import time
from collections.abc import Callable

from frame.meters import cpu_with_children_s
from frame.record import Record
from plait.lab.engine import Engine
from plait.lab.image import IMAGE
from plait.lab.lab import Lab

SETTLES_S = 10
ROUNDS = 3


def set_bans(engine: Engine, count: int) -> None:
    rules = (f"-A bans -s 11.{n >> 16}.{n >> 8 & 255}.{n & 255} -j REJECT" for n in range(count))
    file = engine.host.directory / "bans"
    file.write_text("\n".join(("*filter", ":bans -", *rules, "COMMIT", "")))
    engine.host.run("iptables-restore", "--noflush", str(file))
    time.sleep(SETTLES_S)


def cpu_ms(engine: Engine, work: Callable[[], object], times: int) -> float:
    assert engine.host.agent is not None
    before = cpu_with_children_s(engine.host.agent.id.pid)
    for _ in range(times):
        work()
    return 1000 * (cpu_with_children_s(engine.host.agent.id.pid) - before) / times


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name, default in (("bans", 10_000), ("networks", 20), ("seconds", 30), ("starts", 10)):
        parser.add_argument(f"--{name}", type=int, default=default)
    given = parser.parse_args()
    with Lab.up(f"bans{os.getpid()}", hosts=1, provider=True, cluster=True) as lab:
        lab.start_agents(docker=True)
        engine = Engine(lab.host("h1"))
        engine.start()
        engine.host.run("sh", "-ec", "iptables -N bans; iptables -I DOCKER-USER -j bans")
        for number in range(given.networks):
            engine.docker("network", "create", "--driver=plait", "--ipam-driver=plait", f"net{number}")
            engine.docker("run", "--detach", f"--network=net{number}", IMAGE, "sleep", "9000")
        run = "run", "--rm", "--network=net0", "-p8080:80", IMAGE, "sleep", "1"
        works = {
            "a second at rest": (lambda: time.sleep(1), given.seconds),
            "docker run -p": (lambda: engine.docker(*run), given.starts),
        }
        used: dict[tuple[str, int], list[float]] = {}
        for count in (0, given.bans) * ROUNDS:
            set_bans(engine, count)
            for what, (work, times) in works.items():
                used.setdefault((what, count), []).append(cpu_ms(engine, work, times))
    record = Record("bans")
    for what in works:
        ratios = [long / none for none, long in zip(used[what, 0], used[what, given.bans], strict=True)]
        for count in (0, given.bans):
            record.add(f"CPU for {what}", used[what, count], at=f"{count:,} bans")
        record.add(f"CPU for {what}, with bans to without", ratios, unit="×")


if __name__ == "__main__":
    main()
