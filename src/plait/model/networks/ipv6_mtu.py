"""The smallest MTU of IPv6, and the remedy for a network below it."""

from collections.abc import Iterable

from plait.model.entities import LiveHost, Network

MIN_MTU_BYTES = 1280
"""RFC 8200, section 5. Linux turns IPv6 off on an interface with less."""


def too_small_for_ipv6(network: Network, hosts: Iterable[LiveHost]) -> tuple[str, str] | None:
    """Return the problem and its remedy if a network between these hosts can't carry IPv6."""
    needs = f"but IPv6 needs {MIN_MTU_BYTES}"
    narrowest = min(hosts, key=lambda each: (each.room_bytes(network.transport), each.name), default=None)
    is_tunnelled = network.physical is None and not (network.is_direct and network.mtu_bytes is not None)
    if is_tunnelled and narrowest and (room := narrowest.room_bytes(network.transport)) < MIN_MTU_BYTES:
        has = narrowest.underlay_mtu_bytes
        return (
            f"network {network.name!r} has an MTU of {room}, because the underlay of host {narrowest.name!r} "
            f"has {has}, {needs}",
            f"raise the underlay's MTU to {has + MIN_MTU_BYTES - room} and restart the agents, "
            "or use IPv4 alone",
        )
    if network.mtu_bytes is not None and network.mtu_bytes < MIN_MTU_BYTES:
        return (
            f"network {network.name!r} has an MTU of {network.mtu_bytes}, {needs}",
            f"give it an MTU of {MIN_MTU_BYTES} or more ('plait network set --mtu'), or use IPv4 alone",
        )
    return None
