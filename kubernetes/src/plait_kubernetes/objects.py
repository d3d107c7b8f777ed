"""Kubernetes' objects, with only the fields that Plait reads, so that a change of any other costs nothing.

The API server has filled in the defaults. Source: the API reference of Kubernetes 1.34.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import ClassVar, NamedTuple

import msgspec

_STATIC_UID = "kubernetes.io/config.mirror"
"""The annotation of a static pod's copy in the API server, with the UID that the kubelet knows it by."""


class _Part(msgspec.Struct, frozen=True, rename="camel"):
    pass


class Metadata(_Part, frozen=True):
    name: str
    uid: str = ""
    namespace: str = ""
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}


class Ref(NamedTuple):
    """An object as the subject of an Event."""

    api_version: str
    kind: str
    namespace: str
    name: str
    uid: str

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}" if self.namespace else f"{self.kind} {self.name}"


class Object(_Part, frozen=True):
    api_version: ClassVar[str] = "v1"
    plural: ClassVar[str]
    is_namespaced: ClassVar[bool] = True
    is_optional: ClassVar[bool] = False

    metadata: Metadata

    @property
    def ref(self) -> Ref:
        own = self.metadata
        return Ref(self.api_version, type(self).__name__, own.namespace, own.name, own.uid)


class Namespace(Object, frozen=True):
    plural: ClassVar[str] = "namespaces"
    is_namespaced: ClassVar[bool] = False


class NodeAddress(_Part, frozen=True):
    address: str


class NodeStatus(_Part, frozen=True):
    addresses: tuple[NodeAddress, ...] = ()


class Node(Object, frozen=True):
    plural: ClassVar[str] = "nodes"
    is_namespaced: ClassVar[bool] = False

    status: NodeStatus = NodeStatus()


# -- Pods


class ContainerPort(_Part, frozen=True):
    container_port: int
    name: str = ""
    protocol: str = "TCP"
    host_port: int = 0


class Container(_Part, frozen=True):
    ports: tuple[ContainerPort, ...] = ()
    restart_policy: str = ""


class PodSpec(_Part, frozen=True):
    containers: tuple[Container, ...] = ()
    init_containers: tuple[Container, ...] = ()
    node_name: str = ""
    host_network: bool = False


class Condition(_Part, frozen=True):
    type: str
    message: str = ""


class PodStatus(_Part, frozen=True):
    phase: str = "Pending"
    conditions: tuple[Condition, ...] = ()


class Pod(Object, frozen=True):
    plural: ClassVar[str] = "pods"

    spec: PodSpec = PodSpec()
    status: PodStatus = PodStatus()

    @property
    def key(self) -> str:
        """The value of `Port.pod`."""
        own = self.metadata
        return f"{own.namespace}/{own.name}/{own.annotations.get(_STATIC_UID, own.uid)}"

    def named_ports(self) -> Iterator[ContainerPort]:
        """Yield the ports that have names, also those of sidecars."""
        sidecars = (each for each in self.spec.init_containers if each.restart_policy == "Always")
        return (port for each in (*self.spec.containers, *sidecars) for port in each.ports if port.name)

    def condition(self, type: str) -> str | None:
        """Return the message of a condition."""
        return next((each.message for each in self.status.conditions if each.type == type), None)


# -- NetworkPolicies


class Requirement(_Part, frozen=True):
    key: str
    operator: str
    values: tuple[str, ...] = ()

    def matches(self, labels: Mapping[str, str]) -> bool:
        is_there, is_among = self.key in labels, labels.get(self.key) in self.values
        verdicts = {"In": is_among, "NotIn": not is_among, "Exists": is_there, "DoesNotExist": not is_there}
        return verdicts.get(self.operator, False)


class Selector(_Part, frozen=True):
    match_labels: dict[str, str] = {}
    match_expressions: tuple[Requirement, ...] = ()

    def matches(self, labels: Mapping[str, str]) -> bool:
        has_labels = self.match_labels.items() <= labels.items()
        return has_labels and all(each.matches(labels) for each in self.match_expressions)


class IpBlock(_Part, frozen=True):
    cidr: str
    holes: tuple[str, ...] = msgspec.field(default=(), name="except")


class Peer(_Part, frozen=True):
    pod_selector: Selector | None = None
    namespace_selector: Selector | None = None
    ip_block: IpBlock | None = None


class PolicyPort(_Part, frozen=True):
    protocol: str = "TCP"
    port: int | str | None = None
    end_port: int | None = None


class PolicyRule(_Part, frozen=True):
    """An ingress rule has `sources`, and an egress rule `to`. Without any, it matches every address."""

    ports: tuple[PolicyPort, ...] = ()
    sources: tuple[Peer, ...] = msgspec.field(default=(), name="from")
    to: tuple[Peer, ...] = ()


class PolicySpec(_Part, frozen=True):
    pod_selector: Selector = msgspec.field(default_factory=Selector)
    policy_types: tuple[str, ...] = ("Ingress",)
    ingress: tuple[PolicyRule, ...] = ()
    egress: tuple[PolicyRule, ...] = ()


class NetworkPolicy(Object, frozen=True):
    api_version: ClassVar[str] = "networking.k8s.io/v1"
    plural: ClassVar[str] = "networkpolicies"

    spec: PolicySpec = msgspec.field(default_factory=PolicySpec)


# -- Services


class ServicePort(_Part, frozen=True):
    port: int
    name: str = ""
    protocol: str = "TCP"
    target_port: int | str = ""
    node_port: int = 0


class ClientIpConfig(_Part, frozen=True):
    timeout_seconds: int = 10800


class AffinityConfig(_Part, frozen=True):
    client_ip: ClientIpConfig = msgspec.field(default=ClientIpConfig(), name="clientIP")


class ServiceSpec(_Part, frozen=True):
    type: str = "ClusterIP"
    ports: tuple[ServicePort, ...] = ()
    cluster_ips: tuple[str, ...] = msgspec.field(default=(), name="clusterIPs")
    external_ips: tuple[str, ...] = msgspec.field(default=(), name="externalIPs")
    session_affinity: str = "None"
    session_affinity_config: AffinityConfig = AffinityConfig()
    internal_traffic_policy: str = "Cluster"
    external_traffic_policy: str = "Cluster"
    health_check_node_port: int = 0
    load_balancer_source_ranges: tuple[str, ...] = ()


class Ingress(_Part, frozen=True):
    ip: str = ""
    ip_mode: str = "VIP"


class LoadBalancerStatus(_Part, frozen=True):
    ingress: tuple[Ingress, ...] = ()


class ServiceStatus(_Part, frozen=True):
    load_balancer: LoadBalancerStatus = LoadBalancerStatus()


class Service(Object, frozen=True):
    plural: ClassVar[str] = "services"

    spec: ServiceSpec = ServiceSpec()
    status: ServiceStatus = ServiceStatus()


class EndpointConditions(_Part, frozen=True):
    ready: bool = True
    serving: bool = True
    terminating: bool = False


class Target(_Part, frozen=True):
    kind: str = ""
    namespace: str = ""
    name: str = ""


class Endpoint(_Part, frozen=True):
    addresses: tuple[str, ...]
    conditions: EndpointConditions = EndpointConditions()
    target_ref: Target = Target()


class EndpointPort(_Part, frozen=True):
    name: str = ""
    port: int | None = None


class EndpointSlice(Object, frozen=True):
    api_version: ClassVar[str] = "discovery.k8s.io/v1"
    plural: ClassVar[str] = "endpointslices"

    address_type: str = "IPv4"
    endpoints: tuple[Endpoint, ...] | None = None
    ports: tuple[EndpointPort, ...] | None = None


class ServiceCIDRSpec(_Part, frozen=True):
    cidrs: tuple[str, ...] = ()


class ServiceCIDR(Object, frozen=True):
    """A range of ClusterIPs. Kubernetes before 1.33 lacks this kind, and an earlier RBAC forbids it."""

    api_version: ClassVar[str] = "networking.k8s.io/v1"
    plural: ClassVar[str] = "servicecidrs"
    is_namespaced: ClassVar[bool] = False
    is_optional: ClassVar[bool] = True

    spec: ServiceCIDRSpec = ServiceCIDRSpec()


KINDS: tuple[type[Object], ...] = (Namespace, Node, Pod, NetworkPolicy, Service, EndpointSlice, ServiceCIDR)


@dataclass(frozen=True)
class Cluster:
    """The objects of each of the `KINDS` at one moment."""

    namespaces: tuple[Namespace, ...] = ()
    nodes: tuple[Node, ...] = ()
    pods: tuple[Pod, ...] = ()
    networkpolicies: tuple[NetworkPolicy, ...] = ()
    services: tuple[Service, ...] = ()
    endpointslices: tuple[EndpointSlice, ...] = ()
    servicecidrs: tuple[ServiceCIDR, ...] = ()


MAX_TEXT = 1024
"""The characters of a refusal that are reported. It may quote a value of any length."""


class Refusal(NamedTuple):
    """The reason why an object is not in force. `is_warning`: only a part of it is left out."""

    subject: Ref
    text: str
    is_warning: bool = False


# -- Plait's own fields

PARENT_MAC = "plait/parent-mac"
"""The label of a node that is a virtual machine on Plait: the MAC of its port, with '-' for ':'."""
SUBPORT = "plait/Subport"
"""The condition of a pod on such a node. Its message is a `Subport` as JSON."""


class Subport(msgspec.Struct, frozen=True):
    """The settings of a pod's interface. `gateways`: by the pod's addresses with their prefix lengths."""

    vlan: int
    mac: str
    mtu_bytes: int | None
    gateways: dict[str, str | None]
