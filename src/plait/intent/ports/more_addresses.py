"""Adding and removing addresses of an existing port, which keeps its id and its host."""

import msgspec

from plait.intent.commit.allocation import AddressSearches
from plait.intent.commit.transactions import Failed, Plan, carry_out, plan_change
from plait.intent.errors import NotFound
from plait.intent.lookup.network_view import load
from plait.intent.lookup.uses import readdressed
from plait.intent.objects import InProject
from plait.intent.ports.address_pairs import check_port
from plait.intent.ports.draft import Draft
from plait.intent.ports.port_conflicts import refuse_taken
from plait.intent.ports.port_spec import PortSpec, check_counts
from plait.model import addresses, spelling
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.store.kinds import records_of


class SecondaryAddresses(InProject):
    """The addresses of the ports of one project."""

    async def add(
        self,
        port: str,
        *,
        address: str | None = None,
        subnet: str | None = None,
        preferred: tuple[str, ...] = (),
    ) -> Port:
        """One more address of a port: this one, or one that is free in `subnet` (name, id or prefix).

        `preferred`: as in `PortSpec`. Raises NotFound, Taken, Full, Invalid.
        """
        if (address is None) == (subnet is None):
            raise Invalid("one more address is needed: name it, or a subnet that it is to come from")
        wanted = () if address is None else (address,)
        subnets = () if subnet is None else (subnet,)
        draft = Draft(PortSpec(network="", addresses=wanted, subnets=subnets, preferred=preferred), 0)
        searches = AddressSearches(self.store)
        last: Port | None = None

        async def make(failed: Failed) -> Plan[Port]:
            nonlocal last
            if last is not None and failed:
                chosen = {addresses.text(each, number) for each, number in draft.chosen.values()}
                await refuse_taken(self.store, last, failed, chosen=chosen)
                await draft.learn(last, failed, searches)
            before, revision = await self._resolve(Port, port)
            view = await load(self.store, self.project, before.network)
            draft.id = before.id
            await searches.begin(each for each in view.subnets if subnet in (each.id, each.name, each.prefix))
            # Another command may have given the port the chosen address in the meantime.
            await draft.choose_again(records_of(before), searches)
            for each, search in searches.items():
                for fixed in before.addresses:
                    if fixed.subnet == each.id:
                        search.avoid(addresses.number(fixed.address))
            kept_free = [pair.prefix for _, pair in view.pairs]
            more = await draft.addresses(view, searches, before.mac, kept_free)
            twice = {each.address for each in more} & set(before.ips)
            if twice:
                raise Invalid(f"port {before.name!r} has the address {min(twice)} already: choose another")
            after = msgspec.structs.replace(before, addresses=(*before.addresses, *more))
            check_counts(len(after.addresses), len(after.multicast))
            last = after
            free = await check_port(self.store, view, after)
            cursors = searches.cursors(draft.searched)
            conditions, service_writes = await readdressed(self.store, before, after)
            writes = (*cursors, *service_writes)
            return plan_change(before, after, revision, view.unchanged, *free, *conditions, writes=writes)

        return await carry_out(self.store, make, f"an address of port {port!r}")

    async def remove(self, port: str, address: str) -> Port:
        """Take an address from a port. Raises NotFound, Invalid."""
        wanted = str(spelling.address(address))

        async def make(failed: Failed) -> Plan[Port]:
            before, revision = await self._resolve(Port, port)
            kept = tuple(each for each in before.addresses if each.address != wanted)
            if kept == before.addresses:
                has = ", ".join(before.ips) or "none"
                raise NotFound(f"port {before.name!r} has no address {wanted}", f"it has {has}")
            after = msgspec.structs.replace(before, addresses=kept)
            conditions, service_writes = await readdressed(self.store, before, after)
            return plan_change(before, after, revision, *conditions, writes=service_writes)

        return await carry_out(self.store, make, f"an address of port {port!r}")
