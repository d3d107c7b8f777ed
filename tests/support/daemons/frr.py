"""A rack: FRR with the kernel's own VXLAN devices as VTEPs, on a host of a lab that has no agent.

container --veth--> bridge --vxlan (no learning, answers ARP itself)--> underlay
                      └ the bridge has an address too, by which FRR learns who is behind it
"""

import shutil
from collections.abc import Iterable
from ipaddress import ip_interface
from pathlib import Path

from tests.support.daemons.gobgp import ASN

from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import LabHost
from plait.lab.processes import spawn
from plait.lab.switch import run
from plait.lab.waiting import wait_until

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

    def segment(self, vni: int, *addresses: str) -> None:
        """Take part in a network; `addresses`, with prefix length, are the bridge's."""
        bridge, vxlan = f"br{vni}", f"vx{vni}"
        netns.ip_batch(
            [
                f"link add {bridge} type bridge",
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
        """Put a container of this host into a network, and let FRR learn its addresses."""
        # A bridge does not answer ARP for other hosts at a port with ARP switched off.
        netns.ip_batch([f"link set {container.device} arp on master br{vni}"], namespace=self.host.namespace)
        for address in container.addresses:
            self.host.run("ping", "-c1", "-W2", address)

    def route(self, container: Endpoint, *gateways: str, vni: int) -> None:
        """Be the router of a container of this host, at `gateways` (with prefix length), and announce it.

        `vni` is that between routers. This kernel has no VRF: the host's own routes are the tenant's.
        """
        self.segment(vni)
        device, namespace = container.device, self.host.namespace
        v6 = {f"ipv6/conf/{device}/disable_ipv6": 0, "ipv6/conf/all/forwarding": 1}
        netns.configure(namespace, {"ipv4/ip_forward": 1, **v6})
        addresses = [f"addr add {each} dev {device}{' nodad' if ':' in each else ''}" for each in gateways]
        netns.ip_batch([f"link set {device} arp on", *addresses], namespace=namespace)
        self.ask("configure terminal", f"vni {vni}")
        for gateway in gateways:
            family = _family(gateway)
            self._configure(family, f"network {ip_interface(gateway).network}")
            self._configure("l2vpn evpn", f"advertise {family}")
            container.exec("ip", "route", "add", "default", "via", gateway.partition("/")[0])

    def unroute(self, *prefixes: str) -> None:
        """Withdraw these prefixes; packets that still arrive for them are forwarded."""
        for prefix in prefixes:
            self._configure(_family(prefix), f"no network {prefix}")

    def _configure(self, family: str, command: str) -> None:
        self.ask("configure terminal", f"router bgp {ASN}", f"address-family {family}", command)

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


def _family(address: str) -> str:
    return "ipv6 unicast" if ":" in address else "ipv4 unicast"


def _files(daemon: str) -> tuple[tuple[str, str], ...]:
    """Options that name files, below the rack's folder."""
    return (
        ("config_file", "frr.conf"),
        ("pid_file", f"{daemon}.pid"),
        ("socket", "zserv.api"),
        ("vty_socket", ""),
    )
