"""The memory of an installed cluster while containers start and are removed, each under a new name.

    bench/run churn [--starts 5000] [--at-once 8]

Two hosts with systemd install the package, and form a cluster with its defaults. They are containers, so they
have the userspace datapath, and their etcd is the package's. Each start on the manager h1 is a new Compose
project in a lasting network. Its container publishes a port, and fetches a page by name from a container on
h2.

Memory is a process's anonymous pages, read at rest after each fifth of the starts. The growth is that after
the first fifth. The run fails if one of Plait's processes restarts, or grows by 1 MB for 1,000 starts; in
a much shorter run, caches may still be filling. etcd has no such limit, because it keeps an hour of history.
"""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from frame.meters import memory_mb
from frame.record import Record
from plait.lab.engine import ask

LIMIT_MB = 1.0
STAGES = 5
SETTLES_S = 10
KIND = "notified"
"""The kind of `scripts/machines` that has two plain hosts."""
ETCD = "etcd"
PROCESSES = {
    "agent": ("plait-agent", "\0agent\0"),
    "resolver": ("plait-agent", "plait.features.dns"),
    "manager": ("plait-manager", "\0serve\0"),
    ETCD: ("plait-etcd", "etcd"),
}
"""The unit of each process, and a part of its command line."""
NETWORK = "docker network create -d plait --ipam-driver plait -o plait.network=shared shared"
FETCH = "for _ in 1 2 3 4 5 6 7 8; do busybox timeout 5 wget -qO- http://peer && exit; sleep 1; done; exit 1"


def machines(*arguments: str, script: str = "") -> str:
    command, environment = ["scripts/machines", *arguments], os.environ | {"KIND": KIND}
    return subprocess.check_output(command, input=script, env=environment, text=True).strip()


@contextmanager
def cluster() -> Iterator[None]:
    subprocess.run(["scripts/deb"], check=True)
    try:
        # The hosts outlive this command, and would keep a pipe open.
        subprocess.run(["scripts/machines", "up"], env=os.environ | {"KIND": KIND}, check=True)
        machines("on_each", "h1 h2", "apt-get install docker.io ./plait_*.deb >/dev/null")
        machines("on", "h1", script="plait cluster init")
        machines("on", "h2", script=f"plait cluster join {machines('token')}")
        machines("pull_images", "h1 h2")
        machines("on", "h1", script=NETWORK)
        machines("on", "h2", script=f"{NETWORK}; docker run -d --name peer --network shared nginx")
        machines("on", "h1", script="plait status --wait 120")
        yield
    finally:
        machines("down")


def processes() -> dict[tuple[str, str], int]:
    """Return the ids of the measured processes, by host and name."""
    found = {}
    for host, names in (("h1", PROCESSES), ("h2", ("agent", "resolver"))):
        units = Path(machines("cgroup_of", host), "payload/system.slice")
        for name in names:
            unit, words = PROCESSES[name]
            pids = map(int, (units / f"{unit}.service/cgroup.procs").read_text().split())
            found[host, name] = next(pid for pid in pids if words in _command_line(pid))
    return found


def _command_line(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/cmdline").read_text()
    except OSError:  # A program that the agent ran has ended.
        return ""


def start_and_remove(docker: Path, number: int) -> None:
    name = f"job-{number}"
    compose = {"project": name, "service": "app", "container-number": "1", "oneoff": "False"}
    labels = {f"com.docker.compose.{key}": value for key, value in compose.items()}
    published = {"80/tcp": [{"HostPort": str(10_000 + number % 20_000)}]}
    body = {
        "Image": "nginx",
        "Cmd": ["sh", "-c", FETCH],
        "Labels": labels,
        "HostConfig": {"NetworkMode": "shared", "PortBindings": published},
    }
    path = f"/containers/{ask(docker, 'POST', f'/containers/create?name={name}-app-1', body)['Id']}"
    ask(docker, "POST", f"{path}/start")
    if ask(docker, "POST", f"{path}/wait")["StatusCode"]:
        sys.exit(f"{name} has not reached its peer")
    ask(docker, "DELETE", path)


def measure(starts: int, at_once: int) -> None:
    docker = Path(f"/proc/{machines('init_of', 'h1')}/root/run/docker.sock")
    record, stage = Record("churn"), starts // STAGES
    pids, samples = processes(), []
    for done in range(stage, STAGES * stage + 1, stage):
        with ThreadPoolExecutor(at_once) as pool:
            list(pool.map(partial(start_and_remove, docker), range(done - stage, done)))
        time.sleep(SETTLES_S)
        if processes() != pids:
            sys.exit("a process has restarted, which would hide its growth")
        samples.append(
            {who: memory_mb(pid, "RssAnon") + memory_mb(pid, "VmSwap") for who, pid in pids.items()}
        )
        for (host, name), size_mb in samples[-1].items():
            record.add(f"memory, {name} of {host}", [size_mb], at=f"{done:,} starts", unit="MB")
    growing = []
    for host, name in pids:
        growth_mb = (samples[-1][host, name] - samples[0][host, name]) * 1000 / ((STAGES - 1) * stage)
        record.add(f"growth, {name} of {host}", [growth_mb], at="for 1,000 starts", unit="MB")
        if growth_mb >= LIMIT_MB and name != ETCD:
            growing.append(f"the {name} of {host}")
    if growing:
        sys.exit(f"{LIMIT_MB:g} MB or more for 1,000 starts: {', '.join(growing)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--starts", type=int, default=5000)
    parser.add_argument("--at-once", type=int, default=8)
    options = parser.parse_args()
    if options.starts < STAGES or options.at_once < 1:
        parser.error(f"--starts needs at least {STAGES}, and --at-once at least 1")
    with cluster():
        measure(options.starts, options.at_once)


if __name__ == "__main__":
    main()
