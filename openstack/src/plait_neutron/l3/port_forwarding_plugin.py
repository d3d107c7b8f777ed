"""The service plugin of port forwardings, loaded as `plait-port-forwarding` in `service_plugins`."""

from typing import Any

from neutron.services.portforwarding import constants
from neutron.services.portforwarding.pf_plugin import PortForwardingPlugin
from neutron_lib.callbacks import events, registry, resources
from neutron_lib.context import Context
from neutron_lib.plugins import constants as plugins
from neutron_lib.plugins import directory
from oslo_config import cfg

from plait_neutron import sync
from plait_neutron.l3.plugin import PlaitRouterPlugin
from plait_neutron.l3.port_forwarding import PortForwardingKind, check


@registry.has_registry_receivers
class PlaitPortForwardingPlugin(PortForwardingPlugin):
    """Neutron's port forwarding plugin, without its dependency on Neutron's own router plugin."""

    required_service_plugins = ()
    _rpc_notifications_required = False

    def __init__(self) -> None:
        if not isinstance(directory.get_plugin(plugins.L3), PlaitRouterPlugin):
            raise cfg.ConfigFileValueError(
                "service_plugins: plait-port-forwarding needs plait-router, so name that one first"
            )
        super().__init__()
        sync.register(PortForwardingKind())

    def create_floatingip_port_forwarding(
        self, context: Context, floatingip_id: str, port_forwarding: dict[str, Any]
    ) -> dict[str, Any]:
        sync.refuse_impossible(check, port_forwarding["port_forwarding"])
        created: dict[str, Any] = super().create_floatingip_port_forwarding(
            context, floatingip_id, port_forwarding
        )
        return created

    def update_floatingip_port_forwarding(
        self, context: Context, id: str, floatingip_id: str, port_forwarding: dict[str, Any]
    ) -> dict[str, Any]:
        sync.refuse_impossible(check, port_forwarding["port_forwarding"])
        updated: dict[str, Any] = super().update_floatingip_port_forwarding(
            context, id, floatingip_id, port_forwarding
        )
        return updated

    @registry.receives(
        constants.PORT_FORWARDING, [events.AFTER_CREATE, events.AFTER_UPDATE, events.AFTER_DELETE]
    )
    def _changed(self, _: str, __: str, ___: object, payload: events.DBEventPayload) -> None:
        forwarding = payload.latest_state
        sync.changed("port_forwarding", forwarding.id)
        sync.changed("floatingip", forwarding.floatingip_id)
        _announce(payload.context, forwarding.floatingip_id)


def _announce(context: Context, id: str) -> None:
    """Let BGP speakers announce or withdraw a floating IP. Neutron changes its router without an event."""
    if (bgp := directory.get_plugin("bgp")) is None:
        return
    for now in directory.get_plugin(plugins.L3).get_floatingips(context.elevated(), filters={"id": [id]}):
        before = {"router_id": None if now["router_id"] else "former"}
        change = events.DBEventPayload(context, states=(before, now))
        bgp.floatingip_update_callback(resources.FLOATING_IP, events.AFTER_UPDATE, None, change)
