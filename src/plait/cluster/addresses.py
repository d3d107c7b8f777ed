"""The addresses that a manager's certificate names.

etcd refuses a peer whose connection comes from an address that its certificate does not name (`checkCertSAN`
in listener_tls.go), and the kernel chooses that source, not etcd.
"""

from collections.abc import Iterable
from ipaddress import ip_address, ip_interface

from plait.net import links
from plait.net.netlink import device_with_address
from plait.net.source_address import ANY_HOST, source_towards

LOOPBACK = "127.0.0.1"


def of_manager(address: str, managers: Iterable[str]) -> list[str]:
    """Return `address` first, then the likely sources of connections to present and to future managers."""
    device = device_with_address(address)
    beside = [str(ip_interface(each).ip) for each in sorted(links.addresses(device))] if device else []
    likely = [each for each in (*sources(ANY_HOST), *beside) if _reaches(each, address)]
    return list(dict.fromkeys([address, LOOPBACK, *sources(managers), *likely]))


def sources(managers: Iterable[str]) -> list[str]:
    """Return this host's addresses in connections to these managers."""
    return [source for each in managers if (source := source_towards(each)) is not None]


def _reaches(source: str, address: str) -> bool:
    """Whether `source` can be the source address of a connection to an address like `address`."""
    own = ip_address(source.partition("%")[0])
    return own.version == ip_address(address).version and not (own.is_loopback or own.is_link_local)
