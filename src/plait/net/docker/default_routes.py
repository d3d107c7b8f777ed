"""The default routes in a sandbox, which is the network namespace of a container of Docker's. Calls block.

They are read through a process of the container, because a relay may not enter namespaces.
Source: proc_net(5); Linux, net/ipv4/fib_trie.c and net/ipv6/ip6_fib.c.
"""

import socket
import sys
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

from plait.net.devices import links
from plait.net.devices.namespaces import inside
from plait.net.docker import dockerd

_METRIC = 2000
"""Docker can still add a route of its own, which then wins."""


def gateways(sandbox: str) -> dict[int, str]:
    """Return the next hop of the default route by IP version; none while no process is in the sandbox."""
    with suppress(OSError):
        namespace = _path_of(sandbox).stat()
        for process in sorted(Path("/proc").glob("[0-9]*"), key=lambda path: -int(path.name)):
            with suppress(OSError):
                found = (process / "ns/net").stat()
                if (found.st_dev, found.st_ino) == (namespace.st_dev, namespace.st_ino):
                    of_v6 = process / "net/ipv6_route"
                    return parse(
                        (process / "net/route").read_text(), of_v6.read_text() if of_v6.exists() else ""
                    )
    return {}


def parse(table_v4: str, table_v6: str) -> dict[int, str]:
    """As `gateways`, from the kernel's tables."""
    routes = []
    for _, _, gateway, _, _, _, metric, mask, *_ in map(str.split, table_v4.splitlines()[1:]):
        if not int(mask, 16) and int(gateway, 16):
            routes.append((int(metric), 4, socket.inet_ntoa(int(gateway, 16).to_bytes(4, sys.byteorder))))
    for _, length, _, _, gateway, metric, *_ in map(str.split, table_v6.splitlines()):
        if not int(length, 16) and int(gateway, 16):
            routes.append((int(metric, 16), 6, str(ip_address(bytes.fromhex(gateway)))))
    return {version: gateway for _, version, gateway in sorted(routes, reverse=True)}


def add(sandbox: str, gateway: str) -> None:
    """Give a sandbox a default route. Raises OSError."""
    inside(_path_of(sandbox), lambda: links.add_default_route(gateway, metric=_METRIC))


def _path_of(sandbox: str) -> Path:
    return (dockerd.of_host() or dockerd.ABSENT).path_of(sandbox)
