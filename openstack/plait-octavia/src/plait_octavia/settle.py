"""Comparing one load balancer with its service, and making the service equal."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from plait.intent import Intent, IntentError, NotFound
from plait.intent.external.publishing import PortNumber
from plait.intent.lookup.uses import uses_of
from plait.intent.services.backend_spec import BackendSpec
from plait.intent.services.service_spec import ServiceSpec
from plait.intent.services.service_state import ServiceState
from plait.model.checks import Invalid
from plait.model.routing.external import FloatingAddress
from plait.model.services import Service
from plait_octavia.balancer import Balancer
from plait_octavia.wanted import NOTHING, Published, Wanted, wanted

_SETTINGS = ("ports", "sticky_ports", "affinity", "health", "aliases", "is_local")


class Comparison(NamedTuple):
    """Both sides of the load balancer `id`. `published`: its service's published ports, with their ids."""

    id: str
    wanted: Wanted
    state: ServiceState | None
    published: dict[Published, str]
    healthy: frozenset[str]
    """The ids of the members that pass their health check."""

    def differences(self) -> Iterator[str]:
        """Yield each difference in words."""
        want, state = self.wanted.service, self.state
        if want is None or state is None:
            if want is not None or state is not None:
                yield "should not be in Plait" if want is None else "missing in Plait"
            return
        if _has_moved(state.service, want):
            yield f"its addresses should be {', '.join(want.addresses)}"
        for name in _changed(state.service, want):
            yield f"{name} is {getattr(state.service, name)}, should be {getattr(want, name)}"
        for name in sorted({each.name or each.port or each.addresses[0] for each in self._differing()}):
            yield f"member {name} differs"
        for each in sorted(self.published.keys() ^ self.wanted.published):
            state_of_port = "should be closed" if each in self.published else "is closed"
            yield f"port {each.number}/{each.protocol} of floating IP {each.floating} {state_of_port}"

    def _differing(self) -> frozenset[BackendSpec]:
        have = () if self.state is None else (BackendSpec.of(each.backend) for each in self.state.backends)
        return self.wanted.backends.symmetric_difference(have)


async def compare(
    plait: Intent, id: str, balancer: Balancer | None, floating: Iterable[FloatingAddress]
) -> Comparison:
    """Read Plait's side. `floating` has at least the load balancer's floating IPs. Raises StoreError."""
    try:
        state = await plait.services.state(id)
    except NotFound:
        state = None
    uses = () if state is None else (await uses_of(plait.store, state.service.id)).publications
    published = {Published(each.floating or "", each.protocol, each.number): each.id for each in uses}
    backends = () if state is None else state.backends
    healthy = frozenset(each.backend.name for each in backends if each.checked_by and each.is_alive)
    if balancer is None:
        return Comparison(id, NOTHING, state, published, healthy)
    own = {f"{balancer.port}/{each}" for each in balancer.addresses}
    want = wanted(balancer, healthy, [each.id for each in floating if each.kept_for in own])
    return Comparison(id, want, state, published, healthy)


async def write(plait: Intent, now: Comparison) -> dict[str, str]:
    """Make the service equal, and return the members and floating IPs that Plait refuses, with the reasons.

    Raises IntentError and Invalid if it refuses the service itself, and StoreError.
    """
    want, have = now.wanted.service, None if now.state is None else now.state.service
    published = now.published.keys() & now.wanted.published
    if have is not None and (want is None or _has_moved(have, want)):
        await plait.services.delete(have.id, cascade=True)
        have, published = None, set()
    if want is None:
        return {}
    if have is None:
        have = await plait.services.create(want)
    else:
        await plait.published.unpublish_all(
            [id for each, id in now.published.items() if each not in published]
        )
    # Members first: removing one must not wait for a listener that Plait refuses.
    refusals = await plait.backends.replace(have.id, now.wanted.backends)
    refused = {spec.name: f"member {spec.name} is left out: {error}" for spec, error in refusals}
    if settings := {name: getattr(want, name) for name in _changed(have, want)}:
        await plait.services.set(have.id, **settings)
    missing = sorted(now.wanted.published - published)
    for id in {each.floating for each in missing}:
        numbers = [PortNumber(each.number, None, each.protocol) for each in missing if each.floating == id]
        try:
            await plait.published.publish_all(numbers, address=id, service=have.id)
        except (IntentError, Invalid) as error:
            refused[id] = f"its floating IP is closed: {error}"
    return refused


def _has_moved(have: Service, want: ServiceSpec) -> bool:
    return set(have.ips) != set(want.addresses)


def _changed(have: Service, want: ServiceSpec) -> list[str]:
    return [name for name in _SETTINGS if getattr(have, name) != getattr(want, name)]
