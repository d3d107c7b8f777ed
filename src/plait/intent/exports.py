"""The types that the methods of `Intent` take and return, and the types of their fields.

Programs import them from `plait.intent`, so they may move between modules. Each is imported at its first use.
"""

_TYPES = {
    "features.chains.intent": "ChainSettings FunctionSettings",
    "features.chains.model": "Chain ChainEnd Classifier Function FunctionMode Member OnFailure PortRange",
    "features.devices.model": "Device",
    "features.https.model": "HttpRoute",
    "features.metadata.model": "Metadata MetadataSettings",
    "features.mirrors.model": "Mirror MirrorDirection MirrorEnd",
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
    "model.checks": "Invalid",
    "model.entities": (
        "AddressPair Contact DhcpOption FixedAddress Health Host HostRoute Ipv6Mode LiveHost Network "
        "OtherNames Port PortAnnex PortState PortStatus Problem ReachMode Subnet Transport "
        "TransportChoice"
    ),
    "model.external": "FloatingAddress HostSnatAddresses Publication RouterGateway V6Egress",
    "model.numbers": "Space",
    "model.policy": "Action AddressGroup Direction Group Logged Protocol Rule",
    "model.pool": "AgentlessHost",
    "model.qos": "Qos",
    "model.routers": "Router RouterInterface StaticRoute",
    "model.segments": "DirectLink DirectRange",
    "model.services": (
        "Affinity Backend BackendCheck Check Declaration DeclaredPublication HealthCheck Readiness "
        "Service ServicePort"
    ),
    "store.api": "KeyAt PrefixUnchanged WrittenSince",
}
MODULES = {name: f"plait.{module}" for module, names in _TYPES.items() for name in names.split()}
"""The module of each type."""
