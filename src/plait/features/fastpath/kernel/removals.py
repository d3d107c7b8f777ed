"""The kernel's notices of removed tc filters and qdiscs, which take the programs with them."""

import socket
from contextlib import suppress
from struct import Struct

from plait.net.netlink_messages import join, messages

_RTNLGRP_TC = 4
_RTM_DELQDISC, _RTM_DELTFILTER = 37, 45
_DEVICE = Struct("=4xi")  # the start of tcmsg


def subscribe() -> socket.socket:
    """Return a socket for `affected_devices`; it does not block. Raises OSError."""
    return join(socket.NETLINK_ROUTE, _RTNLGRP_TC)


def affected_devices(notices: socket.socket) -> set[str]:
    """Return the devices that have lost a filter or a qdisc since the last call.

    Raises OSError (ENOBUFS) if there were too many notices.
    """
    indexes: set[int] = set()
    with suppress(BlockingIOError):
        while True:
            for kind, body in messages(notices.recv(256 * 1024)):
                if kind in (_RTM_DELQDISC, _RTM_DELTFILTER):
                    indexes.update(_DEVICE.unpack_from(body))
    return {name for index, name in socket.if_nameindex() if index in indexes} if indexes else set()
