"""The service driver of the plugins `taas` and `tapmirror`.

The plugins call all hooks inside their transaction, also those that are named `postcommit`.
"""

from collections.abc import Iterator
from typing import Any

from neutron.db.models.segment import NetworkSegment
from neutron_lib.callbacks import events, registry, resources
from neutron_lib.context import Context
from neutron_lib.plugins import directory
from neutron_taas.db.taas_db import Taas_db_Mixin
from neutron_taas.db.tap_mirror_db import TapMirror
from neutron_taas.services.taas.service_drivers import TaasBaseDriver

from plait.features.mirrors.intent import MAX_MIRRORS
from plait.features.mirrors.model import MAX_NETWORKS, MAX_SOURCES
from plait.model.checks import Invalid
from plait.model.numbers import FIRST_VNI
from plait_neutron import sync
from plait_neutron.kinds.network import TUNNELS
from plait_neutron.sync import vnis
from plait_neutron.sync.plain import changed_after_commit
from plait_neutron.taas.kinds import Copies, TapKind, TapMirrorKind, TapServiceKind, refusal_of

_SERVICES, _MIRRORS = TapServiceKind(), TapMirrorKind()


class PlaitTaasDriver(TaasBaseDriver):
    """Each of the two plugins has an instance."""

    def __init__(self, service_plugin: object) -> None:
        super().__init__(service_plugin)
        if isinstance(service_plugin, Taas_db_Mixin):
            sync.register(_SERVICES)
        else:
            sync.register(_MIRRORS)
            registry.subscribe(_check_segment, resources.SEGMENT, events.PRECOMMIT_CREATE, cancellable=True)

    def _tap_service_changed(self, context: Any) -> None:
        changed_after_commit(context._plugin_context, _SERVICES.name, context.tap_service["id"])

    def _tap_flow_changed(self, context: Any) -> None:
        changed_after_commit(context._plugin_context, _SERVICES.name, context.tap_flow["tap_service_id"])

    def _tap_mirror_changed(self, context: Any) -> None:
        changed_after_commit(context._plugin_context, _MIRRORS.name, context.tap_mirror["id"])

    def _nothing(self, context: Any) -> None:
        """Another hook of the same request does the work."""

    create_tap_service_postcommit = delete_tap_service_postcommit = _tap_service_changed
    create_tap_flow_postcommit = delete_tap_flow_postcommit = _tap_flow_changed
    create_tap_mirror_postcommit = delete_tap_mirror_precommit = _tap_mirror_changed
    create_tap_service_precommit = delete_tap_mirror_postcommit = _nothing

    def delete_tap_service_precommit(self, context: Any) -> None:
        """The plugin leaves the deletion of an ACTIVE object to its driver."""
        Taas_db_Mixin.delete_tap_service(
            self.service_plugin, context._plugin_context, context.tap_service["id"]
        )
        self._tap_service_changed(context)

    def delete_tap_flow_precommit(self, context: Any) -> None:
        Taas_db_Mixin.delete_tap_flow(self.service_plugin, context._plugin_context, context.tap_flow["id"])
        self._tap_flow_changed(context)

    def create_tap_flow_precommit(self, context: Any) -> None:
        sync.refuse_impossible(_check_flow, context)

    def create_tap_mirror_precommit(self, context: Any) -> None:
        sync.refuse_impossible(_check_mirror, context)


def _check_flow(request: Any) -> None:
    user, flow = request._plugin_context, request.tap_flow
    # The plugin checks only the owner of the target, so a tenant could read any port's packets.
    source = directory.get_plugin().get_port(user, flow["source_port"])
    if source["project_id"] != flow["tenant_id"] and not user.is_admin:
        raise Invalid(f"port {source['id']} belongs to another project: choose one of your own")
    admin = user.elevated()
    (row,) = _SERVICES.read(admin, [flow["tap_service_id"]])
    if reason := refusal_of(flow, row["port_id"]):
        raise Invalid(f"the tap flow is not possible: {reason}")
    for each in _SERVICES.asked(row):
        networks = {row["ports"][id]["network_id"] for id in each.sources if id in row["ports"]}
        if len(each.sources) > MAX_SOURCES or len(networks) > MAX_NETWORKS:
            raise Invalid(
                f"a tap service has at most {MAX_SOURCES} sources in {MAX_NETWORKS} networks for each "
                "direction: create another tap service"
            )
    _check_capacity(admin, row["port_id"], source["id"])


def _check_mirror(request: Any) -> None:
    admin, id = request._plugin_context.elevated(), request.tap_mirror["id"]
    (row,) = _MIRRORS.read(admin, [id])
    taken = _gre_keys(admin, but=id)
    segments = admin.session.query(NetworkSegment.id).filter(NetworkSegment.network_type.in_(list(TUNNELS)))
    for key in (each.key for each in _MIRRORS.asked(row) if each.key is not None):
        # With a network's VNI as the key and a host as the collector, copies would enter that network.
        if vnis.is_allocatable(key):
            raise Invalid(
                f"GRE key {key} is reserved for networks and routers: choose one below "
                f"{FIRST_VNI} that is outside of ML2's ranges"
            )
        if key in taken or segments.filter_by(segmentation_id=key).first():
            raise Invalid(f"GRE key {key} is in use: choose another tunnel id")
    _check_capacity(admin, row["port_id"])


def _check_segment(_: str, __: str, ___: object, payload: events.DBEventPayload) -> None:
    segment = payload.latest_state
    is_tunnel = segment["network_type"] in TUNNELS
    if is_tunnel and (vni := segment["segmentation_id"]) in _gre_keys(payload.context.elevated()):
        raise sync.Impossible(reason=f"segmentation id {vni} is the GRE key of a tap mirror: choose another")


def _gre_keys(context: Context, but: str | None = None) -> set[int]:
    columns = TapMirror.port_id, TapMirror.directions, TapMirror.remote_ip, TapMirror.mirror_type
    rows = context.session.query(*columns).filter(TapMirror.mirror_type == "gre", TapMirror.id != but)
    return {each.key for row in rows for each in _possible(_MIRRORS, row._asdict()) if each.key is not None}


def _check_capacity(context: Context, *ports: str) -> None:
    """Raise Invalid if one of these ports is in more mirrors than Plait allows."""
    mirrors = [
        each
        for kind in (_SERVICES, _MIRRORS)
        if kind.name in sync.worker.kinds
        for row in kind.read(context, list(kind.depending(context, "port", {id: {} for id in ports})))
        for each in _possible(kind, row)
    ]
    for port in ports:
        if sum(port in each.ports for each in mirrors) > MAX_MIRRORS:
            raise Invalid(
                f"port {port} would be in more than {MAX_MIRRORS} mirrors, one for each direction of its tap "
                "services and tap mirrors: delete one"
            )


def _possible(kind: TapKind, row: sync.Row) -> Iterator[Copies]:
    """Yield an object's mirrors. An impossible one dates from another driver, and has none."""
    try:
        yield from kind.asked(row)
    except Invalid:
        return
