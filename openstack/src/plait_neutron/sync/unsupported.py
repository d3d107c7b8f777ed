"""Objects in Neutron's database that other drivers carry out, and Plait does not.

The API refuses most of them, so they are from before a migration. No kind has a spec for them: Neutron and
Plait look equal, and yet they stop working. Parts that a kind leaves out are in `Kind.left_out`.
"""

import json
from collections.abc import Iterator
from typing import Any

import sqlalchemy
from neutron.db import models_v2
from neutron.db.extra_dhcp_opt.models import ExtraDhcpOpt
from neutron.db.models.dns import PortDNS
from neutron.db.models.l3 import Router, RouterPort
from neutron.db.models.l3_attrs import RouterExtraAttributes
from neutron.db.models.securitygroup import SecurityGroupPortBinding, SecurityGroupRule
from neutron.db.models.segment import NetworkSegment as Segment
from neutron.db.qos import models as qos
from neutron.plugins.ml2.models import PortBinding, PortBindingLevel
from neutron.services.trunk.models import SubPort, Trunk
from neutron_lib import constants
from neutron_lib.api.definitions import portbindings
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import directory

from plait.intent.errors import some
from plait.model.checks import Invalid
from plait_neutron import sync
from plait_neutron.kinds import bare_metal, claims
from plait_neutron.kinds.dhcp_options import dhcp_options
from plait_neutron.kinds.port import DRIVER
from plait_neutron.ml2.agents import AGENT_TYPE, uplinks_of
from plait_neutron.sync.former_leases import lost_services
from plait_neutron.sync.virtual_ips import unpaired

_SERVICES = {
    "bgpvpns": "BGP VPNs",
    "conntrack_helpers": "conntrack helpers",
    "evpn_l3_instances": "EVPN routers",
    "firewall_group_port_associations_v2": "ports in firewall groups",
    "ipsec_site_connections": "VPN connections",
    "local_ip_associations": "local IPs",
    "meteringlabels": "metering labels",
    "ndp_proxies": "NDP proxies",
    "sfc_service_graphs": "service graphs",
}
"""By table, because their plugins are not loaded."""
_OPTIONAL = {
    "bgp_speakers": ("BGP speakers", "bgp", "bgp"),
    "sfc_port_chains": ("port chains", "port_chain", "plait-sfc"),
    "tap_flows": ("tap flows", "tap_service", "taas"),
    "tap_mirrors": ("tap mirrors", "tap_mirror", "tapmirror"),
}
"""By table: the objects that Plait carries out while this kind or plugin is loaded, and its name in the
configuration."""
_RULES = {
    qos.QosMinimumBandwidthRule: "minimum bandwidth",
    qos.QosMinimumPacketRateRule: "minimum packet rate",
    qos.QosPacketRateLimitRule: "packet rate limit",
}
_BY_BROADCAST = {137: "NetBIOS", 138: "NetBIOS", 5353: "mDNS", 5355: "LLMNR"}
"""By UDP port: the protocols that need broadcasts, or multicast groups that Plait does not learn."""
_PLUGGED = (
    *(portbindings.VIF_TYPE_TAP, portbindings.VIF_TYPE_OVS),
    *(portbindings.VIF_TYPE_UNBOUND, portbindings.VIF_TYPE_BINDING_FAILED),
)


def unsupported(context: Context) -> list[str]:
    """Return a line for each such object, with its effect."""
    with db_api.CONTEXT_READER.using(context):
        checks = (_networks, _ports, _names, _broadcasts, _routers, _policies, _services)
        lines = [line for check in checks for line in check(context.session)]
        return [
            *lines,
            *_subnets(context),
            *_routed_vlans(context),
            *unpaired(context),
            *lost_services(context),
        ]


def _networks(session: Any) -> Iterator[str]:
    network = models_v2.Network
    for (id,) in session.query(network.id).filter(network.vlan_transparent | network.qinq):
        yield f"network {id}: Plait drops the frames that its machines tag: use trunks"
    # Older releases of Neutron lack this table and its model.
    if sqlalchemy.inspect(session.connection()).has_table("networkpvlan"):
        private = sqlalchemy.table(
            "networkpvlan", sqlalchemy.column("network_id"), sqlalchemy.column("pvlan")
        )
        for (id,) in session.execute(sqlalchemy.select(private.c.network_id).where(private.c.pvlan)):
            yield f"network {id}: Plait does not isolate the ports of its private VLAN: use security groups"


def _subnets(context: Context) -> Iterator[str]:
    subnet, query = models_v2.Subnet, context.session.query
    for (id,) in query(subnet.id).filter(subnet.subnetpool_id == constants.IPV6_PD_POOL_ID):
        yield f"subnet {id}: Plait does not renew its delegated prefix: use a fixed one"
    of_machines = subnet.id.in_(claims.gateways_of_machines(context))
    for (id,) in query(subnet.id).filter(of_machines, subnet.ip_version == constants.IP_VERSION_6):
        yield (
            f"subnet {id}: ports with port security get no router advertisements from the machine that is "
            "its gateway: give them a static route"
        )


def _ports(session: Any) -> Iterator[str]:
    port, binding = models_v2.Port, PortBinding
    bound = session.query(binding.port_id, binding.vnic_type, binding.vif_type, binding.vif_details)
    is_machine = ~port.device_owner.startswith(constants.DEVICE_OWNER_NETWORK_PREFIX)
    for id, vnic_type, vif_type, details in bound.join(port).filter(binding.host != "", is_machine):
        if vnic_type in bare_metal.VNIC_TYPES and vif_type != portbindings.VIF_TYPE_OVS:
            continue  # With that type it is offloaded to the switch, and not on the wire.
        is_hybrid = json.loads(details or "{}").get(portbindings.OVS_HYBRID_PLUG)
        if vnic_type != portbindings.VNIC_NORMAL or vif_type not in _PLUGGED or is_hybrid:
            yield f"port {id}: Plait can't take over its device of type {vif_type}: replug it as a plain tap"
    for (id,) in session.query(port.id).filter(port.name.startswith("ovn-lb-vip-")):
        yield f"port {id}: its load balancer ends with OVN: recreate it with another provider"
    by_others = session.query(Trunk.id).join(SubPort, SubPort.trunk_id == Trunk.id).distinct()
    by_others = by_others.join(PortBindingLevel, PortBindingLevel.port_id == Trunk.port_id)
    is_ours = sqlalchemy.select(PortBindingLevel.port_id).where(PortBindingLevel.driver == DRIVER)
    for (id,) in by_others.filter(Trunk.port_id.not_in(is_ours.correlate(None))):
        yield f"trunk {id}: its subports are cut off until you live-migrate its machine"
    for option in session.query(ExtraDhcpOpt):
        try:
            dhcp_options([{name: option[name] for name in ("opt_name", "opt_value", "ip_version")}])
        except Invalid as error:
            yield f"port {option.port_id}: a DHCP option is left out: {error}"


def _names(session: Any) -> Iterator[str]:
    port, subnet = models_v2.Port, models_v2.Subnet
    named = (
        session.query(port.network_id)
        .join(PortDNS, PortDNS.port_id == port.id)
        .filter(PortDNS.dns_name != "")
    )
    with_names = {id for (id,) in named.distinct()}
    own_servers = session.query(port.id, port.network_id).join(ExtraDhcpOpt, ExtraDhcpOpt.port_id == port.id)
    for id, network in own_servers.filter(ExtraDhcpOpt.opt_name.in_(("dns-server", "6"))).distinct():
        if network in with_names:
            yield f"port {id}: its own DNS servers won't know its neighbours: name them in its subnet"
    physical = sqlalchemy.select(Segment.network_id).where(Segment.physical_network.is_not(None))
    leased = session.query(subnet).filter(subnet.enable_dhcp, subnet.network_id.in_(physical)).all()
    served = {each.network_id for each in leased if each.ip_version == 4 or each.dns_nameservers}
    for each in leased:
        if each.network_id not in served and each.ipv6_ra_mode:
            yield f"subnet {each.id}: it has no default DNS server without IPv4: set --dns-nameserver"


def _broadcasts(session: Any) -> Iterator[str]:
    """Yield the security groups in use that admit such a protocol by a rule of its own."""
    rule, used = SecurityGroupRule, sqlalchemy.select(SecurityGroupPortBinding.security_group_id)
    admitted = session.query(rule.security_group_id, rule.port_range_min).filter(
        rule.security_group_id.in_(used),
        rule.direction == constants.INGRESS_DIRECTION,
        rule.protocol.in_((constants.PROTO_NAME_UDP, str(constants.PROTO_NUM_UDP))),
        rule.port_range_min.in_(list(_BY_BROADCAST)),
    )
    for id, protocol in sorted({(id, _BY_BROADCAST[number]) for id, number in admitted}):
        yield f"security group {id}: its ports get {protocol} only by unicast: disable their port security"


def _routers(session: Any) -> Iterator[str]:
    gateways = session.query(RouterPort.router_id).filter_by(port_type=constants.DEVICE_OWNER_ROUTER_GW)
    gateways = gateways.join(RouterExtraAttributes, RouterExtraAttributes.router_id == RouterPort.router_id)
    shares = RouterExtraAttributes.enable_default_route_ecmp | RouterExtraAttributes.enable_default_route_bfd
    for (id,) in gateways.filter(shares).group_by(RouterPort.router_id).having(sqlalchemy.func.count() > 1):
        yield f"router {id}: its default route uses only its first external gateway, without ECMP or BFD"
    if directory.get_plugin("bgp") is not None:
        for (id,) in session.query(RouterExtraAttributes.router_id).filter_by(distributed=True):
            yield f"router {id}: BGP speakers look for the DVR agents of its floating IPs: create it anew"
    for (id,) in session.query(Router.id).filter(Router.flavor_id.is_not(None)):
        yield f"router {id}: Plait routes for it, in place of the driver of its flavor"


def _routed_vlans(context: Context) -> Iterator[str]:
    """Yield the routers with an interface on a physical network that a host of their machines lacks."""
    query, port = context.session.query, models_v2.Port
    agents = directory.get_plugin().get_agents(context, filters={"agent_type": [AGENT_TYPE]})
    uplinks = {agent["host"]: uplinks_of(agent) for agent in agents if agent["alive"]}
    interfaces = query(port.device_id).filter(port.device_owner.in_(constants.ROUTER_INTERFACE_OWNERS))
    physicals: dict[tuple[str, str], set[str]] = {}
    for router, network, physical in (
        interfaces.add_columns(Segment.network_id, Segment.physical_network)
        .join(Segment, Segment.network_id == port.network_id)
        .filter(Segment.physical_network.is_not(None), ~Segment.is_dynamic)
    ):
        physicals.setdefault((router, network), set()).add(physical)
    for (router, network), needed in sorted(physicals.items()):
        joined = [id for _, id in interfaces.add_columns(port.network_id).filter(port.device_id == router)]
        bound = query(PortBinding.host).join(port).filter(port.network_id.in_(joined)).distinct()
        if hosts := sorted(host for (host,) in bound if needed.isdisjoint(uplinks.get(host, needed))):
            yield (
                f"router {router}: its machines on {some('host', hosts)} don't reach network {network}: "
                f"add {min(needed)!r} to option bridge_mappings there"
            )


def _policies(session: Any) -> Iterator[str]:
    bindings = (
        *(qos.QosNetworkPolicyBinding, qos.QosPortPolicyBinding),
        *(qos.QosFIPPolicyBinding, qos.QosRouterGatewayIPPolicyBinding),
    )
    used = {id for binding in bindings for (id,) in session.query(binding.policy_id).distinct()}
    for rule, what in _RULES.items():
        for id in sorted(used.intersection(id for (id,) in session.query(rule.qos_policy_id))):
            yield f"QoS policy {id}: Plait does not enforce or schedule its {what}: remove that rule"


def _services(session: Any) -> Iterator[str]:
    missing = {table: (what, "") for table, what in _SERVICES.items()} | {
        table: (what, f": load the service plugin {plugin} as plait-neutron's README shows")
        for table, (what, kind, plugin) in _OPTIONAL.items()
        if kind not in {*sync.worker.kinds, *directory.get_plugins()}
    }
    for table in sorted(missing.keys() & sqlalchemy.inspect(session.connection()).get_table_names()):
        rows = sqlalchemy.select(sqlalchemy.func.count()).select_from(sqlalchemy.table(table))
        if count := session.execute(rows).scalar():
            what, remedy = missing[table]
            yield f"{what}: Plait carries out none of the {count} in Neutron's database{remedy}"
