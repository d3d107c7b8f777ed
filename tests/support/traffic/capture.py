"""tcpdump on underlay links while something happens, and the frames that it captured."""

import os
import re
import signal
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.support.traffic import crafted
from tests.support.traffic.wire import Wire

from plait.lab.errors import LabError, require
from plait.lab.fabric import BRIDGE
from plait.lab.host import UNDERLAY_LINK
from plait.lab.lab import Lab
from plait.lab.processes import Process, spawn
from plait.lab.waiting import wait_until
from plait.wire.internet import ETH_EXPERIMENTAL

# The buffer holds one second of a full link, so that the kernel drops nothing while Python is busy.
_BUFFER_KIB = 65536


@dataclass(slots=True)
class Capture:
    """A running capture, one file a link."""

    _running: dict[str, tuple[Process, Path]]
    _fabric: tuple[str, str]

    @classmethod
    def start(cls, lab: Lab, *hosts: str) -> "Capture":
        """Start tcpdump on the underlay links of `hosts` (all without any), and wait until all listen."""
        require("tcpdump")
        running = {}
        for host in hosts or lab.hosts:
            number = len(list(lab.directory.glob(f"{host}-*.pcap")))
            file = lab.directory / f"{host}-{number}.pcap"
            command = [
                "tcpdump",
                "-i",
                UNDERLAY_LINK,
                "-w",
                str(file),
                "-U",
                "-n",
                "-B",
                str(_BUFFER_KIB),
                "-Z",
                "root",
            ]
            file.touch()
            process = spawn(
                command,
                name=f"{host}/tcpdump",
                journal=lab.journal.path,
                log=file.with_suffix(".log"),
                namespace=lab.host(host).namespace,
            )
            running[host] = (process, file)
        for host, (_, file) in running.items():
            log = file.with_suffix(".log")
            wait_until(lambda log=log: "listening on" in log.read_text(), f"tcpdump listens on {host}")  # type: ignore[misc]
        return cls(running, (lab.settings.fabric, BRIDGE))

    def stop(self) -> dict[str, Path]:
        """End the capture; the pcap file of every host. Raises LabError if the kernel dropped packets.

        tcpdump does not read what waits in the kernel when it is ended: a last frame crosses every link,
        and once it is in a file, so is all that came before.
        """
        marker = os.urandom(32)
        with Wire(*self._fabric) as fabric:
            fabric.send(crafted.ethernet("02:ee:ff:00:00:00", crafted.BROADCAST, ETH_EXPERIMENTAL, marker))
        for host, (_, file) in self._running.items():
            wait_until(partial(_holds, file, marker), f"the capture on {host} has all")
        for host, (process, file) in self._running.items():
            process.kill(signal.SIGTERM)
            output = file.with_suffix(".log").read_text()
            dropped = re.search(r"(\d+) packets dropped by kernel", output)
            if dropped is None or dropped[1] != "0":
                raise LabError(f"the capture on {host} is not whole: {output.strip().splitlines()[-1]}")
        return {host: file for host, (_, file) in self._running.items()}


def _holds(file: Path, marker: bytes) -> bool:
    return marker in file.read_bytes()
