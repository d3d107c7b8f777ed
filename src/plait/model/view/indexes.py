"""Sets that a view keeps beside its records, so that the cost of reading depends on the size of the result.

A set has a key, like everything that can be read; a change of a member marks its old and its new sets as
dirty. A set exists while it has members: `move` returns those that appeared or became empty.
"""

from collections.abc import Callable, Collection, Iterator, Mapping

from plait.model.asking import Asking
from plait.model.chains import Chain, MemberHealth, Step
from plait.model.entities import Endpoint, Network, Port, ReachMode, Subnet
from plait.model.external import FIRST_SHARED_PORT, FloatingAddress, Publication
from plait.model.mirrors import Mirroring
from plait.model.policy import AddressEntry, Group, Rule
from plait.model.routers import Peering, Router, RouterInterface
from plait.model.services import Backend, BackendHealth, Service
from plait.model.slots import other_side, slots_of
from plait.model.view.records import Attachment, Key, KeyKind, Number, ResolvedEndpoint, ViewRecord

Members = Mapping[str, ViewRecord | ResolvedEndpoint]


def _of_port(port: Port) -> Iterator[Key]:
    yield Key("ports of network", port.network)
    if port.name != port.id:
        yield Key("ports by name", port.name)
    for group in port.groups:
        yield Key("ports of group", group)
    if port.qos is not None:
        yield Key("limited", "port")
    if port.namespace is not None:
        yield Key("ports of namespace", port.namespace)
    if port.parent is not None:
        yield Key("subports", port.parent)
    if port.has_metadata:
        yield Key("has metadata", port.id)


def _of_network(network: Network) -> Iterator[Key]:
    if network.qos is not None:
        yield Key("limited", "network")
    if network.reach is not ReachMode.ALL:
        yield Key("reach", network.reach)


def _of_asking(asking: Asking) -> Iterator[Key]:
    yield Key("asked networks", "")


def _of_endpoint(endpoint: Endpoint) -> Iterator[Key]:
    yield Key("endpoints", endpoint.network)


def _of_interface(interface: RouterInterface) -> Iterator[Key]:
    yield Key("interfaces", interface.router)
    yield Key("interfaces of network", interface.network)


def _of_subnet(subnet: Subnet) -> Iterator[Key]:
    yield Key("subnets", subnet.network)


def _of_rule(rule: Rule) -> Iterator[Key]:
    yield Key("rules", rule.group)
    if rule.log:
        yield Key("logging", rule.group)
    if rule.remote_set is not None:
        yield Key("uses", f"{rule.remote_set}@{rule.rank}")
    for slot in slots_of(rule):
        yield Key("slot", slot.id)
        yield twins(slot.id, rule)
    if rule.address_group is not None:
        yield Key("rules by address group", rule.address_group)


def twins(slot: str, rule: Rule) -> Key:
    """Return the key of the rules that are equal in effect: the same slot and the same remote side."""
    return Key("twins", f"{slot} {other_side(rule) or ''}")


def _of_entry(entry: AddressEntry) -> Iterator[Key]:
    yield Key("entries", entry.group)
    yield Key("prefix", entry.prefix)


def _of_attachment(attachment: Attachment) -> Iterator[Key]:
    yield Key("ofport", str(attachment.ofport))


def _of_peering(peering: Peering) -> Iterator[Key]:
    yield Key("peerings", peering.router)


def _of_router(router: Router) -> Iterator[Key]:
    if router.gateway is not None:
        yield Key("gateways to", router.gateway.network)


def _of_floating(floating: FloatingAddress) -> Iterator[Key]:
    if floating.port_network is not None:
        yield Key("floating of network", floating.port_network)
        if floating.qos is not None:
            yield Key("limited", "floating")
    elif floating.router is not None:
        yield Key("floating of network", floating.network)


def _of_publication(publication: Publication) -> Iterator[Key]:
    yield Key("publications", publication.network)
    yield number_outside(publication.network, publication.protocol, publication.number)
    if publication.number >= FIRST_SHARED_PORT:
        yield Key("published high", f"{publication.network}/{publication.holder or '*'}")
    target = publication.port_network or publication.service
    kind = "service" if publication.port_network is None else "network"
    yield Key("lead in", f"{publication.network}/{publication.holder or '*'}/{kind}/{target}")
    for address in publication.inside if publication.is_shared else ():
        yield Key("published shared", f"{publication.port_network}/{address}")


def number_outside(network: str, protocol: str, number: int) -> Key:
    """Return the key of the ports that are published on an external network under one number."""
    return Key("published by number", f"{network}/{protocol}/{number}")


def _of_service(service: Service) -> Iterator[Key]:
    yield Key("services", service.network)
    for version in {6 if ":" in address else 4 for address in service.ips}:
        yield Key("services of version", f"{service.network}/{version}")


def _of_mirroring(mirroring: Mirroring) -> Iterator[Key]:
    yield Key("mirror", mirroring.mirror)
    yield Key("mirrors on", mirroring.network)
    yield from (Key("mirrors of", each.id) for each in mirroring.sources)
    if mirroring.target is not None:
        yield Key("mirrors to", mirroring.target.port)


def _of_number(number: Number) -> Iterator[Key]:
    yield Key("numbers", number.space)


def _of_backend(backend: Backend) -> Iterator[Key]:
    yield Key("backends", backend.service)
    yield Key("backends of port", backend.port)


def _of_health(health: BackendHealth) -> Iterator[Key]:
    yield Key("healths", health.service)


def _of_group(group: Group) -> Iterator[Key]:
    yield from (Key("groups of chain", chain) for chain in group.chains)
    if group.log is not None:
        yield Key("logging", group.id)


def _of_chain(chain: Chain) -> Iterator[Key]:
    return (Key("chains of group", group) for group in chain.groups)


def _of_step(step: Step) -> Iterator[Key]:
    yield Key("steps", step.chain)
    yield from (Key("steps of network", network) for network in step.function.networks)
    yield from (Key("steps of port", port) for member in step.function.members for port in member.ports)
    if step.function.probe_ms is not None:
        yield Key("limited", "probes")


def _of_member_health(health: MemberHealth) -> Iterator[Key]:
    yield Key("member healths", health.chain)


def holders(network: str, address: str) -> Key:
    """The set of this host's endpoints that have an address in a network."""
    return Key("holders", f"{network}/{address}")


def of_endpoint(endpoint: ResolvedEndpoint) -> Iterator[Key]:
    """The sets that an endpoint is in."""
    if endpoint.ofport is not None:
        yield Key("plugged in", endpoint.network)
        yield from (holders(endpoint.network, address) for address in endpoint.ips)
    if endpoint.direct_number and endpoint.host is not None:
        yield Key("direct macs", endpoint.mac)
    if endpoint.multicast:
        yield Key("subscribers", endpoint.network)
    if endpoint.policy:
        yield Key("policy", endpoint.policy)
        yield Key("filtered", endpoint.network)


SETS_OF: Mapping[type[ViewRecord], Callable[..., Iterator[Key]]] = {
    Network: _of_network,
    Asking: _of_asking,
    Port: _of_port,
    Endpoint: _of_endpoint,
    RouterInterface: _of_interface,
    Subnet: _of_subnet,
    Rule: _of_rule,
    AddressEntry: _of_entry,
    Attachment: _of_attachment,
    Peering: _of_peering,
    Router: _of_router,
    FloatingAddress: _of_floating,
    Publication: _of_publication,
    Service: _of_service,
    Backend: _of_backend,
    BackendHealth: _of_health,
    Group: _of_group,
    Chain: _of_chain,
    Step: _of_step,
    MemberHealth: _of_member_health,
    Mirroring: _of_mirroring,
    Number: _of_number,
}


class Indexes:
    """Sets of members by id, by kind and id of the set."""

    def __init__(self) -> None:
        self._sets: dict[KeyKind, dict[str, dict[str, ViewRecord | ResolvedEndpoint]]] = {}

    def members(self, kind: KeyKind, id: str) -> Members:
        """Return the members of a set; a set that does not exist has none."""
        return self._sets.get(kind, {}).get(id, {})

    def of_kind(self, kind: KeyKind) -> Collection[str]:
        """The ids of the sets of a kind that are not empty."""
        return self._sets.get(kind, {}).keys()

    def move(
        self,
        id: str,
        before: ViewRecord | ResolvedEndpoint | None,
        after: ViewRecord | ResolvedEndpoint | None,
        sets_of: Callable[..., Iterator[Key]],
        dirty: set[Key],
    ) -> list[Key]:
        """Replace a member by another one (None: there was, or is, none).

        Returns the sets that have appeared or become empty.
        """
        new = set() if after is None else set(sets_of(after))
        flipped: list[Key] = []
        for key in () if before is None else set(sets_of(before)) - new:
            sets = self._sets[key.kind]
            del sets[key.id][id]
            dirty.add(key)
            if not sets[key.id]:
                del sets[key.id]
                flipped.append(key)
        if after is not None:
            for key in new:
                sets = self._sets.setdefault(key.kind, {})
                if key.id not in sets:
                    sets[key.id] = {}
                    flipped.append(key)
                sets[key.id][id] = after
        dirty |= new
        return flipped
