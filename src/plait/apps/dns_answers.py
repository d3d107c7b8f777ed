"""Answers of an endpoint's own DNS server pass the host's resolver, which supplies Plait's names.

    RESTORE       UDP from port 53, to an endpoint that has a DNS server of its own --> DNS_ANSWER
    DNS_ANSWER    it is turned around, and goes to the resolver's second port as if the endpoint had sent it
    HOST          the resolver's reply from that port --> from port 53 again --> out to the endpoint

Queries are not redirected: the server keeps seeing its clients' addresses, and security groups judge both
directions as usual. An answer that is too large for the resolver's link goes straight to the endpoint.
"""

from collections.abc import Iterator

from plait.apps.host_services import aliases, meter_of_names, to_endpoint, to_services
from plait.flows.actions import check_mtu
from plait.flows.address_numbers import prefix_match
from plait.flows.alias import DNS_ANSWERS_PORT, SERVICES_MTU_BYTES
from plait.flows.flow import Flow, flow
from plait.flows.pipeline import Table
from plait.flows.registers import OUT_PORT, OVERSIZE
from plait.model.entities import OtherNames
from plait.model.view.lens import Lens
from plait.wire import dns
from plait.wire.internet import PROTO_UDP
from plait.wire.openflow.actions import apply, goto, instructions, meter, move, set_field
from plait.wire.openflow.oxm import match

_PRIORITY = 90
"""In RESTORE: below the flows for fragments and for a service's backends."""
_MEASURED = instructions(
    apply(check_mtu(SERVICES_MTU_BYTES)),
    goto(Table.DNS_ANSWER),
)


def endpoint(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of an endpoint of this host whose DNS server is its own, or not known yet."""
    endpoint = lens.endpoint(id)
    port = None if endpoint is None or endpoint.ofport is None else lens.port(id)
    if endpoint is None or endpoint.ofport is None or port is None or port.other_names is OtherNames.FORWARD:
        return
    services = lens.host_services()
    if services is None or not services.ofport or not services.has_names:
        return
    for address, alias in aliases(endpoint):
        to_port = {**OUT_PORT.is_(endpoint.ofport), **prefix_match(address, "dst"), "ip_proto": PROTO_UDP}
        yield flow(Table.RESTORE, _PRIORITY, match(**to_port, udp_src=dns.PORT, ip_frag=(0, 1)), _MEASURED)
        family, bits = ("ipv6", 128) if ":" in address else ("ipv4", 32)
        turned = apply(
            move(f"{family}_src", f"{family}_dst", bits),
            move("udp_dst", "udp_src", 16),
            set_field("udp_dst", DNS_ANSWERS_PORT),
            to_services(services, alias),
        )
        to_resolver = instructions(meter(meter_of_names(lens, id)), turned, goto(Table.DELIVER))
        yield flow(Table.DNS_ANSWER, 100, match(**to_port, **OVERSIZE.is_(0)), to_resolver)
        reply = match(**prefix_match(alias, "dst"), ip_proto=PROTO_UDP, udp_src=DNS_ANSWERS_PORT)
        restored = apply(set_field("udp_src", dns.PORT), to_endpoint(endpoint, endpoint.ofport, address))
        yield flow(Table.HOST, 110, reply, instructions(restored, goto(Table.DELIVER)))
