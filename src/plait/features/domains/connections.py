"""The destinations of the connections in a local switch's tracker."""

import re
from collections.abc import Set

from plait.net.ovs.appctl import KERNEL_DATAPATH, USERSPACE_DATAPATH, appctl

_CONNECTION = re.compile(r"^\w+,orig=\(src=[^,]+,dst=([^,)]+).*,zone=(\d+)", re.MULTILINE)


async def destinations(rundir: str, zones: Set[int], *, is_userspace: bool) -> set[tuple[int, str]]:
    """Return the zone and the destination of each connection in these zones. Raises as `appctl`.

    The kernel lists all of its connections for each request, so it is asked only once.
    """
    requests: list[tuple[str, ...]] = [(USERSPACE_DATAPATH, f"zone={zone}") for zone in zones]
    if zones and not is_userspace:
        requests = [(KERNEL_DATAPATH,)]
    found: set[tuple[int, str]] = set()
    for arguments in requests:
        listed = await appctl(rundir, "dpctl/dump-conntrack", *arguments)
        found.update((int(zone), address) for address, zone in _CONNECTION.findall(listed))
    return found
