"""Floating IPs that several endpoints share, each by port numbers of its own.

The gateway hosts of the endpoints' router hold such an address: one host at a time, and another one takes
over if it fails. The first published port gives it to the router, and it stays there until it is assigned to
an endpoint or deleted.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from plait.intent.commit.transactions import updated
from plait.intent.errors import IntentError, InUse, Taken
from plait.intent.external.floating import FloatingAddresses
from plait.intent.lookup import names
from plait.intent.lookup.uses import uses_of
from plait.model import checks
from plait.model.entities import FixedAddress, Network
from plait.model.external import AT_FLOATING, FloatingAddress
from plait.model.routers import Router
from plait.model.services import Service
from plait.store.api import Compare, Revision, Store, Write


@dataclass(frozen=True, slots=True)
class Front:
    """A floating IP at which ports are published."""

    store: Store
    floating: FloatingAddress
    revision: Revision

    @property
    def network(self) -> str:
        """The id of its external network."""
        return self.floating.network

    @property
    def holder(self) -> str:
        """The claimant of its numbers."""
        return f"{AT_FLOATING}{self.floating.id}"

    @property
    def version(self) -> int:
        """4 or 6."""
        return checks.ip(self.floating.address).version

    def refuse_other_network(self, network: Network) -> None:
        """Raises IntentError if the address is not there."""
        if network.id != self.floating.network:
            raise IntentError(
                f"floating IP {self.floating.address} is not on network {network.name!r}",
                "leave out the network, because the address determines it",
            )

    def refuse_other_family(self, inside: Sequence[FixedAddress]) -> None:
        """Raise IntentError if it can't forward to one of these addresses."""
        for each in inside:
            if checks.ip(each.address).version != self.version:
                raise IntentError(
                    f"{each.address} and {self.floating.address} are of two families",
                    f"choose IPv{self.version} for both",
                )

    def of_family(self, service: Service, addresses: Sequence[FixedAddress]) -> list[FixedAddress]:
        """Return the addresses that it can forward to. Raises IntentError if there is none."""
        found = [each for each in addresses if checks.ip(each.address).version == self.version]
        if not found:
            raise IntentError(
                f"service {service.name!r} has no IPv{self.version} address with egress",
                f"choose a floating IP of its family instead of {self.floating.address}",
            )
        return found

    async def held_by(self, router: Router) -> tuple[Sequence[Compare], Sequence[Write]]:
        """Give the address to a router. Raises IntentError if it has no gateway hosts, InUse if ports of the
        address are published through another router."""
        if router.gateway is None or not router.gateway.hosts:
            raise IntentError(
                f"router {router.name!r} has no gateway hosts, which would have {self.floating.address}",
                f"'plait router set-gateway {router.name} NETWORK --via-host HOST' names them",
            )
        uses = await uses_of(self.store, self.floating.id)
        if uses.publications and self.floating.router != router.id:
            raise InUse(
                f"published ports of floating IP {self.floating.address} use another router than "
                f"{router.name!r}",
                "choose another address for this one",
            )
        after = msgspec.structs.replace(self.floating, router=router.id)
        return updated(self.floating, after, self.revision)


async def find_front(store: Store, project: str, ref: str) -> Front:
    """Return a floating IP by its address, name or id. Raises NotFound; Taken if it is assigned to a port."""
    floating, revision = await FloatingAddresses(store, project).find(ref)
    if floating.port is not None:
        held = await names.describe_port(store, floating.port.encode())
        raise Taken(
            f"floating IP {floating.address} is assigned to {held}, with all ports",
            f"run 'plait floating release {floating.name}' first",
        )
    return Front(store, floating, revision)
