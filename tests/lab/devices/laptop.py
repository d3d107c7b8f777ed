"""A laptop with a stock wg-quick, behind a NAT on the internet of a lab's provider."""

import os
import signal
import subprocess
from itertools import count

from tests.support.power import processes_in

from plait.lab import netns
from plait.lab.host import plait_command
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


def switch_laptops_off(lab: Lab) -> None:
    """End each laptop's `wireguard-go`, which would outlive the lab."""
    for folder in lab.directory.glob("laptop*"):
        for process in processes_in(lab.settings.namespace(folder.name)):
            process.signal(signal.SIGTERM)


class Laptop:
    """Its `resolvconf` writes a file of the lab, because the real one would change this machine's."""

    def __init__(self, lab: Lab) -> None:
        number, far = next(_numbers), lab.provider.far
        self.namespace = lab.settings.namespace(f"laptop{number}")
        self._folder = lab.directory / f"laptop{number}"
        self._folder.mkdir()
        self._file = self._folder / f"l{os.getpid()}-{number}.conf"
        (resolvconf := self._folder / "resolvconf").write_text(
            f'#!/bin/sh\n[ "$1" != -a ] || cat >{self._folder}/resolv.conf\n'
        )
        resolvconf.chmod(0o755)
        lab.journal.namespace(self.namespace)
        lan, home = f"lan{number}", f"192.168.{number}"
        link = f"link add {lan} netns {far} type veth peer name eth0 netns {self.namespace}"
        netns.ip_batch([f"netns add {self.namespace}", link])
        netns.configure(far, {"ipv4/ip_forward": 1}, checksums_off=[lan])
        netns.configure(self.namespace, {}, checksums_off=["eth0"])
        netns.ip_batch([f"addr add {home}.1/24 dev {lan}", f"link set {lan} up"], namespace=far)
        own = [f"addr add {home}.2/24 dev eth0", "link set eth0 up", f"route add default via {home}.1"]
        netns.ip_batch(["link set lo up", *own], namespace=self.namespace)
        nat = f"type nat hook postrouting priority srcnat; ip saddr {home}.2 masquerade random;"
        run(("ip", "netns", "exec", far, "nft", f"table ip {lan} {{ chain out {{ {nat} }}; }}"))

    def up(self, config: str) -> "Laptop":
        """Start the tunnel with this file, in place of a former one."""
        if self._file.exists():
            self._wg_quick("down")
        self._file.write_text(config)
        self._wg_quick("up")
        return self

    def run(self, command: str) -> str:
        """Run a shell command with the tunnel's DNS servers."""
        script = f"mount --bind {self._folder}/resolv.conf /etc/resolv.conf && {command}"
        return run(("ip", "netns", "exec", self.namespace, "sh", "-c", script))

    def _wg_quick(self, verb: str) -> None:
        path = f"PATH={self._folder}:{os.environ['PATH']}"
        # wireguard-go stays in the background, and would keep a pipe open.
        with (self._folder / "log").open("w+") as log:
            command = ["ip", "netns", "exec", self.namespace, "env", path, "wg-quick", verb, str(self._file)]
            code = subprocess.run(command, stdout=log, stderr=log, check=False).returncode
        assert code == 0, (self._folder / "log").read_text()
