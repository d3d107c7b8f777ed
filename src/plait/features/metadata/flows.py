"""The flows that carry guests' HTTP requests for instance metadata to the services of their own host.

    ARP or ND for the metadata address   RESOLVE: answered, so that the guest needs no router
    HTTP request                         RESOLVE: the sender's address --> its alias --> the host services
    HTTP reply                           HOST: back to the guest, as for DNS (`apps/host_services.py`)

Requests are diverted before security groups and routers, so neither can cut a guest off. Ports without
metadata have none of these flows.
"""

from collections.abc import Iterator
from typing import Any

from plait.apps.host_services import aliases, from_services_flow, to_services_actions
from plait.features.metadata.priorities import InHost, InResolve
from plait.features.metadata.view import addresses
from plait.flows.actions import responder_instructions
from plait.flows.address_numbers import link_local_address, mac_number, prefix_match
from plait.flows.alias import LINK_LOCAL_INDEX, alias_v6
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
_RESET: dict[str, Any] = {"ip_proto": PROTO_TCP, "tcp_src": HTTP_PORT, "tcp_flags": (TCP_RST, TCP_RST)}
"""The match for TCP resets from the metadata port, which the kernel sends while no agent listens. They are
dropped, so that the guest retries and reaches the next agent that starts."""


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that connect a local guest to the host's metadata service.

    ARP and ND for the metadata addresses are answered. HTTP packets to them are rate-limited, and go to the
    host's services with the guest's alias, a host-unique address, as their source. TCP resets from the
    service are dropped.
    """
    endpoint = lens.endpoint(id)
    port = lens.port(id) if endpoint is not None and endpoint.ofport is not None else None
    services = lens.host_services() if port is not None and port.has_metadata else None
    if endpoint is None or endpoint.ofport is None or services is None:
        return
    ofport, mac = endpoint.ofport, mac_number(services.mac)
    reply = responder_instructions(mac)
    for address in addresses(lens):
        yield InResolve.ADDRESS.flow(match(in_port=ofport, **request_for(address)), reply)
    link_local = tuple(_link_local_alias(endpoint, ofport))
    for guest_address, alias in (*aliases(endpoint), *link_local):
        onward = apply(to_services_actions(services, alias))
        to_metadata = instructions(meter(meter_of_reader(ofport).id), onward, _TO_DELIVER)
        for address in addresses(lens):
            if (":" in address) == (":" in guest_address):
                sent = {
                    "in_port": ofport,
                    **prefix_match(guest_address, "src"),
                    **prefix_match(address, "dst"),
                }
                yield InResolve.REQUEST.flow(match(**sent, **_REQUEST), to_metadata)
        yield InHost.RESET.flow(match(**prefix_match(alias, "dst"), **_RESET), b"")
    for guest_address, alias in link_local:
        yield from_services_flow(endpoint, ofport, guest_address, alias)


def _link_local_alias(endpoint: ResolvedEndpoint, ofport: int) -> Iterator[tuple[str, str]]:
    """Yield (address, alias) for the IPv6 link-local address that is derived from an endpoint's MAC.

    A guest uses that source address for requests to a link-local metadata address (RFC 6724, 5). Nothing is
    yielded if the endpoint has no IPv6 address, or if the link-local address is already among its addresses.
    """
    link_local = link_local_address(endpoint.mac)
    if link_local not in endpoint.ips and any(":" in address for address in endpoint.ips):
        yield link_local, str(alias_v6(ofport, LINK_LOCAL_INDEX))
