"""Return other programs' devices as Plait found them, when it leaves a host."""

import json
import socket
from collections.abc import Collection
from contextlib import suppress

from plait.features.fastpath.bpf import guard
from plait.net.namespaces import output, run


def release_devices(devices: Collection[str]) -> None:
    """Remove the guard from these devices, and then their qdisc `clsact` unless it has other filters.

    Open vSwitch can't limit a port's rate beside that qdisc. Raises NamespaceUnusable.
    """
    qdiscs = json.loads(output("tc", "-json", "qdisc", "show"))
    for device in [each["dev"] for each in qdiscs if each["kind"] == "clsact" and each["dev"] in devices]:
        with suppress(OSError):  # The device is gone, or this machine has no libbpf.
            guard.remove(socket.if_nametoindex(device))
        show = ("tc", "filter", "show", "dev", device)
        if not any(output(*show, direction, may_fail=True) for direction in ("ingress", "egress")):
            run("tc", "qdisc", "del", "dev", device, "clsact", may_fail=True)
