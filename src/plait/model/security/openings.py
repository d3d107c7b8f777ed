"""The addresses that a DNS answer opens for a rule with a domain."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from plait.model import checks
from plait.model.entities import LiveHost
from plait.model.routing.topology import Span, span
from plait.model.security.domains import after_nat64, covering, is_public
from plait.model.security.policy import Rule


class OwnAddresses(NamedTuple):
    """The addresses of hosts, each with the host's `site_ports`, and the prefixes of Plait's networks."""

    of_hosts: Mapping[str, tuple[int, ...]] = {}
    prefixes: frozenset[Span] = frozenset()

    @classmethod
    def of(cls, hosts: Collection[LiveHost], prefixes: Iterable[str]) -> "OwnAddresses":
        ranges = [each for host in hosts if host.direct is not None for each in host.direct.ranges]
        others = (*(each.public for each in ranges), *(vtep for host in hosts for vtep in host.vteps))
        of_hosts: dict[str, tuple[int, ...]] = {}
        for host in hosts:
            for address in (*host.addresses, *host.public_addresses):
                # Hosts may share an address, such as that of Docker's bridge.
                shared = of_hosts.get(address, host.site_ports)
                of_hosts[address] = tuple(port for port in host.site_ports if port in shared)
        return cls(
            {**dict.fromkeys(others, ()), **of_hosts},
            frozenset(map(span, (*prefixes, *(each.prefix for each in ranges)))),
        )


class Opening(NamedTuple):
    """With a `refusal`, an address is closed except at `tcp_ports`. Without one, the whole rule applies."""

    refusal: str = ""
    tcp_ports: tuple[int, ...] = ()

    def admits(self, tcp_port: int | None) -> bool:
        return not self.refusal or tcp_port in self.tcp_ports


def opening(address: str, cidr: str | None, own: OwnAddresses) -> Opening:
    """Return how far an answer opens an address for a rule with a domain, and with this prefix.

    The owner of a domain chooses its answers, so they must not open what only this cluster can reach. Agents,
    `why`, rehearsals and recordings all decide by this function. Raises Invalid.
    """
    if cidr is not None:
        return Opening("" if span(cidr).covers(span(address)) else f"{address} is not in {cidr}")
    plain = str(after_nat64(address))
    if plain in own.of_hosts:
        return Opening(f"{address} is a host's own address", own.of_hosts[plain])
    if not is_public(address):
        return Opening(f"{address} is not a public address")
    is_inside = any(prefix.covers(span(plain)) for prefix in own.prefixes)
    return Opening(f"{address} is in one of Plait's networks" if is_inside else "")


def stand_ins(name: str, rules: Iterable[Rule]) -> Iterator[str]:
    """Yield an address in each prefix in which a rule expects a name, for questions without the DNS."""
    domains = set(covering(name))
    for rule in rules:
        if rule.cidr is not None and rule.domain in domains:
            prefix = checks.prefix(rule.cidr)
            yield str(prefix[prefix.num_addresses // 2])
