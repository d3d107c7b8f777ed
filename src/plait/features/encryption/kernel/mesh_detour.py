"""The detour: a second WireGuard device, which carries the packets between hosts while a key changes.

    a route to one host --> the detour --> nftables: the mesh's UDP port as source, and a mark --> the wire
    the wire --> the host's firewall --> nftables: marked packets get the detour's UDP port --> the detour

Both devices have one UDP port on the wire, so the detour passes the firewalls, NATs and relays that the mesh
passes. The mark is 0xffff in two reserved bytes of WireGuard's header. It leaves the UDP checksum as it is,
because 0xffff is zero in one's complement (RFC 1071).

Between changes the device stays, without key and peers, because a new device of the host costs the userspace
datapath of Open vSwitch 3.1 some packets.

All calls block, and raise WireguardUnusable, NamespaceUnusable or OSError.
Source: WireGuard (Donenfeld, NDSS 2017), section 5.4; nft(8), "raw payload expression".
"""

import socket
from collections.abc import Iterable
from functools import partial
from pathlib import Path

from plait.features.encryption.kernel import mesh_path
from plait.features.encryption.kernel.mesh_path import MeshPath
from plait.net.devices import links, namespaces, wireguard
from plait.net.devices.wireguard import DeviceState
from plait.net.netfilter import nftables

_MARK = "@th,80,16"
"""Behind the UDP header, the kind of message and one reserved byte; offset and length in bits."""
_PORT, _CHECKSUM = "@th,16,16", "@th,48,16"
"""The destination port and the checksum of UDP. Setting a raw field leaves the checksum as it is."""
_BEFORE_FIREWALLS, _AFTER_REASSEMBLY, _AFTER_FIREWALLS = -450, -350, 10_000
"""Priorities of nftables: the host's own rules and its connection tracker see the mesh's port only."""
_LOOSE = "2"
"""With this `rp_filter` a host's packets may arrive by one device while answers take the other."""


def make(path: MeshPath, mtu_bytes: int) -> None:
    """Make the device if it is missing. A former one may have left its rules, which name its port."""
    if not links.exists(path.detour, path.place):
        nftables.Table(path.detour_table).remove()
        mesh_path.make_device(path, path.detour, key="", port=_free_port(), mtu_bytes=mtu_bytes)


def is_open(path: MeshPath) -> bool:
    """Return whether the detour has a key."""
    return links.exists(path.detour, path.place) and bool(_state(path).public_key)


def ensure_open(path: MeshPath, *, mesh_port: int, mtu_bytes: int) -> DeviceState:
    """Make what is missing of the detour, and return its state. Its private key is in the device only."""
    make(path, mtu_bytes)
    # A device without an address checks sources strictly, whatever `rp_filter` is (fib_frontend.c).
    address, bare = (path.gateway, path.devices) if path.is_userspace else (path.address, (path.detour,))
    addresses = (f"addr replace {address}/32 dev {device}" for device in bare)
    namespaces.batch(*addresses, f"link set {path.detour} mtu {mtu_bytes} up", namespace=path.place)
    mesh_path.of_device(path, partial(_check_loosely, path.devices))
    if not (found := _state(path)).public_key:
        mesh_path.of_device(path, partial(wireguard.set_device, path.detour, key=wireguard.new_key()))
        found = _state(path)
    nftables.Table(path.detour_table).write(*_chains(mesh_port=mesh_port, detour_port=found.port))
    return found


def _chains(*, mesh_port: int, detour_port: int) -> list[str]:
    """Return the chains that give the detour's packets the mesh's port on the wire.

    When nft 1.1 sets a UDP port, it spoils the sum that the connection tracker has computed of the packet.
    IPv4 allows a datagram without a checksum, and WireGuard authenticates the content. In IPv6, the checksum
    is adjusted before the tracker reads it, and the mark makes up for the old port until both are replaced.
    """
    leave = f"udp sport {detour_port} udp sport set {mesh_port} {_MARK} set 0xffff"
    marked = f"udp dport {mesh_port} {_MARK} 0xffff"
    arrive_v4 = f"meta nfproto ipv4 {marked} {_PORT} set {detour_port} {_MARK} set 0 {_CHECKSUM} set 0"
    balance = (detour_port - mesh_port) % 0xFFFF
    adjust = f"udp dport set {detour_port} {_PORT} set {mesh_port} {_MARK} set {balance}"
    adjust_v6 = f"meta nfproto ipv6 {marked} fib daddr type local {adjust}"
    balanced = f"udp dport {mesh_port} {_MARK} {balance}"
    arrive_v6 = f"meta nfproto ipv6 {balanced} {_PORT} set {detour_port} {_MARK} set 0"
    return [
        nftables.chain("leave", [leave], hook=f"filter hook output priority {_BEFORE_FIREWALLS}"),
        nftables.chain("adjust", [adjust_v6], hook=f"filter hook prerouting priority {_AFTER_REASSEMBLY}"),
        nftables.chain(
            "arrive", [arrive_v4, arrive_v6], hook=f"filter hook input priority {_AFTER_FIREWALLS}"
        ),
    ]


def close(path: MeshPath) -> None:
    """Close a detour that has no peers. The key is last, because the next agent looks for it."""
    nftables.Table(path.detour_table).remove()
    namespaces.batch(f"addr flush dev {path.detour}", namespace=path.place)
    mesh_path.of_device(path, partial(wireguard.set_device, path.detour, key=""))


def diverted(path: MeshPath) -> frozenset[str]:
    """Return the addresses of the hosts to which packets take the detour."""
    routes = mesh_path.of_device(path, links.reached)
    prefixes = (each.prefix for each in routes if each.device == path.detour)
    return frozenset(prefix.removesuffix("/32") for prefix in prefixes if prefix.endswith("/32"))


def divert(path: MeshPath, *, added: Iterable[str], removed: Iterable[str]) -> None:
    """Route more addresses by the detour, and others by the main device again."""
    lines = [f"route replace {address}/32 dev {path.detour}" for address in added]
    lines += [f"route del {address}/32 dev {path.detour}" for address in removed]
    if lines:
        namespaces.batch(*lines, namespace=path.place)


def sender(path: MeshPath, device: str) -> socket.socket:
    """Return a socket whose datagrams leave by one of the two devices, whatever the routes are."""
    made = mesh_path.of_device(path, partial(socket.socket, type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
    try:
        # The namespace of the userspace datapath does not have the host's address.
        made.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
        made.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device.encode())
        made.bind((path.address, 0))
    except OSError:
        made.close()
        raise
    return made


def _state(path: MeshPath) -> DeviceState:
    return mesh_path.of_device(path, partial(wireguard.state, path.detour))


def _free_port() -> int:
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.bind(("", 0))
        return int(probe.getsockname()[1])


def _check_loosely(devices: Iterable[str]) -> None:
    """WireGuard itself checks the source of each packet."""
    for device in devices:
        Path(f"/proc/sys/net/ipv4/conf/{device}/rp_filter").write_text(_LOOSE)
