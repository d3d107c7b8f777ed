"""Physical networks that routers outside of Plait join: those with the same `Network.vrf`.

A member of a security group counts for the ports of the VRF's other networks, but only by an address that
means one endpoint there. So tenants with equal addresses never meet, even if their networks are in one VRF.
"""

from collections.abc import Container, Iterable

from plait.model.entities import Subnet
from plait.model.routing.topology import span


def home_in_vrf(address: str, subnets: Iterable[Subnet], near: Container[str]) -> str | None:
    """Return the network of the VRF that alone has an address, unless it is one of those `near`.

    `near`: a port's network, and those that Plait's routers join with it. `subnets`: theirs and the VRF's.
    """
    homes = {each.network for each in subnets if span(each.prefix).covers(span(address))}
    return next((each for each in homes if each not in near), None) if len(homes) == 1 else None
