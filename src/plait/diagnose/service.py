"""A connection to a service: its possible backends, and whether the connection reaches them.

The sender's host replaces the service's address and port by a backend's before any rule is checked. So both
ends judge the connection to the backend.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import product

import msgspec

from plait.diagnose import confined
from plait.diagnose.connection import Arrival, ConnectionCheck, Passage
from plait.diagnose.to_outside import guard, no_return_route
from plait.intent.errors import counted
from plait.intent.lookup.stored_view import Stored
from plait.intent.services.service_state import BackendState, ServiceState, state_of
from plait.model.compose.applications import project_option
from plait.model.entities import Network, Port, ReachMode
from plait.model.routing.external import Publication
from plait.model.routing.host_uplink import addresses_of, is_host_uplink, version_of
from plait.model.security.policy import Protocol
from plait.model.security.verdict import Attempt
from plait.model.services import Backend, Service, ServicePort
from plait.model.view.packet_path import FirstHop, is_outward, router_to


class BackendChoice(msgspec.Struct, frozen=True, kw_only=True):
    """A backend. With an attempt the connection may be sent there: `there` and `back` are the results, or
    `arrival` for a sender outside.

    `reason`: why it does not get there, or its answer not back. `is_sender`: it is the sender itself.
    `excluded`: why it gets none of these connections, although it is alive and not draining.
    `is_preferred`: it is on the sender's host, and the service prefers such backends.
    """

    state: BackendState
    attempt: Attempt | None = None
    there: Passage | None = None
    back: Passage | None = None
    arrival: Arrival | None = None
    is_sender: bool = False
    is_preferred: bool = False
    excluded: str = ""
    reason: str = ""


class Served(msgspec.Struct, frozen=True, kw_only=True):
    """A connection to a service. `choices` are its backends; those with an attempt are chosen from.

    `reason`: why it does not pass, whichever backend gets it.
    """

    state: ServiceState
    port: ServicePort | None = None
    choices: tuple[BackendChoice, ...] = ()
    reason: str = ""


class ServiceCheck:
    """Decides connections to services from all that was read. `unready`: by id, why ports can't be
    reached."""

    def __init__(self, stored: Stored, unready: Mapping[str, str]) -> None:
        self._stored = stored
        self._unready = unready
        self._check = ConnectionCheck(stored, unready)

    def from_inside(self, sender: Port, service: Service, attempt: Attempt) -> Served:
        """Follow the first packet that `sender` sends to the service's address."""
        state = self._service_state(service)
        if service.network not in self._check.joined(sender.network):
            here, there = (self._stored.name_of("network", id) for id in (sender.network, service.network))
            reason = f"service {service.name!r} is in network {there!r}, which no router joins with {here!r}"
            return Served(state=state, reason=reason)
        hop, _ = self._check.route_packet(sender, attempt.source, attempt.target)
        reason = self._unready.get(sender.id) or hop.reason
        if reason or attempt.protocol is Protocol.ICMP:
            return Served(state=state, reason=reason)
        return _judge_backends(
            state,
            attempt,
            lambda backend, onward: self._judge_from_inside(sender, hop, service, backend, onward),
        )

    def from_outside(self, service: Service, network: Network, attempt: Attempt, host: str) -> Served:
        """As `from_inside`, for a client outside that enters at `host`; the attempt is to the service."""
        return _judge_backends(
            self._service_state(service),
            attempt,
            lambda backend, onward: self._judge_from_outside(network, service, backend, onward, host),
        )

    def unreached(
        self, service: Service, backend: Backend, published: Sequence[Publication]
    ) -> Iterator[str]:
        """Yield why a backend by address misses connections from its service's network or from outside."""
        for address in filter(None, (backend.address(version_of(ip)) for ip in service.ips)):
            routers = self._check.routers_towards(service.network, address)
            if routers is not None and router_to(address, routers, self._check.routes) is None:
                network = self._stored.name_of("network", service.network)
                yield f"no router of network {network!r} has a route to {address}: add a route or a gateway"
            for publication, port in product(
                () if self._running_port_at(service, address) else published, backend.served(service)
            ):
                external = self._stored.networks.get(publication.network)
                if external is None or (publication.protocol, publication.target_port) != (
                    port.protocol,
                    port.number,
                ):
                    continue
                if reason := self._explain_unpublished(
                    external, service, address, port.protocol, port.target
                ):
                    number = f"{publication.number}/{publication.protocol}"
                    yield f"published port {number} skips {address}, which {reason}"

    def _running_port_at(self, service: Service, address: str) -> Port | None:
        """Return the running port that published ports reach at a backend's address."""
        network = self._stored.networks.get(self._check.network_towards(service.network, address) or "")
        is_known = network is not None and network.reach is ReachMode.ALL
        ports = self._check.holders([(network.id, address)]) if network is not None and is_known else []
        return next((port for port in ports if port.id not in self._unready), None)

    def _explain_unpublished(
        self, external: Network, service: Service, address: str, protocol: Protocol, port: int
    ) -> str:
        """Return why a published port of `external` can't reach a backend by address; "" if it can."""
        subnets = self._stored.subnets.values()
        if not any(
            is_outward(router, self._check.routes(router.id), subnets, address)
            for router in self._check.routers_towards(service.network, address) or ()
            if router.gateway is not None and router.gateway.network == external.id
        ):
            return f"is not routed to network {external.name!r}, and is no running endpoint's address"
        is_guarded = is_host_uplink(external) and guard(self._stored, address, protocol, port)
        return f"is closed at port {port}/{protocol} by the guards of the host uplink" if is_guarded else ""

    def _service_state(self, service: Service) -> ServiceState:
        stored = self._stored
        backends = [backend for backend in stored.backends if backend.service == service.id]
        healths = {health.port: health for health in stored.healths if health.service == service.id}
        return state_of(service, backends, healths, stored.ports, self._unready, stored.hosts)

    def _judge_from_inside(
        self, sender: Port, hop: FirstHop, service: Service, state: BackendState, onward: Attempt
    ) -> BackendChoice:
        """Judge a connection to one backend: the rules at both ends, the path, and the answer."""
        network = state.backend.network
        if network is None:
            path = self._check.to_address(sender, hop, onward.target)
            ports = self._check.holders(path.hops) if len(path.hops) == 1 else []
        else:
            path = self._check.onward(sender, hop, network, onward.target)
            ports = [] if state.port is None else [state.port]
        is_here = self._is_on_host(sender.host, state.backend, ports)
        is_preferred = is_here and service.prefers_local
        if service.is_local and not is_here:
            return BackendChoice(
                state=state, excluded="is not on the sender's host, and the service is local"
            )
        if state.port and (refusal := confined.refusal(self._stored, state.port, seen_by=sender.host)):
            return BackendChoice(state=state, excluded=f"is left out ({refusal})")
        if any(port.id == sender.id for port in ports):
            return BackendChoice(state=state, attempt=onward, is_sender=True, is_preferred=is_preferred)
        there = self._check.request(sender, onward, routing=(hop, path))
        reached = [
            arrival.port
            for arrival in there.arrivals
            if arrival.port.id == state.backend.port
            or (network is None and onward.target in arrival.port.ips)
        ]
        reason = there.failure
        if not reason and not reached and network is not None:
            reason = f"{onward.target} is routed to another port"
        back = self._check.answer(reached[0], onward) if reached and not reason else None
        if back is not None and not back.passes:
            reason = f"its answer does not come back: {back.failure}"
        return BackendChoice(
            state=state, attempt=onward, there=there, back=back, reason=reason, is_preferred=is_preferred
        )

    def _is_on_host(self, host: str | None, backend: Backend, ports: list[Port]) -> bool:
        """Whether a backend, whose packets go to `ports`, is on a host, or is that host itself."""
        host_addresses = addresses_of(self._stored.hosts.get(host or "")) if backend.port is None else set()
        return any(port.host == host for port in ports) or not host_addresses.isdisjoint(backend.ips)

    def _judge_from_outside(
        self, network: Network, service: Service, state: BackendState, onward: Attempt, host: str
    ) -> BackendChoice:
        port = state.port or self._running_port_at(service, onward.target)
        if port is None:
            reason = self._explain_unpublished(
                network, service, onward.target, onward.protocol, onward.number
            )
            return BackendChoice(state=state, attempt=None if reason else onward, excluded=reason)
        if refusal := confined.refusal_from_outside(self._stored, host, port):
            return BackendChoice(state=state, excluded=f"is left out ({refusal})")
        arrival = self._check.arrive(port, onward)
        reason = no_return_route(self._stored, network, port, onward.target) or arrival.reason
        reason = reason or self._check.misrouted(port, onward, network)
        return BackendChoice(state=state, attempt=onward, arrival=arrival, reason=reason)


def backend_addresses(stored: Stored, service: Service, like: str) -> list[str]:
    """Return the addresses of a service's backends by address, in the IP version of `like`."""
    by_address = (
        backend for backend in stored.backends if backend.service == service.id and backend.port is None
    )
    return [address for backend in by_address if (address := backend.address(version_of(like))) is not None]


def _judge_backends(
    state: ServiceState, attempt: Attempt, check: Callable[[BackendState, Attempt], BackendChoice]
) -> Served:
    """Return each backend, judged if it gets new connections."""
    service = state.service
    port = service.port_at(attempt.protocol, attempt.number)
    if port is None:
        offered = ", ".join(f"{port.number}/{port.protocol}" for port in service.ports)
        asked = f"{attempt.number}/{attempt.protocol}"
        return Served(state=state, reason=f"service {service.name!r} has no port {asked}: it has {offered}")
    choices: list[BackendChoice] = []
    for member in state.backends:
        target, number = member.backend.address(attempt.family), member.backend.target(port)
        if (
            not member.is_chosen
            or target is None
            or (member.port is None and member.backend.port is not None)
        ):
            choices.append(BackendChoice(state=member))
        elif number is None:
            choices.append(BackendChoice(state=member, excluded=f"does not serve port {port.number}"))
        else:
            choices.append(check(member, msgspec.structs.replace(attempt, target=target, number=number)))
    if any(choice.is_preferred for choice in choices):
        excluded = "is not on the sender's host, and the service prefers local backends"
        choices = [
            each
            if each.is_preferred or each.attempt is None
            else BackendChoice(state=each.state, excluded=excluded)
            for each in choices
        ]
    return Served(
        state=state, port=port, choices=tuple(choices), reason=_explain_failure(service, choices, attempt)
    )


def _explain_failure(service: Service, choices: list[BackendChoice], attempt: Attempt) -> str:
    chosen = [choice for choice in choices if choice.attempt is not None]
    if not choices:
        command = f"plait backend add {service.name} PORT{project_option(service.project)}"
        return f"service {service.name!r} has no backends: '{command}' adds one"
    if not chosen:
        why = "; ".join(_explain_skipped(choice, attempt) for choice in choices[:3])
        more = "; ..." if len(choices) > 3 else ""
        return f"no backend of service {service.name!r} takes new connections: {why}{more}"
    failing = [choice for choice in chosen if choice.reason]
    if not failing:
        return ""
    where = f"backend {failing[0].state.name!r} of service {service.name!r}"
    if len(failing) == len(chosen):
        return f"{failing[0].reason} (it is sent to {where})" if len(chosen) == 1 else failing[0].reason
    return f"{len(failing)} of {counted(len(chosen), 'backend')} fail, like {where}: {failing[0].reason}"


def _explain_skipped(choice: BackendChoice, attempt: Attempt) -> str:
    """Return why a backend gets no new connections."""
    state = choice.state
    if choice.excluded:
        return f"{state.name!r} {choice.excluded}"
    if not state.is_alive:
        return f"{state.name!r} is dead ({state.reason})"
    if state.backend.is_draining:
        return f"{state.name!r} is draining"
    return f"{state.name!r} has no IPv{attempt.family} address"
