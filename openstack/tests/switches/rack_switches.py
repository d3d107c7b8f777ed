"""A mechanism driver for switches that translate VXLAN to a VLAN of their rack. It knows nothing of Plait."""

from neutron.plugins.ml2.models import PortBindingLevel
from neutron_lib.db import api as db_api
from neutron_lib.plugins.ml2 import api

RACKS = {"h1": "rack1", "h2": "rack2", "host1": "physnet1", "host2": "physnet2", "host3": "physnet2"}


class RackSwitches(api.MechanismDriver):
    """Allocates a VLAN for a network's first port in a rack, and releases it after the last one."""

    connectivity = "l2"

    def initialize(self) -> None:
        pass

    def bind_port(self, context: api.PortContext) -> None:
        for segment in context.segments_to_bind:
            if segment[api.NETWORK_TYPE] == "vxlan" and context.host in RACKS:
                vlan = {api.NETWORK_TYPE: "vlan", api.PHYSICAL_NETWORK: RACKS[context.host]}
                context.continue_binding(segment[api.ID], [context.allocate_dynamic_segment(vlan)])

    def update_port_postcommit(self, context: api.PortContext) -> None:
        if context.host != context.original_host:
            _release(context, context.original_binding_levels)

    def delete_port_postcommit(self, context: api.PortContext) -> None:
        _release(context, context.binding_levels)


def _release(context: api.PortContext, levels: list | None) -> None:
    for segment in filter(None, (level[api.BOUND_SEGMENT] for level in (levels or ())[1:])):
        with db_api.CONTEXT_READER.using(context.plugin_context) as session:
            is_used = session.query(PortBindingLevel).filter_by(segment_id=segment[api.ID]).count()
        if not is_used:
            context.release_dynamic_segment(segment[api.ID])
