"""The first half of conjunctions: this address is in these sets. A member's change is a change of its own
flows alone, however many rules name the set and however large it is.

An address of a group's member counts within the domains of the ports that are filtered here, so that tenants
with the same addresses never meet; a prefix of an address group counts everywhere.

VRRP, OSPF and RIP use link-local addresses over IPv6. So the link-local addresses of a member that joined
such a protocol's group count, too, in its network: any of its own MAC, because systems choose them freely.
"""

from collections.abc import Iterable, Iterator

from plait.flows.address_numbers import mac_number
from plait.flows.clauses import apart, in_parts
from plait.flows.flow import Flow, flow
from plait.flows.matches import Fields
from plait.flows.pipeline import Table
from plait.flows.policy_match import from_or_to, in_domain, priority_of
from plait.flows.registers import NETWORK, POLICY
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import conjunction
from plait.wire.openflow.oxm import match

_Sets = list[tuple[int, tuple[bytes, ...]]]
_LINK_LOCAL = "fe80::/64"
_GROUPS_OF_THE_LINK = "ff02:"


def endpoint(lens: Lens, id: str) -> Iterator[Flow]:
    """The groups that an endpoint's addresses are in."""
    endpoint = lens.endpoint(id)
    if endpoint is None or not endpoint.groups:
        return
    sets = _sets(lens, endpoint.groups)
    if not sets:
        return
    for domain in lens.scopes(endpoint.network):
        for address in endpoint.ips:
            yield from _clauses(sets, address, in_domain(domain))
    network = lens.network(endpoint.network)
    if network is not None and any(group.startswith(_GROUPS_OF_THE_LINK) for group in endpoint.multicast):
        mac = mac_number(endpoint.mac)
        yield from _clauses(sets, _LINK_LOCAL, {**NETWORK.is_(network.vni)}, mac=mac)


def prefix(lens: Lens, id: str) -> Iterator[Flow]:
    """The address groups that a prefix is in."""
    yield from _clauses(_sets(lens, lens.address_groups_with(id)), id, {})


def _sets(lens: Lens, sets: Iterable[str]) -> _Sets:
    """(priority, instructions): the conjunctions that rules make of these sets, by the rank of the rules."""
    by_rank: dict[int, list[int]] = {}
    for one in sets:
        for rank, number in lens.uses(one):
            by_rank.setdefault(rank, []).append(number)
    return [
        (priority_of(rank), in_parts([conjunction(number, 1, 2) for number in sorted(numbers)]))
        for rank, numbers in sorted(by_rank.items())
    ]


def _clauses(sets: _Sets, prefix: str, scope: Fields, *, mac: int | None = None) -> Iterator[Flow]:
    for table, end in ((Table.EGRESS_RULES, "eth_dst"), (Table.INGRESS_RULES, "eth_src")):
        fields = {**scope, **from_or_to(table, prefix), **({} if mac is None else {end: mac})}
        matched = match(**fields)
        for priority, parts in sets:
            for more, clauses in apart(parts, POLICY):
                yield flow(table, priority, match(**fields, **more) if more else matched, clauses)
