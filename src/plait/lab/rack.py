"""A rack: FRR with the kernel's own VXLAN devices as VTEPs, on a host of a lab that has no agent.

container --veth--> bridge --vxlan (no learning, answers ARP itself)--> underlay
"""

import json
import shutil
from collections.abc import Iterable
from pathlib import Path

from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.processes import spawn
from plait.lab.switch import run
from plait.lab.waiting import wait_until

ASN, VNI = 65000, 100
MACHINE, ADDRESSES = "machine", ("10.1.0.200/24", "fd00:1::200/64")

_DAEMONS = Path("/usr/lib/frr")
_USER = "frr"
"""Zebra needs an account of its own (Debian's package makes it)."""


class Rack:
    """FRR on `host`, with iBGP sessions to `neighbours` (underlay addresses)."""

    def __init__(self, host: LabHost, neighbours: Iterable[str]) -> None:
        self.host = host
        self._directory = host.directory / "frr"
        self._neighbours = tuple(neighbours)

    def start(self) -> None:
        """Start the daemons; returns when both answer."""
        self._directory.mkdir()
        config = self._directory / "frr.conf"
        config.write_text("\n".join(self._config()) + "\n")
        for path in (self._directory, config):
            shutil.chown(path, _USER, _USER)
        for daemon in ("zebra", "bgpd"):
            own = [f"--{option}={self._directory / name}" for option, name in _files(daemon)]
            spawn(
                [str(_DAEMONS / daemon), *own, "--vty_port=0", f"--user={_USER}", f"--group={_USER}"],
                name=f"{self.host.name}/{daemon}",
                journal=self.host.journal.path,
                log=self._directory / f"{daemon}.log",
                namespace=self.host.namespace,
            )
            socket = self._directory / f"{daemon}.vty"
            wait_until(socket.exists, f"{daemon} on {self.host.name} can be asked")

    def ask(self, *commands: str) -> str:
        """Return the output of `vtysh`."""
        options = [option for command in commands for option in ("-c", command)]
        return run(("vtysh", "--vty_socket", str(self._directory), *options))

    def segment(self, vni: int, *addresses: str, mac: str = "") -> None:
        """Take part in a network; `addresses`, with prefix length, and `mac` are the bridge's."""
        bridge, vxlan = f"br{vni}", f"vx{vni}"
        netns.ip_batch(
            [
                f"link add {bridge} {mac and f'address {mac}'} type bridge",
                f"link add {vxlan} type vxlan id {vni} local {self.host.address} dstport 4789 nolearning",
                f"link set {vxlan} master {bridge}",
                f"link set {bridge} up",
                f"link set {vxlan} up",
            ],
            namespace=self.host.namespace,
        )
        netns.configure(self.host.namespace, {f"ipv6/conf/{bridge}/disable_ipv6": 0})
        netns.ip_batch(
            [f"addr add {each} dev {bridge}{' nodad' if ':' in each else ''}" for each in addresses],
            namespace=self.host.namespace,
        )
        self.host.run("bridge", "link", "set", "dev", vxlan, "neigh_suppress", "on", "learning", "off")

    def plug(self, container: Endpoint, vni: int) -> None:
        """Put a container of this host into a network."""
        # A bridge does not answer ARP for other hosts at a port with ARP switched off.
        netns.ip_batch([f"link set {container.device} arp on master br{vni}"], namespace=self.host.namespace)

    def vtep_of(self, mac: str, vni: int) -> str | None:
        """Return the remote VTEP at which FRR has a MAC."""
        known = json.loads(self.ask(f"show evpn mac vni {vni} json").strip() or "{}")
        vtep: str | None = known.get("macs", {}).get(mac, {}).get("remoteVtep")
        return vtep

    def _config(self) -> list[str]:
        peers = [f" neighbor {each}" for each in self._neighbours]
        return [
            f"router bgp {ASN}",
            f" bgp router-id {self.host.address}",
            " no bgp default ipv4-unicast",
            *(f"{peer} remote-as {ASN}" for peer in peers),
            *(f"{peer} update-source {self.host.address}" for peer in peers),
            *(f"{peer} timers 3 9" for peer in peers),
            *(f"{peer} timers connect 1" for peer in peers),
            " address-family l2vpn evpn",
            *(f" {peer} activate" for peer in peers),
            "  advertise-all-vni",
            " exit-address-family",
        ]


def start_rack(lab: Lab) -> Rack:
    """Make the lab's last host a rack that awaits all others, with the machine `MACHINE` in `VNI`."""
    *members, last = lab.hosts.values()
    rack = Rack(last, [host.address for host in members])
    rack.start()
    rack.segment(VNI)
    machine = lab.plain_endpoint(
        MACHINE, last.name, mac="02:aa:00:00:00:c8", addresses=ADDRESSES, mtu_bytes=1280
    )
    rack.plug(machine, VNI)
    return rack


def _files(daemon: str) -> tuple[tuple[str, str], ...]:
    """Options that name files, below the rack's folder."""
    return (
        ("config_file", "frr.conf"),
        ("pid_file", f"{daemon}.pid"),
        ("socket", "zserv.api"),
        ("vty_socket", ""),
    )
