"""DNS in observations: the names that ports have resolved to outside addresses, and refused queries."""

from collections import OrderedDict
from ipaddress import ip_address, ip_network

from msgspec.structs import replace

from plait.features.dns.resolver.outside_answers import RefusedName, ResolvedName
from plait.model.entities import Network, Port, Subnet
from plait.model.health.observation import Cause, End, Filter, Reason, Sample, Selector, Verdict
from plait.model.networks.host_address import any_resolver, resolver_of
from plait.model.security.policy import Direction, Protocol
from plait.model.view.view import View
from plait.wire.dns import PORT

MAX_OF_PORT = 1024
MAX_OF_ADDRESS = 8


class ResolvedNames:
    """For each local port, its last `MAX_OF_PORT` names, and those of as many addresses, newest first."""

    def __init__(self) -> None:
        self._of_port: dict[str, OrderedDict[str, tuple[str, ...]]] = {}
        self.lookups: dict[str, OrderedDict[str, None]] = {}

    def add(self, resolved: ResolvedName) -> None:
        lookups = self.lookups.setdefault(resolved.port, OrderedDict())
        lookups[resolved.name] = None
        if len(lookups) > MAX_OF_PORT:
            lookups.popitem(last=False)
        names = self._of_port.setdefault(resolved.port, OrderedDict())
        for address in resolved.addresses:
            names[address] = tuple(dict.fromkeys((resolved.name, *names.get(address, ()))))[:MAX_OF_ADDRESS]
            names.move_to_end(address)
        while len(names) > MAX_OF_PORT:
            names.popitem(last=False)

    def forget(self, port: str) -> None:
        self._of_port.pop(port, None)
        self.lookups.pop(port, None)

    def named(self, sample: Sample) -> Sample:
        """Return a sample with the names of its destination, if that is outside. Its `domain` stays."""
        end, names = sample.destination, self._of_port.get(sample.source.port or "")
        if names is None or end.port is not None or end.address not in names:
            return sample
        domain = end.domain or names[end.address][0]
        others = tuple(name for name in names[end.address] if name != domain)
        return replace(sample, destination=replace(end, domain=domain, other_domains=others))


def refusal_sample(view: View, port: Port, refused: RefusedName, filter: Filter) -> Sample | None:
    """Return a refused query as a drop, between the port's first address and its resolver.

    Returns None if the filter does not select it.
    """
    protocol = Protocol.TCP if refused.by_tcp else Protocol.UDP
    first, last = filter.ports or (PORT, PORT)
    if filter.verdict is Verdict.ALLOW or filter.protocol not in (Protocol.ANY, protocol):
        return None
    if not port.addresses or not first <= PORT <= last:
        return None
    network, source = view.get(Network, port.network), port.addresses[0]
    subnet, version = view.get(Subnet, source.subnet), 6 if ":" in source.address else 4
    resolver = (network and subnet and resolver_of(network, subnet)) or any_resolver(version=version)
    is_selected = (
        filter.family in (None, version)
        and _has_port(filter.source, port)
        and _has_address(filter.destination, resolver)
        and (_has_port(filter.endpoint, port) or _has_address(filter.endpoint, resolver))
    )
    if not is_selected:
        return None
    return Sample(
        verdict=Verdict.DROP,
        cause=Cause(Reason.NAME_REFUSED, Direction.EGRESS, refused.group),
        protocol=protocol.value,
        source=End(source.address, None, port.id),
        destination=End(resolver, PORT, domain=refused.name),
    )


def _has_port(selector: Selector, port: Port) -> bool:
    is_named = selector.has_port(port.id, port.groups) or port.network in selector.networks
    return is_named or any(_has_address(selector, each) for each in port.ips)


def _has_address(selector: Selector, address: str) -> bool:
    return not selector or any(ip_address(address) in ip_network(each) for each in selector.prefixes)
