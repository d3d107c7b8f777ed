"""The warnings about rules in DOCKER-USER that miss this host's containers. Pure."""

from collections.abc import Iterator, Sequence

from plait.model import fault_kinds
from plait.model.docker import GATEWAY_BRIDGE, is_of_docker
from plait.model.entities import Network, Port
from plait.model.external import Publication
from plait.model.faults import Fault
from plait.model.view.records import RoutedSubnet
from plait.model.view.routed_subnets import on_uplink
from plait.model.view.view import View
from plait.net.firewall.docker_user import missing_translated, only_for_bridges

_LONGEST_RULE = 300


def missed_rules(view: View, rules: Sequence[str]) -> Iterator[Fault]:
    """Yield a warning for each subnet of Docker's containers that one of the closing rules misses."""
    for subnet in on_uplink(view) if rules else ():
        network, ports = view.get(Network, subnet.network), view.members("ports of network", subnet.network)
        if network is None or network.is_internal or not any(map(_leaves_by_plait, ports.values())):
            continue
        kind, missed = fault_kinds.RULE_ONLY_FOR_BRIDGES, list(only_for_bridges(rules, subnet.prefix))
        if view.get(RoutedSubnet, subnet.id) is None:
            published = (publication for publication in view.all(Publication) if publication.port in ports)
            hidden = {
                publication.target_port
                for publication in published
                if publication.target_port != publication.number
            }
            missed += missing_translated(rules, subnet.prefix, hidden)
            is_wanted = network.is_host_routed
            kind = fault_kinds.RULE_MISSES_OVERLAPPING if is_wanted else fault_kinds.RULE_MISSES_TRANSLATED
        if missed:
            more = f" (and {count} more)" if (count := len(set(missed)) - 1) else ""
            yield kind(
                rule=f"'{missed[0][:_LONGEST_RULE]}'{more}", network=network.name, prefix=subnet.prefix
            )


def _leaves_by_plait(port: object) -> bool:
    return isinstance(port, Port) and is_of_docker(port) and GATEWAY_BRIDGE not in port.foreign_networks
