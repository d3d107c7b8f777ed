"""The mechanism driver: it reports changes, refuses what Plait can't do, and binds ports to hosts."""

import logging
from collections.abc import Mapping
from typing import Any

from neutron import policy
from neutron.common import ipv6_utils
from neutron_lib import constants
from neutron_lib.api.definitions import extra_dhcp_opt, portbindings
from neutron_lib.callbacks import events, registry, resources
from neutron_lib.context import get_admin_context
from neutron_lib.plugins import directory
from neutron_lib.plugins.ml2 import api
from oslo_config import cfg

from plait.model.networks.segments import segment_of
from plait_neutron import config, sync
from plait_neutron.kinds import bare_metal, claims, former_servers, racks
from plait_neutron.kinds.address_group import AddressGroupKind
from plait_neutron.kinds.dhcp_options import dhcp_options
from plait_neutron.kinds.network import NOT_ROUTED, TUNNELS, NetworkKind
from plait_neutron.kinds.port import PortKind, port_of
from plait_neutron.kinds.security_group import SecurityGroupKind, wanted_rule
from plait_neutron.kinds.subnet import SubnetKind, physicals_of
from plait_neutron.ml2 import anchors, external
from plait_neutron.ml2.agents import AGENT_TYPE, report_hosts, uplinks_of
from plait_neutron.ml2.port_statuses import follow_port_statuses
from plait_neutron.ml2.zones import offer_zones
from plait_neutron.services.logging import PlaitLoggingDriver
from plait_neutron.services.qos import PlaitQosDriver, network_policy_changed
from plait_neutron.services.trunk import PlaitTrunkDriver
from plait_neutron.sync.former_backend import report_former_agents

log = logging.getLogger(__name__)


class PlaitMechanismDriver(api.MechanismDriver):
    """Loaded as `plait` in `[ml2] mechanism_drivers`."""

    def initialize(self) -> None:
        config.register()
        for kind in (NetworkKind(), SubnetKind(), AddressGroupKind(), SecurityGroupKind(), PortKind()):
            sync.register(kind)
        sync.register_duty(follow_port_statuses)
        sync.register_duty(report_hosts)
        sync.register_duty(report_former_agents)
        sync.register_duty(bare_metal.follow_hosts)
        if racks.may_exist():
            sync.register_duty(anchors.keep_anchors)
        # They register themselves when their plugin is loaded.
        self._services = PlaitQosDriver(), PlaitTrunkDriver(), PlaitLoggingDriver()
        registry.subscribe(self._start, resources.PROCESS, events.AFTER_INIT)
        for event in (events.AFTER_CREATE, events.AFTER_UPDATE, events.AFTER_DELETE):
            registry.subscribe(self._group_changed, resources.SECURITY_GROUP, event)
            registry.subscribe(self._address_group_changed, resources.ADDRESS_GROUP, event)
            registry.subscribe(self._rule_changed, resources.SECURITY_GROUP_RULE, event)
        registry.subscribe(
            self._check_rule, resources.SECURITY_GROUP_RULE, events.PRECOMMIT_CREATE, cancellable=True
        )

    @property
    def connectivity(self) -> str:
        return str(portbindings.CONNECTIVITY_L2)

    def _start(self, *_: object, **__: object) -> None:
        # Neutron reads its policy at the first request, and refuses others meanwhile for lack of rules.
        policy.init()
        offer_zones()
        sync.worker.start()

    # Networks and subnets

    def create_network_precommit(self, context: api.NetworkContext) -> None:
        sync.refuse_impossible(NetworkKind().wanted, context.current)

    def update_network_precommit(self, context: api.NetworkContext) -> None:
        """Also called before a segment is added or removed."""
        self.create_network_precommit(context)
        sync.refuse_impossible(external.check_network, context)

    def create_network_postcommit(self, context: api.NetworkContext) -> None:
        sync.changed("network", context.current["id"])

    delete_network_postcommit = create_network_postcommit

    def update_network_postcommit(self, context: api.NetworkContext) -> None:
        self.create_network_postcommit(context)
        if context.current.get("qos_policy_id") != (context.original or {}).get("qos_policy_id"):
            network_policy_changed(context.current["id"])

    def create_subnet_precommit(self, context: api.SubnetContext) -> None:
        network, segment = context.network.current, context.current.get("segment_id")
        physicals = physicals_of(context.plugin_context, [network["id"]]) if segment else {}
        row = {**context.current, "network": network, "physical": physicals.get(segment)}
        sync.refuse_impossible(SubnetKind().wanted, row)
        sync.refuse_impossible(external.check_subnet, context)

    def update_subnet_precommit(self, context: api.SubnetContext) -> None:
        self.create_subnet_precommit(context)
        if context.current.get("segment_id") not in (None, context.original.get("segment_id")):
            on_subnet = {"fixed_ips": {"subnet_id": [context.current["id"]]}}
            of_routers = {"device_owner": list(constants.ROUTER_INTERFACE_OWNERS)}
            core = directory.get_plugin()
            if core.get_ports_count(context.plugin_context, filters=on_subnet | of_routers):
                raise sync.Impossible(reason=NOT_ROUTED)

    def create_subnet_postcommit(self, context: api.SubnetContext) -> None:
        sync.changed("subnet", context.current["id"])
        admin, network = get_admin_context(), context.current["network_id"]
        if context.original is None and ipv6_utils.is_auto_address_subnet(context.current):
            # Ports get and lose their address of such a subnet without an event of their own.
            ports = directory.get_plugin().get_ports(admin, {"network_id": [network]}, fields=["id"])
            sync.changed("port", *(port["id"] for port in ports))
        if context.network.current.get("router:external"):
            sync.changed("router", *external.routers_to(admin, network))
            gateways = {each["gateway_ip"] for each in (context.current, context.original) if each}
            claims.changed(admin, network, gateways - {None})

    update_subnet_postcommit = delete_subnet_postcommit = create_subnet_postcommit

    # Ports

    def create_port_precommit(self, context: api.PortContext) -> None:
        sync.refuse_impossible(port_of, context.current)
        sync.refuse_impossible(external.check_port, context)
        options = context.current.get(extra_dhcp_opt.EXTRADHCPOPTS) or []
        # An unfit option from before Plait must not keep Ironic from setting others.
        before = (context.original or {}).get(extra_dhcp_opt.EXTRADHCPOPTS) or []
        sync.refuse_impossible(dhcp_options, [each for each in options if each not in before])

    update_port_precommit = create_port_precommit

    def create_port_postcommit(self, context: api.PortContext) -> None:
        # Every change of a binding passes through the type "unbound".
        if racks.may_exist() and (context.original is None or context.vif_type != context.original_vif_type):
            sync.changed("network", context.current["network_id"])
        trunk = context.current.get("trunk_details") or {"sub_ports": ()}
        sync.changed("port", context.current["id"], *(each["port_id"] for each in trunk["sub_ports"]))
        states = [each for each in (context.current, context.original) if each]
        for former in (each for each in states if each["device_owner"] in former_servers.ROLES):
            sync.changed("subnet", *(each["subnet_id"] for each in former["fixed_ips"]))
        if len({_claim(each) for each in states}) == len(states):
            values = {value for each in states for value in claims.values_of(each)}
            claims.changed(get_admin_context(), context.current["network_id"], values)

    update_port_postcommit = delete_port_postcommit = create_port_postcommit

    def bind_port(self, context: api.PortContext) -> None:
        """Bind a port to a host with a live agent; without a binding Nova tries another host."""
        if context.current[portbindings.VNIC_TYPE] != portbindings.VNIC_NORMAL:
            return
        agents = context.host_agents(AGENT_TYPE)
        if not agents:
            _log_unknown_host(context)
        if not agents or not (agents[0]["alive"] or sync.worker.is_store_away):
            return
        for segment in context.segments_to_bind:
            if segment[api.NETWORK_TYPE] in TUNNELS or self.check_segment_for_agent(segment, agents[0]):
                if _fits(context, segment) and _joins_the_others(context, segment, agents[0]):
                    context.set_binding(segment[api.ID], cfg.CONF.plait.vif_type, _vif_details())
                return

    def check_segment_for_agent(self, segment: Mapping[str, Any], agent: Mapping[str, Any]) -> bool:
        """Return whether a host reaches a segment of a physical network.

        Neutron remembers it, and gives the host's ports addresses of the subnets there.
        """
        return agent["agent_type"] == AGENT_TYPE and segment[api.PHYSICAL_NETWORK] in uplinks_of(agent)

    # Security groups and their rules

    def _group_changed(self, _: str, __: str, ___: object, payload: events.DBEventPayload) -> None:
        sync.changed("security_group", payload.resource_id)

    def _address_group_changed(self, _: str, __: str, ___: object, payload: events.DBEventPayload) -> None:
        sync.changed("address_group", payload.resource_id)

    def _rule_changed(self, _: str, __: str, ___: object, payload: events.DBEventPayload) -> None:
        group = payload.metadata.get("security_group_id") or payload.latest_state["security_group_id"]
        sync.changed("security_group", group)

    def _check_rule(self, _: str, __: str, ___: object, payload: events.DBEventPayload) -> None:
        sync.refuse_impossible(wanted_rule, payload.latest_state)


def _claim(port: Mapping[str, Any]) -> tuple[object, ...]:
    """Return all of a port that decides which addresses it claims; most updates change only its status."""
    fixed = frozenset(each["ip_address"] for each in port["fixed_ips"])
    return port["device_owner"], port.get(portbindings.HOST_ID), fixed, frozenset(claims.values_of(port))


def _log_unknown_host(context: api.PortContext) -> None:
    """Warn if Nova and Plait name a host differently: one with its domain, and the other without."""
    agents = directory.get_plugin().get_agents(get_admin_context(), filters={"agent_type": [AGENT_TYPE]})
    for name in (each["host"] for each in agents):
        if name.partition(".")[0].lower() == context.host.partition(".")[0].lower():
            log.warning(
                "port %s is not bound: Plait has no host %r, but one called %r: "
                "set option host to the same name in plait.toml and nova.conf",
                *(context.current["id"], context.host, name),
            )


def _fits(context: api.PortContext, segment: Mapping[str, Any]) -> bool:
    """Return whether a port's addresses are of the segment that its host uses.

    Neutron may give it one of another segment if the host has uplinks to both.
    """
    if len(context.segments_to_bind) == 1:
        return True
    ids = [each["subnet_id"] for each in context.current["fixed_ips"]]
    subnets = directory.get_plugin().get_subnets(context.plugin_context, filters={"id": ids}) if ids else ()
    others = [each["cidr"] for each in subnets if each.get("segment_id") not in (None, segment[api.ID])]
    if others:
        places = context.current["id"], context.host, segment[api.PHYSICAL_NETWORK], others[0]
        log.warning("port %s is not bound: host %s uses the segment on %s, where %s is not", *places)
    return not others


def _joins_the_others(context: api.PortContext, segment: Mapping[str, Any], agent: Mapping[str, Any]) -> bool:
    """Return whether a port on this segment would reach those that are bound already (`kinds/racks.py`)."""
    network, physical = context.current["network_id"], segment[api.PHYSICAL_NETWORK]
    found = racks.read(context.plugin_context, [network]).get(network, racks.Racks())
    if physical is None:
        if (found.has_tunnels or not found.bound) and not racks.is_anchor(context.current):
            return True
        reason = "its network is in the VLANs of racks: add the host to the switches' driver"
    elif found.has_tunnels:
        reason = "other ports of its network use the hosts' tunnels: unbind them first"
    else:
        reached = {found.bound[uplink] for uplink in uplinks_of(agent) if uplink in found.bound}
        reached.discard(segment_of(physical, segment[api.SEGMENTATION_ID]))
        if not reached:
            return True
        reason = (
            f"the host also reaches its network by {min(reached)}: map only its own rack in bridge_mappings"
        )
    place = context.current["id"], physical or "tunnels", context.host
    log.warning("port %s is not bound to %s on host %s, because %s", *place, reason)
    return False


def _vif_details() -> dict[str, Any]:
    details: dict[str, Any] = {
        portbindings.CAP_PORT_FILTER: True,
        portbindings.VIF_DETAILS_CONNECTIVITY: portbindings.CONNECTIVITY_L2,
        portbindings.OVS_HYBRID_PLUG: False,
    }
    if cfg.CONF.plait.vif_type == portbindings.VIF_TYPE_OVS:
        details[portbindings.VIF_DETAILS_BRIDGE_NAME] = cfg.CONF.plait.integration_bridge
    return details
