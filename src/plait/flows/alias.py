"""Addresses that stand for ports of this host where two tenants could have the same one.

They are seen by the connection tracker and by the host's own services (such as DNS and health checks), and
never leave the host.

    IPv4   100.64.0.0/10             14 bits port number, 8 bits index
    IPv6   fd70:6c61:6974::/96       the same 22 bits
"""

from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address

from plait.flows.zones import LAST_PORT

ALIASES_V4 = IPv4Network("100.64.0.0/10")
"""Source: RFC 6598, shared address space."""
ALIASES_V6 = IPv6Network("fd70:6c61:6974::/96")
INDEX_BITS = 8
TRANSLATED = (1 << INDEX_BITS) - 1
"""The index of connections with SNAT; lower ones count a port's addresses of a family."""
LINK_LOCAL = TRANSLATED - 1
"""The index of the link-local address that follows from a port's MAC."""
OUTSIDERS_ALIAS = str(ALIASES_V4[2])
"""The alias of `host_uplink.DNS_CLIENT`. It has the port number 0."""
SERVICES_OFPORT = 65010
"""The OpenFlow port number of the host's own services: beyond those of endpoints and of tunnels."""
SERVICES_MAC = "02:70:6c:61:69:74"
"""The services' MAC on every host, so that an endpoint that moves finds them at the MAC that it knows."""
SERVICES_MTU_BYTES = 1280
"""The MTU of the services' link, which every endpoint supports (RFC 8200, 5)."""
FIRST_CHECK_PORT, LAST_CHECK_PORT = 61440, 64999
"""The ports from which the host checks the health of endpoints; Linux warns unless their parity differs."""
DETOUR_PORT = 54
"""The resolver's port for guests' queries to other servers (`apps/guest_dns.py`)."""
CHECK_PORTS = (0xF000, 0xF000)
"""A match for these ports: value and mask."""
_SOURCES_V4, _SOURCES_V6 = IPv4Network("240.0.0.0/16"), IPv6Network("fd70:6c61:6974:1::/112")
"""The sources of health checks to the outside. No machine has these addresses (RFC 1112, 4)."""


def alias_v4(ofport: int, index: int) -> IPv4Address:
    """The address for the `index`-th address of a port. Raises ValueError for numbers too large."""
    return ALIASES_V4[_offset(ofport, index)]


def alias_v6(ofport: int, index: int) -> IPv6Address:
    """The same for IPv6."""
    return ALIASES_V6[_offset(ofport, index)]


def outside_alias(version: int) -> str:
    """Return the alias of every address outside whose health is checked. It has the port number 0."""
    return str((ALIASES_V6 if version == 6 else ALIASES_V4)[1])


def check_source(number: int, version: int) -> str:
    """Return the address from which the check with a number is sent to `outside_alias`."""
    return str((_SOURCES_V6 if version == 6 else _SOURCES_V4)[number])


def port_of(address: str) -> int | None:
    """Return the port number that an alias stands for; None if the address is no alias."""
    alias = ip_address(address)
    aliases = ALIASES_V6 if isinstance(alias, IPv6Address) else ALIASES_V4
    ofport = int(alias) - int(aliases.network_address) >> INDEX_BITS
    return ofport if 1 <= ofport <= LAST_PORT else None


def _offset(ofport: int, index: int) -> int:
    if not 1 <= ofport <= LAST_PORT or not 0 <= index <= TRANSLATED:
        raise ValueError(
            f"address {index} of port {ofport} has no alias: 1 to {LAST_PORT}, 0 to {TRANSLATED}"
        )
    return ofport << INDEX_BITS | index
