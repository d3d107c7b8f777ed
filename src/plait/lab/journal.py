"""The record of all that a lab makes, written *before* it is made, one JSON line each; only that is undone.

Rule 1: the line comes before the thing: a lab killed in between leaves a line too many, never a thing.
Rule 2: processes are matched by pid and start time, namespaces by the unique name that the lab gave them;
nothing is ever looked for by a pattern. A lab in a user namespace also owns all processes in that.
"""

import contextlib
import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from plait.lab import netns, user_namespace
from plait.lab.errors import LabError
from plait.lab.processes import Process
from plait.net.processes import programs
from plait.net.processes.process_id import ProcessId

JOURNAL = "journal"
_CGROUPS = Path("/sys/fs/cgroup")


class Journal:
    """The record of one lab, in its directory. Appending is atomic, so several processes may write."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / JOURNAL

    def begin(self) -> None:
        """Record that this process is making the lab; until `keep`, its death makes the lab a leftover."""
        owner = ProcessId.of(os.getpid())
        assert owner is not None
        self._append({"owner": owner.pid, "start": owner.start})
        if user_namespace.is_inside():
            self._append({"rootless": True})

    def keep(self) -> None:
        """Record that the lab is complete and outlives the process that made it."""
        self._append({"stands": True})

    def namespace(self, name: str) -> None:
        """Record that the namespace `name` is about to be made."""
        self._append({"namespace": name})

    def new_namespace(self, name: str, *, of: str) -> None:
        """As `namespace`, but raises LabError if it exists. `of`: the thing that it is named after."""
        if netns.exists(name):
            raise LabError(f"network namespace {name} exists already: choose another name for the {of}")
        self.namespace(name)

    def namespace_gone(self, name: str) -> None:
        self._append({"gone": name})

    def cgroup(self, name: str) -> None:
        """Record that control groups of this name are about to be made, in every hierarchy."""
        self._append({"cgroup": name})

    def plugged(self, *, vni: int, mac: str, at: str) -> None:
        """Record that an endpoint is about to live at underlay address `at`."""
        self._append({"plugged": mac, "vni": vni, "at": at})

    def places(self) -> dict[tuple[int, str], set[str]]:
        """Underlay addresses at which (VNI, MAC) ever lived: where frames for it may have gone."""
        places: dict[tuple[int, str], set[str]] = {}
        for line in self._lines():
            if "plugged" in line:
                places.setdefault((line["vni"], line["plugged"]), set()).add(line["at"])
        return places

    def processes(self) -> list[Process]:
        """Return the processes that still run, the youngest first."""
        names = {
            ProcessId(line["pid"], line["start"]): line["process"]
            for line in self._lines()
            if "process" in line
        }
        return [Process(name, identity) for identity, name in reversed(names.items()) if identity.alive]

    def process(self, name: str) -> Process | None:
        """The running process that was started last under `name`."""
        return next((process for process in self.processes() if process.name == name), None)

    def namespaces(self) -> list[str]:
        made: dict[str, None] = {}
        for line in self._lines():
            if "namespace" in line:
                made[line["namespace"]] = None
            elif "gone" in line:
                made.pop(line["gone"], None)
        return list(made)

    def resolvers(self, host: str = "*") -> Iterator[ProcessId]:
        """Yield the running resolvers of hosts: they outlive the agents that started them, and have files
        with their ids."""
        yield from self._outliving(f"{host}/*.resolver.sock.pid")

    def relays(self, host: str = "*") -> Iterator[ProcessId]:
        """Yield the relays that run on hosts, of the mesh and of published ports; they are like resolvers."""
        yield from self._outliving(f"{host}/state/relay-*")
        yield from self._outliving(f"{host}/state/host-ports.pid")

    def speakers(self, host: str = "*") -> Iterator[ProcessId]:
        """Yield the GoBGP daemons that agents have started; they are like resolvers."""
        yield from self._outliving(f"{host}/*.bgp/pid")

    def _outliving(self, files: str) -> Iterator[ProcessId]:
        for path in self.path.parent.glob(files):
            with contextlib.suppress(OSError, ValueError):
                pid, start = map(int, path.read_text().split()[:2])
                if (identity := ProcessId(pid, start)).alive:
                    yield identity

    @property
    def is_rootless(self) -> bool:
        """Whether the lab is in a user namespace, outside of which its namespaces have no names."""
        return any("rootless" in line for line in self._lines())

    @property
    def abandoned(self) -> bool:
        """True if the lab belongs to a process that is dead: killed while it was making or using it.

        A lasting lab in a user namespace belongs to the keeper of that, which a reboot ends, too.
        """
        abandoned = True
        for line in self._lines():
            if "owner" in line:
                abandoned = not ProcessId(line["owner"], line["start"]).alive
            elif "stands" in line:
                abandoned = self.is_rootless and self.process(user_namespace.KEEPER) is None
        return abandoned

    def undo(self) -> None:
        """End all processes and remove all namespaces on record. Running it again is no error."""
        processes = [process.id for process in self.processes()]
        is_outside = self.is_rootless and not user_namespace.is_inside()
        if is_outside:
            # Any process there, such as wireguard-go, would keep all of the lab's network namespaces.
            processes += user_namespace.members(processes)
        for process in processes:
            process.signal(signal.SIGKILL)
        for process in processes:
            process.wait_gone(10)
        # Agents have ended, so none starts another.
        for each in (*self.resolvers(), *self.relays(), *self.speakers()):
            each.signal(signal.SIGKILL)
            each.wait_gone(10)
        if is_outside:
            return  # Its namespaces have ended with its processes. Here their names may be another lab's.
        present = [name for name in self.namespaces() if Path("/run/netns", name).exists()]
        batch = "".join(f"netns del {name}\n" for name in present)
        if batch:
            programs.run("ip", "-force", "-batch", "-", stdin=batch, timeout_s=600)
        for line in self._lines():
            if "cgroup" in line:
                _remove_cgroups(line["cgroup"])

    def _append(self, line: dict[str, Any]) -> None:
        with self.path.open("ab", buffering=0) as file:
            file.write(json.dumps(line, separators=(",", ":")).encode() + b"\n")

    def _lines(self) -> Iterator[dict[str, Any]]:
        try:
            text = self.path.read_text()
        except FileNotFoundError:
            return
        for line in text.splitlines():
            # A lab killed while writing may leave its last line cut short: the thing was not made yet.
            with contextlib.suppress(ValueError):
                yield json.loads(line)


def _remove_cgroups(name: str) -> None:
    """Remove the control groups of one name, which have no process any more; the innermost first."""
    for top in (_CGROUPS / name, *_CGROUPS.glob(f"*/{name}")):
        for folder, _, _ in os.walk(top, topdown=False):
            with contextlib.suppress(OSError):
                os.rmdir(folder)
