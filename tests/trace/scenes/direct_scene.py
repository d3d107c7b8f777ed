"""A cluster with the transport `direct`, as the store has it.

h1, h2   ranges on one link        red, blue   direct, with the same addresses and MACs
h3       ranges behind a router    green       direct; a router joins it to red
h4       no ranges                 grey        VXLAN; the router joins it, too

Each network has a port on each host: red1 is on h1.
"""

from functools import cache

from msgspec.structs import replace
from tests.support.stored import stored_with

from plait.diagnose.path import Path, SimulatedHost, trace_path
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.packet import Packet
from plait.intent.lookup.stored_view import Stored
from plait.model.entities import Endpoint, FixedAddress, LiveHost, Network, Port
from plait.model.networks.segments import DirectLink, DirectRange
from plait.model.routing.routers import Router, RouterInterface

PHYSICAL = "underlay"
SUBNETS = {"red": 1, "blue": 1, "green": 2, "grey": 3}


def link_of(number: int, link: int = 16) -> DirectLink:
    v4 = DirectRange(f"172.{link}.0.{32 * number}/27", f"172.{link}.0.254")
    v6 = DirectRange(f"fd00:{link}::{number}:0/112", f"fd00:{link}::fffe")
    return DirectLink(PHYSICAL, f"02:dd:00:00:00:0{number}", (v4, v6))


def _host(number: int, link: DirectLink | None) -> LiveHost:
    return LiveHost(name=f"h{number}", vtep=f"172.16.0.{number}", direct=link, uplinks=(PHYSICAL,))


def _port(network: str, number: int) -> Port:
    subnet = SUBNETS[network]
    return Port(
        id=f"{network}{number}",
        name=f"{network}{number}",
        network=network,
        mac=f"02:00:00:00:0{subnet}:0{number}",
        addresses=(
            FixedAddress("4", f"10.{subnet}.0.1{number}"),
            FixedAddress("6", f"fd00:{subnet}::1{number}"),
        ),
        host=f"h{number}",
    )


def _claim(port: Port) -> Endpoint:
    has_number = NETWORKS[port.network].is_direct and port.host != "h4"
    number = 2 + list(SUBNETS).index(port.network) if has_number else 0
    return Endpoint(
        network=port.network,
        port=port.id,
        mac=port.mac,
        host=port.host or "",
        ips=port.ips,
        direct_number=number,
    )


def gateway_mac(network: str) -> str:
    return f"02:00:00:00:0{SUBNETS[network]}:fe"


def _interface(network: str, start: str, bits: int) -> RouterInterface:
    return RouterInterface(
        router="r",
        network=network,
        subnet=f"{network}{bits}",
        prefix=f"{start}0/{bits}" if bits == 24 else f"{start}/{bits}",
        address=f"{start}1",
        mac=gateway_mac(network),
    )


HOSTS = {
    each.name: each
    for each in (_host(1, link_of(1)), _host(2, link_of(2)), _host(3, link_of(3, 17)), _host(4, None))
}
NETWORKS = {
    name: Network(id=name, name=name, vni=100 + place, is_direct=name != "grey")
    for place, name in enumerate(SUBNETS)
}
PORTS = {f"{network}{number}": _port(network, number) for network in NETWORKS for number in (1, 2, 3, 4)}
THINGS = (
    *HOSTS.values(),
    *NETWORKS.values(),
    *PORTS.values(),
    *map(_claim, PORTS.values()),
    Router(id="r", name="r", vni=500),
    *(
        _interface(network, start, bits)
        for network in ("red", "green", "grey")
        for start, bits in ((f"10.{SUBNETS[network]}.0.", 24), (f"fd00:{SUBNETS[network]}::", 64))
    ),
)
CLUSTER = stored_with(*THINGS)


def with_host(name: str, **fields: object) -> Stored:
    """Return the cluster in which a host's record has other fields."""
    return stored_with(*THINGS, replace(HOSTS[name], **fields))


@cache
def site(host: str) -> SimulatedHost:
    """A host of the cluster as it is."""
    return SimulatedHost(CLUSTER.view(host))


def datagram(source: str, target: str, family: int, *, size_bytes: int = 100) -> Packet:
    """From a port to another one, by its gateway if need be; `family` is 0 for IPv4, 1 for IPv6."""
    one, other = PORTS[source], PORTS[target]
    to = other.mac if SUBNETS[one.network] == SUBNETS[other.network] else gateway_mac(one.network)
    macs = mac_number(one.mac), mac_number(to)
    return packets.udp(*macs, one.ips[family], other.ips[family], 53, size_bytes=size_bytes)


def way(source: str, packet: Packet, stored: Stored = CLUSTER) -> Path:
    site_of = site if stored is CLUSTER else cache(lambda host: SimulatedHost(stored.view(host)))
    return trace_path(site_of, PORTS[source].host or "", source, packet)
