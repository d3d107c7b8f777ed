"""Every change of a bridge's flows, as the switch itself reports it (`ovs-ofctl monitor BRIDGE watch:`).

The proof of "zero flow-mods": a flow that is written again unchanged is an event too.
"""

import re
import signal
from dataclasses import dataclass
from pathlib import Path

from plait.lab.host import BRIDGE, LabHost
from plait.lab.processes import Process, spawn
from plait.lab.waiting import wait_until

_EVENT = re.compile(r"^ *event=(ADDED|DELETED|MODIFIED)\b.*$", re.MULTILINE)


@dataclass(slots=True)
class FlowWatch:
    """A running `ovs-ofctl monitor`."""

    _process: Process
    _log: Path
    _host: LabHost

    @classmethod
    def start(cls, host: LabHost, bridge: str = BRIDGE) -> "FlowWatch":
        """Begin to watch, once the switch has the flows that its agent is about to send."""
        if host.agent is not None:
            wait_until(lambda: not host.ask("status")["pending"], f"{host.name} has no flows pending")
        number = len(list(host.directory.glob("flows-*.log")))
        log = host.directory / f"flows-{number}.log"
        socket = host.switch.rundir / f"{bridge}.mgmt"
        process = spawn(
            ["ovs-ofctl", "monitor", f"unix:{socket}", "watch:!initial"],
            name=f"{host.name}/flow watch",
            journal=host.journal.path,
            log=log,
            env=host.switch.env,
        )
        wait_until(
            lambda: "FLOW_MONITOR" in log.read_text(), f"the switch of {host.name} reports flow changes"
        )
        return cls(process, log, host)

    def events(self) -> list[str]:
        """Return the events so far, one line each."""
        return [match[0].strip() for match in _EVENT.finditer(self._log.read_text())]

    def stop(self) -> list[str]:
        """End the monitor, and return all events since the start."""
        # The switch serves its connections in turn: after this answer the monitor has all events.
        self._host.switch.ofctl("show", BRIDGE)
        events = self.events()
        self._process.kill(signal.SIGTERM)
        return events
