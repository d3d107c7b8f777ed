"""A guest that keeps its DHCP client running, and lives by its last lease alone."""

import re
import signal
import socket

from plait.lab import netns
from plait.lab.host import METADATA_ADDRESSES
from plait.lab.lab import Lab
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until
from plait.model.networks.host_address import METADATA_V4
from plait.wire.datagram import decode_datagram
from plait.wire.dhcp import CLIENT_PORT, SERVER_PORT
from tests.cloud.machine import Machine

_ALL_PROTOCOLS = 3
_SCRIPT = f"""#!/bin/sh
# Each lease replaces all routes, as with systemd-networkd. The lab has its own metadata address.
[ "$1" = bound ] || [ "$1" = renew ] || exit 0
event=$1
ip route flush dev eth0 proto dhcp
[ -n "$staticroutes" ] || [ -z "$router" ] || staticroutes="0.0.0.0/0 $router"
set -- $(echo $staticroutes | sed 's|{METADATA_V4}/|{METADATA_ADDRESSES[0]}/|')
while [ $# -gt 1 ]; do
    gateway="via $2"
    [ "$2" != 0.0.0.0 ] || gateway=
    ip route replace "$1" $gateway dev eth0 proto dhcp
    shift 2
done
echo "event $event: $serverid $dns"
"""


class LeaseHolder:
    """busybox's client in a machine that has booted. `server` is the DHCP server of its last lease."""

    def __init__(self, lab: Lab, machine: Machine) -> None:
        self.machine = machine
        self.server = ""
        script = lab.directory / f"{machine.port}.sh"
        script.write_text(_SCRIPT)
        script.chmod(0o700)
        self._log = script.with_suffix(".log")
        machine.exec("ip", "route", "flush", "proto", "boot")
        self._client = spawn(
            ["udhcpc", "-f", "-i", "eth0", "-s", str(script), "-O", "staticroutes"],
            name=f"udhcpc-{machine.port}",
            journal=lab.journal.path,
            log=self._log,
            namespace=machine.namespace,
        )
        self._wait_for("bound", after=0)

    def renew(self) -> list[str]:
        """Renew the lease now. Return the addresses that the client sent requests to until the first answer.

        They are read from the link, because busybox misses an answer that comes while it still sends.
        """
        before = len(self._log.read_text())
        with netns.inside(self.machine.namespace, _capture) as link:
            self._client.id.signal(signal.SIGUSR1)
            self._wait_for("renew", after=before)
            asked: list[str] = []
            while True:
                frame = link.recv(2048)
                if frame[12:14] != b"\x08\0" or frame[23] != socket.IPPROTO_UDP:
                    continue
                datagram = decode_datagram(frame)
                if datagram.destination_port == CLIENT_PORT:
                    return asked
                if datagram.destination_port == SERVER_PORT:
                    asked.append(socket.inet_ntoa(datagram.destination))

    def has_metadata(self) -> bool:
        with netns.inside(self.machine.namespace, socket.socket) as client:
            client.settimeout(2)
            try:
                client.connect((METADATA_ADDRESSES[0], 80))
                client.sendall(b"GET /openstack HTTP/1.0\r\n\r\n")
                return client.makefile("rb").read().endswith(b"latest")
            except OSError:
                return False

    def _wait_for(self, event: str, *, after: int) -> None:
        found = wait_until(
            lambda: re.search(rf"event {event}: (.*)\n", self._log.read_text()[after:]),
            f"the DHCP client reports '{event}' in {self._log}",
            timeout_s=60,
        )
        self.server, *self.machine.dns_servers = found[1].split()


def _capture() -> socket.socket:
    """Return a socket that receives all frames of this namespace's `eth0`."""
    link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    link.bind(("eth0", _ALL_PROTOCOLS))
    link.settimeout(1)
    return link
