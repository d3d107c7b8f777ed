"""The list of all apps, the functions that generate flows, with their cookie numbers and their run order."""

from plait.apps import (
    App,
    address_checks,
    arrivals,
    assignment,
    balance,
    bare_metal,
    egress,
    external,
    floating_association,
    floating_ips,
    floating_relay,
    flooding,
    gateway_hosts,
    gateway_routes,
    guest_dns,
    host_routes,
    host_services,
    l2,
    multicast,
    observing,
    physical,
    port_security,
    published,
    qos,
    resolve,
    route,
    screen,
    security_groups,
    service_connections,
    snat,
    switch,
    tracking,
    transport,
    tunnel_senders,
)
from plait.features import FeatureKey, load
from plait.model.view.records import KeyKind

_CHAIN, _MIRROR = FeatureKey("chain"), FeatureKey("mirror")
_RESOLVED, _FORWARD = FeatureKey("resolved address"), FeatureKey("forward")
_FOREIGN_MAC, _FOREIGN_PREFIX = FeatureKey("foreign mac"), FeatureKey("foreign prefix")
_FOREIGN_NEIGHBOUR = FeatureKey("foreign neighbor")

ENDPOINT_FORWARDING = (
    App(4, "resolve", "station", resolve.endpoint_flows),
    App(5, "l2", "station", l2.endpoint_flows),
    App(19, "neighbour", "station", resolve.next_hop_flows),
)
"""The apps (flow generators) for an endpoint's ARP and ND replies, L2 forwarding and next-hop MAC.

For a remote endpoint their flows drop nothing, so the agent may install them last in an empty switch.
"""

PORT_SECURITY = App(3, "port_security", "station", port_security.endpoint_flows, is_local=True)
"""The app (flow generator) that classifies a local port's packets, and drops those with a spoofed source.

A restarted agent reads its flows' cookies to learn which logical port had each OpenFlow port number.
"""

RULES = App(21, "rules", "rule", security_groups.rule_flows)
"""The app whose flows apply the rules of security groups, and count each rule's packets."""

DEFAULTS = App(22, "defaults", "policy", security_groups.default_flows)
"""The app whose flows allow or drop, and count, the packets that no security group rule matches."""

MEMBERS = App(23, "members", "station", security_groups.member_flows)
"""The app whose flows match an endpoint's addresses, for rules whose remote side is a group of the endpoint.

When rules begin or cease to refer to a group, the compiler reruns only this app for the group's members. So
it runs last of an endpoint's apps, and none of the others may depend on these references.
"""

SERVICES = App(32, "services", "service", balance.service_flows)
"""The app whose flows match a service's virtual IP, and count the packets to it."""

SERVICE_LOOKUPS = App(122, "asked services", "backends", load("on_demand.flows:backend_lookup_flows"))
NEGATIVE_CACHE = App(124, "open questions", "question", load("on_demand.flows:negative_cache_flows"))
LOOKUP_CACHES = (
    App(123, "asked endpoints", "station", load("on_demand.flows:endpoint_flows")),
    NEGATIVE_CACHE,
)
"""The apps whose flows let packets skip an on-demand lookup that the agent has already made.

The flows match the known endpoints, and the addresses and MACs that the agent watches although no endpoint
has them. Their counters show which lookups are still in use. Which flows exist depends on past traffic, and
not only on the configuration.
"""

DIRECT_CONNECTIONS = App(
    135, "direct connections", "direct connection", load("direct.flows:connection_flows")
)
"""The app whose flows carry one connection between hosts without a tunnel, by NAT to underlay addresses.

It belongs to the transport `direct`. The agent reads the flows' counters to find idle connections.
"""

BORDER = (
    App(210, "shared networks", "network", load("border.flows:network_flows")),
    App(211, "shared routers", "router", load("border.flows:router_flows")),
    App(212, "shared endpoints", "station", load("border.flows:endpoint_flows")),
    App(213, "shared services", "service", load("border.service_flows:service_flows")),
    App(214, "foreign machines", _FOREIGN_MAC, load("border.flows:foreign_mac_flows")),
    App(215, "foreign prefixes", _FOREIGN_PREFIX, load("border.flows:foreign_prefix_flows")),
    App(216, "meters of the border", "switch", load("border.gateway_flows:meters")),
    App(217, "stretched networks", "network", load("border.gateway_flows:network_flows")),
    App(218, "foreign neighbours", _FOREIGN_NEIGHBOUR, load("border.gateway_flows:neighbour_flows")),
    App(219, "closed hosts", "host", load("border.gateway_flows:host_flows")),
    App(220, "endpoints of closed hosts", "station", load("border.gateway_flows:physical_endpoint_flows")),
)
"""The apps (flow generators) for EVPN tunnels to machines outside the cluster.

Their flows depend on routes learned by BGP, so a packet trace computed from the stored configuration lacks
them.
"""

APPS: tuple[App, ...] = (
    App(1, "switch", "switch", switch.switch_flows),
    App(2, "transport", "network", transport.network_flows),
    App(67, "other ports", "host", transport.host_flows),
    App(161, "confined hosts", "confinement", screen.host_flows),
    App(162, "tunnel senders", "switch", tunnel_senders.switch_flows),
    App(163, "known hosts", "host", tunnel_senders.host_flows),
    App(164, "known routers", "remote prefix", tunnel_senders.remote_prefix_flows),
    PORT_SECURITY,
    *ENDPOINT_FORWARDING,
    App(6, "multicast", "network", multicast.network_flows),
    App(112, "multicast routing", "network", multicast.route_flows),
    App(115, "flooding", "network", flooding.network_flows),
    App(116, "flooded requests", "station", flooding.endpoint_flows, is_local=True),
    App(7, "assignment", "network", assignment.network_flows),
    App(8, "claims", "station", assignment.endpoint_flows, is_local=True),
    App(17, "gateway", "interface", route.gateway_flows),
    App(18, "route", "router", route.router_flows),
    App(20, "tracking", "switch", tracking.switch_flows),
    RULES,
    DEFAULTS,
    App(24, "address groups", "prefix", security_groups.address_group_prefix_flows),
    App(25, "rule slots", "slot", security_groups.rule_slot_flows),
    App(190, "domains", _RESOLVED, load("domains.flows:address_flows")),
    App(191, "cache of domains", "policy", load("domains.flows:cache_narrowing_flows")),
    App(40, "qos", "station", qos.endpoint_flows, is_local=True),
    App(41, "floating qos", "floating", qos.floating_ip_meters),
    App(97, "router qos", "router", qos.router_meters),
    App(27, "external", "network", external.network_flows),
    App(28, "exit", "exit", snat.host_address_flows),
    App(74, "host uplink", "network", external.host_uplink_flows),
    App(29, "leaving", "station", snat.endpoint_flows, is_local=True),
    App(44, "host as gateway", "network", host_routes.gateway_flows),
    App(46, "link-local routes", "interface", host_routes.link_local_route_flows),
    App(45, "routed by the host", "station", host_routes.endpoint_flows, is_local=True),
    App(30, "floating", "floating", floating_ips.floating_ip_flows),
    App(141, "floating by router", "floating", floating_ips.via_router_mac_flows),
    App(142, "floating relay", "floating", floating_relay.relay_flows),
    App(143, "to floating relays", "router", floating_relay.to_relay_flows),
    App(147, "older connections", "floating", floating_association.floating_ip_flows),
    App(148, "connection lookups", "router", floating_association.gateway_host_flows),
    App(144, "DNS of guests", "station", guest_dns.endpoint_flows, is_local=True),
    App(73, "next hops outside", "router", egress.external_next_hop_flows),
    App(72, "shared floating", "floating", floating_ips.shared_floating_ip_flows),
    App(118, "floating from inside", "floating", floating_ips.inside_sender_flows),
    App(31, "published", "publication", published.publication_flows),
    App(26, "uplink", "neighbour", physical.neighbour_flows),
    App(60, "answers from outside", "network", physical.announcement_flows),
    App(76, "withheld addresses", "withheld", physical.withheld_address_flows),
    App(68, "physical network", "network", physical.network_flows),
    App(69, "endpoints on physical networks", "station", physical.endpoint_flows, is_local=True),
    App(71, "routers on physical networks", "interface", physical.interface_flows),
    SERVICES,
    App(66, "backends", "backends", balance.backend_flows),
    App(33, "service addresses", "service", balance.service_address_flows),
    App(34, "service backends", "backends of port", service_connections.backend_reply_flows),
    App(35, "service rules", "switch", service_connections.switch_flows),
    App(36, "published services", "publication", published.published_service_flows),
    App(42, "refusals", "switch", service_connections.refusal_flows),
    App(37, "host services", "switch", host_services.switch_flows),
    App(38, "host's addresses", "network", host_services.network_flows),
    App(39, "to host services", "station", host_services.endpoint_flows, is_local=True),
    App(65, "answers to checks", "backends of port", host_services.health_check_reply_flows),
    App(165, "checks outside", "backends of port", address_checks.health_check_flows),
    App(70, "metadata", "station", load("metadata.flows:endpoint_flows"), is_local=True),
    App(77, "forwarded replies", _FORWARD, load("forward.flows:reply_flows")),
    App(78, "devices", "station", load("devices.flows:endpoint_flows"), is_local=True),
    App(61, "gateway hosts", "router", gateway_hosts.router_flows),
    App(140, "routed ingress", "station", gateway_routes.endpoint_flows, is_local=True),
    App(62, "peers", "switch", transport.bfd_flows),
    App(160, "tunnel probes", "switch", transport.probe_flows),
    App(63, "routers elsewhere", "router", route.remote_router_flows),
    App(64, "remote prefixes", "remote prefix", route.remote_prefix_flows),
    App(75, "subports", "station", port_security.subport_flows, is_local=True),
    App(79, "arrivals", "switch", arrivals.switch_flows),
    App(117, "bare metal", "station", bare_metal.endpoint_flows, is_local=True),
    App(150, "chains", _CHAIN, load("chains.flows:chain_flows")),
    App(151, "ends of chains", "station", load("chains.flows:endpoint_flows")),
    App(152, "mark of chains", "switch", load("chains.flows:switch_flows")),
    App(120, "ask", "switch", load("on_demand.flows:switch_flows")),
    App(121, "asked networks", "network", load("on_demand.flows:network_flows")),
    SERVICE_LOOKUPS,
    *LOOKUP_CACHES,
    App(125, "asked ends of chains", _CHAIN, load("chains.flows:receiver_lookup_flows")),
    App(130, "direct link", "switch", load("direct.flows:switch_flows")),
    App(131, "direct hosts", "host", load("direct.flows:host_flows")),
    App(132, "direct networks", "network", load("direct.flows:network_flows")),
    App(133, "direct endpoints", "station", load("direct.flows:endpoint_flows")),
    App(134, "hosts with numbered connections", "host", load("direct.flows:numbered_host_flows")),
    DIRECT_CONNECTIONS,
    App(170, "restraints", "station", load("port_limits.flows:endpoint_flows"), is_local=True),
    App(171, "meters of logs", "switch", security_groups.log_meters),
    App(110, "mirrored ports", "station", load("mirrors.flows:endpoint_flows"), is_local=True),
    App(111, "mirrors", _MIRROR, load("mirrors.flows:mirror_flows")),
    App(113, "tunnels to collectors", "host", load("mirrors.flows:host_flows")),
    App(180, "plugins", "station", load("plugins.flows:endpoint_flows"), is_local=True),
    *BORDER,
    MEMBERS,
)
"""All apps (flow generators) that run on every host, except those for `plait observe`.

An app's number is part of its flows' cookies, which outlive an upgrade. Never reuse one for another app.
"""

OBSERVING: tuple[App, ...] = (
    App(80, "observations", "switch", observing.switch_flows),
    App(81, "observed networks", "network", observing.network_flows),
    App(82, "observed endpoints", "station", observing.endpoint_flows),
)
"""The apps whose flows filter, count and sample packets, only while `plait observe` watches this host."""

_IN_ORDER: tuple[KeyKind, ...] = (
    *("switch", "confinement"),
    *("host", "network", "router", "interface", "rule", "slot", "policy", "prefix", _CHAIN),
    *("station", "service", "backends", "backends of port", "exit", "neighbour", "publication", "floating"),
    *("remote prefix", _MIRROR, "question", "direct connection", "withheld", _RESOLVED, _FORWARD),
    *(_FOREIGN_MAC, _FOREIGN_PREFIX, _FOREIGN_NEIGHBOUR),
)
APPS_BY_KIND = {kind: tuple(app for app in APPS if app.kind == kind) for kind in _IN_ORDER}
REMOTE_APPS_BY_KIND = {
    kind: tuple(app for app in of if not app.is_local) for kind, of in APPS_BY_KIND.items()
}
"""The apps (flow generators) to run, by kind of object, without those that apply only to local ports.

The compiler runs these for remote endpoints, and for all objects that are not endpoints.
"""
APP_NAMES: dict[int, str] = {app.number: app.name for app in (*APPS, *OBSERVING)}
