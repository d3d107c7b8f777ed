"""The kernel's notices of removed tc filters and qdiscs, which take the programs with them."""

import socket
from collections.abc import Callable, Iterator
from contextlib import suppress
from struct import Struct

from plait.net.devices.link_notices import keep_only_removals
from plait.net.ip.netlink_messages import join, messages

_RTNLGRP_TC = 4
_RTM_DELQDISC, _RTM_DELTFILTER = 37, 45
_DEVICE = Struct("=4xi")  # the start of tcmsg


def subscribe() -> socket.socket:
    """Return a socket for `affected_devices`; it does not block. Raises OSError."""
    notices = join(socket.NETLINK_ROUTE, _RTNLGRP_TC)
    # The agent's own new filters could overflow the socket, and it would attach them all again.
    keep_only_removals(notices, (_RTM_DELQDISC, _RTM_DELTFILTER))
    return notices


def affected_devices(notices: socket.socket, has_refused: Callable[[str], bool]) -> set[str]:
    """Return the devices that have lost a filter or a qdisc since the last call.

    The agent itself removes filters from a device that has refused them, so only a qdisc counts there.
    Raises OSError (ENOBUFS) if there were too many notices.
    """
    removed: set[tuple[int, int]] = set()
    try:
        for kind, body in _waiting(notices):
            if kind in (_RTM_DELQDISC, _RTM_DELTFILTER):
                removed.add((kind, _DEVICE.unpack_from(body)[0]))
    except OSError:
        list(_waiting(notices))  # Until the queue is empty, the kernel drops notices without another error.
        raise
    return {
        name
        for index, name in (socket.if_nameindex() if removed else ())
        if (_RTM_DELQDISC, index) in removed
        or ((_RTM_DELTFILTER, index) in removed and not has_refused(name))
    }


def _waiting(notices: socket.socket) -> Iterator[tuple[int, bytes]]:
    with suppress(BlockingIOError):
        while True:
            yield from messages(notices.recv(256 * 1024))
