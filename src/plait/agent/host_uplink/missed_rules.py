"""The warnings about rules in DOCKER-USER that miss this host's containers. Pure."""

from collections.abc import Iterator, Sequence

from plait.model.docker import is_of_docker
from plait.model.entities import Network, Port
from plait.model.external import Publication
from plait.model.view.records import RoutedSubnet
from plait.model.view.routed_subnets import on_uplink
from plait.model.view.view import View
from plait.net.firewall.docker_user import missing_translated, only_for_bridges


def missed_rules(view: View, rules: Sequence[str]) -> Iterator[str]:
    """Yield a warning for each subnet of Docker's containers that one of the closing rules misses."""
    for subnet in on_uplink(view) if rules else ():
        network, ports = view.get(Network, subnet.network), view.members("ports of network", subnet.network)
        if network is None or not any(
            isinstance(each, Port) and is_of_docker(each) for each in ports.values()
        ):
            continue
        if network.is_internal:
            continue
        missed = list(only_for_bridges(rules, subnet.prefix))
        reason = f"which is on no bridge of Docker's: add the same rule for {subnet.prefix}"
        if view.get(RoutedSubnet, subnet.id) is None:
            published = (each for each in view.all(Publication) if each.port in ports)
            hidden = {each.target_port for each in published if each.target_port != each.number}
            missed += missing_translated(rules, subnet.prefix, hidden)
            reason = (
                f"whose subnet {subnet.prefix} is public or overlaps another on this host: choose another"
                if network.is_host_routed
                else "whose addresses the host does not see: run 'plait host-uplink set --routed'"
            )
        if missed:
            more = f" (and {count} more)" if (count := len(set(missed)) - 1) else ""
            yield f"firewall rule '{missed[0][:300]}'{more} misses network {network.name!r}, {reason}"
