"""Return other programs' devices as Plait found them, when it leaves a host."""

import re
import socket
from collections.abc import Collection
from contextlib import suppress

from plait.features.fastpath.bpf import guard
from plait.features.fastpath.bpf.libbpf import detach
from plait.features.fastpath.kernel.programs import ENTERING, LEAVING
from plait.net.devices.namespaces import NamespaceUnusable, output, run

_CLSACT = re.compile(r"^qdisc clsact \S+ dev (\S+)(.*)", re.MULTILINE)
"""In the text of tc(8), because its JSON is malformed for some other qdiscs in some versions."""


def release_devices(devices: Collection[str]) -> None:
    """Remove Plait's programs from these devices, and then their qdisc `clsact` unless it is in use.

    Open vSwitch can't limit a port's rate beside that qdisc. Raises NamespaceUnusable.
    """
    for device, options in _CLSACT.findall(output("tc", "qdisc", "show")):
        if device not in devices:
            continue
        with suppress(OSError):  # The device is gone, or this machine has no libbpf.
            index = socket.if_nametoindex(device)
            guard.remove(index)
            detach(index, *ENTERING)
            detach(index, *LEAVING)
        with suppress(NamespaceUnusable):  # The qdisc stays if its filters can't be listed.
            filters = (output("tc", "filter", "show", "dev", device, each) for each in ("ingress", "egress"))
            if "_block" not in options and not any(filters):
                run("tc", "qdisc", "del", "dev", device, "clsact")
