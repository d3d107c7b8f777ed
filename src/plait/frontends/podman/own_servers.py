"""A podman container's own DNS servers: those of `--dns`, of a pod's `dnsConfig`, and of containers.conf.

podman leaves them to a network's resolver as soon as a network names one, and tells no plugin of them.
Plait's resolver asks them from the host, as podman's own does. The container does not list them, because musl
asks all of its servers at once, and would take their NXDOMAIN for a name of Plait's.

The host reaches neither the container's loopback nor other hosts' containers. So the container asks such
servers itself, after the resolver has refused a name, as Docker does on a host without an agent.
"""

from collections.abc import Collection, Iterable, Sequence
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from plait.model.entities import OtherNames


class DnsPlan(NamedTuple):
    """`listed`: the servers in the container's resolv.conf. `forwarded`: see `ContainerDns.servers`."""

    listed: tuple[str, ...]
    forwarded: tuple[str, ...] = ()
    other_names: OtherNames = OtherNames.FORWARD


def plan_dns(
    own: Sequence[str], offered: tuple[str, ...], *, resolvers: Collection[str], inside: Iterable[str]
) -> DnsPlan:
    """`offered`: the network's servers. `resolvers`: Plait's addresses. `inside`: the prefixes of Plait."""
    if not (others := tuple(server for server in own if server not in resolvers)):
        return DnsPlan(tuple(own) or offered)
    if not (ours := tuple(server for server in offered if server in resolvers)):
        return DnsPlan(tuple(own))
    prefixes = list(map(ip_network, inside))
    if any(at.is_loopback or any(at in prefix for prefix in prefixes) for at in map(ip_address, others)):
        return DnsPlan((ours[0], *others), other_names=OtherNames.REFUSE)
    return DnsPlan(ours, others)
