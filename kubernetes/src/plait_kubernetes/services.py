"""Services and their EndpointSlices as load balancers. Pure.

Ready endpoints take new connections; without any, those that still serve while they terminate. All others are
drained, also after they have left the Service, so that their connections go on. UDP has no end, so its
clients move when their endpoint stops serving.
Source: kubernetes.io/docs/reference/networking/virtual-ips.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from msgspec.structs import replace

from plait.intent.external.publishing import PortNumber
from plait.intent.services.backend_spec import BackendSpec
from plait.intent.services.service_spec import ServiceSpec
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.routing.host_uplink import Listener, listen_addresses
from plait.model.security.policy import Protocol
from plait.model.services import MAX_AFFINITY_S, MAX_SLOTS, Affinity, Orchestration, ServicePort
from plait_kubernetes import names, objects
from plait_kubernetes.objects import Cluster, Endpoint, EndpointSlice, Ref, Refusal, Service

_OWNER = "kubernetes.io/service-name"
_OTHER_PROXY = "service.kubernetes.io/service-proxy-name"
_EVERYBODY = ("0.0.0.0/0", "::/0")
MAX_FORMER_ADDRESSES = 16
"""The drained addresses that a Service keeps. Unlike the port of a pod, an address is never deleted."""


class Balancer(NamedTuple):
    """All that Plait has for one Service. `published`: its NodePorts, and those of a LoadBalancer."""

    source: Ref
    spec: ServiceSpec
    backends: frozenset[BackendSpec]
    published: frozenset[PortNumber]


@dataclass
class Balancers:
    by_name: dict[str, Balancer] = field(default_factory=dict)
    refusals: list[Refusal] = field(default_factory=list)


def compile_services(
    cluster: Cluster, ports: Iterable[Port], network: str, ranges: Sequence[str]
) -> Balancers:
    """Return the load balancers of `network`, which has these `ports`, and `ranges` for ClusterIPs."""
    result, slices = Balancers(), defaultdict[object, list[EndpointSlice]](list)
    for each in cluster.endpointslices:
        slices[each.metadata.namespace, each.metadata.labels.get(_OWNER)].append(each)
    by_address = {address: port for port in ports for address in port.ips}
    with_ports = {
        (each.metadata.namespace, each.metadata.name) for each in cluster.pods if not each.spec.host_network
    }
    owners: dict[Listener, Ref] = {}
    for service in sorted(cluster.services, key=lambda each: each.ref):
        own, spec = service.metadata, service.spec
        if spec.cluster_ips in ((), ("None",)) or _OTHER_PROXY in own.labels:
            continue
        result.refusals += (Refusal(service.ref, text, is_warning=True) for text in _left_out(service))
        try:
            addresses = tuple(_in_range(each, ranges) for each in spec.cluster_ips)
            served = tuple(_port(each, each.target_port) for each in spec.ports)
            backends = _backends(service, slices[own.namespace, own.name], by_address, with_ports)
        except Invalid as error:
            result.refusals.append(Refusal(service.ref, str(error)))
            continue
        wanted = ServiceSpec(
            name=names.of_service(own),
            network=network,
            ports=served,
            addresses=addresses,
            affinity=Affinity.CLIENT if spec.session_affinity == "ClientIP" else Affinity.NONE,
            is_local=spec.internal_traffic_policy == "Local",
            orchestration=Orchestration(
                affinity_s=min(spec.session_affinity_config.client_ip.timeout_seconds, MAX_AFFINITY_S),
                prefers_local=spec.external_traffic_policy == "Local",
                health_port=spec.health_check_node_port or None,
            ),
        )
        published = frozenset(
            PortNumber(each.node_port, each.port, Protocol(each.protocol.lower()))
            for each in spec.ports
            if each.node_port
        )
        try:
            published |= _of_load_balancer(service, owners)
        except Invalid as error:
            result.refusals.append(Refusal(service.ref, f"its load balancer is closed, because {error}"))
        result.by_name[wanted.name] = Balancer(service.ref, wanted, backends, published)
    return result


def with_former(
    wanted: frozenset[BackendSpec], stored: Iterable[BackendSpec], is_of_pods: Callable[[str], bool]
) -> frozenset[BackendSpec]:
    """Return the wanted backends and, drained, the stored ones that may still have connections."""
    places = {(each.port, each.addresses) for each in wanted}
    gone = (each for each in stored if (each.port, each.addresses) not in places)
    latest_first = sorted(gone, key=lambda each: (each.is_draining, each.port or "", each.addresses))
    former = [each for each in map(_without_udp, latest_first) if each.ports]
    addresses = [each for each in former if not each.port and not any(map(is_of_pods, each.addresses))]
    kept = [*(each for each in former if each.port), *addresses[:MAX_FORMER_ADDRESSES]]
    return wanted.union(kept[: max(0, MAX_SLOTS - len(wanted))])


def _without_udp(backend: BackendSpec) -> BackendSpec:
    """Return a drained backend. Agents flush the UDP connections to a port that it no longer serves."""
    ports = tuple(each for each in backend.ports or () if each.protocol is not Protocol.UDP)
    return replace(backend, is_draining=True, ports=ports)


def _of_load_balancer(service: Service, owners: dict[Listener, Ref]) -> set[PortNumber]:
    """Return the ports at the addresses in a Service's status, and add them to `owners`. Raises Invalid."""
    spec, ingress = service.spec, service.status.load_balancer.ingress
    addresses = [each.ip for each in ingress if each.ip and each.ip_mode == "VIP"]
    if spec.type != "LoadBalancer" or not addresses:
        return set()
    try:
        clients = tuple(
            str(ip_network(each.strip(), strict=False)) for each in spec.load_balancer_source_ranges
        )
    except ValueError as error:
        raise Invalid(str(error), "write loadBalancerSourceRanges without leading zeros") from None
    # Each address has its own published port, so that a new one cuts no connection to another.
    numbers = [
        PortNumber(
            each.port,
            each.port,
            Protocol(each.protocol.lower()),
            listen=listen_addresses([address]),
            routed_from=clients or _EVERYBODY,
        )
        for address in addresses
        for each in spec.ports
    ]
    listeners = [at for each in numbers for at in each.listeners]
    if taken := next((each for each in listeners if each in owners), None):
        raise Invalid(f"{owners[taken]} has port {taken}", "give one of them another address or port")
    owners.update(dict.fromkeys(listeners, service.ref))
    return set(numbers)


def _left_out(service: Service) -> Iterator[str]:
    if service.spec.external_ips:
        yield "Plait serves no externalIPs: use a NodePort or a LoadBalancer"


def _in_range(text: str, ranges: Sequence[str]) -> str:
    try:
        address = ip_address(text)
    except ValueError as error:
        raise Invalid(f"{error}: create the Service with a clusterIP without leading zeros") from None
    if not any(address in ip_network(each) for each in ranges):
        raise Invalid(
            f"ClusterIP {address} lies outside {', '.join(ranges) or 'all subnets'}: "
            "apply 'plait-kubernetes manifests' again; before Kubernetes 1.33, "
            "give 'plait-kubernetes node --services' the API server's --service-cluster-ip-range"
        )
    return str(address)


def _port(port: objects.ServicePort, target: int | str) -> ServicePort:
    """Raises Invalid. A named target has its number only in each backend."""
    return ServicePort(
        Protocol(port.protocol.lower()), port.port, target if isinstance(target, int) else port.port
    )


def _backends(
    service: Service,
    slices: Iterable[EndpointSlice],
    by_address: Mapping[str, Port],
    with_ports: set[tuple[str, str]],
) -> frozenset[BackendSpec]:
    """Raises Invalid. One pod has an endpoint in the slices of each IP version."""
    endpoints = defaultdict[BackendSpec, list[Endpoint]](list)
    ports = defaultdict[BackendSpec, dict[str, ServicePort]](dict)
    versions = {f"IPv{ip_address(each).version}" for each in service.spec.cluster_ips}
    for slice in (each for each in slices if each.address_type in versions):
        targets = {each.name: each.port for each in slice.ports or ()}
        served = {
            each.name: _port(each, number)
            for each in service.spec.ports
            if (number := targets.get(each.name))
        }
        for endpoint in (slice.endpoints or ()) if served else ():
            if (place := _place(endpoint, by_address, with_ports)) is not None:
                endpoints[place].append(endpoint)
                ports[place] |= served
    taking = {place for place, found in endpoints.items() if any(each.conditions.ready for each in found)}
    taking = taking or {
        place
        for place, found in endpoints.items()
        if any(each.conditions.serving and each.conditions.terminating for each in found)
    }
    serving = {place for place, found in endpoints.items() if any(each.conditions.serving for each in found)}
    backends = {
        place: BackendSpec(
            port=place.port,
            addresses=place.addresses,
            is_draining=place not in taking,
            ports=tuple(served[each.name] for each in service.spec.ports if each.name in served),
        )
        for place, served in ports.items()
    }
    for place in backends.keys() - taking - serving:
        backends[place] = _without_udp(backends[place])
    return frozenset(each for each in backends.values() if each.ports)


def _place(
    endpoint: Endpoint, by_address: Mapping[str, Port], with_ports: set[tuple[str, str]]
) -> BackendSpec | None:
    """Return an endpoint's port or address; None if its pod has lost the address. Raises Invalid."""
    try:
        address = str(ip_address(endpoint.addresses[0]))
    except ValueError as error:
        raise Invalid(f"{error}: correct this address in its EndpointSlice") from None
    port, pod = by_address.get(address), endpoint.target_ref
    if port is None:
        return None if (pod.namespace, pod.name) in with_ports else BackendSpec(addresses=(address,))
    is_reused = pod.kind == "Pod" and not (port.pod or "").startswith(f"{pod.namespace}/{pod.name}/")
    return (
        None
        if is_reused and (port.pod or (pod.namespace, pod.name) in with_ports)
        else BackendSpec(port=port.id)
    )
