"""The lease that a port gets by DHCP for one of its IPv4 addresses."""

import ipaddress
from collections.abc import Iterable, Mapping
from contextlib import suppress
from ipaddress import IPv4Network

import msgspec

from plait.model.checks import packed
from plait.model.entities import FormerRole, Network, Port, Subnet
from plait.model.networks.dhcp_options import is_served, options_for
from plait.model.networks.host_address import LINK_LOCAL_V4
from plait.model.routing.routers import RouterInterface
from plait.protocols.identity import FALLBACK_SERVER, service_mac
from plait.wire.dhcp import NO_ADDRESS, Bootstrap, Option, classless_routes, encode_options, merge_routes
from plait.wire.domain_names import encode_compressed_names

MAX_PACKET_BYTES = 1500

_OF_THE_PROTOCOL = frozenset(
    {
        Option.REQUESTED_ADDRESS,
        Option.OVERLOAD,
        Option.MESSAGE_TYPE,
        Option.SERVER_ID,
        Option.PARAMETERS,
        Option.MAX_SIZE,
        Option.CLIENT_ID,
    }
)
"""Options that a subnet or a port can't choose: without them a client and a server don't understand each
other."""
_ON_LINK = "0.0.0.0"
"""In place of a next hop."""
_TIMES = frozenset({Option.LEASE_TIME, Option.RENEWAL_TIME, Option.REBINDING_TIME})


class Lease(msgspec.Struct, frozen=True, gc=False):
    """An address, who gives it, and what comes with it; packed.

    `options` are in the order of their weight: where room is short, the last ones go first. `offered` are
    all of them, encoded; `informed` those for a client that has its address from somewhere else. `bootstrap`
    repeats two of them.
    """

    address: bytes
    server: bytes
    options: dict[int, bytes]
    offered: bytes
    informed: bytes
    bootstrap: Bootstrap = Bootstrap()


class Leases(msgspec.Struct, frozen=True):
    """All leases of a port, the first of which a client gets that asks for none in particular.

    No answer is a packet of more than `largest_bytes`, whatever its client takes. `for_ipxe`: the leases
    that iPXE gets instead, if they differ.
    """

    mac: bytes
    server_mac: bytes
    largest_bytes: int
    leases: tuple[Lease, ...]
    for_ipxe: "Leases | None" = None


def leases_of(
    port: Port,
    network: Network,
    subnets: Iterable[Subnet],
    interfaces: Iterable[RouterInterface],
    mtu_bytes: int | None,
    *,
    served: Iterable[str] = (),
) -> Leases | None:
    """Return a port's leases, from its network's subnets and routers; None when no subnet of its uses DHCP.

    `served`: addresses at which the host answers the endpoint. It gets routes to them if it needs any.
    """
    of_id = {subnet.id: subnet for subnet in subnets if is_served(port, subnet)}
    interfaces = tuple(interfaces)
    on_link = tuple(address for address in served if ":" not in address)
    leases, for_ipxe = (
        tuple(
            _lease(
                fixed.address,
                port,
                network,
                subnet,
                router_of(port, subnet, interfaces),
                mtu_bytes,
                on_link,
                is_routed=any(interface.subnet == subnet.id for interface in interfaces),
                given=options_for(4, subnet.dhcp_options, port.dhcp_options, is_ipxe=is_ipxe),
            )
            for fixed in port.addresses
            if (subnet := of_id.get(fixed.subnet)) is not None
        )
        for is_ipxe in (False, True)
    )
    if not leases:
        return None
    mac = bytes.fromhex(port.mac.replace(":", ""))
    usual = Leases(mac, service_mac(network.id), min(mtu_bytes or MAX_PACKET_BYTES, MAX_PACKET_BYTES), leases)
    if for_ipxe == leases:
        return usual
    return msgspec.structs.replace(usual, for_ipxe=msgspec.structs.replace(usual, leases=for_ipxe))


def default_router(subnet: Subnet, interfaces: Iterable[RouterInterface]) -> str | None:
    """Return the default gateway of a subnet's endpoints: the router at the gateway address, else the router
    with the lowest address, else the gateway address, which has no router yet."""
    addresses = [interface.address for interface in interfaces if interface.subnet == subnet.id]
    if not addresses or subnet.gateway in addresses or subnet.has_gateway_port:
        return subnet.gateway
    return min(addresses)


def router_of(port: Port, subnet: Subnet, interfaces: Iterable[RouterInterface]) -> str | None:
    """Return the default gateway of one endpoint; None for the one that is the gateway."""
    return None if port.is_gateway_of(subnet) else default_router(subnet, interfaces)


def offers_default_route(network: Network, subnet: Subnet) -> bool:
    """An internal network never gets a router, so its route would only displace that of another NIC."""
    return not network.is_internal or subnet.has_gateway_port


def _may_return_on_link(port: Port, subnet: Subnet, *, is_routed: bool) -> bool:
    """Return whether the metadata is served on the link if a cloud goes back to its former back end.

    OVN's proxy always is, and ML2/OVS's is in a subnet without a router. Such a subnet needs no former server
    yet, because dhclient keeps the routes of its first lease.
    """
    return bool(subnet.former_addresses(FormerRole.METADATA)) or (port.tenant is not None and not is_routed)


def _lease(
    address: str,
    port: Port,
    network: Network,
    subnet: Subnet,
    router: str | None,
    mtu_bytes: int | None,
    on_link: tuple[str, ...],
    *,
    is_routed: bool,
    given: Mapping[int, bytes],
) -> Lease:
    server = FALLBACK_SERVER if router is None else packed(router)
    if subnet.has_gateway_port:
        # The host's services must work while the gateway port is down.
        server = FALLBACK_SERVER
    elif router is not None and not offers_default_route(network, subnet):
        of_host = router, *(dns for dns in subnet.dns if dns in (LINK_LOCAL_V4, subnet.resolver))
        far = (own for own in of_host if ipaddress.IPv4Address(own) not in IPv4Network(subnet.prefix))
        router, on_link = None, (*on_link, *far)
    elif router is not None and not _may_return_on_link(port, subnet, is_routed=is_routed):
        on_link = ()
    if LINK_LOCAL_V4 in subnet.dns and (subnet.has_gateway_port or port.tenant is not None):
        on_link = (*on_link, LINK_LOCAL_V4)
    server = given.get(Option.SERVER_ID, server)
    options = _chosen(port, subnet, router, mtu_bytes, on_link, given=given)
    encoded = encode_options(options)
    informed = encode_options({code: value for code, value in options.items() if code not in _TIMES})
    identified = encode_options({Option.SERVER_ID: server})
    bootstrap = _bootstrap(options)
    return Lease(packed(address), server, options, identified + encoded, identified + informed, bootstrap)


def _bootstrap(options: Mapping[int, bytes]) -> Bootstrap:
    """Return what network cards, U-Boot and iPXE read instead of the options 66 and 67, or before them.

    The next server is the first address of option 150 (RFC 5859), else that of option 66. Source: RFC 2131,
    table 3; dhcppkt.c of iPXE, which takes the next server from nowhere else.
    """
    server, file = options.get(Option.TFTP_SERVER_NAME, b""), options.get(Option.BOOT_FILE_NAME, b"")
    address = NO_ADDRESS
    if len(server) == len(NO_ADDRESS) and not server.isalnum():
        address = server
    else:
        with suppress(ValueError):
            address = ipaddress.IPv4Address(server.decode(errors="replace")).packed
    name = server if address == NO_ADDRESS else b""
    chosen = options.get(Option.TFTP_SERVERS, b"")[: len(NO_ADDRESS)]
    return Bootstrap(chosen if len(chosen) == len(NO_ADDRESS) else address, name, file)


def _chosen(
    port: Port,
    subnet: Subnet,
    router: str | None,
    mtu_bytes: int | None,
    on_link: tuple[str, ...],
    *,
    given: Mapping[int, bytes],
) -> dict[int, bytes]:
    """The options, by weight; those that the port or its subnet has `given` replace the default ones.

    One without data leaves a default option out.
    """
    prefix = IPv4Network(subnet.prefix)
    lease_s = int.from_bytes(given.get(Option.LEASE_TIME, b""), "big") or subnet.lease_s
    options: dict[int, bytes] = {
        Option.LEASE_TIME: lease_s.to_bytes(4, "big"),
        # RFC 2131, section 4.4.5: half of the time, and seven eighths.
        Option.RENEWAL_TIME: (lease_s // 2).to_bytes(4, "big"),
        Option.REBINDING_TIME: (lease_s * 7 // 8).to_bytes(4, "big"),
        Option.SUBNET_MASK: prefix.netmask.packed,
    }
    if router is not None:
        options[Option.ROUTER] = packed(router)
    if dns := _all_packed(subnet.dns):
        options[Option.DNS_SERVERS] = dns
    if mtu_bytes is not None:
        options[Option.MTU] = mtu_bytes.to_bytes(2, "big")
    if subnet.routes or on_link or (router is not None and ipaddress.IPv4Address(router) not in prefix):
        options[Option.CLASSLESS_ROUTES] = _routes(subnet, router, on_link)
    if subnet.domain is not None:
        options[Option.DOMAIN_NAME] = subnet.domain.encode()
    options[Option.HOST_NAME] = (port.hostname or port.name).encode()
    if prefix.prefixlen < 31:
        options[Option.BROADCAST_ADDRESS] = prefix.broadcast_address.packed
    if ntp := _all_packed(subnet.ntp):
        options[Option.NTP_SERVERS] = ntp
    if subnet.search:
        options[Option.DOMAIN_SEARCH] = encode_compressed_names(subnet.search)
    for code, value in given.items():
        if code in _OF_THE_PROTOCOL or code == Option.LEASE_TIME:
            continue
        if not value and code in options:
            del options[code]
        else:
            options[code] = value
    own = given.get(Option.CLASSLESS_ROUTES, b"")
    if port.tenant is not None and (own or on_link) and Option.CLASSLESS_ROUTES in options:
        # As with ML2/OVN, a guest's routes add to its subnet's. With them, a client ignores option 3.
        first = options.get(Option.ROUTER, b"")[:4]
        gateway = str(ipaddress.IPv4Address(first)) if len(first) == 4 else None
        options[Option.CLASSLESS_ROUTES] = merge_routes(own, _routes(subnet, gateway, on_link))
    return options


def _routes(subnet: Subnet, router: str | None, on_link: tuple[str, ...]) -> bytes:
    routes = [(IPv4Network(route.destination), route.next_hop) for route in subnet.routes]
    # RFC 3442, "Local Subnet Routes": without a next hop, the destination is on the link.
    routes += ((IPv4Network(address), _ON_LINK) for address in dict.fromkeys(on_link))
    default = IPv4Network("0.0.0.0/0")
    if router is not None and all(destination != default for destination, _ in routes):
        routes.append((default, router))
    near = {_ON_LINK, *(hop for _, hop in routes if ipaddress.IPv4Address(hop) in IPv4Network(subnet.prefix))}
    # Clients add routes in this order, so those to next hops outside of the subnet come first.
    outside = dict.fromkeys(hop for _, hop in routes if hop not in near)
    routes = [*((IPv4Network(hop), _ON_LINK) for hop in outside), *routes]
    return classless_routes((destination, packed(hop)) for destination, hop in routes)


def _all_packed(addresses: Iterable[str]) -> bytes:
    """The IPv4 ones, one after the other."""
    return b"".join(packed(address) for address in addresses if ":" not in address)
