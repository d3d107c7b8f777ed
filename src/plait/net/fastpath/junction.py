"""The veth pair that connects an endpoint's own device to the switch; see the package's docstring.

Its ends are named after the device, so that nothing has to be remembered. Calls block; use a thread.
"""

import hashlib
import re
import socket
from contextlib import suppress
from typing import NamedTuple

from plait.net import links

KINDS = ("veth", "tun")
"""The kinds of endpoint devices that may get the programs."""
_PREFIX = "fs"
_LARGEST_MTU = 65535


class Indexes(NamedTuple):
    """The endpoint's own device, and the junction's inner one."""

    device: int
    inner: int


class Junction:
    """The junction of a device, existing or not: the switch has `to_switch`, the programs are at `inner`.

    `place` names the agent that it belongs to, because several may have endpoints here.
    """

    def __init__(self, place: str, device: str) -> None:
        digest = hashlib.blake2b(f"{place} {device}".encode(), digest_size=6).hexdigest()
        self.to_switch, self.inner = f"{_PREFIX}{digest}", f"fk{digest}"
        self._device = device
        self._alias = _alias(place) + device

    def make(self) -> Indexes:
        """Create the junction if it is missing. The device must exist. Raises LinkUnusable, OSError."""
        device = socket.if_nametoindex(self._device)
        if not links.exists(self.to_switch):
            # Packets to the switch have no offloads, so the kernel segments them and fills in their
            # checksums.
            links.make_veth(self.to_switch, self.inner, alias=self._alias)
            links.bring_up(self.inner, self._alias)
            links.set_mtu(self.inner, _LARGEST_MTU)
        return Indexes(device, socket.if_nametoindex(self.inner))

    def remove(self) -> None:
        """Remove it; a missing one is no error."""
        with suppress(OSError):
            links.remove(self.to_switch)


def is_end(device: str) -> bool:
    """Return whether a device of the switch is the end of a junction."""
    return re.fullmatch(_PREFIX + "[0-9a-f]{12}", device) is not None


def existing(place: str) -> set[str]:
    """Return the devices that have a junction, whether they still exist or not. Raises OSError."""
    prefix, aliases = _alias(place), links.aliases(_PREFIX).values()
    return {alias.removeprefix(prefix) for alias in aliases if alias.startswith(prefix)}


def _alias(place: str) -> str:
    return f"fast path {hashlib.blake2b(place.encode(), digest_size=4).hexdigest()} of "
