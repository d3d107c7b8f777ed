"""Links that join endpoints to this host: a veth pair for a container, a tap for a virtual machine.

    container: <interface> ======== <device>, "its owner" :host -- the bridge

A link's alias names its owner, so that the host alone is enough to find the link again. Everything is
rtnetlink, which answers in microseconds where a process takes milliseconds. All calls block: use a thread.
Source: rtnetlink(7); include/uapi/linux/if_link.h.
"""

import errno
import fcntl
import ipaddress
import os
import socket
import struct
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple, TypeVar

import msgspec

from plait.net.devices.isolation import seal
from plait.net.devices.namespaces import NAMED, inside
from plait.net.devices.offloads import checksum_offload_off, gather_segments
from plait.net.ip import routing, sysctl
from plait.net.ip.netlink_messages import (
    ACKNOWLEDGE,
    CREATE,
    DUMP,
    EXCLUSIVELY,
    REPLACE,
    Request,
    ask,
    attribute,
    attributes,
    join,
    messages,
    request_change,
)

T = TypeVar("T")

MAX_ALIAS_BYTES = 255

_LINK = struct.Struct("=BxHiII")  # ifinfomsg: family, type, index, flags, which flags
_ADDRESS = struct.Struct("=BBBBI")  # ifaddrmsg: family, prefix length, flags, scope, index
_ROUTE = struct.Struct("=BBBBBBBBI")  # rtmsg: family, lengths, TOS, table, protocol, scope, type, flags
_RTM_NEWLINK, _RTM_DELLINK, _RTM_GETLINK, _RTM_SETLINK = 16, 17, 18, 19
_RTM_NEWADDR, _RTM_NEWROUTE, _RTM_GETROUTE = 20, 24, 26
_RTM_GETNSID, _NETNSA_NSID, _NETNSA_FD = 90, 1, 3
_IFLA_ADDRESS, _IFLA_IFNAME, _IFLA_MTU, _IFLA_LINKINFO, _IFLA_IFALIAS, _IFLA_NET_NS_FD = 1, 3, 4, 18, 20, 28
_IFLA_GROUP, _IFLA_INFO_KIND, _IFLA_INFO_DATA, _VETH_INFO_PEER = 27, 1, 2, 1
_IFLA_LINK, _IFLA_MASTER, _IFLA_LINK_NETNSID, _IFLA_TARGET_NETNSID, _IFLA_VLAN_ID = 5, 10, 37, 46, 1
_IFF_UP, _IFF_NOARP, _IFF_PROMISC = 0x1, 0x80, 0x100
_IFA_ADDRESS, _IFA_LOCAL, _IFA_BROADCAST, _IFA_F_NODAD = 1, 2, 4, 0x02
_RTA_DST, _RTA_OIF, _RTA_GATEWAY, _RTA_PRIORITY = 1, 4, 5, 6
_BY_KERNEL, _UNREACHABLE = 2, 7  # RTPROT_KERNEL, RTN_UNREACHABLE
_OF_LINKS = 1  # RTNLGRP_LINK
_MAIN, _STATIC, _UNICAST, _LOCAL, _ON_LINK = 254, 4, 1, 2, 253
_IP = socket.AF_INET, socket.AF_INET6
_RTNH_F_ONLINK = 4
"""The gateway is on the link, although no prefix of the interface contains it."""

_TUN = "/dev/net/tun"
_TUNSETIFF, _TUNSETPERSIST, _TUNSETOWNER = 0x400454CA, 0x400454CB, 0x400454CC
_IFF_TAP, _IFF_NO_PI = 0x2, 0x1000

_SETTINGS = {"accept_ra": "0", "autoconf": "0", "accept_dad": "0", "router_solicitations": "0"}
"""For an interface with configured addresses: it neither looks for others nor checks for duplicates."""


class LinkUnusable(Exception):
    """A link can't be created or set up. The message has the reason and the remedy."""


class LinkState(msgspec.Struct, frozen=True):
    """A device of this host: its index and kind (veth, tun, ...; empty: a real one).

    `leads_away`: the other end of its pair is in another network namespace.
    """

    index: int
    kind: str
    leads_away: bool
    mtu_bytes: int
    is_up: bool


class Route(msgspec.Struct, frozen=True):
    """A prefix and its next hop."""

    destination: str
    gateway: str


class Reached(msgspec.Struct, frozen=True):
    """A prefix that a host has a route to, and by which device ("several devices": it has several next hops).

    `is_on_link`: without a router in between; only IPv4 has that scope. `has_gateway`: it names a next hop.
    """

    prefix: str
    device: str
    is_on_link: bool
    has_gateway: bool = False


class End(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a link's end in the endpoint: `addresses` with their prefix length, MTU in bytes."""

    mac: str
    addresses: tuple[str, ...] = ()
    routes: tuple[Route, ...] = ()
    mtu_bytes: int | None = None


def make_veth(
    device: str,
    interface: str,
    *,
    alias: str,
    namespace: str | Path | None = None,
    offload: bool = False,
    mtu_bytes: int | None = None,
) -> None:
    """Join `interface`, in a namespace (name or path; None: this one), to the new `device` here, which is up.

    `offload`: leave checksums to the receiver; the switch has to support that (see `checksum_offload_off`).
    `mtu_bytes`: that of both ends. Open vSwitch reconfigures all its ports after each later change of a link.
    Raises LinkUnusable; then nothing was created.
    """
    peer, there = b"", -1
    try:
        if namespace is not None:
            there = inside(namespace, lambda: os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC))
            peer = attribute(_IFLA_NET_NS_FD, struct.pack("=I", there))
        request_change(*veth_request(device, interface, of_peer=peer, mtu_bytes=mtu_bytes))
    except FileExistsError:
        where = "on this host" if namespace is None else f"in {namespace}"
        raise LinkUnusable(
            f"interface {interface!r} exists already {where}: choose another name, or remove it"
        ) from None
    except OSError as error:
        raise LinkUnusable(f"no link can be created to {namespace or interface}: {_reason(error)}") from None
    finally:
        if there >= 0:
            os.close(there)
    bring_up(device, alias)
    if not offload:
        _or_remove(device, lambda: checksum_offload_off(device))
        _or_remove(device, lambda: _within(namespace, lambda: _receive_frames(interface)))


def veth_request(device: str, peer: str, *, of_peer: bytes = b"", mtu_bytes: int | None = None) -> Request:
    """Return the request for a new pair, which is down. `of_peer`: further attributes of that end.

    `device` is promiscuous from the start. A userspace switch that has a port of that name opens it at once,
    and would otherwise write back the flags that it first read, which can undo `up_request`.
    """
    other = attribute(_VETH_INFO_PEER, _named(peer) + _mtu(mtu_bytes) + of_peer)
    kind = attribute(_IFLA_INFO_KIND, b"veth") + attribute(_IFLA_INFO_DATA, other)
    fields = _mtu(mtu_bytes) + attribute(_IFLA_LINKINFO, kind)
    return _RTM_NEWLINK, CREATE | EXCLUSIVELY, _named(device, _IFF_PROMISC) + fields


def up_request(device: str, alias: str, mtu_bytes: int | None = None) -> Request:
    """Return the request of `bring_up`, for a device that is sealed."""
    return (
        _RTM_SETLINK,
        0,
        _named(device, _IFF_UP | _IFF_NOARP) + _text(_IFLA_IFALIAS, alias) + _mtu(mtu_bytes),
    )


def mtu_request(device: str, mtu_bytes: int) -> Request:
    return _RTM_SETLINK, 0, _named(device) + _mtu(mtu_bytes)


def _mtu(mtu_bytes: int | None) -> bytes:
    return b"" if mtu_bytes is None else attribute(_IFLA_MTU, struct.pack("=I", mtu_bytes))


def _named(device: str, flags: int = 0) -> bytes:
    """Return the beginning of a request that names a device, and sets these flags."""
    return _LINK.pack(0, 0, 0, flags, flags) + _text(_IFLA_IFNAME, device)


def make_vlan(parent: str, tag: int, interface: str, namespace: str | Path) -> None:
    """Create `interface` in a namespace, as a VLAN of `parent` here. Raises LinkUnusable."""
    # Before Linux 5.19 the name had to be free here, too, so the device is renamed in its namespace.
    first = f"plait.{tag}"
    kind = attribute(_IFLA_INFO_KIND, b"vlan")
    kind += attribute(_IFLA_INFO_DATA, attribute(_IFLA_VLAN_ID, struct.pack("=H", tag)))

    def rename() -> None:
        head = _LINK.pack(0, 0, socket.if_nametoindex(first), 0, 0)
        request_change(_RTM_SETLINK, 0, head + _text(_IFLA_IFNAME, interface))

    try:
        with inside(namespace, lambda: open("/proc/thread-self/ns/net", "rb")) as there:
            places = attribute(_IFLA_LINK, struct.pack("=I", socket.if_nametoindex(parent)))
            places += attribute(_IFLA_NET_NS_FD, struct.pack("=I", there.fileno()))
            fields = _text(_IFLA_IFNAME, first) + places + attribute(_IFLA_LINKINFO, kind)
            request_change(_RTM_NEWLINK, CREATE | EXCLUSIVELY, _LINK.pack(0, 0, 0, 0, 0) + fields)
        inside(namespace, rename)
    except OSError as error:
        remedy = ": load the kernel's module 8021q" if error.errno == errno.EOPNOTSUPP else ""
        raise LinkUnusable(f"VLAN {tag} of {parent!r} can't be created: {_reason(error)}{remedy}") from None


def make_tap(device: str, *, alias: str, owner: int | None = None) -> None:
    """Create a persistent tap. `owner` (a user id) may open it besides root.

    Raises LinkUnusable; then nothing was created.
    """
    if exists(device):
        raise LinkUnusable(f"device {device!r} exists already: remove it")
    try:
        with open(_TUN, "r+b", buffering=0) as tun:
            fcntl.ioctl(tun, _TUNSETIFF, struct.pack("16sH22x", device.encode(), _IFF_TAP | _IFF_NO_PI))
            if owner is not None:
                fcntl.ioctl(tun, _TUNSETOWNER, owner)
            fcntl.ioctl(tun, _TUNSETPERSIST, 1)
    except OSError as error:
        raise LinkUnusable(f"no tap can be created with {_TUN}: {_reason(error)}") from None
    bring_up(device, alias)


def bring_up(device: str, alias: str) -> None:
    """Name the owner in the alias, and bring the host's end up: the host itself neither sends nor answers.

    Raises LinkUnusable; then the link is removed.
    """

    def take() -> None:
        if unsealed := seal([device]):
            raise OSError(errno.EPERM, unsealed[device])
        request_change(*up_request(device, alias))

    _or_remove(device, take)


def remove(device: str, namespace: str | Path | None = None) -> bool:
    """Remove a link, both its ends; False if there is none. Raises OSError."""
    try:
        _within(namespace, lambda: request_change(_RTM_DELLINK, 0, _named(device)))
    except OSError as error:
        if error.errno == errno.ENODEV:
            return False
        raise
    return True


def exists(device: str, namespace: str | Path | None = None) -> bool:
    """Whether there is such a device; False for a namespace that is gone."""

    def is_there() -> bool:
        socket.if_nametoindex(device)
        return True

    try:
        return _within(namespace, is_there)
    except OSError:
        return False


def state(device: str) -> LinkState | None:
    """Return one device here; None if there is none. Raises OSError."""
    try:
        return _state(_described(device))[1]
    except OSError as error:
        if error.errno == errno.ENODEV:
            return None
        raise


def peer(device: str) -> tuple[int, str, LinkState]:
    """Return the other end of a veth that leads away: its namespace's id, name and state. Raises OSError."""
    body = _described(device)
    fields = dict(attributes(body[_LINK.size :]))
    if not fields.keys() >= {_IFLA_LINK, _IFLA_LINK_NETNSID}:
        raise OSError(errno.ENODEV, f"{device} has no end in another namespace")
    index, namespace = struct.unpack("=ii", fields[_IFLA_LINK] + fields[_IFLA_LINK_NETNSID])
    question = _LINK.pack(0, 0, index, 0, 0) + attribute(_IFLA_TARGET_NETNSID, fields[_IFLA_LINK_NETNSID])
    (_, body), *_ = ask(socket.NETLINK_ROUTE, _RTM_GETLINK, ACKNOWLEDGE, question)
    return namespace, *_state(body)


def namespace_paths() -> Iterator[tuple[int, Path]]:
    """Yield the id and a path of each namespace that has a name or a process. The ids are those of `peer`."""
    seen = set()
    # A pattern that reaches into a process's folder raises ProcessLookupError if the process ends.
    for path in (*NAMED.glob("*"), *(folder / "ns/net" for folder in Path("/proc").glob("[0-9]*"))):
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError:
            continue  # Its process has just ended.
        try:
            inode = os.fstat(descriptor).st_ino
            id = None if inode in seen else _namespace_id(descriptor)
        finally:
            os.close(descriptor)
        seen.add(inode)
        if id is not None:
            yield id, path


def _namespace_id(descriptor: int) -> int | None:
    """Return the id of an open namespace; None for a file that is none."""
    head = bytes(4)  # rtgenmsg
    question = head + attribute(_NETNSA_FD, struct.pack("=I", descriptor))
    try:
        (_, body), *_ = ask(socket.NETLINK_ROUTE, _RTM_GETNSID, ACKNOWLEDGE, question)
    except OSError:
        return None
    return int.from_bytes(dict(attributes(body[len(head) :]))[_NETNSA_NSID], sys.byteorder, signed=True)


def peer_name(device: str) -> str | None:
    """Return the name of a veth's end in another namespace; None if it has none there."""
    try:
        return peer(device)[1]
    except OSError:
        return None


def states() -> dict[str, LinkState]:
    """Return all devices here. Raises OSError."""
    found = ask(socket.NETLINK_ROUTE, _RTM_GETLINK, DUMP, _LINK.pack(0, 0, 0, 0, 0))
    return dict(_state(body) for kind, body in found if kind == _RTM_NEWLINK)


def bridges() -> set[str]:
    """Return the names of Linux bridges. Raises OSError."""
    return set(_of_kind("bridge"))


def loose_taps() -> dict[str, str]:
    """Return by MAC the taps that are in no bridge of the kernel. Raises OSError."""
    taps = _of_kind("tun").items()
    return {
        fields.get(_IFLA_ADDRESS, b"").hex(":"): name for name, fields in taps if _IFLA_MASTER not in fields
    }


class Veth(NamedTuple):
    """`namespace`: the id of its other end's; None if that is this one. `bridge`: "" if it is in none."""

    name: str
    namespace: int | None
    bridge: str
    group: int | None
    alias: str


def veths() -> list[Veth]:
    """Raises OSError."""
    found = []
    for name, fields in _of_kind("veth").items():
        namespace, master, group = (
            struct.unpack("=i", fields[kind])[0] if kind in fields else None
            for kind in (_IFLA_LINK_NETNSID, _IFLA_MASTER, _IFLA_GROUP)
        )
        alias = fields.get(_IFLA_IFALIAS, b"").rstrip(b"\0").decode(errors="replace")
        with suppress(OSError):  # Its bridge has just been deleted.
            found.append(Veth(name, namespace, socket.if_indextoname(master) if master else "", group, alias))
    return found


def _of_kind(wanted: str) -> dict[str, dict[int, bytes]]:
    """Return the attributes of each such device. The kernel filters, unless it lacks their module."""
    question = _LINK.pack(0, 0, 0, 0, 0) + attribute(_IFLA_LINKINFO, _text(_IFLA_INFO_KIND, wanted))
    answers = ask(socket.NETLINK_ROUTE, _RTM_GETLINK, DUMP, question)
    found = ((*_state(body), body) for kind, body in answers if kind == _RTM_NEWLINK)
    return {name: dict(attributes(body[_LINK.size :])) for name, state, body in found if state.kind == wanted}


def set_state(device: str, *, is_up: bool) -> None:
    """Set a device up or down. Raises OSError."""
    header = _LINK.pack(0, 0, 0, _IFF_UP if is_up else 0, _IFF_UP)
    request_change(_RTM_SETLINK, 0, header + _text(_IFLA_IFNAME, device))


def alias_of(device: str) -> str:
    """Return a device's alias; "" if it has none, or does not exist. Raises OSError."""
    if not exists(device):
        return ""
    return _alias_in(_described(device))


def _alias_in(body: bytes) -> str:
    return dict(attributes(body[_LINK.size :])).get(_IFLA_IFALIAS, b"").rstrip(b"\0").decode(errors="replace")


def is_loopback(device: str) -> bool:
    """Return whether a device only holds addresses, whose packets pass other devices. Raises OSError."""
    return device == "lo" or ((found := state(device)) is not None and found.kind == "dummy")


def mac(device: str) -> str:
    """Return the MAC of a device here; "" if it has none. Raises OSError."""
    body = _described(device)
    return dict(attributes(body[_LINK.size :])).get(_IFLA_ADDRESS, b"").hex(":")


def macs() -> set[str]:
    """Return the MACs of all devices here. Raises OSError."""
    found = ask(socket.NETLINK_ROUTE, _RTM_GETLINK, DUMP, _LINK.pack(0, 0, 0, 0, 0))
    devices = (dict(attributes(body[_LINK.size :])) for kind, body in found if kind == _RTM_NEWLINK)
    return {fields[_IFLA_ADDRESS].hex(":") for fields in devices if _IFLA_ADDRESS in fields}


def aliases(prefix: str) -> dict[str, str]:
    """Return the devices whose names begin with `prefix`, and their aliases (empty: none). Raises OSError."""
    found = {}
    for kind, body in ask(socket.NETLINK_ROUTE, _RTM_GETLINK, DUMP, _LINK.pack(0, 0, 0, 0, 0)):
        if kind == _RTM_NEWLINK and (name := name_in(body)).startswith(prefix):
            found[name] = _alias_in(body)
    return found


def addresses(interface: str, *, namespace: str | Path | None = None) -> set[str]:
    """Return the addresses of an interface, with their prefix lengths; none if it is gone."""

    def read() -> set[str]:
        index = socket.if_nametoindex(interface)
        return {f"{own.address}/{own.bits}" for own in routing.addresses() if own.device == index}

    try:
        return _within(namespace, read)
    except OSError:
        return set()


def reached() -> list[Reached]:
    """Return the prefixes that this host has routes to, without the default routes. Raises OSError."""
    return _routes(lambda table, kind: (table, kind) == (_MAIN, _UNICAST))


def in_any_table() -> list[Reached]:
    """As `reached`, with the host's own addresses, and the routing tables of VPNs. Raises OSError."""
    return _routes(lambda _, kind: kind in (_UNICAST, _LOCAL))


def _routes(is_wanted: Callable[[int, int], bool]) -> list[Reached]:
    """Return the routes whose table and type are wanted, without the default routes."""
    found = []
    for kind, body in ask(socket.NETLINK_ROUTE, _RTM_GETROUTE, DUMP, bytes(_ROUTE.size)):
        family, bits, _, _, table, _, scope, route_type, _ = _ROUTE.unpack_from(body)
        fields = dict(attributes(body[_ROUTE.size :]))
        if kind != _RTM_NEWROUTE or family not in _IP or not is_wanted(table, route_type) or not bits:
            continue
        device = "several devices"
        if _RTA_OIF in fields:
            try:
                device = socket.if_indextoname(struct.unpack("=I", fields[_RTA_OIF])[0])
            except OSError:
                continue  # The device has gone meanwhile, and its routes with it.
        prefix = f"{ipaddress.ip_address(fields[_RTA_DST])}/{bits}"
        found.append(
            Reached(prefix, device, scope == _ON_LINK, _RTA_GATEWAY in fields or _RTA_OIF not in fields)
        )
    return found


def make_unreachable(prefix: ipaddress.IPv4Network, *, metric: int) -> None:
    """Write a route that refuses packets to a prefix. Raises OSError.

    Its protocol is `kernel`, because systemd-networkd removes all other routes that it has not written.
    """
    head = _ROUTE.pack(socket.AF_INET, prefix.prefixlen, 0, 0, _MAIN, _BY_KERNEL, 0, _UNREACHABLE, 0)
    fields = attribute(_RTA_DST, prefix.network_address.packed)
    request_change(
        _RTM_NEWROUTE, CREATE | REPLACE, head + fields + attribute(_RTA_PRIORITY, struct.pack("=I", metric))
    )


def add_default_route(gateway: str, *, metric: int) -> None:
    """Write a default route by the device that reaches `gateway`. Raises OSError."""
    hop = ipaddress.ip_address(gateway)
    head = _ROUTE.pack(_family(hop.version), 0, 0, 0, _MAIN, _STATIC, 0, _UNICAST, 0)
    fields = attribute(_RTA_GATEWAY, hop.packed) + attribute(_RTA_PRIORITY, struct.pack("=I", metric))
    request_change(_RTM_NEWROUTE, CREATE | REPLACE, head + fields)


def subscribe() -> socket.socket:
    """Return a socket for `gone` or `changed`; it does not block. Raises OSError."""
    return join(socket.NETLINK_ROUTE, _OF_LINKS)


def gone(changes: socket.socket) -> list[str]:
    """Return the devices removed since the last call. Raises OSError (ENOBUFS) if there were too many."""
    return [name for name, kind, _ in _notices(changes) if kind == _RTM_DELLINK]


def changed(changes: socket.socket) -> dict[str, LinkState | None]:
    """Return devices that changed since the last call, None for removed ones. Raises OSError as `gone`."""
    last = {name: (kind, body) for name, kind, body in _notices(changes)}
    return {name: _state(body)[1] if kind == _RTM_NEWLINK else None for name, (kind, body) in last.items()}


def changed_names(changes: socket.socket) -> set[str]:
    """As `changed`, without the cost of reading their states."""
    return {name for name, _, _ in _notices(changes)}


def _notices(changes: socket.socket) -> Iterator[tuple[str, int, bytes]]:
    """Yield the device, type and body of each waiting notice."""
    with suppress(BlockingIOError):
        while True:
            for kind, body in messages(changes.recv(256 * 1024)):
                # The kernel reports a device that leaves a bridge, too, in another address family.
                if _LINK.unpack_from(body)[0] == socket.AF_UNSPEC:
                    yield name_in(body), kind, body


def name_in(message: bytes) -> str:
    """Return the device of a message about a link."""
    named = (field for field in attributes(message[_LINK.size :]) if field[0] == _IFLA_IFNAME)
    return _name(dict(islice(named, 1)))


def set_up(
    interface: str,
    end: End,
    *,
    namespace: str | Path | None = None,
    is_preferred: bool = False,
    metric: int = 0,
) -> None:
    """Configure an endpoint's interface and bring it up. A MAC or address that it has is left alone.

    The kernel would announce them again, which costs the userspace datapath's tunnels packets.

    If another interface already has a route to the same prefix, it keeps it, unless this one `is_preferred`.
    `metric` is that of its routes; 0: the kernel's usual one. Raises LinkUnusable.
    """
    try:
        _within(namespace, lambda: _set_up(interface, end, REPLACE if is_preferred else EXCLUSIVELY, metric))
    except OSError as error:
        where = f" in {namespace}" if namespace is not None else ""
        raise LinkUnusable(f"interface {interface!r}{where} can't be set up: {_reason(error)}") from None


def set_mtu(interface: str, mtu_bytes: int) -> None:
    """Set the MTU of an interface here that another program configures. Raises LinkUnusable."""
    try:
        request_change(*mtu_request(interface, mtu_bytes))
    except OSError as error:
        raise LinkUnusable(
            f"the MTU of interface {interface!r} can't be set to {mtu_bytes}: {_reason(error)}"
        ) from None


def set_alias(device: str, alias: str) -> None:
    """Replace the alias of a link here. Raises LinkUnusable."""
    try:
        head = _LINK.pack(0, 0, socket.if_nametoindex(device), 0, 0)
        request_change(_RTM_SETLINK, 0, head + _text(_IFLA_IFALIAS, alias))
    except OSError as error:
        raise LinkUnusable(
            f"the alias of device {device!r} can't be set to {alias!r}: {_reason(error)}"
        ) from None


def _set_up(interface: str, end: End, if_routed: int, metric: int) -> None:
    has_v6 = any(":" in address for address in end.addresses)
    sysctl.write({**_SETTINGS, **({"disable_ipv6": "0"} if has_v6 else {})}, below=f"ipv6/conf/{interface}")
    index = socket.if_nametoindex(interface)
    wanted = b""
    if mac(interface) != end.mac.lower():
        wanted += attribute(_IFLA_ADDRESS, bytes.fromhex(end.mac.replace(":", "")))
    if end.mtu_bytes is not None:
        wanted += attribute(_IFLA_MTU, struct.pack("=I", end.mtu_bytes))
    request_change(_RTM_SETLINK, 0, _LINK.pack(0, 0, index, _IFF_UP, _IFF_UP) + wanted)
    for address in end.addresses:
        _add_address(index, address)
    near = [ipaddress.ip_interface(address).network for address in end.addresses]
    for route in end.routes:
        gateway = ipaddress.ip_address(route.gateway)
        is_near = any(gateway in network for network in near)
        _add_route(index, route, if_routed, flags=0 if is_near else _RTNH_F_ONLINK, metric=metric)


def _add_address(index: int, address: str) -> None:
    own = ipaddress.ip_interface(address)
    fields = attribute(_IFA_LOCAL, own.packed) + attribute(_IFA_ADDRESS, own.packed)
    if own.version == 4 and own.network.prefixlen < 31:
        fields += attribute(_IFA_BROADCAST, own.network.broadcast_address.packed)
    flags = _IFA_F_NODAD if own.version == 6 else 0
    head = _ADDRESS.pack(_family(own.version), own.network.prefixlen, flags, 0, index)
    with suppress(FileExistsError):
        request_change(_RTM_NEWADDR, CREATE | EXCLUSIVELY, head + fields)


def _add_route(index: int, route: Route, if_routed: int, *, flags: int, metric: int) -> None:
    to = ipaddress.ip_network(route.destination)
    gateway = ipaddress.ip_address(route.gateway)
    head = _ROUTE.pack(_family(to.version), to.prefixlen, 0, 0, _MAIN, _STATIC, 0, _UNICAST, flags)
    fields = attribute(_RTA_GATEWAY, gateway.packed) + attribute(_RTA_OIF, struct.pack("=I", index))
    fields += attribute(_RTA_PRIORITY, struct.pack("=I", metric))
    if to.prefixlen:
        fields += attribute(_RTA_DST, to.network_address.packed)
    try:
        request_change(_RTM_NEWROUTE, CREATE | if_routed, head + fields)
    except FileExistsError:
        return


def _receive_frames(interface: str) -> None:
    """Set up an endpoint's end for a switch that takes and brings single frames."""
    checksum_offload_off(interface)
    # Without this (before Linux 5.13, or in a sandbox of its own) the interface works, but more slowly.
    with suppress(OSError):
        gather_segments(interface)


def _or_remove(device: str, work: Callable[[], None]) -> None:
    """Do `work`, and remove the device if it fails. Raises LinkUnusable."""
    try:
        work()
    except OSError as error:
        remove(device)
        raise LinkUnusable(f"device {device!r} can't be set up: {_reason(error)}") from None


def _described(device: str) -> bytes:
    """Return the kernel's message about a device here. Raises OSError."""
    (_, body), *_ = ask(socket.NETLINK_ROUTE, _RTM_GETLINK, ACKNOWLEDGE, _named(device))
    return body


def _state(body: bytes) -> tuple[str, LinkState]:
    fields = dict(attributes(body[_LINK.size :]))
    _, _, index, flags, _ = _LINK.unpack_from(body)
    about = dict(attributes(fields.get(_IFLA_LINKINFO, b"")))
    kind = about.get(_IFLA_INFO_KIND, b"").rstrip(b"\0").decode(errors="replace")
    mtu_bytes = int.from_bytes(fields.get(_IFLA_MTU, b""), sys.byteorder)
    return _name(fields), LinkState(
        index, kind, _IFLA_LINK_NETNSID in fields, mtu_bytes, bool(flags & _IFF_UP)
    )


def _name(fields: dict[int, bytes]) -> str:
    return fields.get(_IFLA_IFNAME, b"").rstrip(b"\0").decode(errors="replace")


def _within(namespace: str | Path | None, work: Callable[[], T]) -> T:
    return work() if namespace is None else inside(namespace, work)


def _text(kind: int, value: str) -> bytes:
    return attribute(kind, value.encode() + b"\0")


def _family(version: int) -> int:
    return socket.AF_INET if version == 4 else socket.AF_INET6


def _reason(error: OSError) -> str:
    return error.strerror or str(error)
