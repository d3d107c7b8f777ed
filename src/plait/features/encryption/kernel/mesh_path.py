"""The path of this host's packets into the mesh, and back: devices and routes.

    kernel's datapath      tunnels, programs of the host --> the WireGuard device
    userspace datapath     tunnels, programs of the host --> a bridge --> a veth pair --> a namespace, which
                           routes between the pair and the WireGuard device

The userspace datapath sends tunnels by its own bridges alone, in Ethernet frames, which WireGuard does not
take. The device's UDP socket stays in the host's namespace, where the device was made.

Only missing parts are made, so that a repair disturbs no packet. `mesh_guards.py` closes all other paths.

The userspace datapath has a route of its own into the mesh. It ignores `unreachable` routes and bypasses
nftables, so it would otherwise fall back to the default route when the kernel's route is removed.
Source: ip-route(8).
"""

import re
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Network, ip_address, ip_network
from pathlib import Path
from typing import TypeVar

from plait.net.devices import links, namespaces, offloads, wireguard
from plait.net.devices.links import Reached
from plait.net.devices.namespaces import NamespaceUnusable, batch, inside, make, output, run
from plait.net.devices.wireguard import WireguardUnusable
from plait.net.ip import netlink, sysctl
from plait.net.netfilter import nftables

T = TypeVar("T")

BRIDGE = "br-mesh"
"""The bridge of the userspace datapath that connects to the mesh."""

UNUSABLE = (WireguardUnusable, NamespaceUnusable, OSError)
"""All that is raised if the host refuses a device or a route."""
LAST_RESORT = 0xFFFFFFFF
"""The metric of the route that refuses packets while the device is missing."""

_INNER = "eth0"
_SHORTEST_RIVAL = 8
"""Shorter prefixes are parts of a default route, such as the two halves of a VPN's."""
_DISCARD_PORT = 9
_SETTINGS = {
    "ipv4/ip_forward": "1",
    "ipv4/conf/all/rp_filter": "1",
    "ipv6/conf/all/disable_ipv6": "1",
}


@dataclass(frozen=True, slots=True)
class MeshPath:
    """The names of the devices, and the address of this host in the mesh.

    `digest`: see `host_services.digest_of`. `gateway`: an address that no host has. It stands for the
    namespace, so that one neighbour is enough.
    """

    digest: str
    address: str
    network: IPv4Network
    is_userspace: bool

    @property
    def device(self) -> str:
        """The WireGuard device. Its name is unique on the machine: `wg` finds some by a folder of sockets."""
        return f"wg-{self.digest}"

    @property
    def detour(self) -> str:
        """The second WireGuard device, while a key changes: see `mesh_detour.py`."""
        return f"{self.device}-2"

    @property
    def devices(self) -> tuple[str, str]:
        return self.device, self.detour

    @property
    def filter_table(self) -> str:
        return f"ip plait-mesh-{self.digest}"

    @property
    def detour_table(self) -> str:
        return f"inet plait-detour-{self.digest}"

    @property
    def place(self) -> str | None:
        """The namespace of the WireGuard devices; None for the host's own."""
        return self.namespace if self.is_userspace else None

    @property
    def entry(self) -> str:
        """The device that has the address in the mesh."""
        return BRIDGE if self.is_userspace else self.device

    @property
    def link(self) -> str:
        """The bridge's port."""
        return f"mesh-{self.digest}"

    @property
    def namespace(self) -> str:
        return namespace_of(self.digest)

    @property
    def gateway(self) -> str:
        return gateway_of(self.network)

    @property
    def mac(self) -> str:
        """The gateway's, always the same: the switch goes on using the one that it has learned."""
        return ":".join(("02", *(self.digest[at : at + 2] for at in range(0, 8, 2)), "01"))

    @property
    def own(self) -> str:
        return f"{self.address}/{self.network.prefixlen}"


def gateway_of(network: IPv4Network) -> str:
    """Return the last address of the mesh, which no host gets."""
    return str(network[-2])


def entries(digest: str) -> tuple[str, ...]:
    """Return the devices by which the mesh's packets arrive at the host, with either datapath."""
    return f"wg-{digest}", f"wg-{digest}-2", BRIDGE


def namespace_of(digest: str) -> str:
    """Return the namespace between the userspace datapath and the WireGuard device."""
    return f"plait-mesh-{digest}"


def ensure_device(path: MeshPath, *, key_file: Path, port: int, mtu_bytes: int) -> bool:
    """Make the WireGuard device if it is missing, without peers; return whether it was.

    Raises WireguardUnusable, NamespaceUnusable, OSError.
    """
    if path.is_userspace:
        make(path.namespace)
    is_new = not has_device(path)
    if is_new:
        make_device(path, path.device, key=key_file.read_text(), port=port, mtu_bytes=mtu_bytes)
    return is_new


def make_device(path: MeshPath, device: str, *, key: str, port: int, mtu_bytes: int) -> None:
    """Make a WireGuard device in its place; its UDP socket stays with the host. Raises `UNUSABLE`."""
    # It may be half made, or on the other side if the datapath has changed.
    wireguard.remove(device)
    wireguard.refuse_taken(port, "mesh_port")
    wireguard.make(device)
    try:
        exempt_from_policy(device)
        wireguard.set_device(device, key=key, port=port)
        run("ip", "link", "set", device, "mtu", str(mtu_bytes), "up")
        if path.is_userspace:
            run("ip", "link", "set", device, "netns", path.namespace)
    except UNUSABLE:
        wireguard.remove(device)
        raise


def tune_for_tunnels(device: str) -> None:
    """Set the offloads of a device of the kernel's WireGuard, which takes a tunnel's packets one by one.

    The device has no segmentation offload for tunnels. With its defaults, the kernel builds segments that
    share pages, which WireGuard has to sum up and to copy in two more passes.
    Source: Linux, `skb_segment` and `encrypt_packet`.
    """
    with suppress(OSError):  # The device also works with its defaults.
        offloads.checksum_offload_off(device)
        offloads.scatter_gather_off(device)


def threaded_napi_off(device: str) -> None:
    """Have a device in this thread's namespace receive without threads of its own. Raises NamespaceUnusable.

    Some stable kernels turn these on for WireGuard, where a peer's decryption can then stall for good
    (CVE-2026-52945). The kernel takes the setting only from a device with a peer. sysfs shows the devices of
    the namespace in which it was mounted. Source: Linux, `modify_napi_threaded`.
    """
    script = 'mount -t sysfs plait /sys/class && if grep -qs 1 "$0"; then echo 0 >"$0"; fi'
    run("unshare", "--mount", "sh", "-c", script, f"/sys/class/class/net/{device}/threaded")


def rival(network: IPv4Network, digest: str) -> Reached | None:
    """Return a route of this host that overlaps the mesh, and is not there for it. Raises OSError."""
    own = entries(digest)
    for route in links.in_any_table():
        prefix = ip_network(route.prefix)
        if route.device not in own and prefix.prefixlen >= _SHORTEST_RIVAL and prefix.overlaps(network):
            return route
    return None


def of_device(path: MeshPath, work: Callable[[], T]) -> T:
    """Return the result of `work`, run where the WireGuard device is. Raises OSError, and as `work`."""
    return inside(path.namespace, work) if path.is_userspace else work()


def has_device(path: MeshPath) -> bool:
    """Whether the WireGuard device is where it belongs."""
    return links.exists(path.device, path.place)


def join(path: MeshPath, mtu_bytes: int) -> bool:
    """Join the namespace to the host by a pair of devices, and route between the pair and the mesh.

    Return whether the pair is new. Raises NamespaceUnusable, OSError.
    """
    is_new = not links.exists(path.link)
    if is_new:
        inner = f"peer name {_INNER} address {path.mac} netns {path.namespace} mtu {mtu_bytes}"
        # It is promiscuous for the reason in `links.veth_request`.
        run("ip", "link", "add", *f"{path.link} mtu {mtu_bytes} promisc on type veth {inner}".split())
        # The fast path needs this qdisc. A migrating host sends here before that begins, and a running device
        # drops packets while it gets a qdisc. Source: Linux, `qdisc_graft`.
        with suppress(NamespaceUnusable):
            run("tc", "qdisc", "add", "dev", path.link, "clsact")
    inside(path.namespace, _write_settings)
    batch(
        f"link set {path.device} mtu {mtu_bytes} up",
        f"link set {_INNER} mtu {mtu_bytes} up",
        f"addr replace {path.gateway}/32 dev {_INNER}",
        f"route replace {path.address}/32 dev {_INNER}",
        f"route replace {path.network} dev {path.device}",
        namespace=path.namespace,
    )
    # With ARP the kernel would answer for the bridge by this device's MAC, and tunnels would miss the bridge.
    batch(f"link set {path.link} mtu {mtu_bytes} arp off up")
    return is_new


def lead_in(path: MeshPath, mtu_bytes: int) -> None:
    """Give the host its address in the mesh, and routes there. Raises NamespaceUnusable, OSError."""
    exempt_from_policy(path.entry)
    lines = [
        f"link set {path.entry} up" if path.is_userspace else f"link set {path.entry} mtu {mtu_bytes} up"
    ]
    # The kernel announces even an address that replaces itself, which costs the userspace datapath packets.
    if path.own not in links.addresses(path.entry):
        flags = " noprefixroute" if path.is_userspace else ""
        lines.insert(0, f"addr replace {path.own} dev {path.entry}{flags}")
    if path.is_userspace:
        lines.append(
            f"route replace {path.network} via {path.gateway} dev {path.entry} onlink src {path.address}"
        )
    batch(*lines)


def exempt_from_policy(device: str) -> None:
    """Let the packets of a device, if it exists, pass the policy of `mesh_guards.py`. Raises OSError."""
    setting = sysctl.NET / f"ipv4/conf/{device}/disable_policy"
    with suppress(FileNotFoundError):
        if setting.read_text().strip() != "1":
            setting.write_text("1")


def blocked_addresses(network: IPv4Network) -> list[str]:
    """Return the addresses of the mesh that such a policy protects. Raises NamespaceUnusable."""
    listed = output("ip", "-4", "xfrm", "policy", "list", "dir", "in", "action", "block", may_fail=True)
    found = re.findall(r"^src 0\.0\.0\.0/0 dst ([\d.]+)/32 *$", listed, re.MULTILINE)
    return [each for each in found if ip_address(each) in network]


def faults(path: MeshPath, mtu_bytes: int) -> list[str]:
    """Return what is missing, in words."""
    found = [] if has_device(path) else [f"no device {path.device}"]
    if path.is_userspace and not links.exists(path.link):
        found.append(f"no device {path.link}")
    if found:
        return found  # The rest goes by them.
    if path.own not in links.addresses(path.entry):
        return [f"{path.entry} does not have the address {path.own}"]
    if netlink.device_mtu_bytes(path.link if path.is_userspace else path.device) != mtu_bytes:
        return [f"an MTU that is not {mtu_bytes}"]
    return [] if has_route(path) else [f"no route to {path.network}"]


def has_route(path: MeshPath) -> bool:
    """Return whether the host routes the mesh by its device. Connecting a datagram socket sends nothing."""
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((path.gateway, _DISCARD_PORT))
            return bool(probe.getsockname()[0] == path.address)
    except OSError:
        return False


def remove(digest: str, network: IPv4Network) -> None:
    """Remove all of it but the bridge. Raises NamespaceUnusable, OSError."""
    namespaces.remove(namespace_of(digest))
    path = MeshPath(digest, "", network, is_userspace=False)
    for device in path.devices:
        wireguard.remove(device)
    nftables.Table(path.detour_table).remove()
    run("ip", "-4", "addr", "flush", "dev", BRIDGE, "to", str(network), may_fail=True)
    run("ip", "route", "del", "unreachable", str(network), "metric", str(LAST_RESORT), may_fail=True)
    nftables.Table(path.filter_table).remove()
    for address in blocked_addresses(network):
        run("ip", "xfrm", "policy", "delete", "dst", address, "dir", "in")


def _write_settings() -> None:
    sysctl.write(_SETTINGS)
    # WireGuard joins the TCP segments that it receives, and the switch takes only complete, single frames.
    offloads.checksum_offload_off(_INNER)
