"""Learned addresses in a host's view, and the addresses that no answer may open. Pure."""

from collections.abc import Iterator

import msgspec

from plait.features import FeatureKey
from plait.model.entities import LiveHost, Network, Port, Subnet
from plait.model.security.openings import OwnAddresses
from plait.model.security.policy import domain_set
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
    `cidr`: that of the rule. `tcp_ports`: the address is open only at these, if there are any.
    """

    group: str
    domain: str
    address: str
    until: int
    ports: frozenset[str] = frozenset()
    cidr: str | None = None
    tcp_ports: tuple[int, ...] = ()

    @property
    def address_set(self) -> str:
        return domain_set(self.group, self.domain, self.cidr)

    @property
    def id(self) -> str:
        return f"{self.address_set}/{self.address}"


def own_addresses(view: View, group: str) -> OwnAddresses:
    """Return those of all hosts, of physical networks, and of the networks that a group's ports reach.

    Other networks don't count, because a tenant could otherwise block any prefix for its neighbours.
    """
    hosts, ports = list(view.all(LiveHost)), view.members("ports of group", group).values()
    networks = {id for port in ports if isinstance(port, Port) for id in Lens(view).joined(port.network)}
    networks.update(each.id for each in view.all(Network) if each.physical is not None)
    return OwnAddresses.of(hosts, (each.prefix for each in view.all(Subnet) if each.network in networks))


def _sets(record: DomainAddress) -> Iterator[Key]:
    yield Key(ADDRESS, record.address)
    yield Key(OF_GROUP, record.group)


class _Domains(ViewExtension):
    owning_sets = (ADDRESS,)


EXTENSION = _Domains({DomainAddress: ViewKind(None, "domain-address", _sets, is_own=True)})
