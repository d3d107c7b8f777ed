"""The addresses in the proxy's namespace. Pure.

Networks may have equal addresses, also those of clients or of the CA. So the namespace has none of them:
Caddy connects to an alias of each service, from a range that no network routes (RFC 1112, section 4).
"""

import hashlib
from collections import Counter
from collections.abc import Iterable
from ipaddress import ip_network
from itertools import count

from plait.model.services import Service

PUBLIC = {4: ip_network("198.19.95.0/28"), 6: ip_network("fd70:6c61:6974:443::/64")}
"""The subnets of the proxies' public ports, within the ranges of the host uplink."""
GATEWAY = {version: str(subnet[1]) for version, subnet in PUBLIC.items()}
PROXIES = tuple(map(str, PUBLIC[4].hosts()))[1:]
"""Every address that a proxy can have."""
MAX_PROXIES = len(PROXIES)

ALIASES = {4: ip_network("240.0.0.0/5"), 6: ip_network("fd70:6c61:6974:80::/101")}
SOURCE = {4: "248.0.0.1", 6: "fd70:6c61:6974:81::1"}
"""Caddy's own address in connections to aliases."""


def address_of(service: Service) -> str:
    """Return the address of a service that the proxy uses: that of IPv4, if it has both."""
    return min(service.ips, key=lambda each: ":" in each)


def aliases(services: Iterable[Service], endpoints: Iterable[tuple[str, str]] = ()) -> dict[str, str]:
    """Return an alias for each service, by its id, and for each port (an id) and address, by "ID ADDRESS".

    An alias follows from the service's network and name, so neither a restart of the agent nor a recreated
    service changes Caddy's configuration. If two services collide, both move: neither inherits the other's.
    """
    found: dict[str, str] = {}
    pending = {each.id: (f"{each.network} {each.name}", address_of(each)) for each in services}
    pending |= {f"{port} {address}": (f"{port} {address}", address) for port, address in endpoints}
    contested, attempt = set[str](), 0
    while pending:
        # The id separates two records with one name, which only a damaged store has.
        proposed = {
            id: _alias(f"{id} {attempt}" if attempt else seed, address)
            for id, (seed, address) in pending.items()
        }
        contested |= {alias for alias, uses in Counter(proposed.values()).items() if uses > 1}
        taken = contested.union(found.values())
        found |= {id: alias for id, alias in proposed.items() if alias not in taken}
        pending, attempt = {id: each for id, each in pending.items() if id not in found}, attempt + 1
    return found


def dialled_ports(names: Iterable[str]) -> dict[str, int]:
    """Return a port of a service's alias for each of its host names.

    The namespace translates it to the service's port. So that port changes without a reload, and a request
    that Caddy tries again reaches the new one.
    """
    found: dict[str, int] = {}
    for name in sorted(names):
        numbers = (1 + _digest(f"{name} {attempt}") % 65535 for attempt in count())
        found[name] = next(each for each in numbers if each not in found.values())
    return found


def _digest(text: str) -> int:
    return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=8).digest())


def _alias(text: str, address: str) -> str:
    prefix = ALIASES[6 if ":" in address else 4]
    return str(prefix[1 + _digest(text) % (prefix.num_addresses - 1)])
