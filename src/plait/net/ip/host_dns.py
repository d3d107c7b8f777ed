"""The DNS servers of this host, as its files name them.

A stub listens on a loopback address, as systemd-resolved does, and NetworkManager's and Debian's dnsmasq.
Programs of this host ask the stub, because it knows which server has which names. Containers can't reach it:
a file lists the servers behind it.
"""

import re
from ipaddress import ip_address
from pathlib import Path

from plait.net.processes import programs
from plait.wire.resolv_conf import LOCAL_SERVERS, Server, ServerOptions, options, servers

RESOLV_CONF = Path("etc/resolv.conf")
_BEHIND_STUBS = (
    Path("run/systemd/resolve/resolv.conf"),
    Path("run/NetworkManager/no-stub-resolv.conf"),
    Path("run/dnsmasq/resolv.conf"),
)
_ROOT = Path("/")
_RESOLVED = "127.0.0.53"


def of_host(root: Path = _ROOT) -> tuple[tuple[Server, ...], ServerOptions]:
    """Return the servers that this host's own programs ask, and how they ask them."""
    text = _read(root / RESOLV_CONF)
    return servers(text) or LOCAL_SERVERS, options(text)


def of_containers(root: Path = _ROOT) -> tuple[Server, ...]:
    """Return the servers that also answer in other network namespaces; () if no file names any."""
    for path in (RESOLV_CONF, *_BEHIND_STUBS):
        if found := tuple(each for each in servers(_read(root / path)) if answers_containers(each)):
            return found
    return ()


def has_split_dns() -> bool:
    """Whether a stub may choose the server by the name, as with a VPN. Blocks.

    Only systemd-resolved can be asked: it has no choice if all links have the same servers.
    """
    first = of_host()[0][0]
    if first != _RESOLVED:
        return not answers_containers(first)
    try:
        listed = programs.run("resolvectl", "dns", timeout_s=10)
    except OSError:
        return True
    scopes = re.split(r"^(?:Global|Link \d+ \(.*?\)):", listed.stdout, flags=re.MULTILINE)
    return len({frozenset(scope.split()) for scope in scopes if scope.split()}) != 1


def answers_containers(server: Server) -> bool:
    """Whether an address means the same in another network namespace."""
    return "%" not in server and not ip_address(server).is_loopback


def _read(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""
