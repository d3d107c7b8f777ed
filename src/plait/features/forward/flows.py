"""The flows of `plait forward`, which relays TCP connections from the host's own services to an endpoint.

The services address the endpoint by its alias, an address that is unique on the host (`flows/alias.py`).

    to the endpoint   HOST: its alias --> its address, as for health checks (`apps/host_services.py`)
    replies           RESOLVE: its address --> its alias --> the host services' port

Neither direction passes a security group. An alias belongs to one port only, so no other destination can be
reached. The flows exist only while the TCP port is forwarded.
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.apps.host_services import aliases, to_services_actions
from plait.features.forward.priorities import InResolve
from plait.features.forward.view import ForwardedPort
from plait.flows.address_numbers import prefix_match
from plait.flows.alias import CHECK_PORTS
from plait.flows.flow import Flow
from plait.flows.pipeline import Table
from plait.model.networks.host_address import checked_from
from plait.model.view.lens import Lens
from plait.wire.internet import PROTO_TCP
from plait.wire.openflow.actions import apply, goto, instructions
from plait.wire.openflow.oxm import match


class EndpointPath(NamedTuple):
    """The addresses by which a socket of the host's services reaches a local endpoint.

    The socket connects from `source` to `alias`, which the switch translates to the endpoint's `address`.
    """

    ofport: int
    address: str
    alias: str
    source: str


def endpoint_paths(lens: Lens, port: str) -> list[EndpointPath]:
    """Return the addresses by which the host's services reach a port: one set for each IP version, IPv4
    first. The list is empty unless the port is enabled and plugged in on this host."""
    endpoint = lens.endpoint(port)
    if endpoint is None or endpoint.ofport is None or (network := lens.network(endpoint.network)) is None:
        return []
    by_version: dict[bool, EndpointPath] = {}
    for address, alias in aliases(endpoint):
        source = checked_from(address, network, lens.subnets(network.id), None)
        by_version.setdefault(":" in address, EndpointPath(endpoint.ofport, address, alias, source))
    return list(by_version.values())


def reply_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that send an endpoint's replies from a forwarded TCP port to the host's services, with
    the endpoint's alias as their source."""
    forwarded = lens.get(ForwardedPort, id)
    if forwarded is None or (services := lens.host_services()) is None or not services.ofport:
        return
    for path in endpoint_paths(lens, forwarded.port):
        reply = match(
            in_port=path.ofport,
            **prefix_match(path.address, "src") | prefix_match(path.source, "dst"),
            ip_proto=PROTO_TCP,
            tcp_src=forwarded.number,
            tcp_dst=CHECK_PORTS,
        )
        onward = instructions(apply(to_services_actions(services, path.alias)), goto(Table.DELIVER))
        yield InResolve.REPLY.flow(reply, onward)
