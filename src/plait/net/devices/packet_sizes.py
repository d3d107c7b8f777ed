"""The GSO and GRO size limits of TCP packets over IPv4, which apply before segmentation.

A connection takes its device's limit when its route is looked up. The kernel looks up all routes again after
a notification about a device, so that a change counts for open connections, too. Source:
include/uapi/linux/if_link.h, IFLA_GSO_IPV4_MAX_SIZE and IFLA_GRO_IPV4_MAX_SIZE; since Linux 6.3. Older
kernels ignore them.
"""

import errno
import socket
import struct
from pathlib import Path

from plait.net.devices import links
from plait.net.devices.namespaces import inside
from plait.net.ip.netlink_messages import ACKNOWLEDGE, ask, attribute, attributes, request_change

USUAL_BYTES = 65536
LARGE_BYTES = 3 * USUAL_BYTES
"""Larger packets bring no further gain."""

_LINK = struct.Struct("=BxHiII")  # ifinfomsg: family, type, index, flags, which flags
_NUMBER = struct.Struct("=I")
_RTM_GETLINK, _RTM_SETLINK = 18, 19
_IFLA_LINK, _IFLA_IFALIAS, _IFLA_LINK_NETNSID = 5, 20, 37
_IFLA_GSO_IPV4_MAX_SIZE, _IFLA_GRO_IPV4_MAX_SIZE = 63, 64


def set_sent(device: int, size_bytes: int) -> None:
    """Limit the packets that come out of a veth here, at its other end, which is in another namespace.

    A limit that is neither `USUAL_BYTES` nor `LARGE_BYTES` was set by another program, and stays. Raises
    OSError.
    """
    here = _link(device)
    if _IFLA_LINK_NETNSID not in here:
        return  # A tap, or both ends are here.
    there, namespace = (_NUMBER.unpack(here[each])[0] for each in (_IFLA_LINK, _IFLA_LINK_NETNSID))

    def change() -> None:
        fields = _link(there)
        ours = {_NUMBER.pack(each) for each in (USUAL_BYTES, LARGE_BYTES)} - {_NUMBER.pack(size_bytes)}
        if fields.get(_IFLA_GSO_IPV4_MAX_SIZE) in ours:
            # The same alias again is what makes it a notice.
            notice = attribute(_IFLA_IFALIAS, fields.get(_IFLA_IFALIAS, b""))
            _change(there, _IFLA_GSO_IPV4_MAX_SIZE, size_bytes, notice)

    inside(_path(namespace), change)


def set_joined(device: int, size_bytes: int) -> None:
    """Limit the packets that a device here joins from those that it receives (GRO). Raises OSError."""
    _change(device, _IFLA_GRO_IPV4_MAX_SIZE, size_bytes)


def _link(index: int) -> dict[int, bytes]:
    (_, body), *_ = ask(socket.NETLINK_ROUTE, _RTM_GETLINK, ACKNOWLEDGE, _LINK.pack(0, 0, index, 0, 0))
    return dict(attributes(body[_LINK.size :]))


def _change(index: int, limit: int, size_bytes: int, more: bytes = b"") -> None:
    head = _LINK.pack(0, 0, index, 0, 0)
    request_change(_RTM_SETLINK, 0, head + attribute(limit, _NUMBER.pack(size_bytes)) + more)


def _path(namespace: int) -> Path:
    """Return a path of the namespace to which the kernel gave this number here.

    It has a name, or a process: one that sends has one of both. Raises FileNotFoundError.
    """
    for id, path in links.namespace_paths():
        if id == namespace:
            return path
    raise FileNotFoundError(errno.ENOENT, "no process is in the namespace", str(namespace))
