"""ICMP errors to the senders of packets that can't be delivered.

The error for a routed packet comes from the sender's own gateway: the router's interface on the sender's
network. Inside a network there is no router, so the error comes from the receiver's address. The
same holds for a service without that port or without a living backend. Senders outside get the error from
this host (`outside_errors.py`), senders behind routers elsewhere from the gateway on the receiver's subnet.
"""

from functools import partial
from ipaddress import ip_address

from plait.agent.engine import Engine
from plait.agent.punts.outside_errors import came_from_outside, error_to_outside
from plait.agent.punts.punted import Onward, Punted, Service
from plait.agent.punts.untranslated import as_sent
from plait.flows.address_numbers import ipv4_number, mac_number
from plait.flows.pipeline import Table
from plait.flows.registers import ROUTER
from plait.model.entities import Network, Port, Transport
from plait.model.external import uplink_mtu_bytes
from plait.model.routers import Router, RouterInterface, segment_between
from plait.model.topology import span
from plait.model.view.records import Tunnels
from plait.model.view.view import View
from plait.wire.icmp import IcmpError, Offender, icmp_error, offender, too_big
from plait.wire.openflow.actions import resubmit


class IcmpErrors:
    """Builds the ICMP errors for punted packets."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def service_for(self, error: IcmpError) -> Service:
        """Return the service that answers packets with this error."""
        return partial(self._answer, error)

    def _answer(self, error: IcmpError, punted: Punted) -> bytes | Onward | None:
        if came_from_outside(self._engine.view, punted.ofport):
            return error_to_outside(self._engine.view, error, punted)
        if error is IcmpError.NO_PORT and not punted.router:
            return self._from_service(punted)
        punted = as_sent(self._engine.view, punted)
        if error is not IcmpError.TOO_BIG:
            return self._from_gateway(error, punted, 0)
        view = self._engine.view
        networks = (*view.all(Network), *map(segment_between, view.all(Router)))
        network = next((network for network in networks if network.vni == punted.vni), None)
        mtu_bytes = None if network is None else _mtu_bytes(view, network, punted.table)
        if mtu_bytes is None:
            return None
        if punted.router:
            return self._from_gateway(error, punted, mtu_bytes)
        return too_big(punted.frame, mtu_bytes)

    def _from_gateway(self, error: IcmpError, punted: Punted, mtu_bytes: int) -> bytes | Onward | None:
        view = self._engine.view
        about = offender(punted.frame)
        id = view.port_at(punted.ofport)
        port = None if id is None else view.get(Port, id)
        if about is None or (port is None and not _is_tunnel(view, punted.ofport)):
            return None
        gateway = self._gateway(port, punted.router, about)
        if gateway is None or self._is_for_all(about, gateway):
            return None
        # Answer from the address that the packet was sent to: all of the router's addresses are its own.
        is_receiver = error is IcmpError.NO_PORT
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

    def _from_service(self, punted: Punted) -> bytes | None:
        about = offender(punted.frame)
        if about is None:
            return None
        return icmp_error(
            IcmpError.NO_PORT,
            about,
            source_mac=about.destination_mac,
            source=about.destination,
            to_mac=about.source_mac,
        )

    def _gateway(self, port: Port | None, router: int, about: Offender) -> RouterInterface | None:
        """The router's interface on the port's network, of several the one on the sender's subnet.

        Without a port, because the packet came from a router elsewhere: the one on the receiver's subnet.
        """
        view = self._engine.view
        version = 4 if len(about.source) == 4 else 6
        interfaces = [
            interface
            for interface in (
                view.all(RouterInterface) if port is None else view.topology.interfaces_on(port.network)
            )
            if interface.version == version
            and (owner := view.get(Router, interface.router)) is not None
            and owner.vni == router
        ]
        near = span(str(ip_address(about.destination if port is None else about.source)))
        of_subnet = (each for each in interfaces if span(each.prefix).covers(near))
        return next(of_subnet, interfaces[0] if interfaces else None)

    def _is_for_all(self, about: Offender, gateway: RouterInterface) -> bool:
        """Whether it is for all of a subnet (RFC 1122, 3.2.2: no error about those)."""
        if gateway.version == 6:
            return False
        destination = int.from_bytes(about.destination, "big")
        prefixes = (each.prefix for each in self._engine.view.topology.answers_for(gateway.router))
        return any(_last_address(prefix) == destination for prefix in prefixes if ":" not in prefix)


def _is_tunnel(view: View, ofport: int) -> bool:
    tunnels = view.get(Tunnels, "")
    return tunnels is not None and any(ofport in tunnels.all_of(each) for each in Transport)


def _mtu_bytes(view: View, network: Network, table: int) -> int | None:
    """Return the MTU: the external network's for packets to an uplink, else the one that all hosts carry."""
    return uplink_mtu_bytes(network) if table == Table.EXIT else view.tunnel_mtu_bytes(network)


def _last_address(prefix: str) -> int | None:
    """The directed broadcast address; None in a prefix too long to have one (RFC 3021)."""
    bits = span(prefix).bits
    return ipv4_number(prefix.partition("/")[0]) | (1 << 32 - bits) - 1 if bits < 31 else None
