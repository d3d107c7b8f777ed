"""Restore the service's address in a packet that was translated for a backend, for errors that quote it.

IPv6 errors have to quote the packet as its sender sent it. The switch translates IPv4 errors when it sends
them. In IPv6 errors it damages the quoted packet (Open vSwitch 3.1): the MTU if a UDP packet is quoted, the
source if a TCP packet is.
"""

from ipaddress import IPv6Address

from msgspec.structs import replace

from plait.agent.punts.punted import Punted
from plait.apps.balance import OF_ITS_FIRST_PORT
from plait.model.services import Service
from plait.model.view.view import SERVICE, View
from plait.wire.internet import ETH_IPV6, ETHERNET_HEADER_BYTES, PROTO_TCP, PROTO_UDP

_PROTOCOL_AT = ETHERNET_HEADER_BYTES + 6
_TARGET_AT = ETHERNET_HEADER_BYTES + 24
_PORT_AT = ETHERNET_HEADER_BYTES + 42
"""Source: RFC 8200, section 3; RFC 9293, section 3.1; RFC 768."""
_WITH_PORTS = (PROTO_TCP, PROTO_UDP)


def as_sent(view: View, punted: Punted) -> Punted:
    """The same packet; only that of IPv6 for a service's port differs."""
    frame = punted.frame
    # One register has the number of the service, and after routing the next hop of an IPv4 packet.
    if len(frame) < _PORT_AT + 2 or int.from_bytes(frame[12:14], "big") != ETH_IPV6 or not punted.next_hop:
        return punted
    found = _service(view, punted.next_hop & ~OF_ITS_FIRST_PORT)
    address = None if found is None else next((each for each in found[0].ips if ":" in each), None)
    if found is None or address is None:
        return punted
    sent = frame[:_TARGET_AT] + IPv6Address(address).packed + frame[_TARGET_AT + 16 :]
    if not punted.next_hop & OF_ITS_FIRST_PORT and frame[_PROTOCOL_AT] in _WITH_PORTS:
        sent = sent[:_PORT_AT] + found[1].to_bytes(2, "big") + sent[_PORT_AT + 2 :]
    return replace(punted, frame=sent)


def _service(view: View, number: int) -> tuple[Service, int] | None:
    """The service, and its port, to which this host gave a number."""
    for each in view.numbers(SERVICE):
        if each.number == number:
            id, _, port = each.owner.split("/")
            service = view.get(Service, id)
            return None if service is None else (service, int(port))
    return None
