"""The border's faults. None of them keeps a host from being ready, or concerns traffic inside the cluster."""

from collections.abc import Iterator

from plait.features.border.model import BgpNeighbour
from plait.features.border.view import overlapped_subnet, own_addresses
from plait.model.border import ForeignMac, ForeignPrefix
from plait.model.entities import Network
from plait.model.faults import Fault, FaultKind
from plait.model.view.lens import Lens
from plait.model.view.view import View

DAEMON = FaultKind(
    "bgp-daemon",
    "GoBGP does not run or does not answer",
    "if this lasts, kill gobgpd: the agent starts it again",
)
PORT = FaultKind("border-port", "the switch has no tunnel port for the border", "free UDP port 4789")
NEIGHBOUR_DOWN = FaultKind(
    "bgp-neighbor-down",
    "BGP neighbor {address} has no session",
    "check that it runs, has {vtep} as a neighbor in AS {local_asn}, and that TCP port 179 is open",
    explained_by=("bgp-daemon",),
    subject="{address}",
)
WRONG_AS = FaultKind(
    "bgp-wrong-as",
    "BGP neighbor {address} is in AS {actual}, not {asn}",
    "run 'plait bgp add {address} --as {actual}{options}'{details}, or correct the neighbor",
    subject="{address}",
)
UNUSED_NEIGHBOUR = FaultKind(
    "bgp-neighbor-unused",
    "it can't use BGP neighbor {address}, because {reason}",
    "{remedy}",
    subject="{address}",
)
REFUSED_ROUTE = FaultKind(
    "bgp-route-refused",
    "a route from {vtep} is not used for {segment}, because {reason}",
    "correct one of the two sides",
    subject="{segment}@{vtep}",
)
DUPLICATE = FaultKind(
    "border-duplicate",
    "{address} of {owner} in network {network!r} is also behind VTEP {vtep}",
    "change one of the two, and give each side its own range ('plait subnet set --pool')",
    subject="{network}/{address}",
)
OVERLAP = FaultKind(
    "border-overlap",
    "VTEP {vtep} announces {prefix}, which lies in this cluster's subnet {subnet} and is ignored",
    "route only between different subnets",
    subject="{subnet}",
)


def wrong_as(neighbour: BgpNeighbour, actual: int, *, is_alone: bool) -> Fault:
    """Return the fault with a command that keeps the neighbour's hosts. `is_alone`: the cluster has no other.

    A cluster takes the AS of its first neighbour, so an equal AS of its own is probably wrong, too.
    """
    options, details = "".join(f" --host {host}" for host in neighbour.hosts), ""
    if neighbour.local_asn == neighbour.asn:
        if is_alone:
            options += f" --local-as {actual}"
        else:
            details = (
                f" (if this cluster's AS {neighbour.local_asn} is wrong too, remove all neighbors first)"
            )
    return WRONG_AS(
        address=neighbour.address, asn=neighbour.asn, actual=actual, options=options, details=details
    )


def duplicates(view: View) -> Iterator[Fault]:
    """Yield a fault for each endpoint or service of this host whose MAC or address is also foreign."""
    by_network: dict[str, dict[str, str]] = {}
    for foreign in view.all(ForeignMac):
        if not foreign.is_withdrawn:
            vteps = by_network.setdefault(foreign.segment, {})
            vteps |= dict.fromkeys((foreign.mac, *foreign.ips), foreign.vtep)
    for id, vteps in by_network.items():
        if (network := view.get(Network, id)) is None:
            continue
        for own in own_addresses(view, id):
            if (address := own.ip or own.mac) in vteps:
                yield DUPLICATE(address=address, owner=own.owner, network=network.name, vtep=vteps[address])


def overlaps(view: View) -> Iterator[Fault]:
    """Yield a fault for each unshared subnet of which a foreign router announces a part."""
    lens, reported = Lens(view), set()
    for foreign in view.all(ForeignPrefix):
        subnet = overlapped_subnet(lens, foreign)
        if subnet is None or subnet.id in reported:
            continue
        reported.add(subnet.id)
        if (network := view.get(Network, subnet.network)) is not None and not network.is_shared:
            yield OVERLAP(vtep=foreign.via[0][0], prefix=foreign.prefix, subnet=subnet.prefix)
