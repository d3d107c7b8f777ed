"""The load balancers of Services. Removals come first, because addresses and NodePorts pass to others.

A load balancer whose change is refused is deleted: it would otherwise serve what nobody wants any more.
"""

from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from ipaddress import ip_address

from plait.intent import IntentError, NotFound
from plait.intent.external.publishing import PortNumber
from plait.intent.lookup.listing import routers_on
from plait.intent.lookup.names import network_names
from plait.intent.services.backend_spec import BackendSpec
from plait.model.entities import Subnet
from plait.model.routing.external import Publication
from plait.model.routing.topology import span
from plait.model.services import Backend, Service
from plait_kubernetes import names
from plait_kubernetes.objects import Refusal
from plait_kubernetes.services import Balancer, compile_services, with_former
from plait_kubernetes.sync.ranges import ranges
from plait_kubernetes.sync.round import Round


async def sync_services(round: Round) -> None:
    """Raises Stale, StoreError."""
    mirror, network = round.mirror, round.network.id
    prefixes = {subnet.id: subnet.prefix for subnet in ranges(round)}
    wanted = compile_services(round.cluster, round.ports(), network, sorted(prefixes.values()))
    round.refusals.extend(wanted.refusals)
    kept: dict[str, Service] = {}
    for service in mirror.all(Service):
        balancer = wanted.by_name.get(service.name)
        if balancer is not None and set(service.ips) == set(balancer.spec.addresses):
            kept[service.name] = service
        elif any(each.subnet in prefixes for each in service.addresses):
            await _delete(round, service)
    published = await _unpublish(round, {each.id: wanted.by_name[name] for name, each in kept.items()})
    backends = defaultdict[str, set[BackendSpec]](set)
    for backend in mirror.all(Backend):
        backends[backend.service].add(BackendSpec.of(backend))
    of_pods = [span(each.prefix) for each in mirror.all(Subnet) if each.network == network]

    def is_of_pods(address: str) -> bool:
        return any(each.covers(span(address)) for each in of_pods)

    for name, balancer in wanted.by_name.items():
        if (stored := await _write(round, balancer, kept.get(name))) is None:
            continue
        if (specs := with_former(balancer.backends, backends[stored.id], is_of_pods)) != backends[stored.id]:
            await _replace_backends(round, balancer._replace(backends=specs), stored)
        for number in balancer.published - published[stored.id]:
            port = f"port {number.listeners[0]}" if number.listen else f"NodePort {number.number}"
            with round.refusing(balancer.source, effect=f"{port} is closed"):
                await _publish(round, stored, number)


async def _delete(round: Round, service: Service) -> None:
    with suppress(NotFound):
        await round.intent.services.delete(service.id, cascade=True)


async def _write(round: Round, balancer: Balancer, stored: Service | None) -> Service | None:
    spec, services = balancer.spec, round.intent.services
    with round.refusing(balancer.source):
        if stored is None:
            return await services.create(spec)
        settings = {each: getattr(spec, each) for each in ("ports", "affinity", "is_local", "orchestration")}
        if all(getattr(stored, name) == value for name, value in settings.items()):
            return stored
        return await services.set(stored.id, **settings)
    if stored is not None:
        await _delete(round, stored)
    return None


async def _replace_backends(round: Round, balancer: Balancer, service: Service) -> None:
    with round.refusing(balancer.source):
        for _, error in await round.intent.backends.replace(service.id, balancer.backends):
            if not isinstance(error, NotFound):  # Its pod has just ended.
                round.refusals.append(Refusal(balancer.source, f"an endpoint is left out, because {error}"))


async def _unpublish(round: Round, balancers: dict[str, Balancer]) -> dict[str, set[PortNumber]]:
    """Remove the published ports that are not wanted, and return the others by the ids of their services."""
    published, stale = defaultdict[str, set[PortNumber]](set), []
    for each in round.mirror.all(Publication):
        if each.service in balancers and each.name.startswith(names.OWN):
            number = PortNumber(
                each.public_number,
                each.target_port,
                each.protocol,
                listen=each.listen,
                routed_from=each.routed_from,
            )
            if number in balancers[each.service].published:
                published[each.service].add(number)
            else:
                stale.append(each.id)
    await round.intent.published.unpublish_all(stale)
    return published


async def _publish(round: Round, service: Service, number: PortNumber) -> None:
    intent = round.intent
    gateways: Collection[str] = [
        each.gateway.network for each in await routers_on(intent.store, service.network) if each.gateway
    ]
    if not gateways:
        raise IntentError("the pods' router has no gateway", "run 'plait-kubernetes node' again")
    external, *_ = (await network_names(intent.store, gateways, project=intent.project)).values()
    at = "".join(f"-{ip_address(each).exploded.replace(':', '.')}" for each in number.listen)
    name = f"{names.OWN}{number.number}-{number.protocol}{at}"
    await intent.published.publish(number, name=name, network=external, service=service.id)
