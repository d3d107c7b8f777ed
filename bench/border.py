"""What a fabric's unrelated routes cost a host, and how soon a replaced container answers a machine there.

    bench/run border [--runs 3] [--routes 5000,50000]

Routes: a new host shares one network. Two neighbours each send all MACs of another VNI, one in each message,
and then one of the shared network. The figures are the growth of resident memory, and the CPU time, until the
host has both wanted MACs.

Container: Compose replaces a container on the lab's fabric, while two machines at a leaf ping its address
every 20 ms: one in its subnet, and one that the leaf routes. The time runs from Docker's `StartedAt` to the
first answer. It is negative if the link answers before Docker has started the process.
"""

import argparse
import time
from datetime import datetime
from functools import partial

from tests.contract.bgp_speaker import speaker_on
from tests.lab.observe.conftest import do

from frame.meters import cpu_s, memory_mb, pids
from frame.record import Record
from plait.intent.lookup.network_view import border_reports, foreign_machines
from plait.lab.demo.demo_evpn import PROJECT, WEB
from plait.lab.engine import start_engines
from plait.lab.lab import Lab
from plait.lab.leaves import SWITCHES, Fabric
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until


def costs_of(routes: int) -> dict[str, tuple[float, float]]:
    """Return the megabytes and CPU seconds of GoBGP and of the agent."""
    with Lab.up(hosts=3, rack=2) as lab:
        lab.start_agents()
        host, *spines = lab.hosts.values()
        web = lab.network("web")
        do(
            lab,
            f"network share web --target *:{web.vni}",
            *(f"bgp add {at.address} --as 65000" for at in spines),
        )
        speakers = [speaker_on(spine, host, web.vni) for spine in spines]

        def send_wanted(turn: int) -> None:
            for number, speaker in enumerate(speakers):
                speaker.announce(f"02:aa:00:00:0{turn}:0{number}")
            wait_until(
                lambda: (
                    len(
                        foreign_machines(
                            lab.frontend.run(lambda intent: border_reports(intent.store, web.id))
                        )
                    )
                    == 2 * turn
                ),
                "the host has the wanted MACs",
                timeout_s=600,
                every_s=0.2,
            )

        send_wanted(1)
        processes = {"GoBGP": next(iter(lab.journal.speakers())).pid, "agent": pids(lab)["h1/agent"]}
        before = {name: (memory_mb(pid), cpu_s(pid)) for name, pid in processes.items()}
        for speaker in speakers:
            for number in range(routes):
                speaker.announce(f"02:bb:{number.to_bytes(4).hex(':')}", vni=web.vni + 1, target="65000:0")
        send_wanted(2)
        return {
            name: (memory_mb(pid) - before[name][0], cpu_s(pid) - before[name][1])
            for name, pid in processes.items()
        }


def measure_routes(record: Record, counts: list[int], runs: int) -> None:
    turns = [{count: costs_of(count) for count in counts} for _ in range(runs)]
    for who in ("GoBGP", "agent"):
        for count in counts:
            memory, cpu = zip(*(turn[count][who] for turn in turns), strict=True)
            record.add("more memory", memory, who=who, at=f"{count:,} unrelated routes", unit="MB")
            record.add("CPU time", cpu, who=who, at=f"{count:,} unrelated routes", unit="s")
        if len(counts) == 1:
            continue
        ratios = [turn[counts[-1]][who][1] / turn[counts[0]][who][1] for turn in turns]
        record.add("ratio of CPU times", ratios, who=who, at=f"{counts[-1]:,} to {counts[0]:,}", unit="times")


def measure_replacement(record: Record, runs: int) -> None:
    with Lab.up(hosts=1 + SWITCHES, provider=True, cluster=True, rack=SWITCHES) as lab:
        lab.start_agents(docker=True)
        fabric, engine = Fabric(lab), start_engines(lab.members.values())["h1"]
        fabric.start()
        do(
            lab,
            f"bgp add {' '.join(fabric.addresses)} --as 65000 --local-as 65100",
            "network create web --vni 100 --subnet 10.1.0.0/24 --subnet fd00:1::/64",
            "network share web --target *:100",
            "router create edge --vni 5000",
            "router set edge --import-target *:5000 --export-target *:5000",
            "router interface add edge --network web",
        )
        (file := lab.directory / "compose.yaml").write_text(PROJECT)
        project = ("-p", "shop", "-f", str(file))
        machines = {"bridged": lab.find_endpoint("judge"), "routed": lab.find_endpoint("office")}
        delays: dict[str, list[float]] = {path: [] for path in machines}
        engine.compose(*project, "up", "-d", "web")
        for _ in range(runs):
            for machine in machines.values():
                wait_until(partial(machine.reaches, WEB), "the container answers", timeout_s=60)
            engine.compose(*project, "rm", "--stop", "--force", "web")
            pingers = [Pinger(at.namespace, [WEB], interval_s=0.02).start() for at in machines.values()]
            engine.compose(*project, "up", "-d", "web")
            started = engine.docker("inspect", "--format={{.State.StartedAt}}", "shop-web-1")
            started_at = datetime.fromisoformat(started).timestamp() - time.time() + time.monotonic()
            for path, pings in zip(machines, pingers, strict=True):
                pings.wait_answered(timeout_s=60)
                pings.stop(wait_s=0)
                assert pings.first_answered_at is not None
                delays[path].append(1000 * (pings.first_answered_at - started_at))
    for path, values in delays.items():
        record.add("replaced container, from its start to its first answer", values, at=path)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--routes", default="5000,50000")
    options = parser.parse_args()
    record = Record("border")
    measure_routes(record, [*map(int, options.routes.split(","))], options.runs)
    measure_replacement(record, 3 * options.runs)


if __name__ == "__main__":
    main()
