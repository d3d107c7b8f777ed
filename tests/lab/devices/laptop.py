"""A laptop with a stock wg-quick, behind a NAT on the internet of a lab's provider."""

import os
import subprocess
from itertools import count

from plait.lab.host import plait_command
from plait.lab.internet.laptop import LabLaptop
from plait.lab.lab import Lab
from plait.lab.switch import run

_numbers = count(1)


def plait(lab: Lab, line: str, *, status: int = 0) -> subprocess.CompletedProcess[str]:
    """Run a command on h2."""
    host = lab.host("h2")
    command = ["nsenter", f"--net=/run/netns/{host.namespace}", plait_command(), *line.split()]
    done = subprocess.run(command, env=os.environ | host.env, capture_output=True, text=True, check=False)
    assert done.returncode == status, done.stdout + done.stderr
    return done


class Laptop(LabLaptop):
    def __init__(self, lab: Lab) -> None:
        super().__init__(lab, next(_numbers))
        self._file = self.folder / "tunnel.conf"
        self.make()

    def up(self, config: str) -> "Laptop":
        """Start the tunnel with this file, in place of a former one."""
        if self._file.exists():
            self.run(f"wg-quick down {self._file}")
        self._file.write_text(config)
        self.run(f"wg-quick up {self._file}")
        return self

    def run(self, command: str) -> str:
        """Run a shell command with the tunnel's DNS servers."""
        return run(self.command(("sh", "-c", command)))
