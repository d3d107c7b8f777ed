"""Routers that ML2/OVS has made highly available or distributed.

Their interfaces have other owners than those of plain routers, and Neutron's mixin looks for one owner only.
The owners stay as they are, because ML2/OVS needs them after a migration back.
"""

from typing import Any

from neutron.db import l3_db
from neutron.db.models import l3 as models
from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.exceptions.l3 import RouterInUse

from plait_neutron.sync.kind import Row

_INTERFACES = frozenset(constants.ROUTER_INTERFACE_OWNERS)


class FormerRoutersMixin(l3_db.L3_NAT_dbonly_mixin):
    """Lets their interfaces be added and removed."""

    router_device_owners = (
        *l3_db.L3_NAT_dbonly_mixin.router_device_owners,
        constants.DEVICE_OWNER_DVR_INTERFACE,
    )

    def _get_device_owner(self, context: Context, router: models.Router | str | None = None) -> str:
        """Return the owner of a new interface. Only ML2/OVS gives a router a number for VRRP.

        A distributed router gets none of its own, because ML2 reports a status of those only to L2 agents.
        """
        with db_api.CONTEXT_READER.using(context):
            found = self._get_router(context, router) if isinstance(router, str) else router
            has_vrrp = found is not None and found.extra_attributes and found.extra_attributes.ha_vr_id
        return str(
            constants.DEVICE_OWNER_HA_REPLICATED_INT if has_vrrp else constants.DEVICE_OWNER_ROUTER_INTF
        )

    def _ensure_router_not_in_use(self, context: Context, router_id: str) -> models.Router:
        router = self._get_router(context, router_id)
        if ports := [each.port_id for each in router.attached_ports if each.port_type in _INTERFACES]:
            raise RouterInUse(router_id=router_id, reason=f"has ports still attached: {', '.join(ports)}")
        return router

    def _remove_interface_by_port(
        self, context: Context, router_id: str, port_id: str, subnet_id: str | None, owner: str
    ) -> Any:
        owner = self._owner_among(context, router_id, {"id": [port_id]}) or owner
        return super()._remove_interface_by_port(context, router_id, port_id, subnet_id, owner)

    def _remove_interface_by_subnet(
        self, context: Context, router_id: str, subnet_id: str, owner: str
    ) -> Any:
        owner = self._owner_among(context, router_id, {"fixed_ips": {"subnet_id": [subnet_id]}}) or owner
        return super()._remove_interface_by_subnet(context, router_id, subnet_id, owner)

    def _owner_among(self, context: Context, router_id: str, filters: Row) -> str | None:
        of_router = {"device_id": [router_id], "device_owner": list(_INTERFACES)}
        ports = self._core_plugin.get_ports(context.elevated(), filters={**of_router, **filters})
        return str(ports[0]["device_owner"]) if ports else None
