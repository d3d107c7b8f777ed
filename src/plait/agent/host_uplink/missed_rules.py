"""The warnings about rules in DOCKER-USER that miss this host's containers. Pure."""

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from plait.model.engines.docker import GATEWAY_BRIDGE, is_of_docker
from plait.model.entities import Network, Port
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.messages import abridged
from plait.model.routing.external import Publication
from plait.model.view.records import RoutedSubnet
from plait.model.view.routed_subnets import on_uplink
from plait.model.view.view import View
from plait.net.firewall.docker_user import closing_rules, missing_translated, only_for_bridges
from plait.net.firewall.listing import Table

_LONGEST_RULE = 300


class ContainerSubnet(NamedTuple):
    """A subnet with containers of Docker's. `hidden_ports`: their own, which the switch's NAT replaces."""

    network: str
    prefix: str
    is_routed: bool = True
    should_be_routed: bool = True
    hidden_ports: frozenset[int] = frozenset()


def container_subnets(view: View) -> Iterator[ContainerSubnet]:
    """Yield the subnets whose containers leave by the host uplink."""
    for subnet in on_uplink(view):
        network, ports = view.get(Network, subnet.network), view.members("ports of network", subnet.network)
        if network is None or network.is_internal or not any(map(_leaves_by_plait, ports.values())):
            continue
        if view.get(RoutedSubnet, subnet.id) is not None:
            yield ContainerSubnet(network.name, subnet.prefix)
            continue
        hidden = frozenset(
            publication.target_port
            for publication in view.all(Publication)
            if publication.port in ports and publication.target_port != publication.number
        )
        yield ContainerSubnet(network.name, subnet.prefix, False, network.is_host_routed, hidden)


def missed_rule(
    tables: Sequence[Table], subnet: ContainerSubnet, former: Collection[str] = ()
) -> Fault | None:
    """Return a warning if a rule that closes containers misses a subnet. `former`: see `only_for_bridges`."""
    rules = closing_rules(tables, subnet.prefix)
    kind, missed = fault_kinds.RULE_ONLY_FOR_BRIDGES, list(only_for_bridges(rules, subnet.prefix, former))
    if not subnet.is_routed:
        missed += missing_translated(rules, subnet.prefix, subnet.hidden_ports)
        is_wanted = subnet.should_be_routed
        kind = fault_kinds.RULE_MISSES_OVERLAPPING if is_wanted else fault_kinds.RULE_MISSES_TRANSLATED
    if not missed:
        return None
    more = f" (and {count} more)" if (count := len(set(missed)) - 1) else ""
    return kind(
        rule=f"'{abridged(missed[0], _LONGEST_RULE)}'{more}", network=subnet.network, prefix=subnet.prefix
    )


def _leaves_by_plait(port: object) -> bool:
    if not isinstance(port, Port) or port.lacks_host_uplink:
        return False
    return is_of_docker(port) and GATEWAY_BRIDGE not in port.foreign_networks
