"""A port that is being created: its request, the values that were chosen so far, and their conflicts.

A draft outlives the attempts at committing it; only the values that collided are chosen again. For example,
`port` chooses an id, a MAC and 10.0.0.5, and the commit fails because another writer took that address
first. After `learn`, `port` returns the same id and MAC with another address.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import msgspec

from plait.intent.commit.allocation import AddressSearches, NumberSearch, SpaceExhausted
from plait.intent.commit.transactions import Failed
from plait.intent.errors import Full, IntentError, NotFound
from plait.intent.lookup import names
from plait.intent.lookup.network_view import NetworkView
from plait.intent.ports.address_pairs import canonical_pairs
from plait.intent.ports.port_spec import PortSpec, check_counts, check_policy, plain
from plait.model import checks, spelling
from plait.model.checks import Invalid, IPAddress
from plait.model.entities import ANNEX_FLAGS, FixedAddress, Ipv6Mode, Network, Port, Subnet
from plait.model.networks import addresses
from plait.store import keys
from plait.store.api import Store


@dataclass(slots=True)
class PortDraft:
    """One port that is being created. `position` is its place in the request."""

    spec: PortSpec
    position: int
    id: str = ""
    """Empty until it is chosen, and again after a collision."""
    mac_attempt: int = 0
    """The number of MACs that collided. The next one is derived from the id and this number."""
    chosen: dict[int, tuple[Subnet, int]] = field(default_factory=dict)
    """Index of a requested address -> the address, as a number of the subnet's space."""
    full: set[Subnet] = field(default_factory=set)
    """Subnets that had no address left."""
    lost: set[str] = field(default_factory=set)
    """Preferred addresses that others have."""

    @property
    def searched(self) -> set[Subnet]:
        """The subnets whose cursors are to be written with the port."""
        return {subnet for subnet, _ in self.chosen.values()} | self.full

    @property
    def chosen_addresses(self) -> set[str]:
        return {addresses.text(subnet, number) for subnet, number in self.chosen.values()}

    async def port(
        self,
        view: NetworkView,
        searches: AddressSearches,
        groups: Mapping[str, str],
        kept_free: Iterable[str],
    ) -> Port:
        """Return the port as it would be now. Raises Full, NotFound (subnet), Invalid.

        `groups`: ids by the requested names. `kept_free`: prefixes from which no address is chosen.
        """
        spec, network = self.spec, view.network
        check_counts(len(spec.addresses or ()) + len(spec.subnets), len(spec.multicast))
        if not self.id.startswith(network.id):  # It has none yet, or one of a network that was replaced.
            self.id = names.new_id(network.id)
        mac = addresses.mac_of(self.id, self.mac_attempt) if spec.mac is None else checks.mac(spec.mac)
        flags: dict[str, Any] = {ANNEX_FLAGS[each.kind]: True for each in spec.annexes}
        port = Port(
            id=self.id,
            name=self.id if spec.name is None else spec.name,
            network=network.id,
            mac=mac,
            project=network.project,
            addresses=tuple(await self.addresses(view, searches, mac, kept_free)),
            groups=tuple(sorted({groups[group] for group in spec.groups})) if spec.groups else (),
            address_pairs=canonical_pairs(spec.address_pairs, mac) if spec.address_pairs else (),
            **plain(msgspec.structs.asdict(spec)) | flags,
        )
        check_policy(port)
        return port

    async def addresses(
        self, view: NetworkView, searches: AddressSearches, mac: str, kept_free: Iterable[str]
    ) -> list[FixedAddress]:
        """Return the requested addresses and the chosen ones. Raises as `port`."""
        fixed = explicit_addresses(self.spec.addresses or (), view, mac)
        is_all_explicit = self.spec.addresses is not None and not self.spec.subnets
        if is_all_explicit:
            return fixed
        excluded = tuple(_Range.of(prefix) for prefix in (*kept_free, *view.foreign, *self.spec.avoided))
        for index, candidates in enumerate(candidate_subnets(self.spec, view)):
            best = candidates[0]
            if best.is_autonomous:  # The endpoint derives this address from its MAC, so there is no choice.
                fixed.append(FixedAddress(best.id, addresses.autonomous(best, mac)))
                continue
            if not self._is_still_usable(index, candidates, excluded):
                self.chosen[index] = await self._choose(candidates, view.network, searches, excluded)
            subnet, number = self.chosen[index]
            fixed.append(FixedAddress(subnet.id, addresses.text(subnet, number)))
        if len(set(fixed)) != len(fixed):
            raise Invalid(f"an ipv6 mode like {Ipv6Mode.SLAAC} gives a port one address", "ask for it once")
        return fixed

    async def learn(self, port: Port, failed: Failed, searches: AddressSearches) -> None:
        """Choose again the values of `port` that another writer took first: their keys are in `failed`."""
        id_as_name = keys.name(Port.kind, port.project, port.id)
        is_id_taken = keys.port(port.network, port.id) in failed or id_as_name in failed
        if is_id_taken:
            self.id = ""  # A new id brings a new MAC, too.
        elif self.spec.mac is None and not failed.isdisjoint(self.mac_claims(port)):
            self.mac_attempt += 1
        await self.choose_again(failed, searches)

    async def choose_again(self, taken: Container[str], searches: AddressSearches) -> None:
        """Forget the chosen addresses whose claims are among `taken`."""
        for index, (subnet, number) in list(self.chosen.items()):
            address = addresses.text(subnet, number)
            if keys.address(subnet.id, address) not in taken:
                continue
            del self.chosen[index]
            if address in self.spec.preferred and address not in self.lost:
                self.lost.add(address)  # No search has proposed it.
            else:
                await searches[subnet].collided(number)

    def mac_claims(self, port: Port) -> set[str]:
        """Return the claims of the port's MAC, and of the addresses that are derived from it."""
        explicit = {str(spelling.address(text)) for text in self.spec.addresses or ()}
        independent = self.chosen_addresses | explicit
        derived = (fixed for fixed in port.addresses if fixed.address not in independent)
        return {
            keys.mac(port.network, port.mac),
            *(keys.address(fixed.subnet, fixed.address) for fixed in derived),
        }

    def _is_still_usable(
        self, index: int, candidates: Sequence[Subnet], excluded: Sequence["_Range"]
    ) -> bool:
        """Whether an earlier attempt has chosen this address, and the network still allows it."""
        if index not in self.chosen:
            return False
        subnet, number = self.chosen[index]
        return subnet in candidates and _excluding(subnet, number, excluded) is None

    async def _choose(
        self,
        candidates: tuple[Subnet, ...],
        network: Network,
        searches: AddressSearches,
        excluded: Sequence["_Range"],
    ) -> tuple[Subnet, int]:
        """Return a preferred address, or else the next free one. Raises Full."""
        managed = [subnet for subnet in choosable(candidates) if not subnet.is_autonomous]
        if (preferred := self._preferred(managed, excluded)) is not None:
            return preferred
        # A subnet whose cursor is at its end is tried last: it is most likely full, and to find that out
        # costs a read of all its claims.
        for subnet in sorted(managed, key=lambda subnet: searches[subnet].is_at_end):
            try:
                return subnet, await _propose(subnet, searches[subnet], excluded)
            except SpaceExhausted:
                self.full.add(subnet)
        raise await _full(candidates, network, searches)

    def _preferred(
        self, subnets: Sequence[Subnet], excluded: Sequence["_Range"]
    ) -> tuple[Subnet, int] | None:
        """Return a preferred address that a search of these subnets might propose, too."""
        for address in (checks.ip(text) for text in self.spec.preferred if text not in self.lost):
            number = int(address)
            for subnet in subnets:
                is_in_pool = address.version == subnet.version and number in addresses.space(subnet)
                is_new = (subnet, number) not in self.chosen.values()
                if is_in_pool and is_new and _excluding(subnet, number, excluded) is None:
                    return subnet, number
        return None


def choosable(subnets: Sequence[Subnet]) -> list[Subnet]:
    """Return the subnets that Plait may choose an address of. Raises Full if other systems have all."""
    own = [each for each in subnets if each.ipam is None]
    if subnets and not own:
        prefix, ipam = subnets[0].prefix, subnets[0].ipam
        raise Full(
            f"{ipam} gives out the addresses of {prefix}", f"reserve an address in {ipam}, and name that one"
        )
    return own


class _Range(NamedTuple):
    """The addresses of a prefix as numbers."""

    version: int
    first: int
    last: int

    @classmethod
    def of(cls, prefix: str) -> "_Range":
        parsed = checks.prefix(prefix)
        return cls(parsed.version, int(parsed.network_address), int(parsed.broadcast_address))

    def holds(self, number: int) -> bool:
        return self.first <= number <= self.last


def _excluding(subnet: Subnet, number: int, excluded: Sequence[_Range]) -> _Range | None:
    """Return the first of the ranges that excludes an address of `subnet` from being chosen.

    A range like 0.0.0.0/0 would leave no address. So a range excludes nothing if it holds the gateway, or
    the first address of a subnet without one.
    """
    for span in excluded:
        if span.version == subnet.version and span.holds(number):
            gateway = checks.ip(subnet.gateway or subnet.prefix.partition("/")[0])
            if not span.holds(int(gateway)):
                return span
    return None


async def _propose(subnet: Subnet, search: NumberSearch, excluded: Sequence[_Range]) -> int:
    """Return a number that none of the ranges excludes. Raises SpaceExhausted."""
    for _ in range(2 * len(excluded) + 1):  # The search may meet each range again after it has wrapped.
        number = await search.propose()
        span = _excluding(subnet, number, excluded)
        if span is None:
            return number
        search.step_over(span.last)
    raise SpaceExhausted(addresses.space(subnet).size)


def explicit_addresses(asked: tuple[str, ...], view: NetworkView, mac: str) -> list[FixedAddress]:
    """Return the requested addresses, with the subnets that they lie in. Raises IntentError, Invalid."""
    fixed: list[FixedAddress] = []
    for text in asked:
        address = spelling.address(text)
        subnet = subnet_around(address, view)
        canonical = str(address)
        if canonical != subnet.gateway:
            addresses.check_choice(subnet, address)
        elif not subnet.has_gateway_port:
            raise Invalid(
                f"address {address} is the gateway of {subnet.prefix}",
                f"choose another, or run 'plait subnet set {subnet.name} --gateway-port'",
            )
        if subnet.is_autonomous:
            addresses.check_autonomous(subnet, canonical, mac)
        if any(earlier.address == canonical for earlier in fixed):
            raise Invalid(f"address {address} is given twice", "once is enough")
        fixed.append(FixedAddress(subnet.id, canonical))
    return fixed


def subnet_around(address: IPAddress, view: NetworkView) -> Subnet:
    """Return the subnet that an address lies in. Raises IntentError."""
    for subnet in view.subnets:
        if address in checks.prefix(subnet.prefix):
            return subnet
    prefixes = ", ".join(each.prefix for each in view.subnets)
    raise IntentError(
        f"address {address} lies outside the subnets of network {view.network.name!r}"
        + (f" ({prefixes})" if prefixes else ", which has none"),
        "choose one inside, or create a subnet for it",
    )


def following_mac(port: Port, view: NetworkView) -> tuple[FixedAddress, ...]:
    """Return a port's addresses after its MAC has changed: its endpoint makes some of them by the MAC."""
    autonomous = {each.id: each for each in view.subnets if each.is_autonomous}
    return tuple(
        FixedAddress(fixed.subnet, addresses.autonomous(autonomous[fixed.subnet], port.mac))
        if fixed.subnet in autonomous
        else fixed
        for fixed in port.addresses
    )


def candidate_subnets(spec: PortSpec, view: NetworkView) -> list[tuple[Subnet, ...]]:
    """Return, for every address to be chosen, the subnets that it may come from, best first."""
    if spec.subnets:
        return [(_subnet(ref, view),) for ref in spec.subnets]
    if spec.addresses is not None:
        return []
    versions = (tuple(each for each in view.subnets if each.version == version) for version in (4, 6))
    return [candidates for candidates in versions if candidates]


def _subnet(ref: str, view: NetworkView) -> Subnet:
    for subnet in view.subnets:
        if ref in (subnet.id, subnet.name, subnet.prefix):
            return subnet
    titled = [subnet for subnet in view.subnets if subnet.title == ref]
    if len(titled) == 1:
        return titled[0]
    known = ", ".join(each.name if each.name != each.id else each.prefix for each in view.subnets)
    raise NotFound(
        f"network {view.network.name!r} has no subnet {ref!r}",
        f"it has {known}"
        if known
        else f"'plait subnet create PREFIX --network {view.network.name}' creates one",
    )


def refuse_more_than_fit(view: NetworkView, ports: int) -> None:
    """Raises Full if a family's subnets have not as many addresses together."""
    for version in (4, 6):
        subnets = [each for each in view.subnets if each.version == version]
        size = sum(addresses.space(each).size for each in subnets)
        if subnets and size < ports and not any(each.is_autonomous for each in subnets):
            raise Full(
                f"network {view.network.name!r} has {size} IPv{version} addresses, {ports} ports need more",
                f"'plait subnet create PREFIX --network {view.network.name}' adds some",
            )


async def _full(candidates: tuple[Subnet, ...], network: Network, searches: AddressSearches) -> Full:
    holders = {subnet: await searches.holders(subnet) for subnet in candidates}
    problems = []
    for subnet, held in holders.items():
        size, by = addresses.space(subnet).size, f" by {held.text}" if held.text else ""
        problems.append(f"subnet {subnet.prefix} is full: {size} of {size} addresses in use{by}")
    return Full(
        "; ".join(problems),
        max(holders.values(), key=lambda held: held.has_idle_services).remedy(network.name, network.project),
    )


async def refuse_taken(
    store: Store, port: Port, failed: Failed, *, chosen: Container[str] = (), chosen_mac: bool = False
) -> None:
    """Raises Taken if the last attempt failed at a requested value that another port still has.

    Automatic choices (addresses in `chosen`, the MAC if `chosen_mac`) are no reason: the next attempt chooses
    again.
    """
    requested = _requested_claims(port, chosen=chosen, chosen_mac=chosen_mac)
    suspects = [key for key in requested if key in failed]
    if not suspects:
        return
    for key, holder in (await store.get(suspects)).items.items():
        if holder.value.decode() != port.id:
            value, remedy = requested[key]
            raise await names.claimed_error(store, key, holder.value, value, remedy)


def _requested_claims(port: Port, *, chosen: Container[str], chosen_mac: bool) -> dict[str, tuple[str, str]]:
    """Return, by the key of its claim, each requested value in words, and the remedy if it is taken."""
    claims: dict[str, tuple[str, str]] = {}
    optional = "choose another or leave it out"
    if port.name != port.id:
        claims[keys.name("port", port.project, port.name)] = f"port name {port.name!r}", "choose another name"
    if not chosen_mac:
        claims[keys.mac(port.network, port.mac)] = f"MAC {port.mac}", optional
    for fixed in port.addresses:
        if fixed.address not in chosen:
            claims[keys.address(fixed.subnet, fixed.address)] = f"address {fixed.address}", optional
    if port.host is not None and port.device is not None:
        device = f"device {port.device!r} of host {port.host!r}"
        claims[keys.device(port.host, port.device)] = device, "choose another device, or delete that port"
    return claims
