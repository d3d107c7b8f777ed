"""Floating IPs: addresses of an external network that are assigned to an endpoint, or reserved for one.

Several endpoints can also share one, each by port numbers of its own. The gateway hosts of their router hold
such an address: one host at a time, and another one takes over if it fails. The first published port gives it
to the router, and it stays there until it is assigned to an endpoint or deleted.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import msgspec

from plait.intent.commit.transactions import Failed, Plan, carry_out, plan_change, plan_creation, updated
from plait.intent.errors import IntentError, InUse, Taken
from plait.intent.external.egress_routers import address_of, read_egress_routers, shared_address
from plait.intent.external.outside_addresses import AddressChoice
from plait.intent.lookup import names
from plait.intent.lookup.physical_networks import external_networks, load_external, refuse_host_uplink
from plait.intent.lookup.uses import refuse_published, released, uses_of
from plait.intent.objects import NamedObjects
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import FixedAddress, Network, Port
from plait.model.networks import addresses
from plait.model.routing.external import AT_FLOATING, FloatingAddress
from plait.model.routing.routers import Router
from plait.model.routing.topology import span
from plait.model.services import Service
from plait.store import keys
from plait.store.api import Compare, KeyAt, PrefixUnchanged, Revision, Store, Write
from plait.store.reads import decode_all, read_all, read_below, read_object


class FloatingAddresses(NamedObjects[FloatingAddress]):
    """The floating IPs of one project. `ref`: a name, an id or the address itself."""

    kind = FloatingAddress

    async def create(
        self,
        network: str,
        *,
        address: str | None = None,
        name: str | None = None,
        port: str | None = None,
        inside: str | None = None,
        version: int | None = None,
        mac: str | None = None,
    ) -> FloatingAddress:
        """Reserve `address`, or a free one, of an external network (name, PROJECT/NAME or id).

        With `port` (name or id) the new floating IP is assigned to that port: to its address `inside`, or
        else to its first of the same IP version. If `inside` is one of the port's address pairs, packets go
        to the port that has it. `version` (4 or 6) is that of a chosen address [that of `inside`, or 4].
        `mac`: its MAC on the external network [one of Plait's].

        Raises NotFound, Taken (name, address), Full, IntentError (not external, no route from the port),
        Invalid.
        """
        choice = AddressChoice(self.store, _family(address, inside, version), address)
        wanted = None if inside is None else str(spelling.address(inside))
        given = None if mac is None else checks.mac(mac)
        if port is None and inside is not None:
            raise Invalid(f"inside address {inside} belongs to a port", "name it too")

        async def make(failed: Failed) -> Plan[FloatingAddress]:
            await self._refuse_taken(name, failed)
            view = await load_external(self.store, self.project, network)
            refuse_host_uplink(view.network, "a floating IP", "publish ports with 'plait publish'")
            if given is not None and keys.mac(view.network.id, given) in failed:
                raise Taken(f"MAC {given} is taken in network {view.network.name!r}", "choose another")
            fixed = await choice.address(view, failed)
            id = names.new_id()
            made = FloatingAddress(
                id=id,
                name=id if name is None else name,
                network=view.network.id,
                subnet=fixed.subnet,
                address=fixed.address,
                mac=given or addresses.mac_of(f"{id}/floating"),
                project=self.project,
            )
            known: Sequence[Compare] = []
            if port is not None:
                made, known = await self._assigned(made, view.network, port, wanted)
            return plan_creation(made, view.unchanged, *known, writes=choice.cursor())

        return await carry_out(self.store, make, f"floating IP {address or name or ''}".strip())

    async def assign(self, ref: str, port: str, *, inside: str | None = None) -> FloatingAddress:
        """Assign it to a port (name or id): to its address `inside`, or else its first of the same IP
        version.

        Raises NotFound, Taken (either of them is assigned already), InUse (ports of it are published),
        IntentError (no route from the port).
        """
        wanted = None if inside is None else str(spelling.address(inside))

        async def make(failed: Failed) -> Plan[FloatingAddress]:
            before, revision = await self.find(ref)
            if before.port is not None:
                held = await names.describe_port(self.store, before.port.encode())
                raise Taken(
                    f"floating IP {before.address} is assigned to {held} already",
                    f"run 'plait floating release {before.name}' first",
                )
            network = await self._network(before)
            alone = await self._refuse_published(before)
            after, known = await self._assigned(before, network, port, wanted)
            return plan_change(before, after, revision, alone, *known)

        return await carry_out(self.store, make, f"floating IP {ref!r}")

    async def release(self, ref: str) -> FloatingAddress:
        """Take it from its port, and keep it reserved. Raises NotFound, IntentError if it has no port."""

        async def make(failed: Failed) -> Plan[FloatingAddress]:
            before, revision = await self.find(ref)
            if before.port is None:
                raise IntentError(f"floating IP {before.address} is not assigned", "nothing is left to do")
            return plan_change(before, released(before), revision)

        return await carry_out(self.store, make, f"floating IP {ref!r}")

    async def keep_for(self, ref: str, owner: str) -> FloatingAddress:
        """Set `FloatingAddress.kept_for`. Raises NotFound."""
        return await self._update(ref, {"kept_for": owner})

    async def list(self) -> list[FloatingAddress]:
        """Return all of the project, by address."""
        found = await read_below(self.store, FloatingAddress, keys.FLOATING)
        return sorted(
            (each for each in found if each.project == self.project), key=lambda each: span(each.address)
        )

    async def delete(self, ref: str) -> FloatingAddress:
        """Delete a floating IP, which frees its address. Raises NotFound; InUse if ports of it
        are published."""
        return await self._delete(ref, self._refuse_published)

    async def _refuse_published(self, floating: FloatingAddress) -> Compare:
        """Return compares that hold while no port of the address is published. Raises InUse."""
        uses = await uses_of(self.store, floating.id)
        refuse_published(f"floating IP {floating.address} has", uses.publications)
        return uses.unchanged

    async def _assigned(
        self, floating: FloatingAddress, network: Network, ref: str, inside: str | None
    ) -> tuple[FloatingAddress, Sequence[Compare]]:
        """Return the floating IP assigned to a port, and the compares that must hold for it."""
        port, revision = await self._resolve(Port, ref)
        version = checks.ip(floating.address).version
        more: Sequence[Compare] = ()
        if inside is not None and inside in port.shared_ips:
            fixed, more = await self._shared(port, inside, floating)
        else:
            fixed = address_of(port, version, inside)
        after = msgspec.structs.replace(
            floating, port=port.id, port_network=port.network, inside=fixed.address, router=None
        )
        uses = await uses_of(self.store, port.id)
        _refuse_second(floating, fixed.address, port, uses.floating)
        way = (await read_egress_routers(self.store, port, network)).check(fixed)
        return after, [KeyAt(keys.port(port.network, port.id), revision), uses.unchanged, way, *more]

    async def _shared(
        self, port: Port, inside: str, floating: FloatingAddress
    ) -> tuple[FixedAddress, Sequence[Compare]]:
        """Return an address that ports share, and compares that hold while it has no other floating IP."""
        of_network = keys.floating_of_network.prefix(port.network)
        floats = await self.store.snapshot(of_network)
        _refuse_second(floating, inside, port, decode_all(FloatingAddress, floats.items))
        return await shared_address(self.store, port, inside), [PrefixUnchanged(of_network, floats.revision)]

    async def _network(self, floating: FloatingAddress) -> Network:
        network, _ = await read_object(self.store, Network, keys.network(floating.network))
        if network is None:
            raise IntentError(f"the network of floating IP {floating.address} is gone", "run 'plait audit'")
        return network

    async def find(self, ref: str) -> tuple[FloatingAddress, Revision]:
        """Raises NotFound, and IntentError for an address that exists on several networks."""
        try:
            address = str(spelling.address(ref))
        except Invalid:
            return await self._resolve(FloatingAddress, ref)
        found = await self._at(address)
        if len(found) > 1:
            raise IntentError(
                f"there are {len(found)} floating IPs {address}, on different networks", "use an id"
            )
        return found[0] if found else await self._resolve(FloatingAddress, ref)

    async def _at(self, address: str) -> Sequence[tuple[FloatingAddress, Revision]]:
        """Return those with this address, found by its claims in the subnets of external networks."""
        prefixes = [keys.subnet.prefix(network) for network in await external_networks(self.store)]
        subnets = [
            key.rpartition("/")[2] for each in await self.store.snapshots(prefixes) for key in each.items
        ]
        claims = await read_all(self.store, [keys.address(subnet, address) for subnet in subnets])
        return await self._read_own(keys.floating(claim.value.decode()) for claim in claims.values())


def _refuse_second(
    floating: FloatingAddress, inside: str, port: Port, others: Iterable[FloatingAddress]
) -> None:
    """Raise Taken if an address has another floating IP of the same external network.

    It may have one of each network, because the router that the endpoint sends to selects the network.
    """
    for twin in others:
        if (twin.inside, twin.network) == (inside, floating.network) and twin.id != floating.id:
            raise Taken(
                f"address {inside} of port {port.name!r} has floating IP {twin.address} already",
                f"run 'plait floating release {twin.name}' first, or choose another of its addresses",
            )


def _family(address: str | None, inside: str | None, version: int | None) -> int:
    """Return the IP version of the wanted address. Raises Invalid if the arguments name two versions."""
    versions = {text: spelling.address(text).version for text in (address, inside) if text is not None}
    families = {*versions.values(), *(() if version is None else (version,))}
    if len(families) > 1:
        listed = " and ".join(versions) if len(versions) > 1 else f"{', '.join(versions)} and IPv{version}"
        raise Invalid(f"{listed} are of two families", "choose one for both")
    return families.pop() if families else 4


@dataclass(frozen=True, slots=True)
class SharedFloatingIp:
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

    async def router_in_use(self) -> str | None:
        """Return the id of the router through which ports of the address are published."""
        return self.floating.router if (await uses_of(self.store, self.floating.id)).publications else None

    async def held_by(self, router: Router) -> tuple[Sequence[Compare], Sequence[Write]]:
        """Give the address to a router. Raises IntentError if it has no gateway hosts, InUse if ports of the
        address are published through another router."""
        if router.gateway is None or not router.gateway.hosts:
            raise IntentError(
                f"router {router.name!r} has no gateway hosts, which would have {self.floating.address}",
                f"'plait router set-gateway {router.name} NETWORK --via-host HOST' names them",
            )
        if await self.router_in_use() not in (None, router.id):
            raise InUse(
                f"published ports of floating IP {self.floating.address} use another router than "
                f"{router.name!r}",
                "choose another address for this one",
            )
        after = msgspec.structs.replace(self.floating, router=router.id)
        return updated(self.floating, after, self.revision)


async def find_shared_floating(store: Store, project: str, ref: str) -> SharedFloatingIp:
    """Return a floating IP by its address, name or id. Raises NotFound; Taken if it is assigned to a port."""
    floating, revision = await FloatingAddresses(store, project).find(ref)
    if floating.port is not None:
        held = await names.describe_port(store, floating.port.encode())
        raise Taken(
            f"floating IP {floating.address} is assigned to {held}, with all ports",
            f"run 'plait floating release {floating.name}' first",
        )
    return SharedFloatingIp(store, floating, revision)
