"""The private link between the switch and the host's own IP stack.

    br-int -- plait-uplink ==== plait-host -- the host's routes

The host gets single addresses and routes of the link, so that no prefix of a VPN is shadowed, and the gateway
and the prefix of each routed subnet. Only missing parts are made, because each change of a link costs the
userspace datapath packets. No process is started while the link is up.
"""

import json
import re
import socket
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Any

from plait.model.networks.host_address import RESERVED
from plait.model.routing import host_uplink
from plait.model.routing.host_uplink import GATEWAY, GATEWAY_MAC, PROXY
from plait.model.routing.topology import host_prefix, span
from plait.model.view.records import RoutedSubnet
from plait.net.devices import links
from plait.net.devices.namespaces import batch, output
from plait.net.devices.offloads import checksum_offload_off
from plait.net.ip import routing, sysctl
from plait.net.ip.netlink import all_addresses
from plait.net.ip.netlink_messages import attributes, join, messages
from plait.net.ip.routing import Address, DeviceRoute

DEVICE, TO_SWITCH = host_uplink.DEVICE, "plait-uplink"
_SETTINGS = {
    # Clients on loopback reach published ports. Routers of the switch drop packets to 127.0.0.0/8.
    "ipv4/conf/{}/route_localnet": "1",
    "ipv4/conf/{}/send_redirects": "0",
    "ipv4/conf/{}/accept_redirects": "0",
    "ipv6/conf/{}/accept_ra": "0",
    "ipv6/conf/{}/accept_dad": "0",
    "ipv6/conf/{}/disable_ipv6": "0",
}
_SMALLEST_MTU_BYTES = {4: 576, 6: 1280}
_USUAL_METRIC = {4: 0, 6: 1024}
_SUBNET_METRIC = 20_000
"""Another program can add a route to the same prefix, and that route wins."""
MOST_ADDRESSES = 256
"""The limit for each IP version, and for the link-local addresses. All hosts hold these addresses."""
_LINKS_AND_ADDRESSES = 1, 5, 7, 9, 11, 24, 25
"""RTNLGRP_LINK, and IFADDR, ROUTE and NETCONF of both IP versions."""
_OF_LINK, _OF_SETTINGS = (16, 17), (80, 81)
"""RTM_NEWLINK and DELLINK; RTM_NEWNETCONF and DELNETCONF."""
_INDEX, _FORWARDING = 1, 2
"""NETCONFA_IFINDEX, which is negative for all devices, and NETCONFA_FORWARDING."""
_OF_CONTAINER = re.compile(r"[a-z][0-9a-f]{4}-[0-9a-f]{9}")
"""Either end of an attachment's link."""


def versions() -> tuple[int, ...]:
    """Return the IP versions that this kernel has."""
    return (4, 6) if (sysctl.NET / "ipv6").exists() else (4,)


def ensure(
    owner: str,
    exits: Mapping[int, str],
    routed: Collection[RoutedSubnet] = (),
    *,
    mtu_bytes: int,
    is_userspace: bool,
) -> None:
    """Create the link, its addresses and its routes. Raises LinkUnusable, NamespaceUnusable, OSError.

    The routes have the MTU of the endpoints, so that the kernel fragments, which Open vSwitch can't.
    """
    if not links.exists(TO_SWITCH):
        links.make_veth(TO_SWITCH, DEVICE, alias=owner, offload=True)
    if is_userspace:
        checksum_offload_off(DEVICE)
    for setting, value in _SETTINGS.items():
        path = sysctl.NET / setting.format(DEVICE)
        if path.exists() and path.read_text().strip() != value:
            path.write_text(value)
    if missing := list(_missing_settings()):
        batch(*missing)
    device = socket.if_nametoindex(DEVICE)
    _keep_addresses(device, routed)
    _keep_routes(device, exits, routed, mtu_bytes)


def belongs_to(owner: str) -> bool:
    """Return whether the link exists, and is this owner's. Raises OSError."""
    return links.alias_of(TO_SWITCH) == owner


def _missing_settings() -> Iterator[str]:
    """Yield the commands of ip(8) for the missing settings."""
    if links.mac(DEVICE) != GATEWAY_MAC:
        yield f"link set {DEVICE} address {GATEWAY_MAC}"
    for name in (DEVICE, TO_SWITCH):
        if (state := links.state(name)) is None or not state.is_up:
            yield f"link set {name} up"


def _keep_addresses(device: int, routed: Collection[RoutedSubnet]) -> None:
    of_link = (each[version] for version in versions() for each in (GATEWAY, PROXY))
    wanted = [Address(device, each, span(each).bits) for each in of_link]
    wanted += (Address(device, each.gateway, span(each.prefix).bits) for each in routed)
    present = {Address(*each[:3]) for each in routing.addresses() if each.device == device}
    for each in present.difference(wanted):
        if not each.address.startswith("fe80:"):
            routing.remove_address(each)
    for each in wanted:
        if each not in present:
            routing.add_address(each)


def _keep_routes(
    device: int, exits: Mapping[int, str], routed: Collection[RoutedSubnet], mtu_bytes: int
) -> None:
    mtus = {version: max(mtu_bytes, smallest) for version, smallest in _SMALLEST_MTU_BYTES.items()}
    wanted = {
        DeviceRoute(device, host_prefix(address), _USUAL_METRIC[version], mtus[version])
        for version, address in exits.items()
    }
    for each in routed:
        version = span(each.prefix).version
        wanted.add(DeviceRoute(device, each.prefix, _SUBNET_METRIC, mtus[version], each.gateway))
    present = {each for each in routing.routes() if each.device == device}
    for route in wanted - present:
        routing.add_route(route)
    for route in present - wanted:
        if route.metric == _SUBNET_METRIC and all(route.prefix != each.prefix for each in routed):
            routing.remove_route(route)


def reached_otherwise() -> list[str]:
    """Return the host's addresses and routes on other devices, without default routes. Raises OSError."""
    return [each.prefix for each in links.in_any_table() if each.device != DEVICE]


def default_devices() -> set[str]:
    """Return the devices that have a default route. Raises OSError."""
    return set(_default_devices())


def internet_devices() -> dict[int, str]:
    """Return a device with a default route for each IP version that has one. Raises OSError."""
    names = {index: name for name, index in _default_devices().items()}
    routes = sorted(routing.routes(only_default=True), key=lambda each: -each.metric)
    return {span(each.prefix).version: names[each.device] for each in routes if each.device in names}


def prefixes() -> list[str]:
    """Return the routed subnets and the SNAT addresses behind the link. Raises OSError."""
    index = socket.if_nametoindex(DEVICE) if links.exists(DEVICE) else None
    own = (each for each in routing.routes() if each.device == index)
    return sorted(each.prefix for each in own if each.mtu_bytes)


def _default_devices() -> dict[str, int]:
    indexes = {each.device for each in routing.routes(only_default=True)}
    devices = {}
    # A list of all devices would cost time for each container of the host.
    for index in filter(None, indexes):
        with suppress(OSError):  # The device has just been removed.
            devices[socket.if_indextoname(index)] = index
    return devices


def public_addresses() -> tuple[str, ...]:
    """Return the permanent addresses of the devices with a default route. Raises OSError."""
    lasting = [each for each in routing.addresses() if each.is_lasting]
    devices = sorted(_default_devices().items())
    found = [each.address for _, index in devices for each in lasting if each.device == index]
    of_version = ([each for each in found if (":" in each) == is_v6] for is_v6 in (False, True))
    return tuple(each for addresses in of_version for each in addresses[:MOST_ADDRESSES])


def link_local_addresses() -> tuple[str, ...]:
    """Return the link-local IPv4 addresses of this host that endpoints may reach. Raises OSError."""
    found = (each for each in all_addresses() if each.startswith("169.254.") and each not in RESERVED)
    return tuple(sorted(found))[:MOST_ADDRESSES]


def subscribe() -> socket.socket:
    """Return a socket that gets a notice when a link, an address, a route or forwarding changes."""
    return join(socket.NETLINK_ROUTE, *_LINKS_AND_ADDRESSES)


def matters(notice: bytes) -> bool:
    """Return whether a notice of `subscribe` is about more than a container's own link. Raises OSError."""
    for kind, body in messages(notice):
        if kind in _OF_LINK:
            if not _OF_CONTAINER.fullmatch(links.name_in(body)):
                return True
        elif kind in _OF_SETTINGS:
            changed = dict(attributes(body[4:]))
            index = int.from_bytes(changed.get(_INDEX, b""), sys.byteorder, signed=True)
            if (
                index <= 0
                or changed.keys() == {_INDEX, _FORWARDING}
                or index == socket.if_nametoindex(DEVICE)
            ):
                return True
        else:
            return True
    return False


def ip(*arguments: str) -> list[dict[str, Any]]:
    """Return the objects that a command of ip(8) shows. Raises NamespaceUnusable."""
    found: list[dict[str, Any]] = json.loads(output("ip", "-json", *arguments) or "[]")
    return found
