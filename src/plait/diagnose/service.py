"""A connection to a service: its possible backends, and whether the connection reaches them.

The sender's host replaces the service's address and port by a backend's before any rule is checked. So both
ends judge the connection to the backend.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import product

import msgspec

from plait.diagnose.connection import Arrival, ConnectionCheck, Passage
from plait.diagnose.to_outside import guard, no_way_back
from plait.intent.errors import counted
from plait.intent.lookup.stored_view import Stored
from plait.intent.services.service_state import BackendState, ServiceState, state_of
from plait.model.entities import Network, Port, ReachMode
from plait.model.external import Publication
from plait.model.host_uplink import addresses_of, is_host_uplink, version_of
from plait.model.policy import Protocol
from plait.model.services import Backend, Service, ServicePort
from plait.model.verdict import Attempt
from plait.model.view.packet_path import FirstHop, is_outward, router_to


class BackendChoice(msgspec.Struct, frozen=True, kw_only=True):
    """A backend. With an attempt the connection may be sent there: `there` and `back` are the results, or
    `arrival` for a sender outside.

    `reason`: why it does not get there, or its answer not back. `is_sender`: it is the sender itself.
    `excluded`: why it gets none of these connections, although it is alive and not draining.
    """

    state: BackendState
    attempt: Attempt | None = None
    there: Passage | None = None
    back: Passage | None = None
    arrival: Arrival | None = None
    is_sender: bool = False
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
        state = self._state(service)
        if service.network not in self._check.joined(sender.network):
            here, there = (self._stored.name_of("network", id) for id in (sender.network, service.network))
            reason = f"service {service.name!r} is in network {there!r}, which no router joins with {here!r}"
            return Served(state=state, reason=reason)
        hop, _ = self._check.places(sender, attempt.source, attempt.target)
        reason = self._unready.get(sender.id) or hop.reason
        if reason or attempt.protocol is Protocol.ICMP:
            return Served(state=state, reason=reason)
        return _led(state, attempt, lambda each, onward: self._from(sender, hop, service, each, onward))

    def from_outside(self, service: Service, network: Network, attempt: Attempt) -> Served:
        """As `from_inside`, for a client on an external network; the attempt is to the service's port."""
        return _led(
            self._state(service), attempt, lambda each, onward: self._arrive(network, service, each, onward)
        )

    def unreached(
        self, service: Service, backend: Backend, published: Sequence[Publication]
    ) -> Iterator[str]:
        """Yield why a backend by address misses connections from its service's network or from outside."""
        for address in filter(None, (backend.address(version_of(each)) for each in service.ips)):
            routers = self._check.routers_towards(service.network, address)
            if routers is not None and router_to(address, routers, self._check.routes) is None:
                network = self._stored.name_of("network", service.network)
                yield f"no router of network {network!r} has a route to {address}: add a route or a gateway"
            for each, port in product(
                () if self._holder(service, address) else published, backend.served(service)
            ):
                external = self._stored.networks.get(each.network)
                if external is None or (each.protocol, each.target_port) != (port.protocol, port.number):
                    continue
                if reason := self._unpublished(external, service, address, port.protocol, port.target):
                    yield f"published port {each.number}/{each.protocol} skips {address}, which {reason}"

    def _holder(self, service: Service, address: str) -> Port | None:
        """Return the running port that published ports reach at a backend's address."""
        network = self._stored.networks.get(self._check.network_towards(service.network, address) or "")
        is_known = network is not None and network.reach is ReachMode.ALL
        ports = self._check.holders([(network.id, address)]) if network is not None and is_known else []
        return next((each for each in ports if each.id not in self._unready), None)

    def _unpublished(
        self, external: Network, service: Service, address: str, protocol: Protocol, port: int
    ) -> str:
        """Return why a published port of `external` can't reach a backend by address; "" if it can."""
        subnets = self._stored.subnets.values()
        if not any(
            is_outward(each, self._check.routes(each.id), subnets, address)
            for each in self._check.routers_towards(service.network, address) or ()
            if each.gateway is not None and each.gateway.network == external.id
        ):
            return f"is not routed to network {external.name!r}, and is no running endpoint's address"
        is_guarded = is_host_uplink(external) and guard(self._stored, address, protocol, port)
        return f"is closed at port {port}/{protocol} by the guards of the host uplink" if is_guarded else ""

    def _state(self, service: Service) -> ServiceState:
        stored = self._stored
        backends = [each for each in stored.backends if each.service == service.id]
        healths = {each.port: each for each in stored.healths if each.service == service.id}
        return state_of(service, backends, healths, stored.ports, self._unready, stored.hosts)

    def _from(
        self, sender: Port, hop: FirstHop, service: Service, state: BackendState, onward: Attempt
    ) -> BackendChoice:
        """Judge a connection to one backend: the rules at both ends, the path, and the answer."""
        network = state.backend.network
        if network is None:
            way = self._check.to_address(sender, hop, onward.target)
            ports = self._check.holders(way.hops) if len(way.hops) == 1 else []
        else:
            way = self._check.onward(sender, hop, network, onward.target)
            ports = [] if state.port is None else [state.port]
        if service.is_local and not self._is_on(sender.host, state.backend, ports):
            return BackendChoice(
                state=state, excluded="is not on the sender's host, and the service is local"
            )
        if any(each.id == sender.id for each in ports):
            return BackendChoice(state=state, attempt=onward, is_sender=True)
        there = self._check.request(sender, onward, places=(hop, way))
        reached = [
            each.port
            for each in there.arrivals
            if each.port.id == state.backend.port or (network is None and onward.target in each.port.ips)
        ]
        reason = there.why_not
        if not reason and not reached and network is not None:
            reason = f"{onward.target} is routed to another port"
        back = self._check.answer(reached[0], onward) if reached and not reason else None
        if back is not None and not back.passes:
            reason = f"its answer does not come back: {back.why_not}"
        return BackendChoice(state=state, attempt=onward, there=there, back=back, reason=reason)

    def _is_on(self, host: str | None, backend: Backend, ports: list[Port]) -> bool:
        """Whether a backend, whose packets go to `ports`, is on a host, or is that host itself."""
        own = addresses_of(self._stored.hosts.get(host or "")) if backend.port is None else set()
        return any(each.host == host for each in ports) or not own.isdisjoint(backend.ips)

    def _arrive(
        self, network: Network, service: Service, state: BackendState, onward: Attempt
    ) -> BackendChoice:
        port = state.port or self._holder(service, onward.target)
        if port is None:
            reason = self._unpublished(network, service, onward.target, onward.protocol, onward.number)
            return BackendChoice(state=state, attempt=None if reason else onward, excluded=reason)
        arrival = self._check.arrive(port, onward)
        reason = no_way_back(self._stored, network, port, onward.target) or arrival.reason
        reason = reason or self._check.misrouted(port, onward, network)
        return BackendChoice(state=state, attempt=onward, arrival=arrival, reason=reason)


def backend_addresses(stored: Stored, service: Service, like: str) -> list[str]:
    """Return the addresses of a service's backends by address, in the IP version of `like`."""
    own = (each for each in stored.backends if each.service == service.id and each.port is None)
    return [address for each in own if (address := each.address(version_of(like))) is not None]


def _led(
    state: ServiceState, attempt: Attempt, check: Callable[[BackendState, Attempt], BackendChoice]
) -> Served:
    """Return each backend, judged if it gets new connections."""
    service = state.service
    port = next(
        (
            each
            for each in service.ports
            if (each.protocol, each.number) == (attempt.protocol, attempt.number)
        ),
        None,
    )
    if port is None:
        has = ", ".join(f"{each.number}/{each.protocol}" for each in service.ports)
        asked = f"{attempt.number}/{attempt.protocol}"
        return Served(state=state, reason=f"service {service.name!r} has no port {asked}: it has {has}")
    choices: list[BackendChoice] = []
    for each in state.backends:
        target, number = each.backend.address(attempt.family), each.backend.target(port)
        if not each.is_chosen or target is None or (each.port is None and each.backend.port is not None):
            choices.append(BackendChoice(state=each))
        elif number is None:
            choices.append(BackendChoice(state=each, excluded=f"does not serve port {port.number}"))
        else:
            choices.append(check(each, msgspec.structs.replace(attempt, target=target, number=number)))
    return Served(state=state, port=port, choices=tuple(choices), reason=_reason(service, choices, attempt))


def _reason(service: Service, choices: list[BackendChoice], attempt: Attempt) -> str:
    chosen = [each for each in choices if each.attempt is not None]
    if not choices:
        return f"service {service.name!r} has no backends: 'plait backend add {service.name} PORT' adds one"
    if not chosen:
        why = "; ".join(_passed_over(each, attempt) for each in choices[:3])
        more = "; ..." if len(choices) > 3 else ""
        return f"no backend of service {service.name!r} takes new connections: {why}{more}"
    failing = [each for each in chosen if each.reason]
    if not failing:
        return ""
    where = f"backend {failing[0].state.name!r} of service {service.name!r}"
    if len(failing) == len(chosen):
        return f"{failing[0].reason} (it is sent to {where})" if len(chosen) == 1 else failing[0].reason
    return f"{len(failing)} of {counted(len(chosen), 'backend')} fail, like {where}: {failing[0].reason}"


def _passed_over(choice: BackendChoice, attempt: Attempt) -> str:
    """Return why a backend gets no new connections."""
    state = choice.state
    if choice.excluded:
        return f"{state.name!r} {choice.excluded}"
    if not state.is_alive:
        return f"{state.name!r} is dead ({state.reason})"
    if state.backend.is_draining:
        return f"{state.name!r} is draining"
    return f"{state.name!r} has no IPv{attempt.family} address"
