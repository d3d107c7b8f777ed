"""The guards that keep the mesh's packets from travelling unencrypted. Other programs may remove each.

    a route       refuses packets to the mesh while its device is down or missing
    chain leave   drops the same packets when they leave by any other device, whatever the routes are
    chain come    drops packets to this host's address in the mesh that another device has received
    a policy      of IPsec drops the same packets; the mesh's devices and `lo` are exempt from policies

Rule 1: the route and the table each stop outgoing packets alone, so the loss of one leaks nothing.
Rule 2: the policy and the table each stop incoming packets alone, so `nft flush ruleset` admits nothing.
Rule 3: a host whose table can't be restored gives up its address in the mesh, and so receives nothing.

The chain `forward` passes only ICMP, TCP but BGP, and the replies of published ports into the mesh. A
container on an engine's bridge is masqueraded as its host, and could otherwise send tunnel packets.

Strict `rp_filter` would also stop forged tunnels, but other programs rely on the loose setting. The policy
backs the table up, because a firewall's reload may flush nftables while no agent runs.
Source: ip-route(8); nft(8); ip-xfrm(8); Linux, ip-sysctl.rst, `disable_policy`.
"""

import re
import socket
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv4Network
from pathlib import Path

from plait.features.encryption.kernel.mesh_path import (
    BRIDGE,
    LAST_RESORT,
    MeshPath,
    blocked_addresses,
    exempt_from_policy,
)
from plait.model.routing.border import BGP_PORT
from plait.model.routing.host_uplink import DEVICE
from plait.net.devices import links
from plait.net.devices.namespaces import NamespaceUnusable, run
from plait.net.ip.netlink_messages import messages
from plait.net.netfilter import nftables
from plait.net.ovs.appctl import appctl
from plait.net.transport.stream import Unreachable

_RTM_DELROUTE = 25
_OWN = re.compile(rf"^User: (\S+) dev {BRIDGE} GW (\S+) SRC (\S+)", re.MULTILINE)


class MeshGuards:
    """Keeps the guards of a host in the mesh. Calls block.

    `has_docker`: its bridges publish ports. On a host without NAT, a rule for their replies would make the
    kernel track all tunnels.
    """

    def __init__(self, path: MeshPath, *, has_docker: bool) -> None:
        self._path = path
        self._replies = ["ct status dnat ct direction reply accept"] if has_docker else []
        self._table = nftables.Table(path.filter_table)

    def ensure_route(self) -> None:
        """Write the route; this changes nothing if it exists. Raises OSError."""
        links.make_unreachable(self._path.network, metric=LAST_RESORT)

    def ensure_policy(self) -> None:
        """Write the policy, unless it exists. Raises NamespaceUnusable, OSError."""
        path = self._path
        for device in ("lo", path.entry, path.detour):
            exempt_from_policy(device)
        if path.address not in blocked_addresses(path.network):
            run("ip", "xfrm", "policy", "update", "dst", path.address, "dir", "in", "action", "block")

    def refused(self) -> dict[str, int]:
        """Return the packets of each confined address that the table has dropped since it was written."""
        return self._table.counted()

    def ensure_table(self, of_confined: Sequence[str] = ()) -> None:
        """Write the table, with these further rules, unless it is intact. Raises NamespaceUnusable."""
        path = self._path
        own = f'{{ "lo", "{path.entry}", "{path.detour}" }}'
        # The source is part of the rule, because a VPN of the host may have other addresses of the prefix.
        leave = f"ip saddr {path.address} ip daddr {path.network} oifname != {own} drop"
        come = f"ip daddr {path.address} iifname != {own} drop"
        # WireGuard is no Ethernet device, and a type costs each forwarded packet less than a set of names.
        forward = (
            *(() if path.is_userspace else ("meta oiftype ether accept",)),
            f"oifname != {own} accept",
            f'iifname "{DEVICE}" accept',  # The host uplink's table passes only replies.
            *self._replies,
            "ip protocol icmp accept",
            f"tcp dport != {BGP_PORT} accept",
            "drop",
        )
        try:
            self._table.ensure(
                nftables.chain("come", [come, *of_confined], hook="filter hook prerouting priority raw"),
                nftables.chain("forward", forward, hook="filter hook forward priority filter"),
                nftables.chain("leave", [leave], hook="filter hook postrouting priority filter"),
            )
        except NamespaceUnusable as error:
            run("ip", "address", "del", path.own, "dev", path.entry, may_fail=True)
            reason = " ".join(str(error).split())
            raise NamespaceUnusable(
                f"the mesh is closed, because its filter can't be written ({reason}): "
                "see that 'nft list ruleset' works"
            ) from None


def is_concerned(changes: socket.socket, digest: str, network: IPv4Network) -> bool:
    """Read the notices of nftables or of routes; return whether one may be about a guard of this mesh."""
    prefix = network.network_address.packed
    while True:
        try:
            notice = changes.recv(1 << 16, socket.MSG_DONTWAIT)
        except OSError as error:  # ENOBUFS: notices were lost.
            return not isinstance(error, BlockingIOError)
        if changes.proto != socket.NETLINK_ROUTE:
            if digest.encode() in notice:
                return True
        elif any(kind == _RTM_DELROUTE and prefix in body for kind, body in messages(notice)):
            return True


async def set_switch_route(rundir: Path, path: MeshPath | None) -> None:
    """Give the switch exactly the route of `path`; None removes it. Raises AppctlError, Unreachable.

    The userspace datapath routes tunnels by a copy of the kernel's routes, which leaves out `unreachable`
    ones, and its packets never pass nftables. Without the kernel's route into the mesh, it would send tunnels
    unencrypted by a default route on one of its bridges. A route of its own has precedence over all copied
    ones, and lasts as long as the process. Source: Open vSwitch, lib/route-table.c and lib/ovs-router.c.
    """
    actual = _OWN.findall(await appctl(rundir, "ovs/route/show"))
    if actual == ([] if path is None else [(str(path.network), path.gateway, path.address)]):
        return
    for prefix, _, _ in actual:
        await appctl(rundir, "ovs/route/del", prefix)
    if path is not None:
        await appctl(rundir, *switch_route_command(path))


def switch_route_command(path: MeshPath) -> tuple[str, ...]:
    """Return the command of ovs-appctl(8) that adds the switch's route."""
    return "ovs/route/add", str(path.network), BRIDGE, path.gateway


async def remove_switch_route(rundir: Path) -> None:
    """Remove the route. A switch that does not run has none. Raises AppctlError."""
    with suppress(Unreachable):
        await set_switch_route(rundir, None)
