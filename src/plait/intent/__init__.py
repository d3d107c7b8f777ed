"""The API for changes of intent: it checks a request, claims names and addresses, and commits once.

intent.py  all operations as one object, which is the public interface

connectivity.py  the objects of a connectivity test
paging.py        one page of a list, read from an index

networks/  networks, subnets, rate limits
services/  load balancers
policy/    security groups, rules, connected pairs
routing/   routers, with all that decides where they send packets
cluster/   hosts, and the rest that belongs to no project
external/  floating IPs, published ports, hosts' SNAT addresses
ports/     ports: their requests, creation, deletion and state
objects.py finding and changing any object of a project
lookup/    reading objects from the store
commit/    how a change is planned and committed

Imports go down this list only; `make lint` holds that.
"""

from importlib import import_module
from typing import Any

from plait.intent.errors import Ambiguous, Clash, Full, IntentError, InUse, NotFound, NotUp, Stale, Taken
from plait.intent.intent import Intent
from plait.intent.ports.port_spec import PortSpec
from plait.store import keys
from plait.store.api import Store

_TYPES = {
    "features.chains.intent": "ChainSettings FunctionSettings",
    "features.chains.model": "Chain ChainEnd Classifier Function FunctionMode Member MemberContainer "
    "OnFailure PortRange",
    "features.devices.model": "Device DevicePort",
    "features.https.model": "BackendProtocol HttpRoute RouteOptions",
    "features.metadata.model": "Metadata MetadataSettings",
    "features.mirrors.model": "Mirror MirrorDirection MirrorEnd",
    "intent.cluster.applications": "PlacementReview",
    "intent.cluster.host_states": "HostState",
    "intent.errors": "SoughtName",
    "intent.external.publishing": "PortNumber PublishingOptions",
    "intent.lookup.router_checks": "RouterState",
    "intent.networks.qos": "QosChange QosTarget",
    "intent.networks.subnet_options": "EndpointSettings",
    "intent.policy.connections": "Connection PairPolicy",
    "intent.policy.rules": "RuleSettings",
    "intent.ports.port_spec": "PortSettings",
    "intent.routing.peerings": "Peer PeeringState",
    "intent.services.backend_spec": "BackendSpec",
    "intent.services.service_spec": "HealthCheckChange ServiceSpec",
    "intent.services.service_state": "BackendState ServiceState",
    "model.compose.applications": (
        "Application ApplicationService DataContents DataCopy DataMount DataVolume Machine Mode VolumeHolder "
        "WatchedFiles"
    ),
    "model.checks": "Invalid",
    "model.engines.containers": "Egress",
    "model.entities": (
        "ContainerReport Declarer RunState ServiceReport "
        "AddressPair Contact DhcpOption FixedAddress Health Host HostRoute Ipv6Mode LiveHost Network "
        "OtherNames Port PortAnnex PortState PortStatus Problem ReachMode Subnet Transport "
        "TransportChoice EngineSettings FormerRole FormerServer"
    ),
    "model.routing.external": "FloatingAddress HostSnatAddresses Publication RouterGateway V6Egress",
    "model.cluster.grants": "Grant",
    "model.numbers": "Space",
    "model.security.policy": "Action AddressGroup Direction Group Logged Protocol Rule",
    "model.cluster.pool": "AgentlessHost",
    "model.networks.qos": "Qos",
    "model.routing.routers": "Router RouterInterface StaticRoute",
    "model.networks.segments": "DirectLink DirectRange",
    "model.compose.service_data": "ServiceData",
    "model.services": (
        "Affinity Backend BackendCheck Check Declaration DeclaredPublication HealthCheck Readiness "
        "Orchestration "
        "Service ServicePort"
    ),
    "store.api": "KeyAt PrefixUnchanged WrittenSince",
}
"""The types that the methods of `Intent` take and return, and those of their fields, by module.

Programs import them from this package, so they may move. Each is imported at its first use.
"""
_MODULES = {name: f"plait.{module}" for module, names in _TYPES.items() for name in names.split()}

__all__ = [
    "Ambiguous",
    "Clash",
    "Full",
    "InUse",
    "Intent",
    "IntentError",
    "NotFound",
    "NotUp",
    "PortSpec",
    "Stale",
    "Store",
    "Taken",
    "audit",
]
__all__ += list(_MODULES)


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_MODULES[name]), name)


async def audit(store: Store) -> list[str]:
    """Return all faults of the store, one line each; reads the whole store, at one revision."""
    # The audit knows every kind of record, and is the only one to need them all.
    from plait.intent.commit.faults import find_faults

    return list(find_faults((await store.snapshot(keys.ROOT)).items))
