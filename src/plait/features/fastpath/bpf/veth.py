"""The fast path's veth pairs: a link between each endpoint's own device and the switch, and the cutter.

A link's ends are named after the device, so that nothing has to be remembered. Calls block; use a thread.
"""

import hashlib
import re
import socket
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from plait.features.fastpath.bpf.libbpf import Direction, detach
from plait.net import links
from plait.net.appctl import control_socket
from plait.net.netlink import device_mtu_bytes
from plait.net.packet_sizes import set_joined
from plait.net.packet_sockets import tune

KINDS = ("veth", "tun")
"""The kinds of endpoint devices that may get the programs."""
_PREFIX = "fs"
_LARGEST_MTU = 65535

CUTTER, BEHIND_CUTTER = "fast-cut0", "fast-cut1"
"""A pair of devices that brings packets back to the switch, in frames."""
_ALIAS = "fast path of this host"
_JOINED_BYTES = 60_000
"""Frames that are joined again behind the cutter have to fit into a tunnel."""


class Indexes(NamedTuple):
    """The endpoint's own device, and the link's inner one."""

    device: int
    inner: int


class FastPathLink:
    """The link of a device, existing or not: the switch has `to_switch`, the programs are at `inner`.

    `place` names the agent that it belongs to, because several may have endpoints here.
    """

    def __init__(self, place: str, device: str) -> None:
        digest = hashlib.blake2b(f"{place} {device}".encode(), digest_size=6).hexdigest()
        self.to_switch, self.inner = f"{_PREFIX}{digest}", f"fk{digest}"
        self._device = device
        self._alias = _alias(place) + device

    def make(self) -> Indexes:
        """Create the link if it is missing. The device must exist. Raises LinkUnusable, OSError."""
        device = socket.if_nametoindex(self._device)
        if not links.exists(self.to_switch):
            # Packets to the switch have no offloads, so the kernel segments them and fills in their
            # checksums.
            links.make_veth(self.to_switch, self.inner, alias=self._alias)
            links.bring_up(self.inner, self._alias, mtu_bytes=_LARGEST_MTU)
        return Indexes(device, socket.if_nametoindex(self.inner))

    def remove(self) -> None:
        """Remove it; a missing one is no error."""
        with suppress(OSError):
            links.remove(self.to_switch)


def is_end(device: str) -> bool:
    """Return whether a device of the switch is the end of a link."""
    return re.fullmatch(_PREFIX + "[0-9a-f]{12}", device) is not None


def existing(place: str) -> set[str]:
    """Return the devices that have a link, whether they still exist or not. Raises OSError."""
    prefix, aliases = _alias(place), links.aliases(_PREFIX).values()
    return {alias.removeprefix(prefix) for alias in aliases if alias.startswith(prefix)}


def _alias(place: str) -> str:
    return f"fast path {hashlib.blake2b(place.encode(), digest_size=4).hexdigest()} of "


def remove_cutter(rundir: Path) -> None:
    """Remove the cutter, and an earlier agent's programs from all devices. Raises OSError."""
    if links.exists(CUTTER):
        tune(control_socket(rundir))
        for index, _ in socket.if_nameindex():
            if detach(index, Direction.EGRESS):
                detach(index, Direction.INGRESS)
        links.remove(CUTTER)


def ensure_cutter(mtu_bytes: int) -> tuple[int, int]:
    """Return the devices (indexes) that segment packets, and create them if needed. Raises as `links`."""
    if not links.exists(CUTTER):
        links.make_veth(CUTTER, BEHIND_CUTTER, alias=_ALIAS)
        links.bring_up(BEHIND_CUTTER, _ALIAS)
    for device in (CUTTER, BEHIND_CUTTER):
        # Never lower: a starting agent knows its uplinks late, and each change of a link costs packets.
        if device_mtu_bytes(device) < mtu_bytes:
            links.set_mtu(device, mtu_bytes)
    cutter, behind = socket.if_nametoindex(CUTTER), socket.if_nametoindex(BEHIND_CUTTER)
    set_joined(behind, _JOINED_BYTES)
    return cutter, behind
