"""The private link between the switch and the host's own IP stack.

    br-int -- plait-uplink ==== plait-host -- the host's routes

The host gets single addresses and routes, so that no prefix of a VPN is shadowed. Only missing parts are
made, because each change of a link costs the userspace datapath packets.
"""

import json
import socket
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from plait.model.host_uplink import GATEWAY, GATEWAY_MAC, PROXY
from plait.net import links
from plait.net.namespaces import batch, output
from plait.net.netlink_messages import join
from plait.net.offloads import checksum_offload_off

DEVICE, TO_SWITCH = "plait-host", "plait-uplink"
SYSCTL = Path("/proc/sys/net")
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
_MOST_ADDRESSES = 4
_LINKS_AND_ADDRESSES = 1, 5, 7, 9, 11, 24, 25
"""RTNLGRP_LINK, and IFADDR, ROUTE and NETCONF of both IP versions."""


def versions() -> tuple[int, ...]:
    """Return the IP versions that this kernel has."""
    return (4, 6) if (SYSCTL / "ipv6").exists() else (4,)


def ensure(owner: str, exits: Mapping[int, str], *, mtu_bytes: int, is_userspace: bool) -> None:
    """Create the link, and routes to the switch's SNAT addresses. Raises LinkUnusable, NamespaceUnusable.

    The routes have the MTU of the endpoints, so that the kernel fragments, which Open vSwitch can't.
    """
    if not links.exists(TO_SWITCH):
        links.make_veth(TO_SWITCH, DEVICE, alias=owner, offload=True)
    if is_userspace:
        checksum_offload_off(DEVICE)
    for setting, value in _SETTINGS.items():
        path = SYSCTL / setting.format(DEVICE)
        if path.exists() and path.read_text().strip() != value:
            path.write_text(value)
    if missing := [*_missing_parts(), *_missing_routes(exits, mtu_bytes)]:
        batch(*missing)


def belongs_to(owner: str) -> bool:
    """Return whether the link exists, and is this owner's. Raises OSError."""
    return links.exists(TO_SWITCH) and links.aliases(TO_SWITCH).get(TO_SWITCH) == owner


def _missing_parts() -> Iterator[str]:
    """Yield the commands of ip(8) for the missing settings and addresses."""
    shown = {each["ifname"]: each for name in (DEVICE, TO_SWITCH) for each in ip("address", "show", name)}
    if shown[DEVICE]["address"] != GATEWAY_MAC:
        yield f"link set {DEVICE} address {GATEWAY_MAC}"
    yield from (f"link set {name} up" for name, each in shown.items() if "UP" not in each["flags"])
    present = {each["local"] for each in shown[DEVICE]["addr_info"]}
    for version in versions():
        # With these flags the host never chooses them as the source of its own connections.
        flags = "scope link" if version == 4 else "nodad preferred_lft 0"
        for address in {GATEWAY[version], PROXY[version]} - present:
            yield f"address replace {address} dev {DEVICE} {flags}"


def _missing_routes(exits: Mapping[int, str], mtu_bytes: int) -> Iterator[str]:
    for version, address in exits.items():
        wanted = max(mtu_bytes, _SMALLEST_MTU_BYTES[version])
        routes = ip(f"-{version}", "route", "show", address, "dev", DEVICE)
        if all(metric.get("mtu") != wanted for each in routes for metric in each.get("metrics", ())):
            yield f"route replace {address} dev {DEVICE} mtu lock {wanted}"


def default_devices() -> set[str]:
    """Return the devices that have a default route. Raises NamespaceUnusable."""
    routes = [each for version in versions() for each in ip(f"-{version}", "route", "show", "default")]
    return {hop["dev"] for each in routes for hop in each.get("nexthops", (each,)) if "dev" in hop}


def public_addresses() -> tuple[str, ...]:
    """Return the permanent addresses of the devices with a default route. Raises NamespaceUnusable."""
    shown = [each for name in sorted(default_devices()) for each in ip("address", "show", name)]
    found = [
        each["local"]
        for device in shown
        for each in device["addr_info"]
        if each.get("scope") == "global" and not each.get("temporary")
    ]
    of_version = ([each for each in found if (":" in each) == is_v6] for is_v6 in (False, True))
    return tuple(each for addresses in of_version for each in addresses[:_MOST_ADDRESSES])


def own_addresses() -> set[str]:
    """Return all addresses of this host. Raises NamespaceUnusable."""
    return {each["local"] for device in ip("address", "show") for each in device["addr_info"]}


def subscribe() -> socket.socket:
    """Return a socket that gets a notice when a link, an address, a route or forwarding changes."""
    return join(socket.NETLINK_ROUTE, *_LINKS_AND_ADDRESSES)


def ip(*arguments: str) -> list[dict[str, Any]]:
    """Return the objects that a command of ip(8) shows. Raises NamespaceUnusable."""
    found: list[dict[str, Any]] = json.loads(output("ip", "-json", *arguments) or "[]")
    return found
