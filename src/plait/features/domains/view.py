"""Learned addresses in a host's view, and the addresses that no answer may open. Pure."""

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from plait.features import FeatureKey
from plait.model.entities import LiveHost, Network, Port, Subnet
from plait.model.policy import domain_set
from plait.model.topology import Span, span
from plait.model.view.kinds import ViewExtension, ViewKind
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.model.view.view import View

ADDRESS = FeatureKey("resolved address")
"""The sets of each address's records, which own its flows."""
OF_GROUP = FeatureKey("resolved by group")


class DomainAddress(msgspec.Struct, frozen=True, gc=False):
    """An address that a port of a security group (an id) has resolved for the domain of a rule.

    `until`: the end of its TTL, or the last sight of a connection to it, in seconds since 1970.
    `ports`: the ids of the ports that have resolved it, where connections can't be listed.
    """

    group: str
    domain: str
    address: str
    until: int
    ports: frozenset[str] = frozenset()

    @property
    def address_set(self) -> str:
        return domain_set(self.group, self.domain)

    @property
    def id(self) -> str:
        return f"{self.address_set}/{self.address}"


class OwnAddresses(NamedTuple):
    """The addresses of hosts, and the prefixes of Plait's networks."""

    addresses: frozenset[str]
    prefixes: frozenset[Span]

    def has(self, address: str) -> bool:
        return address in self.addresses or any(each.covers(span(address)) for each in self.prefixes)


def own_addresses(view: View, group: str) -> OwnAddresses:
    """Return those of all hosts, of physical networks, and of the networks that a group's ports reach.

    Other networks don't count, because a tenant could otherwise block any prefix for its neighbours.
    """
    hosts, ports = list(view.all(LiveHost)), view.members("ports of group", group).values()
    networks = {id for port in ports if isinstance(port, Port) for id in Lens(view).joined(port.network)}
    networks.update(each.id for each in view.all(Network) if each.physical is not None)
    ranges = [each for host in hosts if host.direct is not None for each in host.direct.ranges]
    addresses = [one for host in hosts for one in (*host.vteps, *host.addresses, *host.public_addresses)]
    prefixes = [each.prefix for each in view.all(Subnet) if each.network in networks]
    return OwnAddresses(
        frozenset((*addresses, *(each.public for each in ranges))),
        frozenset(map(span, (*prefixes, *(each.prefix for each in ranges)))),
    )


def _sets(record: DomainAddress) -> Iterator[Key]:
    yield Key(ADDRESS, record.address)
    yield Key(OF_GROUP, record.group)


class _Domains(ViewExtension):
    owning_sets = (ADDRESS,)


EXTENSION = _Domains({DomainAddress: ViewKind(None, "domain-address", _sets, is_own=True)})
