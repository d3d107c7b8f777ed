"""A connection to a service: its possible backends, and whether the connection reaches them.

The sender's host replaces the service's address and port by a backend's before any rule is checked. So both
ends judge the connection to the backend.
"""

from collections.abc import Callable, Mapping

import msgspec

from plait.diagnose.connection import Arrival, ConnectionCheck, Passage
from plait.diagnose.to_outside import no_way_back
from plait.intent.errors import counted
from plait.intent.lookup.stored_view import Stored
from plait.intent.services.service_state import BackendState, ServiceState, state_of
from plait.model.entities import Network, Port
from plait.model.policy import Protocol
from plait.model.services import Service, ServicePort
from plait.model.verdict import Attempt
from plait.model.view.packet_path import FirstHop


class BackendChoice(msgspec.Struct, frozen=True, kw_only=True):
    """A backend. With an attempt the connection may be sent there: `there` and `back` are the results, or
    `arrival` for a sender outside.

    `reason`: why it does not get there, or its answer not back. `is_sender`: it is the sender itself.
    """

    state: BackendState
    attempt: Attempt | None = None
    there: Passage | None = None
    back: Passage | None = None
    arrival: Arrival | None = None
    is_sender: bool = False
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
        return _led(state, attempt, lambda each, onward: self._from(sender, hop, each, onward))

    def from_outside(self, service: Service, network: Network, attempt: Attempt) -> Served:
        """As `from_inside`, for a client on an external network; the attempt is to the service's port."""
        return _led(self._state(service), attempt, lambda each, onward: self._arrive(network, each, onward))

    def _state(self, service: Service) -> ServiceState:
        stored = self._stored
        backends = [each for each in stored.backends if each.service == service.id]
        healths = {each.port: each for each in stored.healths if each.service == service.id}
        return state_of(service, backends, healths, stored.ports, self._unready)

    def _from(self, sender: Port, hop: FirstHop, state: BackendState, onward: Attempt) -> BackendChoice:
        """Judge a connection to one backend: the rules at both ends, the path, and the answer."""
        if state.backend.port == sender.id:
            return BackendChoice(state=state, attempt=onward, is_sender=True)
        way = self._check.onward(sender, hop, state.backend.network, onward.target)
        there = self._check.request(sender, onward, places=(hop, way))
        reached = [each.port for each in there.arrivals if each.port.id == state.backend.port]
        reason = there.why_not or ("" if reached else f"{onward.target} is routed to another port")
        back = self._check.answer(reached[0], onward) if reached and not reason else None
        if back is not None and not back.passes:
            reason = f"its answer does not come back: {back.why_not}"
        return BackendChoice(state=state, attempt=onward, there=there, back=back, reason=reason)

    def _arrive(self, network: Network, state: BackendState, onward: Attempt) -> BackendChoice:
        assert state.port is not None
        arrival = self._check.arrive(state.port, onward)
        reason = no_way_back(self._stored, network, state.port, onward.target) or arrival.reason
        reason = reason or self._check.misrouted(state.port, onward, network)
        return BackendChoice(state=state, attempt=onward, arrival=arrival, reason=reason)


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
        target = each.address(attempt.family)
        if not each.is_chosen or each.port is None or target is None:
            choices.append(BackendChoice(state=each))
            continue
        choices.append(check(each, msgspec.structs.replace(attempt, target=target, number=port.target)))
    return Served(state=state, port=port, choices=tuple(choices), reason=_reason(service, choices, attempt))


def _reason(service: Service, choices: list[BackendChoice], attempt: Attempt) -> str:
    chosen = [each for each in choices if each.attempt is not None]
    if not choices:
        return f"service {service.name!r} has no backends: 'plait backend add {service.name} PORT' adds one"
    if not chosen:
        why = "; ".join(_passed_over(each.state, attempt) for each in choices[:3])
        more = "; ..." if len(choices) > 3 else ""
        return f"no backend of service {service.name!r} takes new connections: {why}{more}"
    failing = [each for each in chosen if each.reason]
    if not failing:
        return ""
    where = f"backend {failing[0].state.name!r} of service {service.name!r}"
    if len(failing) == len(chosen):
        return f"{failing[0].reason} (it is sent to {where})" if len(chosen) == 1 else failing[0].reason
    return f"{len(failing)} of {counted(len(chosen), 'backend')} fail, like {where}: {failing[0].reason}"


def _passed_over(state: BackendState, attempt: Attempt) -> str:
    """Return why a backend gets no new connections."""
    if not state.is_alive:
        return f"{state.name!r} is dead ({state.reason})"
    if state.backend.is_draining:
        return f"{state.name!r} is draining"
    return f"{state.name!r} has no IPv{attempt.family} address"
