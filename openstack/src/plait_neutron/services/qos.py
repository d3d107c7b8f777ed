"""QoS policies: rate limits and DSCP marks."""

from typing import Any

from neutron.db.models.l3 import FloatingIP
from neutron_lib import constants
from neutron_lib.api.definitions import portbindings
from neutron_lib.context import Context, get_admin_context
from neutron_lib.db import api as db_api
from neutron_lib.db import constants as db_constants
from neutron_lib.services.qos import base
from neutron_lib.services.qos import constants as qos

from plait_neutron import sync
from plait_neutron.ml2.external import routers_to

_RATE = {"type:range": [1, db_constants.DB_INTEGER_MAX_VALUE]}
_BURST = {"type:range": [0, db_constants.DB_INTEGER_MAX_VALUE]}
_DIRECTION = {"type:values": constants.VALID_DIRECTIONS}
_RULES = {
    qos.RULE_TYPE_BANDWIDTH_LIMIT: {qos.MAX_KBPS: _RATE, qos.MAX_BURST: _BURST, qos.DIRECTION: _DIRECTION},
    qos.RULE_TYPE_DSCP_MARKING: {qos.DSCP_MARK: {"type:values": constants.VALID_DSCP_MARKS}},
}
"""Neutron refuses all others. With a minimum bandwidth Nova would find no host, because none reports its
bandwidth to placement."""


class PlaitQosDriver(base.DriverBase):
    """Reports networks, ports, floating IPs and routers whose policy changed. Their kinds have the rest."""

    def __init__(self) -> None:
        super().__init__(
            name="plait",
            vif_types=[portbindings.VIF_TYPE_TAP, portbindings.VIF_TYPE_OVS, portbindings.VIF_TYPE_UNBOUND],
            vnic_types=[portbindings.VNIC_NORMAL],
            supported_rules=_RULES,
        )

    def update_policy(self, context: Context, policy: Any) -> None:
        for network in policy.get_bound_networks():
            network_policy_changed(network)
        sync.changed("port", *policy.get_bound_ports())
        sync.changed("floatingip", *policy.get_bound_floatingips())
        sync.changed("router", *policy.get_bound_routers())


def network_policy_changed(network: str) -> None:
    """Queue a network, and the floating IPs and routers that inherit its policy. Its ports do so in Plait."""
    admin = get_admin_context()
    with db_api.CONTEXT_READER.using(admin):
        floating = [id for (id,) in admin.session.query(FloatingIP.id).filter_by(floating_network_id=network)]
    sync.changed("network", network)
    sync.changed("floatingip", *floating)
    sync.changed("router", *routers_to(admin, network))
