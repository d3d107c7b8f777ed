"""The address at which endpoints reach their own host, which serves DNS and sends health checks there."""

from collections.abc import Iterable, Iterator

from plait.model.checks import Invalid
from plait.model.entities import Network, Subnet
from plait.model.routing.topology import span
from plait.model.services import Service

LINK_LOCAL_V4, LINK_LOCAL_V6 = "169.254.169.253", "fe80::a9fe:a9fd"
"""The host's link-local addresses, which are the same in every network.

They serve endpoints that use one address on all networks, through their gateway, and subnets in which the
host has no other address.
"""
RESOLVERS = (LINK_LOCAL_V4, "fd70:6c61:6974:53::53")
"""The addresses of the host's resolver in every network, through the gateway: Docker's first DNS servers.

The IPv6 address is not link-local, because Docker's configuration can't name an interface.
"""
METADATA_V4 = "169.254.169.254"
"""The usual address of the metadata service."""
RESERVED = {**dict.fromkeys(RESOLVERS, "the host's resolver"), METADATA_V4: "the metadata service"}
"""The addresses that endpoints reach through their gateway in every network, each with its purpose."""


def refuse_reserved(prefix: str, what: str) -> None:
    """Raise Invalid if a prefix or an address covers one of the `RESERVED` addresses."""
    for address, user in RESERVED.items():
        if span(prefix).covers(span(address)):
            raise Invalid(f"{what} {prefix} takes {address}, the address of {user}", f"choose another {what}")


def link_local(*, version: int) -> str:
    """Return the link-local address of that IP version (4 or 6)."""
    return LINK_LOCAL_V6 if version == 6 else LINK_LOCAL_V4


def any_resolver(*, version: int) -> str:
    """Return the one of `RESOLVERS` of that family (4 or 6)."""
    return RESOLVERS[version == 6]


def resolver_of(network: Network, subnet: Subnet) -> str | None:
    """Return the address at which endpoints of a subnet send DNS queries.

    A gateway port answers for itself, and so does the gateway of a physical network.
    """
    is_ours = network.physical is None and not subnet.has_gateway_port
    return subnet.resolver or (subnet.gateway if is_ours else None)


def dns_addresses(network: Network, subnets: Iterable[Subnet]) -> Iterator[str]:
    """Yield the addresses of a network at which the host answers DNS: resolvers' and former servers'."""
    for subnet in subnets:
        if (resolver := resolver_of(network, subnet)) is not None:
            yield resolver
        yield from (server.address for server in subnet.former_servers)


def checked_from(address: str, network: Network, subnets: Iterable[Subnet], service: Service | None) -> str:
    """Return the source address of health checks for the backend at `address`.

    That is the address of the subnet's resolver. Without one it is an address of the service that is on the
    endpoint's link, so that the reply needs no route; else a link-local address.
    """
    at, of_service = span(address), () if service is None else service.addresses
    for subnet in subnets:
        if span(subnet.prefix).covers(at):
            own = (each.address for each in of_service if each.subnet == subnet.id)
            found = resolver_of(network, subnet) or next(own, None)
            if found is not None:
                return found
    return link_local(version=6 if ":" in address else 4)
