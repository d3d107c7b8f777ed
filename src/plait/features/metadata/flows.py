"""The path of guests to their metadata: HTTP from ports that have some, to their host's own services.

    question for the service's MAC   RESOLVE: answered, so that it needs no router
    request                          RESOLVE: the sender's address --> its alias --> out to the services
    answer                           HOST: back, as for names (`apps/host_services.py`)

Requests come before groups and routers, so neither can cut a guest off. Ports without metadata have none of
these flows.
"""

from collections.abc import Iterator
from ipaddress import IPv6Address
from typing import Any

from plait.apps.host_services import aliases, from_services, to_services
from plait.features.metadata.priorities import InHost, InResolve
from plait.features.metadata.view import addresses
from plait.flows.actions import responder_instructions
from plait.flows.address_numbers import link_local_number, mac_number, prefix_match
from plait.flows.alias import LINK_LOCAL, alias_v6
from plait.flows.flow import Flow
from plait.flows.matches import request_for
from plait.flows.pipeline import Table
from plait.flows.punt import meter_of_reader
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.internet import PROTO_TCP, TCP_RST
from plait.wire.openflow.actions import apply, goto, instructions, meter
from plait.wire.openflow.oxm import match

HTTP_PORT = 80
_TO_DELIVER = goto(Table.DELIVER)
_REQUEST: dict[str, Any] = {"ip_proto": PROTO_TCP, "tcp_dst": HTTP_PORT}
_REFUSAL: dict[str, Any] = {"ip_proto": PROTO_TCP, "tcp_src": HTTP_PORT, "tcp_flags": (TCP_RST, TCP_RST)}
"""By which the kernel refuses connections while no agent listens. A guest that gets none tries again, and so
finds the next agent."""


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of one guest, in both directions."""
    endpoint = lens.endpoint(id)
    port = lens.port(id) if endpoint is not None and endpoint.ofport is not None else None
    services = lens.host_services() if port is not None and port.has_metadata else None
    if endpoint is None or endpoint.ofport is None or services is None:
        return
    ofport, mac = endpoint.ofport, mac_number(services.mac)
    answer = responder_instructions(mac)
    for address in addresses(lens):
        yield InResolve.ADDRESS.flow(match(in_port=ofport, **request_for(address)), answer)
    beside = tuple(_link_local(endpoint, ofport))
    for own, alias in (*aliases(endpoint), *beside):
        onward = apply(to_services(services, alias))
        way = instructions(meter(meter_of_reader(ofport).id), onward, _TO_DELIVER)
        for address in addresses(lens):
            if (":" in address) == (":" in own):
                sent = {"in_port": ofport, **prefix_match(own, "src"), **prefix_match(address, "dst")}
                yield InResolve.REQUEST.flow(match(**sent, **_REQUEST), way)
        yield InHost.RESET.flow(match(**prefix_match(alias, "dst"), **_REFUSAL), b"")
    for own, alias in beside:
        yield from_services(endpoint, ofport, own, alias)


def _link_local(endpoint: ResolvedEndpoint, ofport: int) -> Iterator[tuple[str, str]]:
    """(address, alias) of the link-local address that follows from the port's MAC, unless `aliases` has it.

    A guest asks from there at another link-local one (RFC 6724, 5).
    """
    own = str(IPv6Address(link_local_number(mac_number(endpoint.mac))))
    if own not in endpoint.ips and any(":" in each for each in endpoint.ips):
        yield own, str(alias_v6(ofport, LINK_LOCAL))
