"""A host's view as the records of a store, so that commands can read it as they read the store. Pure."""

from collections.abc import Iterator

from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.entities import (
    Endpoint,
    Entity,
    FixedAddress,
    Health,
    LiveHost,
    Network,
    Port,
    PortState,
    PortStatus,
    Subnet,
)
from plait.model.routing.topology import span
from plait.model.view.kinds import view_kinds
from plait.model.view.view import View
from plait.reach.api import is_foreign
from plait.store import keys
from plait.store.kinds import Records, all_kinds, records_of, records_of_all


def intent_in(view: View) -> Records:
    """Return the records that the view has from the store, and the live hosts."""
    stored = {kind.type for kind in all_kinds()}
    records = (record for type in view_kinds() if type in stored for record in view.all(type))
    return records_of_all(record for record in records if isinstance(record, Entity))


def other_agents(view: View) -> Records:
    """Return an empty health record for each host with an agent: its components are not known here."""
    return records_of_all(Health(host=host.name) for host in view.all(LiveHost) if not host.is_unattended)


def other_ports(view: View) -> Iterator[Records]:
    """Yield the records of each port on another host, as far as its announcement shows them."""
    taken = {(port.project, port.name) for port in view.all(Port)}
    for endpoint in list(view.all(Endpoint)):
        network = view.get(Network, endpoint.network)
        is_own = endpoint.host == view.host or view.get(Port, endpoint.port) is not None
        if network is None or is_own or is_foreign(endpoint):
            continue
        name = next((alias for alias in endpoint.names[:1] if (network.project, alias) not in taken), None)
        try:
            port = _port_of(endpoint, name or endpoint.port, network, view)
        except Invalid:
            continue
        taken.add((port.project, port.name))
        status = PortStatus(port=port.id, host=endpoint.host, state=PortState.UP, sequence=port.sequence)
        announced = {keys.reach(port.network, port.id, endpoint.host): encode(endpoint)}
        yield records_of(port) | records_of(status) | announced


def _port_of(endpoint: Endpoint, name: str, network: Network, view: View) -> Port:
    addresses = (
        FixedAddress(subnet.id, ip)
        for ip in endpoint.fixed_ips
        for subnet in view.members_of(Subnet, "subnets", network.id)
        if span(subnet.prefix).covers(span(ip))
    )
    return Port(
        id=endpoint.port,
        name=name,
        project=network.project,
        network=network.id,
        mac=endpoint.mac,
        addresses=tuple(addresses),
        host=endpoint.host,
        sequence=endpoint.sequence,
        groups=endpoint.groups,
        aliases=tuple(alias for alias in endpoint.names if alias != name),
    )
