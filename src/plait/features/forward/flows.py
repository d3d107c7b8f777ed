"""The path of a forwarded connection between the host's own services and an endpoint.

    to the endpoint   HOST: its alias --> its address, as for health checks (`apps/host_services.py`)
    replies           RESOLVE: its address --> its alias --> out to the services

Neither direction passes a security group. An alias leads to one port only, so no other destination can be
reached. The flows exist only while the TCP port is forwarded.
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.apps.host_services import aliases, to_services
from plait.features.forward.priorities import InResolve
from plait.features.forward.view import ForwardedPort
from plait.flows.address_numbers import prefix_match
from plait.flows.alias import CHECK_PORTS
from plait.flows.flow import Flow
from plait.flows.pipeline import Table
from plait.model.host_address import checked_from
from plait.model.view.lens import Lens
from plait.wire.internet import PROTO_TCP
from plait.wire.openflow.actions import apply, goto, instructions
from plait.wire.openflow.oxm import match


class EndpointPath(NamedTuple):
    """A socket of the services reaches the endpoint at `address` by its `alias`, from `source`."""

    ofport: int
    address: str
    alias: str
    source: str


def paths(lens: Lens, port: str) -> list[EndpointPath]:
    """Return a path for each IP version of a port, IPv4 first; none unless it is plugged in and enabled."""
    endpoint = lens.endpoint(port)
    if endpoint is None or endpoint.ofport is None or (network := lens.network(endpoint.network)) is None:
        return []
    found: dict[bool, EndpointPath] = {}
    for address, alias in aliases(endpoint):
        source = checked_from(address, network, lens.subnets(network.id), None)
        found.setdefault(":" in address, EndpointPath(endpoint.ofport, address, alias, source))
    return list(found.values())


def reply_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that return the packets of a forwarded TCP port to the host's services."""
    forwarded = lens.get(ForwardedPort, id)
    if forwarded is None or (services := lens.host_services()) is None or not services.ofport:
        return
    for path in paths(lens, forwarded.port):
        reply = match(
            in_port=path.ofport,
            **prefix_match(path.address, "src") | prefix_match(path.source, "dst"),
            ip_proto=PROTO_TCP,
            tcp_src=forwarded.number,
            tcp_dst=CHECK_PORTS,
        )
        onward = instructions(apply(to_services(services, path.alias)), goto(Table.DELIVER))
        yield InResolve.REPLY.flow(reply, onward)
