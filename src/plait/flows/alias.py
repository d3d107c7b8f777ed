"""Aliases: host-unique IP addresses for local ports, whose own addresses may overlap among tenants.

Only conntrack and the host's own services (such as DNS and health checks) see aliases. They never leave the
host.

    IPv4   100.64.0.0/10             14 bits OpenFlow port number, 8 bits index
    IPv6   fd70:6c61:6974::/96       the same 22 bits
"""

from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address

from plait.flows.zones import LAST_PORT

ALIASES_V4 = IPv4Network("100.64.0.0/10")
"""The prefix of the ports' IPv4 aliases: the shared address space of RFC 6598."""
ALIASES_V6 = IPv6Network("fd70:6c61:6974::/96")
INDEX_BITS = 8
SNAT_INDEX = (1 << INDEX_BITS) - 1
"""The index of the alias that a port's connections have during SNAT. Lower indexes number the port's
addresses of one IP version."""
LINK_LOCAL_INDEX = SNAT_INDEX - 1
"""The index of the alias for the IPv6 link-local address that is derived from a port's MAC."""
BRIDGE_CONTAINERS_ALIAS = str(ALIASES_V4[2])
"""The alias of `host_uplink.DNS_CLIENT`, the source of DNS queries from containers outside Plait's networks.
Its OpenFlow port number is 0, which no port has."""
SERVICES_OFPORT = 65010
"""The OpenFlow port number of the host's own services, above the numbers of endpoints and tunnels."""
SERVICES_MAC = "02:70:6c:61:69:74"
"""The MAC of the host's own services. It is the same on every host, so that an endpoint's neighbour cache
stays valid when the endpoint migrates."""
SERVICES_MTU_BYTES = 1280
"""The MTU of the link to the host's own services: IPv6's minimum, which every endpoint supports (RFC 8200,
5)."""
FIRST_CHECK_PORT, LAST_CHECK_PORT = 61440, 64999
"""The range of L4 source ports for the host's health checks of endpoints. Linux warns unless one bound is
even and the other odd."""
DETOUR_PORT = 54
"""The UDP port at which the host's resolver receives the DNS queries that guests address to other servers
(`apps/guest_dns.py`)."""
CHECK_PORTS = (0xF000, 0xF000)
"""The value and mask that match the L4 source ports of health checks: all ports from FIRST_CHECK_PORT on."""
_SOURCES_V4, _SOURCES_V6 = IPv4Network("240.0.0.0/16"), IPv6Network("fd70:6c61:6974:1::/112")
"""The prefixes of the source addresses of health checks to external backends. No machine has these addresses
(RFC 1112, 4)."""


def alias_v4(ofport: int, index: int) -> IPv4Address:
    """Return the host-unique IPv4 alias for the `index`-th address of a local port.

    Raises ValueError if `ofport` or `index` is out of range.
    """
    return ALIASES_V4[_offset(ofport, index)]


def alias_v6(ofport: int, index: int) -> IPv6Address:
    """Return the host-unique IPv6 alias for the `index`-th address of a local port.

    Raises ValueError if `ofport` or `index` is out of range.
    """
    return ALIASES_V6[_offset(ofport, index)]


def external_check_alias(version: int) -> str:
    """Return the one address to which the host sends all health checks of external backends.

    The switch replaces it by the backend's address. As an alias it has the OpenFlow port number 0, which no
    port has.
    """
    return str((ALIASES_V6 if version == 6 else ALIASES_V4)[1])


def check_source(number: int, version: int) -> str:
    """Return the source address that identifies the health check of an external backend by its `number`."""
    return str((_SOURCES_V6 if version == 6 else _SOURCES_V4)[number])


def ofport_of_alias(address: str) -> int | None:
    """Return the OpenFlow port number that an alias encodes; None if the address is no port's alias."""
    alias = ip_address(address)
    aliases = ALIASES_V6 if isinstance(alias, IPv6Address) else ALIASES_V4
    ofport = int(alias) - int(aliases.network_address) >> INDEX_BITS
    return ofport if 1 <= ofport <= LAST_PORT else None


def _offset(ofport: int, index: int) -> int:
    if not 1 <= ofport <= LAST_PORT or not 0 <= index <= SNAT_INDEX:
        raise ValueError(
            f"address {index} of port {ofport} has no alias: 1 to {LAST_PORT}, 0 to {SNAT_INDEX}"
        )
    return ofport << INDEX_BITS | index
