"""Hierarchical port binding: a network in tunnels reaches each rack as a VLAN that its switch translates.

The switches' driver allocates and releases these dynamic segments, and Neutron announces neither. So they are
read from the bindings of ports, which also leaves out the segment of a binding that has failed.

Rule 1: a network is in racks or in the hosts' tunnels, never in both: the switches know no host's tunnel.
Rule 2: its first bound port decides. If two race, the tunnels win, because they reach every host.
Rule 3: Neutron unbinds a running port for a moment whenever its profile changes. Its rack keeps the VLAN.
"""

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any

from neutron.db.models.segment import NetworkSegment as Segment
from neutron.db.models_v2 import Port
from neutron.plugins.ml2.models import PortBinding, PortBindingLevel
from neutron_lib import constants
from neutron_lib.api.definitions import portbindings
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import directory
from oslo_config import cfg
from sqlalchemy import exists, orm

from plait.model.networks.segments import segment_of
from plait_neutron.ml2.agents import AGENT_TYPE, uplinks_of
from plait_neutron.sync.kind import Row

ANCHOR = {"device_owner": constants.DEVICE_OWNER_DISTRIBUTED, "device_id": "plait-anchor"}
"""The marks of the ports of `ml2/anchors.py`. Neutron deletes ports of this owner with their network."""

_IS_ANCHOR = (Port.device_owner == ANCHOR["device_owner"]) & (Port.device_id == ANCHOR["device_id"])
_IS_NEUTRONS_OWN = Port.device_owner.startswith(constants.DEVICE_OWNER_NETWORK_PREFIX)
IS_PLUGGED = (PortBinding.vnic_type == portbindings.VNIC_NORMAL) & ~_IS_NEUTRONS_OWN


@dataclass(slots=True)
class Racks:
    """The bindings of one network: the segment on each physical network, and whether one is to tunnels.

    `kept`: further segments, of `rebinding` hosts. `refused`: the hosts whose anchors no driver has bound.
    """

    bound: dict[str, str] = field(default_factory=dict)
    kept: dict[str, str] = field(default_factory=dict)
    rebinding: tuple[str, ...] = ()
    has_tunnels: bool = False
    refused: tuple[str, ...] = ()

    @property
    def segments(self) -> tuple[str, ...]:
        """The segments that carry the network, such as rack1/100; none if tunnels do."""
        return () if self.has_tunnels else tuple(sorted((self.kept | self.bound).values()))


def is_anchor(port: Row) -> bool:
    """Return whether a port only keeps a VLAN at its host."""
    return all(port[name] == value for name, value in ANCHOR.items())


def may_exist() -> bool:
    """Return whether Neutron has a mechanism driver besides Plait's."""
    return len(cfg.CONF.ml2.mechanism_drivers) > 1


def bindings(context: Context, *columns: Any) -> Any:
    """Return a query of the last binding level of the ports on hosts, with its port and segment.

    It asks for no driver, because ports keep the name of the one that a cloud has migrated from.
    """
    level, below = PortBindingLevel, orm.aliased(PortBindingLevel)
    return (
        context.session.query(*columns)
        .select_from(level)
        .join(Port, Port.id == level.port_id)
        .join(Segment, Segment.id == level.segment_id)
        .join(PortBinding, PortBinding.port_id == level.port_id)
        .filter(IS_PLUGGED | _IS_ANCHOR)
        .filter(
            ~exists().where(
                below.port_id == level.port_id, below.host == level.host, below.level > level.level
            )
        )
        .distinct()
    )


def read(context: Context, ids: Collection[str] | None = None) -> dict[str, Racks]:
    """Return the bindings of the networks in tunnels that have a dynamic segment: of these, or of all."""
    if not may_exist():
        return {}
    with db_api.CONTEXT_READER.using(context):
        place = (Segment.network_id, Segment.physical_network, Segment.segmentation_id)
        dynamic = context.session.query(*place).filter(Segment.is_dynamic)
        if ids is not None:
            dynamic = dynamic.filter(Segment.network_id.in_(ids))
        tunnelled = context.session.query(Segment.network_id).filter(Segment.physical_network.is_(None))
        allocated = {(id, rack): vlan for id, rack, vlan in dynamic.filter(Segment.network_id.in_(tunnelled))}
        found = {id: Racks() for id, _ in allocated}
        if not found:
            return found
        bound = bindings(context, *place).filter(Segment.network_id.in_(found))
        for id, physical, vlan in bound.order_by(*place):
            if physical is None:
                found[id].has_tunnels = True
            else:
                found[id].bound.setdefault(physical, segment_of(physical, vlan))
        hosts = (
            context.session.query(Port.network_id, PortBinding.host)
            .join(PortBinding, PortBinding.port_id == Port.id)
            .filter(Port.network_id.in_(found), PortBinding.host != "")
            .order_by(PortBinding.host)
            .distinct()
        )
        has_failed = PortBinding.vif_type == portbindings.VIF_TYPE_BINDING_FAILED
        for id, host in hosts.filter(has_failed, _IS_ANCHOR):
            found[id].refused += (host,)
        rebinding = hosts.filter(PortBinding.vif_type == portbindings.VIF_TYPE_UNBOUND, IS_PLUGGED).all()
    for id, host in rebinding:
        found[id].rebinding += (host,)
        for agent in directory.get_plugin().get_agents(context, {"agent_type": [AGENT_TYPE], "host": [host]}):
            there = (rack for rack in uplinks_of(agent) if (id, rack) in allocated)
            found[id].kept |= {rack: segment_of(rack, allocated[id, rack]) for rack in there}
    return found
