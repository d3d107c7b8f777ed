"""Queries to the Linux kernel about its Open vSwitch datapath, devices, addresses and their changes.

Plain netlink (netlink(7), rtnetlink(7)): all work without privileges and answer for the network namespace of
the calling process, which /sys and /proc do not when the process has changed its namespace.
"""

import fcntl
import ipaddress
import socket
import struct
import sys
from contextlib import suppress

from plait.net.ip.netlink_messages import ACKNOWLEDGE, ask, attribute, attributes, join
from plait.net.ip.routing import addresses, next_hop_devices

_GENERIC = struct.Struct("=BBH")  # genlmsghdr: command, version, reserved
_DATAPATH = struct.Struct("=i")  # ovs_header: interface index, 0 where a name follows
_ROUTE = struct.Struct("=BBBBBBBBI")  # rtmsg: family, lengths, TOS, table, protocol, scope, type, flags

_NETLINK_GENERIC = 16
_GENL_ID_CTRL, _CTRL_CMD_GETFAMILY, _CTRL_ATTR_FAMILY_ID, _CTRL_ATTR_FAMILY_NAME = 0x10, 3, 1, 2
_OVS_DP_CMD_GET, _OVS_DP_ATTR_NAME, _OVS_DP_ATTR_USER_FEATURES, _OVS_DP_ATTR_PER_CPU_PIDS = 3, 1, 5, 8
_OVS_DP_F_DISPATCH_UPCALL_PER_CPU = 1 << 3
_LOOPBACK = 1
_RTM_GETROUTE, _RTA_DST, _RTA_SRC, _RTA_METRICS, _RTAX_MTU, _AS_CONFIGURED = 26, 1, 2, 8, 2, 0x2000
_SIOCGIFMTU = 0x8921
_LINKS, _V4_ROUTES, _V4_RULES, _V6_ROUTES, _V6_RULES = 1, 7, 8, 11, 19  # RTNLGRP_*
_V4_ADDRESSES, _V6_ADDRESSES = 5, 9


def has_kernel_datapath() -> bool:
    """Whether the kernel has Open vSwitch's datapath, loading its module if it has not been loaded yet.

    Asks for the generic netlink family "ovs_datapath", as ovs-vswitchd does when it starts. The question
    itself makes the kernel load the module that provides the family, so "no" means: none to load. Neither
    `datapath_types` in the database (it names what ovs-vswitchd was built with, always "system" too) nor
    /proc/modules (silent where the datapath is built in, absent without module support) tells this.
    """
    try:
        _datapath_family()
    except OSError:  # ENOENT: no such family; others: no generic netlink at all
        return False
    return True


def takes_missed_packets(datapath: str = "ovs-system") -> bool:
    """Whether ovs-vswitchd has sockets for upcalls, the packets that miss the kernel's flow cache.

    Since Linux 5.15 there is one for each processor. Before, each port has one; that is taken for "yes".
    Raises OSError (ENODEV: this namespace has no such datapath).
    """
    question = _GENERIC.pack(_OVS_DP_CMD_GET, 2, 0) + _DATAPATH.pack(0)
    question += attribute(_OVS_DP_ATTR_NAME, datapath.encode() + b"\0")
    _, answer = next(ask(_NETLINK_GENERIC, _datapath_family(), 0, question))
    found = dict(attributes(answer[_GENERIC.size + _DATAPATH.size :]))
    features = int.from_bytes(found.get(_OVS_DP_ATTR_USER_FEATURES, b""), sys.byteorder)
    return not features & _OVS_DP_F_DISPATCH_UPCALL_PER_CPU or any(found.get(_OVS_DP_ATTR_PER_CPU_PIDS, b""))


def _datapath_family() -> int:
    """The number of generic netlink's family for Open vSwitch's datapaths. Raises OSError."""
    question = _GENERIC.pack(_CTRL_CMD_GETFAMILY, 1, 0)
    question += attribute(_CTRL_ATTR_FAMILY_NAME, b"ovs_datapath\0")
    _, answer = next(ask(_NETLINK_GENERIC, _GENL_ID_CTRL, 0, question))
    return int.from_bytes(dict(attributes(answer[_GENERIC.size :]))[_CTRL_ATTR_FAMILY_ID], sys.byteorder)


def device_with_address(address: str) -> str | None:
    """The device that has this IPv4 or IPv6 address, or None. Raises OSError if the kernel refuses."""
    wanted = str(ipaddress.ip_address(address.partition("%")[0]))
    return next((socket.if_indextoname(own.device) for own in addresses() if own.address == wanted), None)


def all_addresses() -> frozenset[str]:
    """Return the addresses of all devices. Raises OSError if the kernel refuses."""
    return frozenset(own.address for own in addresses())


def stable_addresses() -> list[tuple[str, str]]:
    """Return devices with their global addresses, but no temporary, secondary or deprecated ones."""
    found = []
    for own in addresses():
        if own.is_stable and own.device != _LOOPBACK:
            with suppress(OSError):  # The device has just gone.
                found.append((socket.if_indextoname(own.device), own.address))
    return found


def device_mtu_bytes(device: str) -> int:
    """The device's MTU. Raises OSError (ENODEV) if there is no such device."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        answer = fcntl.ioctl(control, _SIOCGIFMTU, struct.pack("16si12x", device.encode(), 0))
    return int(struct.unpack_from("i", answer, 16)[0])


def route_mtu_bytes(address: str, source: str | None = None) -> int:
    """The MTU of the route to an address, or else of its smallest device. Raises OSError without a route.

    It is as configured: the kernel may know that packets have to be smaller for the moment, by an ICMP error.
    """
    to = ipaddress.ip_address(address)
    family = socket.AF_INET if to.version == 4 else socket.AF_INET6
    source_bits = 0 if source is None else to.max_prefixlen
    question = _ROUTE.pack(family, to.max_prefixlen, source_bits, 0, 0, 0, 0, 0, _AS_CONFIGURED)
    question += attribute(_RTA_DST, to.packed)
    if source is not None:
        question += attribute(_RTA_SRC, ipaddress.ip_address(source).packed)
    found = [body for _, body in ask(socket.NETLINK_ROUTE, _RTM_GETROUTE, ACKNOWLEDGE, question)]
    fields = dict(attributes(found[0][_ROUTE.size :]))
    metrics = dict(attributes(fields.get(_RTA_METRICS, b"")))
    if _RTAX_MTU in metrics:
        return int.from_bytes(metrics[_RTAX_MTU], sys.byteorder)
    if not (devices := [*next_hop_devices(fields)]):
        raise OSError(f"the route to {address} names no device")
    return min(device_mtu_bytes(socket.if_indextoname(index)) for index in devices)


def subscribe() -> socket.socket:
    """Return a socket that gets a notice when a link, a route or a rule changes. Raises OSError."""
    return join(socket.NETLINK_ROUTE, _LINKS, _V4_ROUTES, _V4_RULES, _V6_ROUTES, _V6_RULES)


def subscribe_to_addresses() -> socket.socket:
    """Return a socket that gets a notice when a device gains or loses an address. Raises OSError."""
    return join(socket.NETLINK_ROUTE, _V4_ADDRESSES, _V6_ADDRESSES)


def drain(notices: socket.socket) -> bool:
    """Read all notices, and return whether there were any."""
    has_any = False
    while True:
        try:
            notices.recv(1)
        except OSError as error:  # ENOBUFS: there were too many.
            return has_any or not isinstance(error, BlockingIOError)
        has_any = True
