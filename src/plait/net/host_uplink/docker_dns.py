"""The DNS server for Docker's containers that are in no network of Plait.

`plait docker setup` makes Plait's resolver the first server of all containers. Those on Docker's bridges or
in the host's network can't reach it, and glibc would wait 5 s for each name. So the host translates their
queries to the server that Docker lists next. A `reject` would not do, because ICMP errors are rate-limited.
"""

import json
from contextlib import suppress
from ipaddress import IPv4Address
from pathlib import Path

from plait.model.host_address import LINK_LOCAL_V4

DAEMON_JSON = Path("/etc/docker/daemon.json")


def next_server(file: Path = DAEMON_JSON) -> str | None:
    """Return the first IPv4 server behind Plait's resolver; None if Docker has none, or not that resolver."""
    with suppress(OSError, ValueError, LookupError, TypeError):
        first, *others = json.loads(file.read_bytes())["dns"]
        for each in others if first == LINK_LOCAL_V4 else ():
            with suppress(ValueError):
                return str(IPv4Address(str(each)))
    return None
