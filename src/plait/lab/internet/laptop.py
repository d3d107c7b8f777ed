"""A laptop behind a NAT, on which a stock wg-quick changes nothing of this machine."""

import os
import shlex
from collections.abc import Sequence

from plait.lab import netns
from plait.lab.internet.ca import LabCa
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.processes import recorded
from plait.lab.switch import run

LAPTOP = "laptop"
_HOME_DNS = f"nameserver {FAR_V4}"
_RESOLVCONF = f'if [ "$1" = -a ]; then cat; else echo {_HOME_DNS}; fi >"${{0%/*}}/resolv.conf"'
_USERSPACE = """\
setsid {command} "$1" </dev/null >"${{0%/*}}/wireguard.log" 2>&1 &
until wg show "$1" >/dev/null 2>&1; do kill -0 $! || exit 1; sleep 0.05; done"""
"""`wireguard-go` would leave the journal when it forks, and so outlive the lab."""
_MOUNTS = (
    'mkdir -p /run/wireguard && mount --bind "$0" /run/wireguard && '
    'mount --bind "$0/resolv.conf" /etc/resolv.conf && exec "$@"'
)


class LabLaptop:
    """Its curl trusts the lab's CA. `number` tells several apart."""

    def __init__(self, lab: Lab, number: int = 0) -> None:
        self._lab, self._number = lab, number
        self.folder = lab.directory / f"{LAPTOP}{number or ''}"
        self.namespace = lab.settings.namespace(self.folder.name)

    def make(self) -> None:
        lab, number, far = self._lab, self._number, self._lab.provider.far
        self.folder.mkdir()
        (self.folder / "resolv.conf").write_text(f"{_HOME_DNS}\n")
        tunnel = recorded(["wireguard-go", "--foreground"], name=self.folder.name, journal=lab.journal.path)
        scripts = {"resolvconf": _RESOLVCONF, "userspace": _USERSPACE.format(command=shlex.join(tunnel))}
        for name, script in scripts.items():
            (self.folder / name).write_text(f"#!/bin/sh\n{script}\n")
            (self.folder / name).chmod(0o755)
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

    def command(self, words: Sequence[str]) -> list[str]:
        """Return the command that runs a program on the laptop."""
        variables = (
            f"PATH={self.folder}:{os.environ['PATH']}",
            f"WG_QUICK_USERSPACE_IMPLEMENTATION={self.folder / 'userspace'}",
            f"CURL_CA_BUNDLE={LabCa(self._lab).root}",
            "no_proxy=*",
        )
        inside = "ip", "netns", "exec", self.namespace, "sh", "-c", _MOUNTS, str(self.folder)
        return [*inside, "env", *variables, *words]
