"""Services and their EndpointSlices as load balancers. Pure.

Ready endpoints take new connections; without any, those that still serve while they terminate. All others are
drained, so that their connections go on. Source: kubernetes.io/docs/reference/networking/virtual-ips.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from plait.intent.external.publishing import PortNumber
from plait.intent.services.backend_spec import BackendSpec
from plait.intent.services.service_spec import ServiceSpec
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.policy import Protocol
from plait.model.services import Affinity, ServicePort
from plait_kubernetes import names, objects
from plait_kubernetes.objects import Cluster, Endpoint, EndpointSlice, Ref, Refusal, Service

_OWNER = "kubernetes.io/service-name"
_OTHER_PROXY = "service.kubernetes.io/service-proxy-name"


class Balancer(NamedTuple):
    """All that Plait has for one Service. `node_ports` are to be published on every host."""

    source: Ref
    spec: ServiceSpec
    backends: frozenset[BackendSpec]
    node_ports: frozenset[PortNumber]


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
    for service in cluster.services:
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
        )
        node_ports = frozenset(
            PortNumber(each.node_port, each.port, Protocol(each.protocol.lower()))
            for each in spec.ports
            if each.node_port
        )
        result.by_name[wanted.name] = Balancer(service.ref, wanted, backends, node_ports)
    return result


def _left_out(service: Service) -> Iterator[str]:
    if service.spec.type == "LoadBalancer":
        yield "Plait serves no address of type LoadBalancer: send its clients to the NodePort"
    if service.spec.external_ips:
        yield "Plait serves no externalIPs: send their clients to a NodePort"


def _in_range(text: str, ranges: Sequence[str]) -> str:
    try:
        address = ip_address(text)
    except ValueError as error:
        raise Invalid(f"{error}: create the Service with a clusterIP without leading zeros") from None
    if not any(address in ip_network(each) for each in ranges):
        raise Invalid(
            f"ClusterIP {address} lies outside {', '.join(ranges) or 'all subnets'}: "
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
    return frozenset(
        BackendSpec(
            port=place.port,
            addresses=place.addresses,
            is_draining=place not in taking,
            ports=tuple(served[each.name] for each in service.spec.ports if each.name in served),
        )
        for place, served in ports.items()
    )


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
