"""The ports of a Linux bridge, and the interfaces behind them. All calls block, and raise OSError.

No call enters a namespace, so CAP_NET_ADMIN is enough. Source: rtnetlink(7); include/uapi/linux/if_link.h.
"""

import errno
import socket
import struct
from typing import NamedTuple

from plait.net.netlink_messages import ACKNOWLEDGE, DUMP, ask, attribute, attributes, request_change

_LINK = struct.Struct("=BxHiII")  # ifinfomsg: family, type, index, flags, which flags
_ADDRESS = struct.Struct("=BBBBI")  # ifaddrmsg: family, prefix length, flags, scope, index
_NUMBER = struct.Struct("=i")
_RTM_NEWLINK, _RTM_GETLINK, _RTM_SETLINK, _RTM_GETADDR = 16, 18, 19, 22
_IFLA_ADDRESS, _IFLA_IFNAME, _IFLA_LINK, _IFLA_MASTER, _IFLA_IFALIAS, _IFLA_GROUP = 1, 3, 5, 10, 20, 27
_IFLA_LINK_NETNSID, _IFLA_TARGET_NETNSID = 37, 46
_IFLA_LINKINFO, _IFLA_INFO_KIND, _IFLA_INFO_DATA = 18, 1, 2
_IFLA_BR_MULTI_BOOLOPT, _NO_LINK_LOCAL_LEARNING = 46, 1
_IFA_LOCAL, _IFA_TARGET_NETNSID = 2, 10
_IFF_LOWER_UP = 0x10000


class Link(NamedTuple):
    """A device of this host. A veth's other end has the index `peer` in `namespace`, which is an id."""

    name: str
    ifindex: int
    namespace: int | None = None
    peer: int | None = None
    has_carrier: bool = False
    group: int | None = None
    alias: str = ""


class Addresses(NamedTuple):
    mac: str
    ip: str


def find(device: str) -> Link | None:
    """Return a device; None if there is none."""
    try:
        (_, body), *_ = ask(socket.NETLINK_ROUTE, _RTM_GETLINK, ACKNOWLEDGE, _named(device))
    except OSError as error:
        if error.errno == errno.ENODEV:
            return None
        raise
    return _link(body)


def all_links() -> list[Link]:
    return _dump(b"")


def ports_of(bridge: str) -> list[Link]:
    """Return a bridge's ports; none if it does not exist."""
    if (master := find(bridge)) is None:
        return []
    return _dump(attribute(_IFLA_MASTER, _NUMBER.pack(master.ifindex)))


def set_group(device: str, group: int) -> None:
    request_change(_RTM_SETLINK, 0, _named(device) + attribute(_IFLA_GROUP, _NUMBER.pack(group)))


def stop_link_local_learning(bridge: str) -> None:
    """Keep a bridge from learning the source of frames to 01:80:c2:00:00:0x (Linux 5.0).

    Those of LLDP pass none of its netfilter hooks. Source: net/bridge/br_input.c, `br_handle_frame`.
    """
    value_and_mask = _NUMBER.pack(_NO_LINK_LOCAL_LEARNING) * 2
    settings = attribute(_IFLA_INFO_DATA, attribute(_IFLA_BR_MULTI_BOOLOPT, value_and_mask))
    about = attribute(_IFLA_LINKINFO, attribute(_IFLA_INFO_KIND, b"bridge") + settings)
    request_change(_RTM_NEWLINK, 0, _named(bridge) + about)


def addresses_behind(port: Link) -> Addresses | None:
    """Return the MAC and the first IPv4 address of a veth's end in another namespace; None without these."""
    if port.namespace is None or port.peer is None:
        return None
    namespace = _NUMBER.pack(port.namespace)
    of_link = _LINK.pack(0, 0, port.peer, 0, 0) + attribute(_IFLA_TARGET_NETNSID, namespace)
    of_ips = _ADDRESS.pack(socket.AF_INET, 0, 0, 0, port.peer) + attribute(_IFA_TARGET_NETNSID, namespace)
    try:
        (_, link), *_ = ask(socket.NETLINK_ROUTE, _RTM_GETLINK, ACKNOWLEDGE, of_link)
        ips = [body for _, body in ask(socket.NETLINK_ROUTE, _RTM_GETADDR, DUMP, of_ips, is_strict=True)]
    except OSError as error:
        if error.errno in (errno.ENODEV, errno.EINVAL):  # The interface or its namespace has just ended.
            return None
        raise
    if not ips:
        return None
    mac = dict(attributes(link[_LINK.size :]))[_IFLA_ADDRESS]
    ip = dict(attributes(ips[0][_ADDRESS.size :]))[_IFA_LOCAL]
    return Addresses(mac.hex(":"), socket.inet_ntoa(ip))


def _named(device: str) -> bytes:
    return _LINK.pack(0, 0, 0, 0, 0) + attribute(_IFLA_IFNAME, device.encode() + b"\0")


def _dump(selector: bytes) -> list[Link]:
    answers = ask(socket.NETLINK_ROUTE, _RTM_GETLINK, DUMP, _LINK.pack(0, 0, 0, 0, 0) + selector)
    return [_link(body) for _, body in answers]


def _link(body: bytes) -> Link:
    _, _, index, flags, _ = _LINK.unpack_from(body)
    fields = dict(attributes(body[_LINK.size :]))

    def number(kind: int) -> int | None:
        return _NUMBER.unpack(fields[kind])[0] if kind in fields else None

    def text(kind: int) -> str:
        return fields.get(kind, b"").rstrip(b"\0").decode(errors="replace")

    return Link(
        name=text(_IFLA_IFNAME),
        ifindex=index,
        namespace=number(_IFLA_LINK_NETNSID),
        peer=number(_IFLA_LINK),
        has_carrier=bool(flags & _IFF_LOWER_UP),
        group=number(_IFLA_GROUP),
        alias=text(_IFLA_IFALIAS),
    )
