"""How long a container waits for its network: the CNI plugin, from its start until it returns.

    bench/run cni [--containers 60]

One container after the other is added to a host of a lab, and removed when all are there, by `plait-cni` and,
in turns, by Debian's `bridge` with `host-local` (containernetworking-plugins). `bridge` does less: it knows
one host, and waits for no switch.
"""

import argparse
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from importlib.resources import files
from pathlib import Path
from typing import Any

from frame.meters import cpu_s, wait_calm
from frame.record import Record
from plait.lab import netns
from plait.lab.host import LabHost
from plait.lab.lab import Lab

OF_OTHERS = Path("/usr/lib/cni")


@dataclass(frozen=True, slots=True)
class Plugin:
    """An executable, and the network configuration that it gets; `interface` is the container's."""

    name: str
    path: Path
    config: dict[str, Any]
    interface: str

    def took_ms(self, host: LabHost, command: str, container: str) -> float:
        """From its start to its end, on this host. Raises CalledProcessError with what it printed."""
        environment = host.env | {
            "CNI_COMMAND": command,
            "CNI_CONTAINERID": container,
            "CNI_NETNS": str(netns.RUN_NETNS / container),
            "CNI_IFNAME": self.interface,
            "CNI_PATH": str(OF_OTHERS),
        }
        given = json.dumps({"cniVersion": "1.0.0", "name": "bench", **self.config}).encode()
        run = partial(
            subprocess.run, [self.path], input=given, env=environment, capture_output=True, check=True
        )
        return netns.inside(host.namespace, lambda: _timed_ms(run))


def _timed_ms(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return 1000 * (time.perf_counter() - began)


@contextmanager
def containers(lab: Lab, count: int) -> Iterator[Sequence[str]]:
    """Namespaces with nothing in them."""
    names = [lab.settings.namespace(f"c{number}") for number in range(count)]
    for name in names:
        lab.journal.namespace(name)
    netns.ip_batch(f"netns add {name}" for name in names)
    yield names


def measure(record: Record, lab: Lab, plugins: Sequence[Plugin], count: int) -> None:
    host = lab.host("h1")
    agent = host.agent
    assert agent is not None
    with containers(lab, count + 1) as (first, *others):
        # The first one meets a network that its host does not know yet.
        for plugin in plugins:
            record.add("ADD, first of a network", [plugin.took_ms(host, "ADD", first)], who=plugin.name)
        wait_calm([lab])
        used_s = cpu_s(agent.id.pid)
        took: dict[tuple[str, str], list[float]] = {}
        for command in ("ADD", "DEL"):
            for container in others:
                for plugin in plugins:
                    took.setdefault((command, plugin.name), []).append(
                        plugin.took_ms(host, command, container)
                    )
            if command == "ADD":
                used_s = cpu_s(agent.id.pid) - used_s
    for (command, name), values in took.items():
        record.add(command, values, who=name)
    record.add("agent's CPU for an ADD", [1000 * used_s / count])


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--containers", type=int, default=60)
    options = parser.parse_args()
    with Lab.up(f"b{os.getpid()}-cni", hosts=2) as lab, tempfile.TemporaryDirectory() as given:
        lab.start_agents()
        lab.network("bench", "10.0.0.0/16")
        plugins = [Plugin("Plait", Path(str(files("plait.frontends.cni"))) / "plait-cni", {}, "eth0")]
        if (OF_OTHERS / "bridge").exists():
            ipam = {"type": "host-local", "ranges": [[{"subnet": "10.1.0.0/16"}]], "dataDir": given}
            config = {"type": "bridge", "bridge": "bridge", "isGateway": True, "ipam": ipam}
            plugins.append(Plugin("bridge", OF_OTHERS / "bridge", config, "eth1"))
        else:
            print("bridge is not measured: apt-get install containernetworking-plugins")
        measure(Record("cni"), lab, plugins, options.containers)


if __name__ == "__main__":
    main()
