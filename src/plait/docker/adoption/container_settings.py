"""The state in a container's network namespace that the replacement of its interface would destroy. Pure.

Rule 1: no step begins if Docker would refuse to connect a container, because it would refuse the return, too.
Rule 2: a route, an address or a rule that Docker has not given the interface is an obstacle. Nothing is
restored, because packets would take the default route until then.
Rule 3: a socket or a multicast group only loses access, so it is a warning.

Source: moby 20.10 to 29, libnetwork/osl (`checkRouteConflict`, `programGateway`, `generateIfaceName`).
"""

import re
from collections.abc import Iterator
from typing import NamedTuple

from plait.docker.adoption.checks import gateways
from plait.docker.adoption.facts import Kernel, Server
from plait.docker.adoption.plan import Finding, Plan, Risk
from plait.docker.driver.protocol import HONOURS_NAMES
from plait.frontends.engines.labels import ROUTES
from plait.model.checks import Invalid
from plait.model.engines.docker import DRIVER, NetworkDefinition
from plait.model.messages import Message
from plait.model.networks.host_address import RESOLVERS
from plait.model.routing.topology import span
from plait.net.devices.inventory import Inventory
from plait.net.docker.containers import Container
from plait.net.firewall.matches import Packet, outcomes
from plait.net.firewall.mentions import names_device, with_sets

_REUSES_NAMES = 28
"""From this version on, Docker gives an interface the lowest free number."""
_ROUTE = re.compile(r"(?:[a-z]+ )??(default|[0-9a-f]*[.:][0-9a-f.:/]*)(?!\S)")
_USUAL_GROUP = re.compile(r"224\.0\.0\.1|ff0[125]::[12]|ff02::1:ff.*")
_DNAT = re.compile(r"-j (DNAT|REDIRECT)\b.*|\b(dnat|redirect)\b.*")
_QUERY = Packet("udp", 53, departure="lo", destination="127.0.0.11")


class _Route(NamedTuple):
    """A line of `ip route`. `destination`: a prefix or "default"."""

    line: str
    destination: str

    def value(self, key: str) -> str:
        found = re.search(rf" {key} (\S+)", self.line)
        return found[1] if found else ""

    @property
    def version(self) -> int:
        return 6 if ":" in self.line or self.value("pref") else 4

    @property
    def takes_dockers_place(self) -> bool:
        """Whether it is a default route with the table and the metric of Docker's."""
        is_default = self.destination == "default" and not self.value("table")
        return is_default and self.value("metric") == ("1024" if self.version == 6 else "")


def check(plan: Plan, server: Server, kernel: Kernel) -> None:
    """Add the findings for the running containers of each step."""
    for step in plan.steps:
        for container in server.reconnected(step.adoption.wanted):
            inside = kernel.containers[container.id]
            if inside.addresses:  # Otherwise it has ended, or `Kernel.failures` has the reason.
                plan.note(_ContainerCheck(server, container, inside, step.adoption.wanted).findings())


class _ContainerCheck:
    """One running container, the `inside` of its namespace, and the network that replaces one of its own."""

    def __init__(
        self, server: Server, container: Container, inside: Inventory, wanted: NetworkDefinition
    ) -> None:
        self._server = server
        self._container = container
        self._inside = inside
        self._wanted = wanted
        self._endpoint = container.networks[wanted.name]
        self._present = server.networks[wanted.name].definition
        self._subject = f"container {container.name!r}"
        self._sharing = server.in_namespace_of(container)
        self._together = " and ".join(repr(member.name) for member in self._sharing)
        self._stop = f"stop {self._together} until the network is replaced"
        self._routes = [_Route(line, found[1]) for line in inside.routes if (found := _ROUTE.match(line))]
        self._gateways = {
            at for end in container.networks.values() for at in (end.gateway, end.gateway_v6) if at
        }
        for network in server.networks.values():
            self._gateways |= gateways(network.definition)

    def findings(self) -> Iterator[Finding]:
        own = self._endpoint.address, self._endpoint.address_v6
        devices = [device for device, address in self._addresses() if address in own]
        if not devices:
            yield self._risk(f"lacks its address in network {self._wanted.name!r}, and would get it again")
            return
        device = devices[0]
        for route in self._routes:
            if self._conflicts(route) and not names_device(route.line, device):
                problem = (
                    f"Docker can't connect {self._subject} again, because it has the route '{route.line}'"
                )
                yield Invalid(problem, self._stop)
                return
        yield from self._of_routes(device)
        for kind, line in self._settings_of(device):
            yield self._risk(f"would lose its {kind} '{line}'")
        yield from self._of_rules(device)
        yield from self._of_dns()
        if deaf := list(self._listeners(device)):
            problem = f"{self._subject} will receive nothing at {', '.join(deaf)}"
            yield Message(problem, f"afterwards restart {self._together}")

    def _risk(self, problem: str, remedy: str = "") -> Risk:
        return Risk(f"{self._subject} {problem}", remedy or self._stop)

    def _addresses(self) -> Iterator[tuple[str, str]]:
        """Yield the devices and addresses, without those that the kernel assigns itself."""
        for line in self._inside.addresses:
            _, device, family, address, *flags = line.split()
            if family == "inet" or not {"link", "dynamic"}.intersection(flags):
                yield device, address.partition("/")[0]

    # -- routes

    def _conflicts(self, route: _Route) -> bool:
        prefixes = [span(prefix) for prefix in (*self._present.prefixes, *self._wanted.prefixes)]
        if route.destination == "default":
            gets_gateway = not self._wanted.is_internal and any(p.version == route.version for p in prefixes)
            return gets_gateway and route.takes_dockers_place and route.value("via") not in self._gateways
        # The planner keeps Docker's networks apart.
        networks = (
            self._server.networks.get(name) for name in self._container.networks if name != self._wanted.name
        )
        if route.value("table") or any(n and route.destination in n.definition.prefixes for n in networks):
            return False
        return any(map(span(route.destination).overlaps, prefixes))

    def _of_routes(self, device: str) -> Iterator[Finding]:
        for route in self._routes:
            if not names_device(route.line, device) or route.value("proto") in ("kernel", "ra"):
                continue
            via, problem = route.value("via"), f"would lose its route '{route.line}'"
            if via in self._gateways and route.takes_dockers_place:
                continue
            if via in self._gateways and self._present.driver == DRIVER and not route.value("table"):
                # Plait's driver gives such routes, to its resolver and to its routers' other subnets.
                if route.destination == "default" or not any(
                    span(route.destination).covers(span(at)) for at in RESOLVERS
                ):
                    yield f"{self._subject} {problem}"
            elif via and via not in self._gateways and self._wanted.driver == DRIVER:
                yield self._risk(problem, f"{self._stop}, and give the container at {via} the label {ROUTES}")
            else:
                yield self._risk(problem)
        has_default = any(route.takes_dockers_place and route.version == 4 for route in self._routes)
        if self._endpoint.gateway and not self._wanted.is_internal and not has_default:
            yield self._risk("has removed Docker's default route, and would get it again")

    # -- other settings

    def _settings_of(self, device: str) -> Iterator[tuple[str, str]]:
        end, inside = self._endpoint, self._inside
        given = end.address, end.address_v6, *((end.ipam and end.ipam.link_local) or ())
        for holder, address in self._addresses():
            if holder == device and address not in given:
                yield "address", address
        for name in (line.split()[1].rstrip(":") for line in inside.links):
            if name.endswith(f"@{device}"):
                yield "device", name
        for kind, lines in (("neighbour", inside.neighbours), ("traffic control", inside.traffic_control)):
            yield from ((kind, line) for line in lines if names_device(line, device))

    def _of_rules(self, device: str) -> Iterator[Risk]:
        """Yield the first rule that would miss the new interface. Its index is new, and often its name."""
        inside = self._inside
        names = {re.split("[@:]", line.split()[1])[0] for line in inside.links}
        stem = device.rstrip("0123456789")
        is_lowest = all(f"{stem}{number}" in names for number in range(int(device.removeprefix(stem) or 0)))
        is_given = device == self._endpoint.interface_name and self._server.version >= HONOURS_NAMES
        keeps_name = is_given or (self._server.version[0] >= _REUSES_NAMES and is_lowest)
        rules = [rule for listed in inside.routing_rules.values() for rule in listed]
        for table in inside.tables:
            rules += table.declarations
            for chain in table.chains.values():
                rules += (with_sets(table, rule, inside.device_sets) for rule in chain.rules)
        for rule in rules:
            is_by_name = names_device(rule, device) and not names_device(rule, f"{stem}999")
            is_by_index = re.search(r'\b([io]if|device) (!= )?["{]', rule)
            if is_by_name and (is_by_index or not keeps_name):
                yield self._risk(f"has the rule '{rule}', which would miss its new interface")
                return

    def _of_dns(self) -> Iterator[Risk]:
        """Plait's resolver relays through the namespace's NAT only with NET_ADMIN, and not as the client."""
        if self._wanted.driver != DRIVER or self._present.driver == DRIVER:
            return
        rules = [rule for rule in self._inside.rules if not rule.startswith("-A PREROUTING")]
        is_relayed = any(member.host_config.has_net_admin for member in self._sharing)
        for rule in filter(_DNAT.search, rules):
            accepting = _DNAT.sub("-j ACCEPT" if rule.startswith("-A ") else "accept", rule)
            if "127.0.0.11:" in rule or not any(outcomes(accepting, _QUERY)):
                continue
            problem = f"has the rule '{rule}', which Plait's resolver may pass by"
            if not is_relayed:
                yield self._risk(problem, "give it NET_ADMIN")
            elif any(re.search(r"-m (owner|cgroup)|\b(sk[ug]id|cgroup)", other) for other in rules):
                yield self._risk(problem, "exempt its DNS filter by a mark, and not by its user")

    def _listeners(self, device: str) -> Iterator[str]:
        for kind, *words in map(str.split, self._inside.sockets):
            for word in words:
                if f"%{device}:" in word or word.endswith(f":{device}"):
                    yield f"its {kind} socket {word}"
        for _, holder, family, group, *_ in map(str.split, self._inside.groups):
            if holder == device and family != "link" and not _USUAL_GROUP.fullmatch(group):
                yield f"its multicast group {group}"
