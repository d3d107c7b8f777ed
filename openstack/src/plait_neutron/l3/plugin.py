"""The service plugin of routers, loaded as `plait-router` in `service_plugins`."""

from collections.abc import Callable, Collection, Sequence
from importlib.util import find_spec
from typing import Any

from neutron.db import (
    dns_db,
    extraroute_db,
    l3_db,
    l3_extra_gws_db,
    l3_fip_pools_db,
    l3_fip_port_details,
    l3_fip_qos,
    l3_gateway_ip_qos,
)
from neutron.db.availability_zone import router as router_zones
from neutron.db.models import l3 as models
from neutron.quota import resource_registry
from neutron_lib import constants
from neutron_lib.api.definitions import (
    dvr,
    extraroute,
    extraroute_atomic,
    fip_pf_detail,
    fip_port_details,
    floatingip_pools,
    l3,
    l3_ext_gw_mode,
    l3_ext_gw_multihoming,
    l3_ext_ha_mode,
    qos_fip,
    qos_gateway_ip,
    router_availability_zone,
)
from neutron_lib.api.validators.availability_zone import convert_az_string_to_list
from neutron_lib.callbacks import events, registry, resources
from neutron_lib.context import Context, get_admin_context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import constants as plugins
from neutron_lib.plugins import directory
from neutron_lib.services import base
from oslo_utils.uuidutils import is_uuid_like

from plait.intent.routing.interfaces import MAX_BESIDE
from plait.model.checks import Invalid
from plait.model.routing.topology import span
from plait_neutron import sync
from plait_neutron.kinds.claims import OF_ROUTERS
from plait_neutron.kinds.network import NOT_ROUTED
from plait_neutron.l3.floating import FloatingKind, follow_serving_hosts
from plait_neutron.l3.former_routers import FormerRoutersMixin
from plait_neutron.l3.further_gateways import GatewayKind, gateway_ports_of
from plait_neutron.l3.gateway_hosts import follow_uplinks, read_turns, read_uplinks
from plait_neutron.l3.load_balancers import follow_load_balancers
from plait_neutron.l3.router import RouterKind, router_hops, routes
from plait_neutron.l3.routes import Shadowed
from plait_neutron.l3.scheduler import GatewayHostsApi
from plait_neutron.ml2.zones import refuse_unknown
from plait_neutron.sync.kind import Row

_EXTENSIONS = [
    l3.ALIAS,
    extraroute.ALIAS,
    extraroute_atomic.ALIAS,
    l3_ext_gw_mode.ALIAS,
    fip_port_details.ALIAS,
    fip_pf_detail.ALIAS,
    floatingip_pools.ALIAS,
    router_availability_zone.ALIAS,
    dvr.ALIAS,
    l3_ext_ha_mode.ALIAS,
    l3_ext_gw_multihoming.ALIAS,
    constants.L3_AGENT_SCHEDULER_EXT_ALIAS,
]

_NEWER = {
    "router_enable_snat": "router-enable-snat",
    "floatingip_router_writable": "floating-ip-router-writable",
}
"""The aliases of extensions that older releases of Neutron lack, by their modules."""
_EXTENSIONS += [alias for module, alias in _NEWER.items() if find_spec(f"neutron.extensions.{module}")]

_ALWAYS = {dvr.DISTRIBUTED: "distributed", l3_ext_ha_mode.HA_INFO: "highly available"}
"""The properties of each router, by their attributes in the API."""

_CHANGES = (events.AFTER_CREATE, events.AFTER_UPDATE, events.AFTER_DELETE)

_Notifying: Any = getattr(l3_db, "L3NotifierMixin", l3_db.L3_NAT_db_mixin)
"""The mixin that sends notifications about interfaces. Neutron 29 split it off."""


@registry.has_registry_receivers
class PlaitRouterPlugin(
    base.ServicePluginBase,
    _Notifying,
    FormerRoutersMixin,
    extraroute_db.ExtraRoute_dbonly_mixin,
    l3_gateway_ip_qos.L3_gw_ip_qos_dbonly_mixin,
    l3_extra_gws_db.ExtraGatewaysDbOnlyMixin,
    l3_fip_port_details.Fip_port_details_db_mixin,
    l3_fip_pools_db.FloatingIPPoolsMixin,
    l3_fip_qos.FloatingQoSDbMixin,
    dns_db.DNSDbMixin,
    router_zones.RouterAvailabilityZoneMixin,
    GatewayHostsApi,
):
    """Neutron's mixins serve the API."""

    @resource_registry.tracked_resources(router=models.Router, floatingip=models.FloatingIP)
    def __init__(self) -> None:
        super().__init__()
        sync.register(RouterKind())
        sync.register(GatewayKind())
        sync.register(FloatingKind())
        sync.register_duty(follow_uplinks)
        sync.register_duty(follow_serving_hosts)
        sync.register_duty(follow_load_balancers)

    @property
    def supported_extension_aliases(self) -> Sequence[str]:
        """Return the API extensions. Neutron reads them after it has loaded all plugins."""
        has_qos = directory.get_plugin(plugins.QOS) is not None
        return [*_EXTENSIONS, qos_fip.ALIAS, qos_gateway_ip.ALIAS] if has_qos else _EXTENSIONS

    @property
    def l3_rpc_notifier(self) -> "_NoAgents":
        """Return a notifier that sends nothing, because there are no L3 agents."""
        return _NoAgents()

    def get_plugin_type(self) -> str:
        return str(plugins.L3)

    def get_plugin_description(self) -> str:
        return "Distributed routers and floating IPs, implemented by Plait"

    def create_router(self, context: Context, router: dict[str, Any]) -> dict[str, Any]:
        sync.refuse_impossible(_refuse_less, router["router"])
        created: dict[str, Any] = super().create_router(context, router)
        return created

    def update_router(self, context: Context, id: str, router: dict[str, Any]) -> dict[str, Any]:
        sync.refuse_impossible(_refuse_less, router["router"])
        updated: dict[str, Any] = super().update_router(context, id, router)
        return updated

    def _update_extra_routes(self, context: Context, router: models.Router, wanted: list[Row]) -> Any:
        """Refuse a new route that Plait can't follow. Removing routes is always possible.

        A route to one of the router's own subnets only gets a warning, because Neutron's API tests add one.
        """
        (row,) = RouterKind().read(context.elevated(), [router.id])
        added, removed = super()._update_extra_routes(context, router, wanted)
        if added:
            hops = router_hops(context, [each["nexthop"] for each in wanted])
            known = routes(row).left_out
            for to, why in routes({**row, "routes": wanted, "router_hops": hops}).left_out.items():
                if to not in known and not isinstance(why, Shadowed):
                    raise sync.Impossible(reason=f"the route to {to[0]} by {to[1]} is not possible: {why}")
        return added, removed

    def _replace_compat_gw_port(self, context: Context, router: models.Router, port: str) -> None:
        """Make a further gateway the first. Neutron changes only `router`, which is in no session."""
        with db_api.CONTEXT_WRITER.using(context):
            self._get_router(context, router.id).gw_port_id = port
        super()._replace_compat_gw_port(context, router, port)

    def _make_router_dict(self, *arguments: Any, **options: Any) -> dict[str, Any]:
        """Return a router as distributed and highly available, whatever an earlier driver has stored."""
        made: dict[str, Any] = super()._make_router_dict(*arguments, **options)
        return made | dict.fromkeys(made.keys() & _ALWAYS.keys(), True)

    def create_floatingip(
        self,
        context: Context,
        floatingip: dict[str, Any],
        initial_status: str = constants.FLOATINGIP_STATUS_DOWN,
    ) -> dict[str, Any]:
        """Create the floating IP as DOWN. It becomes ACTIVE once Plait has it."""
        created: dict[str, Any] = super().create_floatingip(context, floatingip, initial_status)
        return created

    def update_router_gw_ports(self, context: Context, network: Any, subnet: Row) -> None:
        """Give routers' gateway ports an address of a new external subnet."""
        self._update_router_gateway_ports(context, network, subnet)

    # A router is on every host, and its gateway hosts are in the availability zones of its hints.

    def validate_availability_zones(self, context: Context, resource: str, zones: Collection[str]) -> None:
        refuse_unknown(context, resource, zones)

    def get_router_availability_zones(self, router: models.Router) -> list[str]:
        zones: list[str] = convert_az_string_to_list(router.extra_attributes.availability_zone_hints)
        return zones

    @registry.receives(resources.ROUTER_INTERFACE, [events.BEFORE_CREATE])
    def _check_interface(self, _: str, __: str, ___: object, payload: events.DBEventPayload) -> None:
        core, admin, port = directory.get_plugin(), payload.context.elevated(), payload.metadata["port"]
        subnets = core.get_subnets(admin, filters={"id": [each["subnet_id"] for each in port["fixed_ips"]]})
        if any(each.get("segment_id") for each in subnets):
            raise sync.Impossible(reason=NOT_ROUTED)
        filters = {"network_id": [port["network_id"]], "device_owner": constants.ROUTER_INTERFACE_OWNERS}
        if (
            len({each["device_id"] for each in core.get_ports(admin, filters)} - {payload.resource_id})
            > MAX_BESIDE
        ):
            raise sync.Impossible(reason=f"the network has {MAX_BESIDE + 1} routers: use another network")
        # Neutron compares only with the external subnets that the router has an address of.
        out = [
            each["network_id"] for each in self.get_router(admin, payload.resource_id)["external_gateways"]
        ]
        for outside in core.get_subnets(admin, {"network_id": out}) if out else ():
            for each in subnets:
                if span(each["cidr"]).overlaps(span(outside["cidr"])):
                    problem = f"subnet {each['cidr']} overlaps {outside['cidr']} of the external network"
                    raise sync.Impossible(reason=f"{problem}: choose another prefix")

    # Changes

    @registry.receives(resources.ROUTER, _CHANGES)
    @registry.receives(resources.ROUTER_INTERFACE, _CHANGES)
    @registry.receives(resources.ROUTER_GATEWAY, _CHANGES)
    def _router_changed(self, _: str, __: str, ___: object, payload: events.DBEventPayload) -> None:
        sync.changed("router", payload.resource_id)
        # A further gateway may have become the first.
        sync.changed(GatewayKind.name, *gateway_ports_of(get_admin_context(), payload.resource_id))

    @registry.receives(resources.PORT, _CHANGES)
    def _gateway_changed(self, _: str, __: str, ___: object, payload: events.DBEventPayload) -> None:
        """Further gateways have no events of their own."""
        port = payload.latest_state
        if port["device_owner"] == constants.DEVICE_OWNER_ROUTER_GW:
            sync.changed(GatewayKind.name, port["id"])
            sync.changed("router", port["device_id"])

    @registry.receives(resources.PORT, [events.AFTER_DELETE])
    def _gateway_deleted(self, _: str, __: str, ___: object, payload: events.DBEventPayload) -> None:
        """Younger routers take over the hosts that this gateway had for their tests."""
        port = payload.latest_state
        if port["device_owner"] == constants.DEVICE_OWNER_ROUTER_GW:
            admin = get_admin_context()
            turns = read_turns(admin, len(read_uplinks(admin)))
            sync.changed("router", *(router for router, network in turns if network == port["network_id"]))

    @registry.receives(resources.FLOATING_IP, _CHANGES)
    def _floating_changed(self, _: str, __: str, ___: object, payload: events.DBEventPayload) -> None:
        sync.changed("floatingip", payload.resource_id)

    @registry.receives(resources.PORT, [events.AFTER_UPDATE])
    def _port_changed(self, _: str, __: str, ___: object, payload: events.DBEventPayload) -> None:
        """The port of a router or a floating IP may have got another address or MAC."""
        port = payload.latest_state
        if port["device_owner"] in OF_ROUTERS:
            sync.changed("router", port["device_id"])
        elif port["device_owner"] == constants.DEVICE_OWNER_FLOATINGIP and is_uuid_like(port["device_id"]):
            sync.changed("floatingip", port["device_id"])


def _refuse_less(request: Row) -> None:
    """Raise Invalid if the request asks for a router that is not distributed or not highly available."""
    for attribute, words in _ALWAYS.items():
        if request.get(attribute) is False:
            raise Invalid(f"each router is {words}: leave out '{attribute}'")


class _NoAgents:
    """A notifier whose methods do nothing. Neutron has such a class only since release 28."""

    def __getattr__(self, name: str) -> Callable[..., None]:
        return lambda *args, **kwargs: None
