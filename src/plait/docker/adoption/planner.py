"""The steps for a selection of networks. Pure.

Rule 1: networks of two hosts become one only by consent, never by their names alone.
Rule 2: no two networks of this host overlap afterwards, but for a moved project's and another one's bridge.
"""

import random
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from ipaddress import IPv4Network
from itertools import islice

from msgspec.structs import replace

from plait.docker.adoption import changes, checks, shown_ports
from plait.docker.adoption.facts import Cluster, ClusterNetwork, Selection, Server
from plait.docker.adoption.plan import Action, Finding, Plan, Step
from plait.docker.adoption.records import Adoption, Swap
from plait.frontends.engines import options
from plait.frontends.engines.provisioning import choose_prefix
from plait.model.checks import Invalid
from plait.model.engines.docker import (
    BRIDGE,
    COMPOSE_HASH,
    COMPOSE_PROJECT,
    DRIVER,
    AddressPool,
    NetworkDefinition,
    is_of_docker,
    plait_name,
)
from plait.model.entities import DEFAULT_PROJECT
from plait.model.messages import Message
from plait.model.routing.host_uplink import EVERY_ADDRESS
from plait.model.routing.topology import span

_OWNERSHIP = (COMPOSE_PROJECT, COMPOSE_HASH)
"""The labels by which Compose removes or replaces a network."""
_IP_VERSIONS = (options.ENABLE_IPV4, options.ENABLE_IPV6)
_DEFAULT_ROUTE_BITS = 7
"""A shorter prefix is a part of a default route, such as a VPN's 0.0.0.0/1."""
PROJECT_OPTION, _GATEWAY = "plait.project", "plait.gateway"


class Planner:
    """Adds steps to `plan`. Methods raise Invalid only for a selection that names nothing."""

    def __init__(
        self, server: Server, cluster: Cluster, *, renumber: bool = False, docker_gateway: bool = False
    ) -> None:
        self.server = server
        self.plan = Plan(has_host_uplink=cluster.has_host_uplink)
        self._cluster = cluster
        self._renumber = renumber
        self._docker_gateway = docker_gateway
        self._selected: list[str] = []
        self._moved: str | None = None
        """The project of a `ProjectPlanner`. Its move only warns of losses that open nothing."""
        self._changed: dict[str, NetworkDefinition] = {}
        """The bridges that its files define differently, as they define them."""
        self._of_files = {name: adoption.of_files for name, adoption in server.adoptions.items()}
        self._chance = random.Random(server.host)
        """A dry run names the same subnets as the real one, so that a firewall can be prepared."""
        self._after = {name: adoption.wanted for name, adoption in server.adoptions.items()}
        """This host's networks after the steps so far."""
        self._after |= {
            name: n.definition for name, n in server.networks.items() if n.definition.driver != "null"
        }

    def adopt(self, selection: Selection) -> None:
        """Adopt networks of this host, and join none to another host's."""
        server = self.server
        projects = {name: server.projects(name) for name in (*server.networks, *server.adoptions)}
        self._selected = selection.among(projects, "Docker has no network")
        for name in self._selected:
            if not selection.names and self._stays(name):
                continue
            with self._noting(name):
                if self._renumber:
                    self._adopt_renumbered(name)
                elif not self._is_adopted(name):
                    self._adopt_alone(name)

    def join(self, host: str, selection: Selection) -> None:
        """Join networks that another host has adopted."""
        networks = self._cluster.networks.values()
        offered = {shared.bridges[host].name: shared for shared in networks if host in shared.bridges}
        if host == self.server.host or not offered:
            hosts = sorted({other for shared in networks for other in shared.bridges} - {self.server.host})
            remedy = f"choose from {', '.join(hosts)}" if hosts else "run 'plait docker adopt' there first"
            raise Invalid(f"{host!r} is no other host with an adopted network", remedy)
        projects = {name: shared.projects for name, shared in offered.items()}
        self._selected = selection.among(projects, f"{host} has adopted no network")
        for name in self._selected:
            with self._noting(name):
                if self._own_network(name) is not offered[name] or not self._is_adopted(name):
                    self._join(self._bridge(name, offered[name].bridges[host]), offered[name])

    @contextmanager
    def _noting(self, name: str, aim: str = "be adopted") -> Iterator[None]:
        try:
            yield
        except Invalid as error:
            self.plan.note([Invalid(Message.quoting(error, after=f"network {name!r} can't {aim}: "))])

    # -- the present state

    def _stays(self, name: str) -> bool:
        """Whether a network is of a kind that is left out unless it is named."""
        present = self.server.networks.get(name)
        if present is None or name in self.server.adoptions:
            return False
        reason, driver = checks.foreign_kind(present), present.definition.driver
        if reason and driver not in ("host", "null") and self.server.members(name):
            self.plan.note([f"network {name!r} stays as it is, because {reason}"])
        return bool(reason) or driver == DRIVER

    def _is_adopted(self, name: str) -> bool:
        """Whether a network needs no step; then the plan lists it."""
        adoption, present = self.server.adoptions.get(name), self.server.networks.get(name)
        if adoption is None or adoption.swap or present is None or present.definition.driver != DRIVER:
            return False
        if self._docker_gateway and not (adoption.wanted.is_internal or self._had_docker_gateway(name)):
            raise Invalid(
                "it is adopted without --docker-gateway", f"run 'plait docker adopt --undo {name}' first"
            )
        self.plan.networks[name] = adoption.wanted.options[options.NETWORK]
        return True

    def _had_docker_gateway(self, name: str) -> bool:
        adoption = self.server.adoptions.get(name)
        if adoption is not None and name in self._changed and _GATEWAY in adoption.bridge.options:
            return False  # The files have asked for it, so they decide.
        return adoption is not None and adoption.wanted.options.get(_GATEWAY) == "docker"

    def _own_network(self, name: str) -> ClusterNetwork | None:
        """Return the network in Plait that a network of this host stands for, or stood for."""
        if name in self.server.adoptions:
            return self._cluster.networks.get(self.server.adoptions[name].network)
        id = self.server.networks[name].id if name in self.server.networks else None
        networks = self._cluster.networks.values()
        return next((own for own in networks if any(docker.id == id for docker in own.dockers)), None)

    def _bridge(self, name: str, model: NetworkDefinition | None = None) -> NetworkDefinition:
        """Return the bridge that this host has or had, or else the one that it would make of a `model`."""
        present, defaults = self.server.networks.get(name), self.server.defaults
        if present is not None and (reason := checks.foreign_kind(present)):
            raise Invalid(reason, "connect its containers to a network of your own")
        if name in self._changed:
            return self._changed[name]
        if name in self.server.adoptions and (present is None or present.definition.driver == DRIVER):
            return self.server.adoptions[name].bridge
        if present is not None:
            return replace(self._after[name], driver=BRIDGE)
        assert model is not None
        given, has_ipv6 = defaults.options | model.options, model.has_ipv6 or defaults.has_ipv6
        return replace(model, name=name, driver=BRIDGE, options=given, has_ipv6=has_ipv6)

    # -- steps

    def _adopt_alone(self, name: str) -> None:
        bridge, own = self._bridge(name), self._own_network(name)
        if own is None and options.NETWORK in bridge.options:
            own = self._cluster.named(
                options.read(driver_options(bridge)).project, bridge.options[options.NETWORK]
            )
        if own is not None and not self._has_outlived(bridge, own):
            self._join(bridge, own, action="adopt")
            return
        for other in self._overlapping(bridge):
            raise Invalid(f"it overlaps network {other!r}", "add --renumber")
        if own is not None:
            self._check_replacement(own, bridge)
        wanted = self._on_plait(bridge, self._free_name(bridge) if own is None else own.network.name)
        self._add("adopt", Adoption(bridge=bridge, wanted=wanted))

    def _check_replacement(self, own: ClusterNetwork, bridge: NetworkDefinition) -> None:
        """A network with ties stays in Plait, with its subnets. Raises Invalid."""
        if not own.ties:
            lost = "any services and settings that commands have given it"
            self.plan.note([f"network {bridge.name!r} is created anew, without {lost}"])
        elif subnets := ", ".join(changes.other_subnets(own, bridge)):
            raise Invalid(
                f"it can't get the {subnets} beside {' and '.join(own.ties)}",
                "remove that first, as 'plait router list' and 'plait router show' name it",
            )

    def _has_outlived(self, bridge: NetworkDefinition, own: ClusterNetwork) -> bool:
        """Whether a network of this host alone has returned as a bridge with other settings."""
        former, present = self.server.adoptions.get(bridge.name), self.server.networks.get(bridge.name)
        if former is None or present is None or present.definition.driver != BRIDGE or former.swap:
            return False
        return former.is_made and self._is_replaceable(own) and not changes.is_local(former.bridge, bridge)

    def _is_replaceable(self, own: ClusterNetwork) -> bool:
        """Whether a network in Plait exists only for one Docker network of this host."""
        is_made = len(own.dockers) <= 1 and all(docker.is_made for docker in own.dockers)
        return is_made and own.hosts <= {self.server.host} and all(map(is_of_docker, own.ports))

    def _adopt_renumbered(self, name: str) -> None:
        bridge, own = self._renumbered(self._bridge(name)), self._own_network(name)
        if own is not None and (hosts := sorted(own.hosts - {self.server.host})):
            raise Invalid(
                f"{name!r} can't be renumbered while {hosts[0]} shares it",
                f"run 'plait docker adopt --undo {name}' there first",
            )
        if own is not None:
            self._check_replacement(own, bridge)
        wanted = self._on_plait(bridge, self._free_name(bridge) if own is None else own.network.name)
        self._add("adopt" if own is None else "renumber", Adoption(bridge=bridge, wanted=wanted))

    def _join(self, bridge: NetworkDefinition, shared: ClusterNetwork, *, action: Action = "join") -> None:
        name, network = bridge.name, shared.network
        if bridge.is_internal != network.is_internal:
            raise Invalid(f"either it or {network.name!r} in Plait is internal", "make both alike")
        pools = tuple(AddressPool(subnet.prefix, subnet.gateway or "") for subnet in shared.subnets)
        if sorted(pool.prefix for pool in pools) != bridge.prefixes:
            versions = {span(pool.prefix).version for pool in pools}
            bridge = replace(bridge, pools=pools, has_ipv4=4 in versions, has_ipv6=6 in versions)
        others = sorted(shared.hosts - {self.server.host})
        where = others[0] if others else "this host"
        self._make_room(bridge, f"run 'plait docker adopt --renumber {name}' on {where} first")
        wanted = self._on_plait(bridge, network.name)
        given = {key: value for key, value in wanted.options.items() if key not in options.OF_ALL_HOSTS}
        given |= {} if network.project == DEFAULT_PROJECT else {PROJECT_OPTION: network.project}
        is_same = self._own_network(name) is shared and self._after[name].driver == DRIVER
        former = self.server.adoptions.get(name)
        adoption = Adoption(
            bridge=bridge,
            wanted=replace(wanted, pools=pools, options=given),
            network=network.id,
            is_made=any(docker.is_made for docker in shared.dockers)
            or (former is not None and former.network == network.id and former.is_made),
            swap=Swap(keeps_addresses=is_same or not others),
        )
        if not is_same:
            self.plan.note(checks.of_merger(self.server, name, shared))
        self._add(action, adoption)

    def _make_room(self, wanted: NetworkDefinition, remedy: str) -> None:
        """Renumber the networks that overlap a new one. `remedy`: for an overlap that has to stay."""
        for route in self.server.routes:
            is_new = wanted.name not in self._after or not _overlap(self._after[wanted.name], route.prefix)
            if is_new and span(route.prefix).bits >= _DEFAULT_ROUTE_BITS and _overlap(wanted, route.prefix):
                raise Invalid(f"it overlaps this host's route to {route.prefix} by {route.device}", remedy)
        for name in self._overlapping(wanted):
            other, present = self._after[name], self.server.networks.get(name)
            problem = f"it overlaps this host's network {name!r} ({', '.join(other.prefixes)})"
            is_adopted = other.driver == DRIVER and name in self.server.adoptions
            if not self._renumber and self._is_unrelated_bridge(name):
                clash = f"network {wanted.name!r} overlaps {name!r}, so the host won't reach its containers"
                self.plan.note([Message(clash, f"--renumber gives {name!r} a new subnet")])
                continue
            if not is_adopted and (present is None or other.driver != BRIDGE or checks.foreign_kind(present)):
                raise Invalid(problem, remedy)
            if not self._renumber:
                raise Invalid(problem, f"add --renumber to give {name!r} a new subnet, or {remedy}")
            if is_adopted:
                self._adopt_renumbered(name)
            else:
                bridge = self._renumbered(other)
                self._add("renumber", Adoption(bridge=bridge, wanted=bridge))

    def _is_unrelated_bridge(self, name: str) -> bool:
        """Whether a project is moved, and no container of it needs this network."""
        is_bridge = name in self.server.networks and self._after[name].driver == BRIDGE
        return is_bridge and self._moved is not None and self._moved not in self.server.projects(name)

    def _add(self, action: Action, adoption: Adoption) -> None:
        name = adoption.name
        earlier = [step.adoption for step in self.plan.steps if step.name == name]
        former = replace(earlier[-1], swap=None) if earlier else _present(self.server, name)
        if former is not None and former.is_on_plait and not earlier and (own := self._own_network(name)):
            former = replace(former, network=own.network.id)
        adoption = replace(adoption, swap=replace(adoption.swap or Swap(), former=former))
        adoption = replace(adoption, of_files=self._of_files.get(name, ()))
        if action == "change" and adoption.swap and name in self.server.networks:
            adoption = replace(adoption, swap=replace(adoption.swap, outdated=self.server.networks[name].id))
        self.plan.steps.append(_step(self.server, action, adoption))
        self.plan.note(checks.of_swap(self.server, adoption))
        self._after[name] = adoption.wanted
        if adoption.is_on_plait:
            self.plan.networks[name] = adoption.wanted.options[options.NETWORK]
            self.plan.note(checks.of_driver(self.server, self._cluster, adoption))
            unshown = shown_ports.findings(self.server, adoption.wanted)
            self.plan.note(unshown if self._moved is None else map(_as_warning, unshown))

    # -- definitions

    def _on_plait(self, bridge: NetworkDefinition, name: str) -> NetworkDefinition:
        """Return the network that behaves as a bridge does. Raises Invalid for an option that it can't."""
        given = driver_options(bridge) | {options.NETWORK: name}
        is_asked = self._docker_gateway and bridge.name in self._selected
        if (is_asked or self._had_docker_gateway(bridge.name)) and not bridge.is_internal:
            given[_GATEWAY] = "docker"
        requested = options.read(given)
        if not (bridge.is_internal or requested.external or requested.has_docker_gateway):
            if bridge.name in self._after and self._cluster.has_host_uplink:
                given.setdefault("plait.metadata", "true")
            if not (self.server.has_proxy or bridge.has_ipv6 or requested.listen):
                given.pop(options.HOST_BINDING, None)
                given[options.LISTEN] = EVERY_ADDRESS[4]  # Only Docker's proxy serves clients of IPv6.
        ends = [container.networks[bridge.name] for container in self.server.members(bridge.name)]
        gateways = [gateway for end in ends for gateway in (end.gateway, end.gateway_v6) if gateway]

        def with_gateway(pool: AddressPool) -> AddressPool:
            in_force = (gateway for gateway in gateways if span(pool.prefix).covers(span(gateway)))
            return replace(pool, gateway=pool.gateway or next(in_force, ""))

        labels = {key: value for key, value in bridge.labels.items() if key not in _OWNERSHIP}
        pools = tuple(map(with_gateway, bridge.pools))
        return replace(bridge, driver=DRIVER, options=given, labels=labels, pools=pools)

    def _free_name(self, bridge: NetworkDefinition) -> str:
        """Return a name in Plait that joins a network to no other."""
        project = bridge.options.get(PROJECT_OPTION, DEFAULT_PROJECT)
        name = bridge.options.get(options.NETWORK) or plait_name(bridge.name)
        namesake = self._cluster.named(project, name)
        while self._cluster.named(project, name) is not None or name in self.plan.networks.values():
            name = plait_name(f"{name}-{self.server.host}")
        if namesake is not None:
            self.plan.note([self._separation(bridge.name, name, namesake)])
        if self._moved is None:
            self.plan.note(checks.of_namesakes(self.server, self._cluster, project, bridge.compose_project))
        return name

    def _separation(self, name: str, in_plait: str, namesake: ClusterNetwork) -> str:
        problem = f"network {name!r} is {in_plait!r} in Plait, and separate from {namesake.network.name!r}"
        for host in sorted(namesake.bridges.keys() - {self.server.host}):
            return Message(f"{problem} of {host}", f"'plait docker adopt --from {host} {name}' joins them")
        return problem

    def _overlapping(self, wanted: NetworkDefinition) -> list[str]:
        others = (other for other in self._after.values() if other.name != wanted.name)
        return sorted(other.name for other in others if any(_overlap(wanted, p) for p in other.prefixes))

    def _renumbered(self, bridge: NetworkDefinition) -> NetworkDefinition:
        """Return a network with subnets that neither this host nor the cluster has."""
        taken = {subnet.prefix for shared in self._cluster.networks.values() for subnet in shared.subnets}
        taken |= {prefix for network in self._after.values() for prefix in network.prefixes}
        length = min(24, 30 - len(self.server.members(bridge.name)).bit_length())
        routes, hosts = self.server.routes, self._cluster.addresses
        prefixes = []
        if bridge.has_ipv6:
            proposals = iter(lambda: choose_prefix(6, taken, routes, self._chance), None)
            prefixes.append(next(prefix for prefix in proposals if prefix not in taken))
        if bridge.has_ipv4:
            own = self._from_dockers_ranges({*taken, *hosts, *(route.prefix for route in routes)}, length)
            prefixes.insert(0, own or choose_prefix(4, taken, routes, self._chance, hosts, length=length))
        return replace(bridge, pools=tuple(map(AddressPool, prefixes)))

    def _from_dockers_ranges(self, taken: set[str], length: int) -> str | None:
        """Return the last free prefix of `default-address-pools`, which other hosts will assign last."""
        used = [other for other in map(span, taken) if other.bits >= _DEFAULT_ROUTE_BITS]
        ranges = [IPv4Network(base, strict=False) for base in self.server.ranges if ":" not in base]
        for base in (base for base in reversed(ranges) if base.prefixlen <= length):
            for prefix in map(str, reversed(list(islice(base.subnets(new_prefix=length), 1 << 12)))):
                if not any(map(span(prefix).overlaps, used)):
                    return prefix
        return None


def undoing(server: Server, selection: Selection) -> Plan:
    """Return the plan that restores bridges. A network that is not adopted needs no step."""
    plan = Plan()
    projects = {name: server.projects(name) for name in (*server.networks, *server.adoptions)}
    for name in selection.among(projects, "Docker has no network"):
        if (adopted := server.adoptions.get(name)) is None:
            continue
        present = server.networks.get(name)
        is_back = present is not None and present.definition.driver != DRIVER
        bridge = present.definition if present is not None and is_back else adopted.bridge
        adoption = Adoption(bridge=bridge, wanted=bridge, swap=Swap(former=replace(adopted, swap=None)))
        plan.steps.append(_step(server, "undo", adoption))
        if not is_back:
            plan.note((*checks.of_swap(server, adoption), *checks.of_return(server, bridge)))
    return plan


def deleting(server: Server, names: Iterable[str]) -> Plan:
    """Return the plan that removes adopted networks. Raises Invalid for another one."""
    plan = Plan()
    for name in dict.fromkeys(names):
        adoption, present = server.adoptions.get(name), server.networks.get(name)
        if adoption is None:
            raise Invalid(f"network {name!r} is not adopted", "'docker network rm' removes other networks")
        if adoption.swap or (present is not None and present.definition.driver != DRIVER):
            raise Invalid(
                f"network {name!r} is only partly adopted", f"run 'plait docker adopt --undo {name}'"
            )
        for container in server.members(name):
            if container.state.running:
                plan.note(
                    [Invalid(f"container {container.name!r} runs in network {name!r}", "stop it first")]
                )
            else:
                plan.note([f"container {container.name!r} can't start without network {name!r}"])
        plan.steps.append(_step(server, "delete", adoption))
    return plan


def _present(server: Server, name: str) -> Adoption | None:
    """Return the record to which a failed step returns."""
    present, adoption = server.networks.get(name), server.adoptions.get(name)
    if adoption is not None and (present is None or present.definition.driver == DRIVER):
        return replace(adoption, swap=None)
    if present is None:
        return None
    return Adoption(bridge=replace(present.definition, driver=BRIDGE), wanted=present.definition)


def _as_warning(finding: Finding) -> str:
    return Message.quoting(finding) if isinstance(finding, Invalid) else finding


def _step(server: Server, action: Action, adoption: Adoption) -> Step:
    return Step(action, adoption, tuple(container.name for container in server.members(adoption.name)))


def driver_options(bridge: NetworkDefinition) -> dict[str, str]:
    """Return the options of a bridge that Plait's driver gets."""
    given = bridge.options.items()
    return {key: value for key, value in given if options.is_for_driver(key) and key not in _IP_VERSIONS}


def _overlap(network: NetworkDefinition, prefix: str) -> bool:
    return any(span(own).overlaps(span(prefix)) for own in network.prefixes)
