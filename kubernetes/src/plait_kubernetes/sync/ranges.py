"""The subnets of ClusterIPs, which follow the API server's ServiceCIDRs.

A subnet is never replaced, because its Services would lose their connections: a wider range adds the rest.
Without ServiceCIDRs, the subnets of `node --services` count, or else kubeadm's default if a Service is in it.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress

from plait.intent import InUse
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import Subnet
from plait.model.routing.routers import RouterInterface
from plait.model.routing.topology import span
from plait.model.services import Service
from plait_kubernetes import network
from plait_kubernetes.objects import Ref
from plait_kubernetes.sync.round import Round


async def add_ranges(round: Round) -> None:
    """Raises Stale, StoreError."""
    for source, prefix in _wanted(round):
        with round.refusing(source, effect=f"the range {prefix} is not served"):
            for part in _missing(prefix, [subnet.prefix for subnet in ranges(round)]):
                await network.add_range(round.intent, part)
            routed = {interface.subnet for interface in round.mirror.all(RouterInterface)}
            if any(subnet.id not in routed for subnet in ranges(round)):
                await network.connect(round.intent, round.network)


async def remove_ranges(round: Round) -> None:
    """Remove the unused subnets that the API server does not have. Raises Stale, StoreError."""
    wanted = [span(prefix) for source in round.cluster.servicecidrs for prefix in source.spec.cidrs]
    used = {fixed.subnet for service in round.mirror.all(Service) for fixed in service.addresses}
    for subnet in ranges(round) if wanted else ():
        if subnet.id not in used and not any(map(span(subnet.prefix).overlaps, wanted)):
            with suppress(InUse):
                for interface in round.mirror.all(RouterInterface):
                    if interface.subnet == subnet.id:
                        await round.intent.interfaces.remove(interface.router, subnet.id)
                await round.intent.subnets.delete(subnet.id, missing_is_fine=True)


def ranges(round: Round) -> list[Subnet]:
    """Return the subnets of ClusterIPs."""
    ours = round.network.id, network.IPAM
    return [subnet for subnet in round.mirror.all(Subnet) if (subnet.network, subnet.ipam) == ours]


def _wanted(round: Round) -> list[tuple[Ref, str]]:
    cluster, default = round.cluster, network.DEFAULT_SERVICES
    if cluster.servicecidrs or any(subnet.prefix != default for subnet in ranges(round)):
        return [(source.ref, prefix) for source in cluster.servicecidrs for prefix in source.spec.cidrs]
    for service in cluster.services:
        with suppress(Invalid):  # It is headless.
            if any(checks.ip(own, "ClusterIP") in checks.prefix(default) for own in service.spec.cluster_ips):
                return [(service.ref, default)]
    return []


def _missing(prefix: str, existing: Sequence[str]) -> Iterator[str]:
    """Yield the largest parts of a prefix that overlap none of `existing`."""
    if not any(span(other).overlaps(span(prefix)) for other in existing):
        yield prefix
    elif not any(span(other).covers(span(prefix)) for other in existing):
        for half in checks.prefix(prefix).subnets():
            yield from _missing(str(half), existing)
