"""A border address on the operator's tunnel device, such as WireGuard, which carries no Ethernet frames.

    kernel's datapath      the border's port --> the kernel's routes --> the device
    userspace datapath     the border's port --> a bridge --> a veth pair --> nftables --> the device

The userspace datapath sends and receives tunnels only on its bridges, at their addresses. The device is not
Plait's, so it stays in the host's namespace. Instead, the border's port uses a private address on a bridge,
and nftables exchanges that for the border's address between the pair and the device. These rules keep no
state, and need neither forwarding nor an agent.

With both datapaths, a guard keeps the border's packets inside the device. Without it, the kernel would send
them by the default route while the device is down, and accept them from every NIC.
Source: nft(8), "fwd statement"; Open vSwitch, lib/ovs-router.c and lib/tnl-ports.c.
"""

import re
from collections.abc import Set
from contextlib import suppress
from functools import partial
from pathlib import Path

from plait.agent.options.config import Config
from plait.model.entities import Transport
from plait.model.routing.border import BGP_PORT
from plait.net.devices import links, offloads
from plait.net.devices.namespaces import NamespaceUnusable, batch, output, run
from plait.net.ip import netlink
from plait.net.netfilter import nftables
from plait.net.ovs.appctl import AppctlError, appctl
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.transport.stream import Unreachable
from plait.runtime.threads import to_its_end

BRIDGE = "br-border"
SWITCH_ADDRESS, GATEWAY = "198.19.80.5", "198.19.80.6"
"""The two ends of the pair, from the host uplink's reserved range. Only a rule answers for the gateway."""
MAX_UNUSED_ROUTES = 256
UNUSABLE = (NamespaceUnusable, AppctlError, Unreachable, OSError)

_SWITCH_END, _HOST_END = "border-switch", "border-host"
_ON_BRIDGE = f"{SWITCH_ADDRESS}/30"
_GATEWAY_MAC = "02:50:4c:00:00:b0"
_GUARD_TABLE, _LINK_TABLE = "inet plait-border", "netdev plait-border"
_VXLAN_PORT = Transport.VXLAN.standard_port
_LEAST_MTU_BYTES = 1500
"""Of the pair, because the far end of the tunnel may have a larger MTU than this end."""
_ROUTE = re.compile(rf"^User: (\S+)/32 dev {BRIDGE} ", re.MULTILINE)


def is_tunnel(device: str) -> bool:
    """Return whether a device carries IP without Ethernet, and so has no MAC. Raises OSError."""
    return len(links.mac(device)) != len(_GATEWAY_MAC)


def is_linked() -> bool:
    """Return whether the bridge has its address, without which the switch refuses routes by it."""
    return _ON_BRIDGE in links.addresses(BRIDGE)


class TunnelDevice:
    """Keeps the guard, and the userspace datapath's link to the device. Methods raise `UNUSABLE`."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._guard, self._link = nftables.Table(_GUARD_TABLE), nftables.Table(_LINK_TABLE)
        self._made: object = None

    async def guard(self, address: str, device: str) -> None:
        """Keep the border's packets at `address` inside the device."""
        await to_its_end(partial(self._guard.ensure, *guard_chains(address, device)))

    async def link(self, vswitch: Vswitch, address: str, device: str, vteps: Set[str]) -> None:
        """Lead the switch's tunnels to these VTEPs through the device. Also raises as `Vswitch.lead_out`."""
        if self._made is None or self._made != await to_its_end(partial(_state, device)):
            self._made = None
            is_new = await to_its_end(partial(_make_pair, device))
            await vswitch.lead_out(BRIDGE, _SWITCH_END, is_new=is_new)
            await to_its_end(_address_bridge)
            self._made = await to_its_end(partial(_state, device))
        await to_its_end(partial(self._ensure_rules, address, device))
        await _set_routes(self._config.ovs_rundir, vteps)

    def _ensure_rules(self, address: str, device: str) -> None:
        # A rule names a device by its index, so the table's listing changes when the device is replaced.
        chains = link_chains(address, device, links.mac(BRIDGE))
        try:
            self._link.ensure(*chains)
        except NamespaceUnusable:  # Some kernels can't give a chain another device.
            self._link.remove()
            self._link.ensure(*chains)

    async def remove(self) -> None:
        """Remove the guard and the link."""
        self._made = None
        await to_its_end(self._guard.remove)
        if links.exists(BRIDGE) or links.exists(_HOST_END):
            with suppress(Unreachable):  # A switch that does not run has no routes.
                await _set_routes(self._config.ovs_rundir, set())
            await to_its_end(self._remove_link)

    def _remove_link(self) -> None:
        self._link.remove()
        vsctl = "ovs-vsctl", f"--db={self._config.ovsdb}", "--timeout=10"
        if output(*vsctl, "br-get-external-id", BRIDGE, "plait", may_fail=True).strip() == "owned":
            run(*vsctl, "del-br", BRIDGE)
        links.remove(_HOST_END)


def guard_chains(address: str, device: str) -> tuple[str, str]:
    """Return the chains that drop the border's VXLAN and BGP on all other devices."""
    ip, own = "ip6" if ":" in address else "ip", f'{{ "lo", "{device}" }}'
    ports = f"udp dport {_VXLAN_PORT}", f"tcp dport {BGP_PORT}", f"tcp sport {BGP_PORT}"
    come = [f"{ip} daddr {address} iifname != {own} {port} drop" for port in ports]
    leave = [f"{ip} saddr {address} oifname != {own} {port} drop" for port in ports]
    return (
        nftables.chain("come", come, hook="filter hook prerouting priority raw"),
        nftables.chain("leave", leave, hook="filter hook postrouting priority filter"),
    )


def link_chains(address: str, device: str, bridge_mac: str) -> tuple[str, str]:
    """Return the chains that pass VXLAN between the pair and the device, and answer the switch's ARP."""
    vxlan = f"udp dport {_VXLAN_PORT}"
    arp_reply = (
        f"arp operation set reply arp saddr ether set {_GATEWAY_MAC} arp saddr ip set {GATEWAY} "
        f"arp daddr ether set {bridge_mac} arp daddr ip set {SWITCH_ADDRESS} "
        f"ether saddr set {_GATEWAY_MAC} ether daddr set {bridge_mac}"
    )
    leave = (
        f'ip saddr {SWITCH_ADDRESS} {vxlan} ip saddr set {address} fwd ip to {GATEWAY} device "{device}"',
        f'arp operation request arp daddr ip {GATEWAY} {arp_reply} fwd to "{_HOST_END}"',
        "drop",
    )
    come = (
        f'iifname "{device}" ip daddr {address} {vxlan} ip daddr set {SWITCH_ADDRESS} '
        f'fwd ip to {SWITCH_ADDRESS} device "{_HOST_END}"'
    )
    return (
        nftables.chain("leave", leave, hook=f'filter hook ingress device "{_HOST_END}" priority filter'),
        nftables.chain("come", [come], hook=f'filter hook ingress device "{device}" priority filter'),
    )


def route_command(vtep: str) -> tuple[str, ...]:
    """Return the command of ovs-appctl(8) that makes the switch send to a VTEP by the link."""
    return "ovs/route/add", f"{vtep}/32", BRIDGE, GATEWAY


def route_changes(actual: Set[str], vteps: Set[str]) -> list[tuple[str, ...]]:
    """Return the commands that give the switch, which has routes to `actual`, one to each of `vteps`.

    After a route is deleted, its bridge receives no tunnels until one is added. So unused routes stay while
    others are in use, up to a limit. Source: Open vSwitch, lib/ovs-router.c, `tnl_port_map_delete_ipdev`.
    """
    unused = actual - vteps
    if vteps and len(unused) <= MAX_UNUSED_ROUTES:
        return [*map(route_command, sorted(vteps - actual))]
    return [*(("ovs/route/del", f"{vtep}/32") for vtep in sorted(unused)), *map(route_command, sorted(vteps))]


async def _set_routes(rundir: Path, vteps: Set[str]) -> None:
    for command in route_changes(set(_ROUTE.findall(await appctl(rundir, "ovs/route/show"))), vteps):
        await appctl(rundir, *command)


def _state(device: str) -> object:
    """Return all that the link was made for, and that another program may change."""
    return *map(links.state, (device, _SWITCH_END, _HOST_END, BRIDGE)), links.addresses(BRIDGE)


def _make_pair(device: str) -> bool:
    """Create the pair if it is missing, and return whether it was."""
    is_new = not links.exists(_HOST_END)
    if is_new:
        # It is promiscuous for the reason in `links.veth_request`.
        batch(
            f"link add name {_SWITCH_END} promisc on type veth peer name {_HOST_END} address {_GATEWAY_MAC}"
        )
        offloads.checksum_offload_off(_HOST_END)  # The switch takes only complete, single frames.
        for end in (_SWITCH_END, _HOST_END):
            run("ip", "link", "set", end, "addrgenmode", "none", may_fail=True)
    mtu_bytes = max(netlink.device_mtu_bytes(device), _LEAST_MTU_BYTES)
    batch(*(f"link set {end} mtu {mtu_bytes} arp off up" for end in (_SWITCH_END, _HOST_END)))
    return is_new


def _address_bridge() -> None:
    # The kernel announces even an address that replaces itself, which costs the userspace datapath packets.
    added = [] if is_linked() else [f"addr add {_ON_BRIDGE} dev {BRIDGE} scope link noprefixroute"]
    neighbour = f"neigh replace {SWITCH_ADDRESS} lladdr {links.mac(BRIDGE)} dev {_HOST_END} nud permanent"
    batch(*added, f"link set {BRIDGE} up", neighbour)
