"""The address at which endpoints reach their own host: it resolves names and checks health from there."""

from collections.abc import Iterable

from plait.model.checks import Invalid
from plait.model.entities import Network, Subnet
from plait.model.services import Service
from plait.model.topology import span

LINK_LOCAL_V4, LINK_LOCAL_V6 = "169.254.169.253", "fe80::a9fe:a9fd"
"""The same in every network: for endpoints that receive one address wherever they are, by way of their
gateway, and for subnets in which the host has no other."""
RESOLVERS = (LINK_LOCAL_V4, "fd70:6c61:6974:53::53")
"""The addresses of the host's resolver in every network, by way of the gateway: Docker's first DNS servers.

The IPv6 address is not link-local, because Docker's configuration can't name an interface."""
METADATA_V4 = "169.254.169.254"
"""The usual address of the metadata service."""
RESERVED = {**dict.fromkeys(RESOLVERS, "the host's resolver"), METADATA_V4: "the metadata service"}
"""The addresses that endpoints reach by way of their gateway in every network, each with its user."""


def refuse_reserved(prefix: str, what: str) -> None:
    """Raise Invalid if a prefix or an address covers one of the `RESERVED` addresses."""
    for address, user in RESERVED.items():
        if span(prefix).covers(span(address)):
            raise Invalid(f"{what} {prefix} takes {address}, the address of {user}: choose another {what}")


def link_local(*, version: int) -> str:
    """The one of that family (4 or 6)."""
    return LINK_LOCAL_V6 if version == 6 else LINK_LOCAL_V4


def any_resolver(*, version: int) -> str:
    """Return the one of `RESOLVERS` of that family (4 or 6)."""
    return RESOLVERS[version == 6]


def resolver_of(network: Network, subnet: Subnet) -> str | None:
    """Return the address at which endpoints of a subnet send DNS queries.

    A physical network's gateway may be a machine there, which answers for itself.
    """
    return subnet.resolver or (subnet.gateway if network.physical is None else None)


def checked_from(address: str, network: Network, subnets: Iterable[Subnet], service: Service) -> str:
    """The address from which an endpoint at `address` is checked, as one of a service's backends.

    Where names are asked for; where that is nowhere, one of the service's own, which is on the endpoint's
    link, too, so that an answer needs no route; else a link-local one.
    """
    at = span(address)
    for subnet in subnets:
        if span(subnet.prefix).covers(at):
            own = (each.address for each in service.addresses if each.subnet == subnet.id)
            found = resolver_of(network, subnet) or next(own, None)
            if found is not None:
                return found
    return link_local(version=6 if ":" in address else 4)
