"""Choosing an address of an external network: a requested one, or a free one of the pool."""

from collections.abc import Collection

from plait.intent.commit.allocation import AddressSearches, SpaceExhausted
from plait.intent.commit.transactions import Failed
from plait.intent.errors import Full, NotFound
from plait.intent.lookup import names
from plait.intent.lookup.network_view import NetworkView
from plait.intent.ports.draft import choosable, subnet_around
from plait.model import checks, spelling
from plait.model.checks import IPAddress
from plait.model.entities import FixedAddress, Subnet
from plait.model.networks import addresses
from plait.store import keys
from plait.store.api import Store, Write


class AddressChoice:
    """One address of a family (4 or 6) of an external network; outlives the attempts at claiming it."""

    def __init__(
        self, store: Store, version: int, asked_for: str | None = None, *, avoided: Collection[str] = ()
    ) -> None:
        """`asked_for`: this one and no other. `avoided` are never chosen. Raises Invalid."""
        self._avoided = [checks.ip(each) for each in avoided]
        self._store = store
        self._asked_for = None if asked_for is None else spelling.address(asked_for)
        self._version = version if self._asked_for is None else self._asked_for.version
        self._searches = AddressSearches(store)
        self._chosen: tuple[Subnet, int] | None = None

    async def address(self, view: NetworkView, failed: Failed) -> FixedAddress:
        """Return the next address to try. Raises Taken, IntentError, Invalid for a requested one; Full,
        NotFound."""
        if self._asked_for is not None:
            return await self._as_asked(self._asked_for, view)
        candidates = choosable([each for each in view.subnets if each.version == self._version])
        if not candidates:
            raise NotFound(
                f"network {view.network.name!r} has no IPv{self._version} subnet",
                f"'plait subnet create PREFIX --network {view.network.name}' creates one",
            )
        if self._chosen is not None:
            subnet, number = self._chosen
            key = keys.address(subnet.id, addresses.text(subnet, number))
            if key in failed:
                await self._searches[subnet].collided(number)
            if key in failed or subnet not in candidates:
                self._chosen = None
        if self._chosen is None:
            self._chosen = await self._choose(candidates, view)
        subnet, number = self._chosen
        return FixedAddress(subnet.id, addresses.text(subnet, number))

    def cursor(self) -> list[Write]:
        """Return the writes of the cursor, to be committed with the claim."""
        return [] if self._chosen is None else [self._searches[self._chosen[0]].cursor()]

    async def _choose(self, candidates: list[Subnet], view: NetworkView) -> tuple[Subnet, int]:
        await self._searches.begin(candidates, self._avoided)
        for subnet in sorted(candidates, key=lambda each: self._searches[each].is_at_end):
            try:
                return subnet, await self._searches[subnet].propose()
            except SpaceExhausted:
                continue
        pools = ", ".join(
            f"{each.prefix}" if each.pool is None else f"{each.pool[0]}-{each.pool[1]} of {each.prefix}"
            for each in candidates
        )
        holders = "; ".join(filter(None, [(await self._searches.holders(each)).text for each in candidates]))
        raise Full(
            f"no address of network {view.network.name!r} is left, all of {pools} are in use"
            + (f" by {holders}" if holders else ""),
            "delete floating IPs, widen the pool ('plait subnet set SUBNET --pool FIRST-LAST'), or "
            f"'plait subnet create PREFIX --network {view.network.name}'",
        )

    async def _as_asked(self, asked: IPAddress, view: NetworkView) -> FixedAddress:
        subnet = subnet_around(asked, view)
        addresses.check_choice(subnet, asked)
        await names.refuse_claimed(self._store, keys.address(subnet.id, str(asked)), f"address {asked}")
        return FixedAddress(subnet.id, str(asked))
