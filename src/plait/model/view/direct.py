"""The hosts and endpoints that take part in the transport `direct`. All hosts compute the same result.

Rule 1: a host that encrypts, or migrates to encryption, takes no part.
Rule 2: a host takes no part while its range holds another host's range or underlay address. Behind a
NAT its range is the NAT's address, which no second host may have.
"""

from collections.abc import Collection, Iterator, Mapping, Set
from hashlib import blake2b

from plait.model.entities import LiveHost
from plait.model.networks.segments import LAST_NUMBER, OWN_NUMBER, DirectLink
from plait.model.routing.topology import Span, span
from plait.model.view.records import ResolvedEndpoint


def usable_links(hosts: Collection[LiveHost]) -> dict[str, DirectLink]:
    """Return the links of the hosts that take part, by name."""
    links = {
        host.name: host.direct
        for host in hosts
        if host.direct is not None and not host.encryption and not host.other_vtep
    }
    in_conflict = {name for name, _ in conflicts(hosts)} if links else set()
    return {name: link for name, link in links.items() if name not in in_conflict}


def conflicts(hosts: Collection[LiveHost]) -> Iterator[tuple[str, str]]:
    """Yield each host whose range shares addresses with another one, and that host."""
    places = [(span(host.vtep), True, host.name) for host in hosts]
    ranges = ((host.name, each) for host in hosts if host.direct for each in host.direct.ranges)
    places += [(span(each.nat or each.prefix), False, name) for name, each in ranges]
    around: list[tuple[Span, str]] = []
    for place, is_vtep, name in sorted(places):
        while around and not around[-1][0].covers(place):
            around.pop()
        for _, holder in around:
            yield holder, name
            if not is_vtep:
                yield name, holder
        if not is_vtep:
            around.append((place, name))


def direct_address(endpoint: ResolvedEndpoint, version: int) -> str | None:
    """Return the endpoint's first address of an IP version, which its underlay address represents."""
    own = (each for each in endpoint.ips if (":" in each) == (version == 6))
    return next((each for each in own if endpoint.mac_of(each) == endpoint.mac), None)


def numbers_of(link: DirectLink, current: Mapping[str, int], ports: Set[str]) -> dict[str, int]:
    """Return a number for each port, as long as there are any: those of `current` stay.

    The search for a free number begins at a digest of the port's id. The lowest free number would be that of
    the port that left last, and a host whose view is behind would take the new endpoint for that one.
    """
    first = OWN_NUMBER + 1
    size = min((each.last_number for each in link.ranges), default=LAST_NUMBER) - OWN_NUMBER
    holders = {
        number: port for port, number in current.items() if port in ports and 0 <= number - first < size
    }
    for port in sorted(ports - set(holders.values()))[: size - len(holders)]:
        place = int.from_bytes(blake2b(port.encode(), digest_size=4).digest(), "big")
        while first + place % size in holders:
            place += 1
        holders[first + place % size] = port
    return {port: number for number, port in holders.items()}
