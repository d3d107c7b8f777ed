"""The summary of one object, as a function of records."""

from plait.diagnose.hooks import FEATURE_DIAGNOSIS
from plait.diagnose.live import summaries
from plait.diagnose.live.summaries import RecordLens, identity, port_key
from plait.diagnose.status import HostOverview
from plait.intent.cluster.host_states import HostState
from plait.intent.lookup import names
from plait.intent.policy.labels import other_side_text, ports_text
from plait.intent.ports.port_status import state_of
from plait.model.compose.applications import Application
from plait.model.entities import (
    Entity,
    Health,
    Host,
    LiveHost,
    Network,
    Port,
    PortStatus,
    Subnet,
)
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.routing.routers import Peering, Router, RouterInterface
from plait.model.security.policy import (
    CLOSED,
    IMPLICIT,
    PERSONAL,
    AddressEntry,
    AddressGroup,
    Group,
    Rule,
    kind_of_group,
)
from plait.model.services import Backend, BackendHealth, Service
from plait.store import keys
from plait.store.identity import HeldHost


def describe(lens: RecordLens, key: str) -> summaries.Summary | None:
    """Return the summary of the object at a key; None if there is none, or if its owner is gone."""
    if key.startswith(keys.INVENTORY):
        return _describe_host(lens, key.removeprefix(keys.INVENTORY))
    match record := lens.get(Entity, key):
        case Port():
            return _describe_port(lens, record)
        case Network():
            return _describe_network(record)
        case Subnet():
            network = lens.name(keys.network(record.network), record.project)
            return summaries.SubnetSummary(**identity(record), network=network, prefix=record.prefix)
        case Router():
            return _describe_router(lens, record)
        case RouterInterface():
            return _describe_interface(lens, record)
        case Peering():
            return _describe_peering(lens, record)
        case Group() if not record.is_implicit:
            return _describe_group(record)
        case Rule() if group := lens.get(Group, keys.group(record.group)):
            return _describe_rule(lens, record, group)
        case AddressGroup():
            return summaries.AddressGroupSummary(**identity(record), title=record.title or None)
        case AddressEntry() if owner := lens.get(AddressGroup, keys.address_group(record.group)):
            return summaries.AddressSummary(
                id=record.id, name=record.prefix, project=owner.project, address_group=owner.name
            )
        case Service():
            return _describe_service(lens, record)
        case Backend() if service := lens.get(Service, keys.service(record.service)):
            return _describe_backend(lens, record, service)
        case Application():
            placement = {service.name: service.hosts for service in record.services}
            modes = {service.name: str(service.mode) for service in record.services}
            return summaries.ApplicationSummary(**identity(record), placement=placement, modes=modes)
        case FloatingAddress():
            return _describe_floating_ip(lens, record)
        case Publication():
            return _describe_published_port(lens, record)
        case Entity():
            return next(filter(None, (feature.describe(lens, record) for feature in FEATURE_DIAGNOSIS)), None)
    return None


def _group_key(id: str) -> str:
    """A port's own security group has the port's name."""
    return names.own_group_port_key(id) if id.startswith(PERSONAL) else keys.group(id)


def _describe_host(lens: RecordLens, name: str) -> summaries.HostSummary | None:
    host, live = lens.get(Host, keys.inventory(name)), lens.get(LiveHost, keys.host(name))
    health, held = lens.get(Health, keys.health(name)), lens.get(HeldHost, keys.held(name))
    if not (host or live or held):
        return None
    state = HostState(host=host or Host(name=name), live=live, health=health, lost_by=lens.lost_by(name))
    overview = HostOverview(state=state, held=held)
    details = summaries.HostDetails(
        problems=overview.problems,
        labels=overview.state.host.labels,
        underlay=live.vtep if live else None,
        datapath=live.datapath if live else None,
        encryption=(live.encryption or None) if live else None,
        version=(live.version or None) if live else None,
    )
    return summaries.HostSummary(id=name, name=name, project=None, state=overview.condition, details=details)


def _describe_network(network: Network) -> summaries.NetworkSummary:
    return summaries.NetworkSummary(
        **identity(network), title=network.title or None, external=network.physical, enabled=network.enabled
    )


def _describe_port(lens: RecordLens, port: Port) -> summaries.PortSummary:
    groups = [lens.name(keys.group(id), port.project) for id in port.groups if not id.startswith(IMPLICIT)]
    state, reason = _port_condition(lens, port)
    if CLOSED in groups and reason is None:
        reason = f"closed, because {port.why_closed}"
    return summaries.PortSummary(
        **identity(port),
        title=port.title or None,
        container=port.container_name,
        of_device=port.of_device,
        auxiliary=port.is_auxiliary,
        workload=port.workload,
        network=lens.name(keys.network(port.network), port.project),
        addresses=port.ips,
        mac=port.mac,
        host=port.host,
        device=port.device,
        groups=tuple(sorted(groups)),
        qos=port.qos,
        state=state,
        reason=reason,
    )


def _port_condition(lens: RecordLens, port: Port) -> tuple[summaries.PortCondition, str | None]:
    """Return a port's state and the reason for it."""
    if port.host is None:
        return state_of(port, None, has_agent=False), "it is on no host"
    status = lens.get(PortStatus, keys.status(port.host, port.id))
    has_agent = lens.get(Health, keys.health(port.host)) is not None
    state = state_of(port, status, has_agent=has_agent)
    if not has_agent:
        return state, f"the agent of host {port.host!r} does not run"
    if status is None or state == "silent":
        return state, "its host has not reported it yet"
    return state, status.reason or None


def _describe_router(lens: RecordLens, router: Router) -> summaries.RouterSummary:
    gateway = router.gateway
    return summaries.RouterSummary(
        **identity(router),
        title=router.title or None,
        gateway=lens.name(keys.network(gateway.network), router.project) if gateway else None,
        routes=tuple(route.destination for route in router.routes),
        enabled=router.enabled,
    )


def _describe_interface(lens: RecordLens, interface: RouterInterface) -> summaries.InterfaceSummary:
    return summaries.InterfaceSummary(
        id=interface.id,
        name=interface.address,
        project=interface.project,
        router=lens.name(keys.router(interface.router), interface.project),
        network=lens.name(keys.network(interface.network), interface.project),
        address=interface.address,
    )


def _describe_peering(lens: RecordLens, peering: Peering) -> summaries.PeeringSummary:
    peer = lens.name(keys.router(peering.peer), peering.project)
    return summaries.PeeringSummary(
        id=peering.id,
        name=peer,
        project=peering.project,
        router=lens.name(keys.router(peering.router), peering.project),
        peer=peer,
        state="joined" if lens.get(Peering, keys.peering(peering.peer, peering.router)) else "waiting",
    )


def _describe_group(group: Group) -> summaries.GroupSummary:
    return summaries.GroupSummary(
        **identity(group),
        title=group.title or None,
        ingress=str(group.ingress),
        egress=str(group.egress),
        stateful=group.stateful,
    )


def _describe_rule(lens: RecordLens, rule: Rule, group: Group) -> summaries.RuleSummary:
    key_of = keys.address_group if rule.address_group else _group_key
    remote = {id: lens.name(key_of(id), group.project) for id in (rule.remote_set,) if id}
    owner = lens.name(_group_key(group.id), group.project)
    return summaries.RuleSummary(
        id=f"{group.id}/{rule.id}",
        name=rule.name,
        project=group.project,
        group=f"{kind_of_group(group.id)}:{owner}" if group.is_implicit else owner,
        direction=str(rule.direction),
        action=str(rule.action),
        priority=rule.priority,
        family=None if len(rule.families) > 1 else rule.family,
        protocol=str(rule.exact_protocol),
        ports=ports_text(rule),
        other_side=other_side_text(rule, remote),
        log=rule.log,
    )


def _describe_service(lens: RecordLens, service: Service) -> summaries.ServiceSummary:
    return summaries.ServiceSummary(
        **identity(service),
        auxiliary=service.is_auxiliary,
        network=lens.name(keys.network(service.network), service.project),
        addresses=service.ips,
        ports=tuple(f"{port.number}/{port.protocol}" for port in service.ports),
    )


def _describe_backend(lens: RecordLens, backend: Backend, service: Service) -> summaries.BackendSummary:
    key = None if backend.place is None else keys.port(*backend.place)
    port = None if key is None else lens.get(Port, key)
    reason = lens.not_ready(port) if port else ""
    health = lens.get(BackendHealth, keys.backend_health(service.id, backend.key))
    if not reason and backend.check_in(service) and health and not health.is_alive:
        reason = health.reason or "its health check fails"
    return summaries.BackendSummary(
        id=backend.id,
        name=backend.key if key is None else lens.name(key, service.project),
        project=service.project,
        service=service.name,
        weight=backend.weight,
        state="draining" if backend.is_draining else "dead" if reason else "alive",
        reason=reason or None,
    )


def _describe_floating_ip(lens: RecordLens, floating: FloatingAddress) -> summaries.FloatingSummary:
    return summaries.FloatingSummary(
        **identity(floating, unnamed=floating.address),
        network=lens.name(keys.network(floating.network), floating.project),
        address=floating.address,
        port=floating.port and lens.name(port_key(floating.port), floating.project),
    )


def _describe_published_port(lens: RecordLens, publication: Publication) -> summaries.PublishedSummary:
    project, published = publication.project, f"{publication.public_number}/{publication.protocol}"
    return summaries.PublishedSummary(
        **identity(publication, unnamed=published),
        network=lens.name(keys.network(publication.network), project),
        published=published,
        port=publication.port and lens.name(port_key(publication.port), project),
        service=publication.service and lens.name(keys.service(publication.service), project),
        listen=publication.listen,
        target_port=publication.target_port,
    )
