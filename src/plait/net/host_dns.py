"""The DNS servers of this host, as its files name them.

A stub listens on a loopback address, as systemd-resolved does, and NetworkManager's and Debian's dnsmasq.
Programs of this host ask the stub, because it knows which server has which names. Containers can't reach it:
a file lists the servers behind it.
"""

from ipaddress import ip_address
from pathlib import Path

from plait.wire.resolv_conf import LOCAL_SERVERS, Server, ServerOptions, options, servers

RESOLV_CONF = Path("etc/resolv.conf")
_BEHIND_STUBS = (
    Path("run/systemd/resolve/resolv.conf"),
    Path("run/NetworkManager/no-stub-resolv.conf"),
    Path("run/dnsmasq/resolv.conf"),
)
_ROOT = Path("/")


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


def answers_containers(server: Server) -> bool:
    """Whether an address means the same in another network namespace."""
    return "%" not in server and not ip_address(server).is_loopback


def _read(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""
