"""The host uplink: an external network that is each host itself, behind the host's own NAT.

    endpoint -- switch ==== private link ==== the host's kernel -- the host's routes and addresses
                the host's SNAT address       GATEWAY

The switch treats it as any external network. The kernel translates between the host's address on the private
link and the host's own addresses, so no address of the link appears on a wire. A routed subnet
(`view/routed_subnets.py`) crosses the link with its own addresses, so only the kernel translates it.
"""

from collections.abc import Iterable
from ipaddress import IPv4Network, ip_address, ip_network
from typing import NamedTuple

from plait.model.checks import Invalid
from plait.model.entities import LiveHost, Network, Transport
from plait.model.routing.border import BGP_PORT
from plait.model.security.policy import Protocol

PHYSICAL = "plait-host"
"""The physical network that marks the external network as the host uplink."""
PROJECT, NAME = "plait", "host"
"""The network has a project of its own, so that no manifest prunes it. All projects call it `host`."""
ABILITY = "host uplink"
"""The ability of an agent to set up its host's end."""
ROUTES = "host routes"
"""The ability of an agent to follow `Network.is_host_routed` and `Network.reaches_metadata`."""
ROUTED_PORTS = "routed ports"
"""The ability of an agent to follow `Publication.routed_from`. Only version 0.5.0 reads it."""
DEVICE = "plait-host"
"""The host's end of the private link."""

RESERVED_V4 = IPv4Network("198.19.64.0/19")
"""All IPv4 addresses of the host uplink, and of the border's link to a tunnel device."""
SUBNETS = {4: "198.19.64.0/20", 6: "fd70:6c61:6974:2::/64"}
"""No network routes 198.18.0.0/15 (RFC 2544). Routers drop link-local addresses, and Tailscale drops
100.64.0.0/10."""
GATEWAY = {4: "198.19.64.1", 6: "fd70:6c61:6974:2::1"}
"""The host on the private link. Endpoints see it as the source of the host's loopback clients."""
HAIRPIN_PORTS = range(16384, 32768)
"""The gateway's source ports for the host's endpoints, which an unfiltered endpoint sees instead of PROXY."""
PROXY = {4: "198.19.80.1", 6: "fd70:6c61:6974:1::1"}
"""The source of other clients whose address can't be kept: the host's own endpoints, and clients of the other
IP version. It differs from `GATEWAY`, so that a rule for the host admits none of them."""
DNS_CLIENT = "198.19.80.2"
"""The source of the queries that the host passes to its resolver for containers outside Plait's networks."""
GATEWAY_MAC = "02:50:4c:00:00:02"

EVERY_ADDRESS = {4: "0.0.0.0", 6: "::"}


def is_host_uplink(network: Network) -> bool:
    return network.physical == PHYSICAL


def version_of(address: str) -> int:
    """Return 4 or 6."""
    return 6 if ":" in address else 4


def is_private(address: str) -> bool:
    """Return whether an address is on the private link."""
    return ip_address(address) in ip_network(SUBNETS[version_of(address)])


class Listener(NamedTuple):
    """A port of a host, at one of its addresses or at `EVERY_ADDRESS` of an IP version."""

    protocol: Protocol
    address: str
    number: int

    def __str__(self) -> str:
        port = f"{self.number}/{self.protocol}"
        return port if self.address in EVERY_ADDRESS.values() else f"{port} at {self.address}"

    @property
    def place(self) -> str:
        """The address for a message, like "for IPv4" or "at 127.0.0.1"."""
        is_everywhere = self.address in EVERY_ADDRESS.values()
        return f"for IPv{version_of(self.address)}" if is_everywhere else f"at {self.address}"

    def overlaps(self, other: "Listener") -> bool:
        """Return whether one packet can be for both."""
        is_same_port = (self.protocol, self.number) == (other.protocol, other.number)
        return is_same_port and (covers(self.address, other.address) or covers(other.address, self.address))


def listeners(protocol: Protocol, number: int, addresses: Iterable[str]) -> tuple[Listener, ...]:
    """Return the listeners of a port on these addresses of a host; without any, on all of its addresses."""
    return tuple(Listener(protocol, each, number) for each in tuple(addresses) or EVERY_ADDRESS.values())


def covers(listening_at: str, address: str) -> bool:
    """Return whether a listener at the first address receives packets for the second."""
    return listening_at in (address, EVERY_ADDRESS[version_of(address)])


def listen_addresses(texts: Iterable[str]) -> tuple[str, ...]:
    """Return addresses of a host in canonical form, without those that others cover; () for all.

    An empty text stands for all addresses, as in Docker. Raises Invalid.
    """
    found = {each for text in texts for each in ([_address(text)] if text else EVERY_ADDRESS.values())}
    kept = {each for each in found if not any(covers(other, each) for other in found - {each})}
    return () if kept == set(EVERY_ADDRESS.values()) else tuple(sorted(kept))


def _address(text: str) -> str:
    try:
        address = ip_address(text.strip().removeprefix("[").removesuffix("]"))
    except ValueError:
        raise Invalid(f"{text!r} is not an address to listen on", "write it like 127.0.0.1 or ::1") from None
    if address.is_multicast or "%" in text or (address.version == 6 and address.is_link_local):
        raise Invalid(
            f"no port can be published at {text}", "choose a global or loopback address of the host"
        )
    return str(getattr(address, "ipv4_mapped", None) or address)


def tunnel_ports(hosts: Iterable[LiveHost]) -> tuple[int, ...]:
    """Return the UDP ports of these hosts' tunnels.

    Endpoints may not connect to them, nor send GRE: with its host's address an endpoint could send packets
    into any network.
    """
    ports: set[int] = set()
    for host in hosts:
        ports.update(host.ports.values(), host.sends_also_to)
        if host.border:
            ports.add(Transport.VXLAN.standard_port)
    return tuple(sorted(ports))


def addresses_of(host: LiveHost | None) -> set[str]:
    """Return the known addresses of a host: of its underlay, of its host uplink, and on the private link."""
    return {*GATEWAY.values(), *(() if host is None else (*host.vteps, *host.addresses))}


GUARDED = "endpoints may not reach the hosts' tunnels, their mesh, or the private link of the host uplink"
"""The reason that operators see for a connection that `is_closed`."""


def is_closed(hosts: Iterable[LiveHost], protocol: Protocol, address: str, port: int) -> bool:
    """Return whether a connection goes to these hosts' tunnels or BGP, or past the host's private link."""
    if protocol is Protocol.TCP and port == BGP_PORT and any(host.border for host in hosts):
        return True
    is_tunnel = protocol is Protocol.UDP and port in tunnel_ports(hosts)
    return is_tunnel or (is_private(address) and address != GATEWAY[version_of(address)])
