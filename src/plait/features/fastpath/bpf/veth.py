"""The fast path's veth pairs: a link between each endpoint's own device and the switch, and the cutter.

A link's ends are named after the device, so that nothing has to be remembered. Calls block; use a thread.
"""

import hashlib
import re
import socket
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from plait.features.fastpath.bpf.libbpf import Direction, detach
from plait.net.devices import links
from plait.net.devices.isolation import seal
from plait.net.devices.link_notices import LinkNames
from plait.net.devices.offloads import checksum_offload_off, gathering_on, set_gathering_timers
from plait.net.devices.packet_sizes import set_joined
from plait.net.ip.netlink import device_mtu_bytes
from plait.net.ip.netlink_messages import Request, request_changes
from plait.net.ovs.appctl import control_socket
from plait.net.ovs.packet_sockets import tune

KINDS = ("veth", "tun")
"""The kinds of endpoint devices that may get the programs."""
_PREFIX = "fs"
NAMES = LinkNames(_PREFIX, "fk", 14, may_return=True)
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
        self.to_switch, self.inner = f"{_PREFIX}{digest}", NAMES.other_end + digest
        self.device = device
        self.alias = _alias(place) + device

    def indexes(self) -> Indexes:
        """Raises OSError if the device or its link is missing."""
        return Indexes(socket.if_nametoindex(self.device), socket.if_nametoindex(self.inner))

    def remove(self) -> None:
        """Remove it; a missing one is no error."""
        with suppress(OSError):
            links.remove(self.to_switch)


def make_links(wanted: Mapping[FastPathLink, int]) -> dict[FastPathLink, str]:
    """Create or complete links with these MTUs; return why that failed for some. Raises OSError.

    After each change of a device, Open vSwitch reads all devices, and holds the kernel's lock that the next
    change needs. So each step is taken for all links, by as few system calls as possible.
    """
    failures: dict[FastPathLink, str] = {}

    def request(of: Callable[[FastPathLink], Request], these: Iterable[FastPathLink]) -> None:
        asked = [link for link in these if link not in failures]
        for position, error in request_changes([of(link) for link in asked]).items():
            failures[asked[position]] = error.strerror or str(error)

    states = {link: links.state(link.inner) if links.exists(link.inner) else None for link in wanted}
    # An agent that was killed may have left some that are down.
    new = [link for link, state in states.items() if state is None or not state.is_up]
    if not new:
        return {}
    request(
        lambda link: links.veth_request(link.to_switch, link.inner),
        (each for each in new if not states[each]),
    )
    for link in new:
        for reason in seal([link.to_switch, link.inner]).values():
            failures.setdefault(link, reason)
    # Without this (before Linux 5.13) a link works, but more slowly.
    with suppress(OSError):
        set_gathering_timers(link.inner for link in new if link not in failures)
    for link in new:
        try:
            # Packets to the switch have no offloads, so the kernel segments them and fills in checksums.
            checksum_offload_off(link.to_switch)
            checksum_offload_off(link.inner)
        except OSError as error:
            failures.setdefault(link, error.strerror or str(error))
        with suppress(OSError):
            gathering_on(link.inner)
    request(lambda link: links.up_request(link.to_switch, link.alias, wanted[link]), new)
    request(lambda link: links.up_request(link.inner, link.alias, _LARGEST_MTU), new)
    for link in failures:
        link.remove()
    return {link: f"its link to the switch can't be created: {reason}" for link, reason in failures.items()}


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
