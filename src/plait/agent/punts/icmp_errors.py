"""ICMP errors to the senders of packets that can't be delivered.

The error for a routed packet comes from the sender's own gateway: the router's interface on the sender's
network. Inside a network there is no router, so the error comes from the receiver's address. The
same holds for a service without that port or without a living backend. Senders outside get the error from
this host's external address, senders behind routers elsewhere from the gateway on the receiver's subnet.
"""

from ipaddress import IPv6Address, ip_address

from msgspec.structs import replace

from plait.agent.punts.dispatch import Onward, Punted
from plait.apps.balance import PORT_UNKNOWN
from plait.apps.external import smallest_mtu_bytes
from plait.apps.router_rules import HAIRPIN_IN_PORT
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import ipv4_number, mac_number
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK, ROUTER
from plait.model.entities import Network, Port, Transport
from plait.model.routing.external import FloatingAddress, HostSnatAddresses, uplink_mtu_bytes
from plait.model.routing.routers import Router, RouterInterface, segment_between
from plait.model.routing.topology import span
from plait.model.services import Service
from plait.model.view.lens import Lens
from plait.model.view.records import Tunnels, Uplinks
from plait.model.view.router_peers import gateway_hosts
from plait.model.view.view import SERVICE, View
from plait.net.ovs.vswitch.border import BORDER_OFPORT
from plait.wire.icmp import IcmpError, error_from_destination, icmp_error, too_big
from plait.wire.internet import ETH_IPV6, ETHERNET_HEADER_BYTES, PROTO_TCP, PROTO_UDP
from plait.wire.offender import Offender, offender
from plait.wire.openflow.actions import output, resubmit, set_field

_PROTOCOL_AT = ETHERNET_HEADER_BYTES + 6
_TARGET_AT = ETHERNET_HEADER_BYTES + 24
_PORT_AT = ETHERNET_HEADER_BYTES + 42
"""Source: RFC 8200, section 3; RFC 9293, section 3.1; RFC 768."""
_WITH_PORTS = (PROTO_TCP, PROTO_UDP)


def answer_with(view: View, error: IcmpError, punted: Punted) -> bytes | Onward | None:
    """Return this ICMP error about a packet; None if none may be sent. Raises MalformedMessage."""
    if came_from_outside(view, punted.ofport):
        return error_to_outside(view, error, punted)
    if error is IcmpError.NO_PORT and not punted.router:
        return error_from_destination(error, punted.frame)
    punted = as_sent(view, punted)
    if error is not IcmpError.TOO_BIG:
        return _from_gateway(view, error, punted, 0)
    networks = (*view.all(Network), *map(segment_between, view.all(Router)))
    network = next((network for network in networks if network.vni == punted.vni), None)
    mtu_bytes = None if network is None else _mtu_bytes(view, network, punted)
    if mtu_bytes is None:
        return None
    if punted.router:
        return _from_gateway(view, error, punted, mtu_bytes)
    frame = too_big(punted.frame, mtu_bytes)
    if frame is None or punted.ofport != BORDER_OFPORT:
        return frame
    return Onward(frame, set_field("tun_id", punted.vni) + tunnel_to(punted.vtep) + output(BORDER_OFPORT))


def _from_gateway(view: View, error: IcmpError, punted: Punted, mtu_bytes: int) -> bytes | Onward | None:
    about = offender(punted.frame)
    port = punted.sender(view)
    if about is None or (port is None and not _is_tunnel(view, punted.ofport)):
        return None
    gateway = _gateway_interface(view, port, punted.router, about)
    if gateway is None or _is_for_all(view, about, gateway):
        return None
    # Answer from the address that the packet was sent to: all of the router's addresses are its own.
    # A leaf may have the gateway's address, too, and would drop an error from it.
    is_receiver = error is IcmpError.NO_PORT or (
        error is IcmpError.TOO_BIG and punted.ofport == BORDER_OFPORT
    )
    frame = icmp_error(
        error,
        about,
        source_mac=mac_number(gateway.mac).to_bytes(6, "big"),
        source=about.destination if is_receiver else ip_address(gateway.address).packed,
        to_mac=about.source_mac if port is None else mac_number(port.mac).to_bytes(6, "big"),
        mtu_bytes=mtu_bytes,
    )
    if port is not None:
        return frame
    # An error to a router on another host is routed like any packet.
    return Onward(frame, ROUTER.set(punted.router) + resubmit(Table.ROUTE))


def _gateway_interface(view: View, port: Port | None, router: int, about: Offender) -> RouterInterface | None:
    """The router's interface on the port's network, of several the one on the sender's subnet.

    The router may be a later one, whose gateway a route of that interface's router leads to.
    Without a port, because the packet came from a router elsewhere: the one on the receiver's subnet.
    """
    version = 4 if len(about.source) == 4 else 6
    there = view.all(RouterInterface) if port is None else view.topology.interfaces_on(port.network)
    routers = [(interface, interface.router) for interface in there]
    if port is not None:
        routes = ((interface, route) for interface, id in routers for route in view.topology.routes(id))
        routers += [(own, route.out_by) for own, route in routes if route.out_by is not None]
    interfaces = [
        interface
        for interface, id in routers
        if interface.version == version
        and (owner := view.get(Router, id)) is not None
        and owner.vni == router
    ]
    near = span(str(ip_address(about.destination if port is None else about.source)))
    of_subnet = (interface for interface in interfaces if span(interface.prefix).covers(near))
    return next(of_subnet, interfaces[0] if interfaces else None)


def _is_for_all(view: View, about: Offender, gateway: RouterInterface) -> bool:
    """Whether it is for all of a subnet (RFC 1122, 3.2.2: no error about those)."""
    if gateway.version == 6:
        return False
    destination = int.from_bytes(about.destination, "big")
    prefixes = (interface.prefix for interface in view.topology.answers_for(gateway.router))
    return any(_last_address(prefix) == destination for prefix in prefixes if ":" not in prefix)


def _is_tunnel(view: View, ofport: int) -> bool:
    if ofport == BORDER_OFPORT:
        return True
    tunnels = view.get(Tunnels, "")
    return tunnels is not None and any(ofport in tunnels.all_of(transport) for transport in Transport)


def _mtu_bytes(view: View, network: Network, punted: Punted) -> int | None:
    """Return the MTU: the external network's for packets to an uplink, else the one that all hosts carry."""
    tunnel_bytes, uplink_bytes = view.tunnel_mtu_bytes(network), uplink_mtu_bytes(network)
    if punted.note:  # The flow names a smaller MTU of its own path.
        return int.from_bytes(punted.note, "big")
    if punted.table != Table.EXIT:
        return tunnel_bytes
    is_tunnelled = any(router.vni == punted.router and gateway_hosts(router) for router in view.all(Router))
    return min(uplink_bytes, tunnel_bytes or uplink_bytes) if is_tunnelled else uplink_bytes


def _last_address(prefix: str) -> int | None:
    """The directed broadcast address; None in a prefix too long to have one (RFC 3021)."""
    bits = span(prefix).bits
    return ipv4_number(prefix.partition("/")[0]) | (1 << 32 - bits) - 1 if bits < 31 else None


def came_from_outside(view: View, ofport: int) -> bool:
    """Whether that is the switch's port to a physical network, or that of what came in again."""
    return ofport == HAIRPIN_IN_PORT or _segment_at(view, ofport) is not None


def error_to_outside(view: View, error: IcmpError, punted: Punted) -> bytes | Onward | None:
    """Return the error for the packet's sender; None if none may be sent. Raises MalformedMessage.

    The agent gets the packet before any translation, so the error reveals no internal address. If this host
    has no address of the family, the error comes from the address that the packet was sent to.

    A packet that left one network here and came in again for another one gets its error by the same path. The
    error goes to the sender's external address, like an answer, where the translation restores the packet
    that the sender sent.
    """
    if punted.table == Table.NEIGHBOUR:
        return None  # A gateway host has routed it in, and has replaced the sender's MAC.
    about = offender(punted.frame)
    external = None if about is None else _external_network(view, punted, about)
    if about is None or external is None:
        return None
    version = 4 if len(about.source) == 4 else 6
    exit = view.get(HostSnatAddresses, f"{external.id}/{view.host}")
    snat = None if exit is None else exit.address(version)
    frame = icmp_error(
        error,
        about,
        source_mac=about.destination_mac
        if exit is None or snat is None
        else mac_number(exit.mac).to_bytes(6, "big"),
        source=about.destination if snat is None else ip_address(snat).packed,
        to_mac=about.source_mac,
        mtu_bytes=_inbound_mtu_bytes(view, external, punted.vni) if error is IcmpError.TOO_BIG else 0,
    )
    if punted.ofport != HAIRPIN_IN_PORT:
        return frame
    return Onward(frame, NETWORK.set(external.vni) + resubmit(Table.ENTER))


def _external_network(view: View, punted: Punted, about: Offender) -> Network | None:
    """The external network that the packet came in from."""
    if punted.ofport == HAIRPIN_IN_PORT:
        # It has the MAC that it would have had outside.
        mac = about.source_mac.hex(":")
        owners: tuple[HostSnatAddresses | FloatingAddress, ...] = (
            *view.all(HostSnatAddresses),
            *view.all(FloatingAddress),
        )
        id = next((owner.network for owner in owners if owner.mac == mac), "")
        return view.get(Network, id)
    segment = _segment_at(view, punted.ofport)
    return next((network for network in view.all(Network) if segment in network.segments), None)


def _segment_at(view: View, ofport: int) -> str | None:
    uplinks = view.get(Uplinks, "")
    names = {} if uplinks is None else {number: name for name, number in uplinks.ofports}
    return names.get(ofport)


def _inbound_mtu_bytes(view: View, external: Network, vni: int) -> int:
    """Return the MTU of the path that the packet was to take: of its network, and of the tunnel before it."""
    network = next((network for network in view.all(Network) if network.vni == vni), external)
    if network == external:
        return smallest_mtu_bytes(Lens(view), external)
    sizes = (view.mtu_bytes(network), view.tunnel_mtu_bytes(external))
    return min((size for size in sizes if size is not None), default=0)


def as_sent(view: View, punted: Punted) -> Punted:
    """Restore the service's address in an IPv6 packet that was translated for a backend.

    IPv6 errors have to quote the packet as its sender sent it. The switch translates IPv4 errors when it
    sends them. In IPv6 errors it damages the quoted packet (Open vSwitch 3.1): the MTU if a UDP packet is
    quoted, the source if a TCP packet is.
    """
    frame = punted.frame
    # One register has the number of the service, and after routing the next hop of an IPv4 packet.
    if len(frame) < _PORT_AT + 2 or int.from_bytes(frame[12:14], "big") != ETH_IPV6 or not punted.next_hop:
        return punted
    numbered = _service_by_number(view, punted.next_hop & ~PORT_UNKNOWN)
    address = None if numbered is None else next((ip for ip in numbered[0].ips if ":" in ip), None)
    if numbered is None or address is None:
        return punted
    sent = frame[:_TARGET_AT] + IPv6Address(address).packed + frame[_TARGET_AT + 16 :]
    if not punted.next_hop & PORT_UNKNOWN and frame[_PROTOCOL_AT] in _WITH_PORTS:
        sent = sent[:_PORT_AT] + numbered[1].to_bytes(2, "big") + sent[_PORT_AT + 2 :]
    return replace(punted, frame=sent)


def _service_by_number(view: View, number: int) -> tuple[Service, int] | None:
    """The service, and its port, to which this host gave a number."""
    for assigned in view.numbers(SERVICE):
        if assigned.number == number:
            id, _, port = assigned.owner.split("/")
            service = view.get(Service, id)
            return None if service is None else (service, int(port))
    return None
