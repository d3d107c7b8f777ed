"""Trunks: more ports behind a machine's own, each with a VLAN tag."""

from neutron.services.trunk.drivers import base
from neutron_lib.api.definitions import portbindings
from neutron_lib.callbacks import events, registry, resources
from neutron_lib.context import get_admin_context
from neutron_lib.plugins import directory
from neutron_lib.services.trunk import constants

from plait_neutron import sync
from plait_neutron.kinds import claims


class PlaitTrunkDriver(base.DriverBase):
    """Reports subports that were added or removed. The kind of ports has the rest."""

    def __init__(self) -> None:
        interfaces = (portbindings.VIF_TYPE_TAP, portbindings.VIF_TYPE_OVS)
        super().__init__("plait", interfaces, (constants.SEGMENTATION_TYPE_VLAN,), can_trunk_bound_port=True)

    @property
    def is_loaded(self) -> bool:
        return True

    @registry.receives(resources.TRUNK, [events.AFTER_CREATE])
    @registry.receives(resources.SUBPORTS, [events.AFTER_CREATE, events.AFTER_DELETE])
    def _subports_changed(self, _: str, __: str, ___: object, payload: events.DBEventPayload) -> None:
        trunk = payload.latest_state
        removed = (payload.metadata or {}).get("subports", ())
        _changed({subport.port_id for subport in (*trunk.sub_ports, *removed)})
        trunk.update(status=constants.TRUNK_ACTIVE_STATUS)

    @registry.receives(resources.TRUNK, [events.AFTER_DELETE])
    def _trunk_deleted(self, _: str, __: str, ___: object, payload: events.DBEventPayload) -> None:
        _changed({subport.port_id for subport in payload.latest_state.sub_ports})


def _changed(subports: set[str]) -> None:
    sync.changed("port", *subports)
    admin = get_admin_context()
    for port in directory.get_plugin().get_ports(admin, filters={"id": list(subports)}) if subports else ():
        claims.changed(admin, port["network_id"], claims.values_of(port))
