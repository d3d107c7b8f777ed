"""The MTU of running endpoints, which follows their network's when a host joins or leaves.

A veth silently drops a frame that is too large for its other end, so both ends change together. If the inner
end can't shrink, as in a virtual machine, the host's end stays large, and the switch sends ICMP errors.
Source: rtnetlink(7); Linux, net/core/net_namespace.c.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache, partial
from pathlib import Path

from plait.model.networks.ipv6_mtu import MIN_MTU_BYTES
from plait.net.devices import links, namespaces


def follow(wanted: Mapping[str, int]) -> dict[str, int]:
    """Give the endpoints at these devices these MTUs; return the MTUs that stay larger. Blocks."""
    larger, find = {}, cache(lambda: dict(links.namespace_paths()))
    for device, mtu_bytes in wanted.items():
        with suppress(OSError):  # The endpoint has just left.
            if (inner_bytes := _follow(device, mtu_bytes, find)) > mtu_bytes:
                larger[device] = inner_bytes
    return larger


def _follow(device: str, mtu_bytes: int, find: Callable[[], Mapping[int, Path]]) -> int:
    """Return the MTU of the inner end afterwards."""
    outer = links.state(device)
    if outer is not None and outer.kind == "tun":
        return outer.mtu_bytes
    if outer is None or outer.kind != "veth" or not outer.leads_away:
        return mtu_bytes
    namespace, name, inner = links.peer(device)
    # A smaller MTU inside is the choice of the endpoint's owner.
    if inner.mtu_bytes != mtu_bytes and (inner.mtu_bytes > mtu_bytes or inner.mtu_bytes == outer.mtu_bytes):
        with suppress(KeyError, OSError, links.LinkUnusable):
            return namespaces.inside(find()[namespace], partial(_set_inside, name, mtu_bytes))
    return inner.mtu_bytes


def _set_inside(interface: str, mtu_bytes: int) -> int:
    if any(":" in each and not each.startswith("fe80:") for each in links.addresses(interface)):
        mtu_bytes = max(mtu_bytes, MIN_MTU_BYTES)  # Below this, the kernel would remove the address.
    links.set_mtu(interface, mtu_bytes)
    return mtu_bytes
