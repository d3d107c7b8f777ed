"""A virtual machine as the network sees it: a namespace, with a tap on its host like Nova's."""

import socket

from openstack.network.v2.port import Port

from plait.lab import netns
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger, PingReport
from plait.lab.switch import run

_NEXT = "next"
"""The end of a link to the host that a machine moves to."""

_DHCP_SCRIPT = """#!/bin/sh
# udhcpc(8) calls it with what the server sent.
[ "$1" = bound ] || exit 0
echo "servers: $dns"
ip link set "$interface" mtu "${mtu:-1500}"
ip addr replace "$ip/$mask" dev "$interface"
if [ -z "$staticroutes" ]; then
    [ -z "$router" ] || ip route replace default via "${router%% *}"
    exit
fi
set -- $staticroutes  # with them the router means nothing (RFC 3442)
while [ $# -gt 1 ]; do
    gateway="via $2"
    [ "$2" != 0.0.0.0 ] || gateway=
    ip route replace "$1" $gateway dev "$interface"
    shift 2
done
"""


class Machine:
    """A machine with one port. `addresses` are those that Neutron gave it."""

    def __init__(self, lab: Lab, port: Port) -> None:
        self.port: str = port.id
        self.mac: str = port.mac_address
        self.addresses = tuple(each["ip_address"] for each in port.fixed_ips)
        self.namespace = lab.settings.namespace(f"m{port.id[:8]}")
        self.device = f"tap{port.id}"[:14]
        self._bridge: str | None = (port.binding_vif_details or {}).get("bridge_name")
        self.dns_servers: list[str] = []
        """Those of its last lease."""
        self._lab = lab
        self._host: LabHost | None = None
        lab.journal.namespace(self.namespace)
        netns.ip_batch([f"netns add {self.namespace}"])
        netns.ip_batch(["link set lo up"], namespace=self.namespace)

    @property
    def address(self) -> str:
        return self.addresses[0]

    def plug(self, host: str) -> None:
        """Make the tap on a host, with the machine's `eth0` at its other end.

        Nova gives it to the integration bridge, if the port's binding names that.
        """
        self._host = self._lab.host(host)
        self._make_link(self._host, "eth0")
        if self._bridge is not None:
            ids = f"iface-id={self.port}", f'attached-mac="{self.mac}"', "iface-status=active"
            self._host.plug(self.device, *ids, bridge=self._bridge)

    def boot(self) -> None:
        """Configure `eth0` by DHCP. Raises CommandError if nobody answers."""
        script = self._lab.directory / "dhcp.sh"
        if not script.exists():
            script.write_text(_DHCP_SCRIPT)
            script.chmod(0o700)
        netns.ip_batch(["link set eth0 up"], namespace=self.namespace)
        printed = self.exec(
            "udhcpc", "-i", "eth0", "-s", str(script), "-O", "mtu", "-f", "-q", "-n", "-t", "20", "-T", "1"
        )
        self.dns_servers = printed.partition("servers:")[2].partition("\n")[0].split()

    def exec(self, *command: str) -> str:
        """Return the standard output of a command in the machine. Raises CommandError."""
        return run(("ip", "netns", "exec", self.namespace, *command))

    def reaches(self, address: str) -> bool:
        """Return whether one of a few echo requests is answered."""
        return Pinger(self.namespace, [address], interval_s=0.2).is_answered(tries=5)

    def ping(self, address: str, *, count: int = 5) -> PingReport:
        return Pinger(self.namespace, [address], interval_s=0.02).run(count=count)

    def accepts(self, client: str, number: int, *, at: str | None = None, by: int | None = None) -> bool:
        """Return whether a TCP connection opens from a namespace to a port of this machine.

        `at` and `by` are the address and the number that the client knows, if they are others.
        """
        mine = (self.address, number)
        listener = netns.inside(self.namespace, lambda: socket.create_server(mine))
        with listener, netns.inside(client, socket.socket) as asking:
            asking.settimeout(1)
            return asking.connect_ex((at or self.address, by or number)) == 0

    def follow(self, host: str) -> None:
        """Run on another host from now on, where `plug_also` was called before."""
        assert self._host is not None
        kept = self.exec("ip", "-o", "-4", "addr", "show", "eth0").split()[3]
        self._unplug(self._host)
        self._host = self._lab.host(host)
        arriving = [f"link set {_NEXT} name eth0", "link set eth0 up", f"addr add {kept} dev eth0"]
        netns.ip_batch(arriving, namespace=self.namespace)

    def plug_also(self, host: str) -> None:
        """Make the tap on the host that the machine will move to."""
        self._make_link(self._lab.host(host), _NEXT)

    def delete(self) -> None:
        """Remove the machine and its tap, as Nova does."""
        if self._host is not None:
            self._unplug(self._host)
        netns.ip_batch([f"netns del {self.namespace}"])
        self._lab.journal.namespace_gone(self.namespace)

    def _unplug(self, host: LabHost) -> None:
        if self._bridge is not None:
            host.switch.vsctl("del-port", self._bridge, self.device)
            self._bridge = None
        netns.ip_batch([f"link del {self.device}"], namespace=host.namespace)

    def _make_link(self, host: LabHost, interface: str) -> None:
        ends = f"netns {host.namespace} type veth peer name {interface} netns {self.namespace}"
        netns.ip_batch([f"link add {self.device} {ends}"])
        checksums_off = self._lab.settings.without_offload
        # The host's own kernel takes no part in the link.
        quiet = {f"ipv6/conf/{self.device}/disable_ipv6": 1}
        netns.configure(host.namespace, quiet, checksums_off=checksums_off(self.device))
        netns.configure(self.namespace, {}, checksums_off=checksums_off(interface))
        netns.ip_batch([f"link set {self.device} arp off up"], namespace=host.namespace)
        netns.ip_batch([f"link set {interface} address {self.mac}"], namespace=self.namespace)
