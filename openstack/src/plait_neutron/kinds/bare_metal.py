"""Ports of Ironic and SR-IOV. Other drivers bind them, and one host of Plait serves each on its network."""

import asyncio
from collections.abc import Collection
from hashlib import sha256

from neutron.db.models.segment import NetworkSegment
from neutron.db.models_v2 import IPAllocation, Port, Subnet
from neutron.plugins.ml2.models import PortBinding
from neutron_lib import constants
from neutron_lib.api.definitions import portbindings
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import directory

from plait.intent import Intent
from plait_neutron import sync
from plait_neutron.ml2.agents import AGENT_TYPE, uplinks_of
from plait_neutron.sync.neutron import Neutron

VNIC_TYPES = (
    *(portbindings.VNIC_BAREMETAL, portbindings.VNIC_MACVTAP),
    *(portbindings.VNIC_DIRECT, portbindings.VNIC_DIRECT_PHYSICAL),
)
LOOK_AGAIN_S = 10.0


def hosts_of(context: Context, ids: Collection[str] | None = None) -> dict[str, str | None]:
    """Return the host that serves each such port; None if no live host has an uplink to its segment.

    Rendezvous hashing spreads the ports over the hosts, so a host that dies or returns moves only its own.
    """
    physicals: dict[str, set[str]] = {}
    with db_api.CONTEXT_READER.using(context):
        found = (
            context.session.query(
                Port.id, NetworkSegment.id, NetworkSegment.physical_network, Subnet.segment_id
            )
            .join(PortBinding, PortBinding.port_id == Port.id)
            .join(NetworkSegment, NetworkSegment.network_id == Port.network_id)
            .outerjoin(IPAllocation, IPAllocation.port_id == Port.id)
            .outerjoin(Subnet, Subnet.id == IPAllocation.subnet_id)
            .filter(PortBinding.vnic_type.in_(VNIC_TYPES), PortBinding.host != "")
            .filter(PortBinding.vif_type != portbindings.VIF_TYPE_OVS)  # Offloaded, and not on the wire.
            .filter(~Port.device_owner.startswith(constants.DEVICE_OWNER_NETWORK_PREFIX))
        )
        for id, segment, physical, of_subnet in found if ids is None else found.filter(Port.id.in_(ids)):
            physicals.setdefault(id, set()).update([physical] if of_subnet in (None, segment) else ())
    uplinks = _uplinks(context) if physicals else {}
    return {
        id: min(
            (host for host, reached in uplinks.items() if not wanted.isdisjoint(reached)),
            key=lambda host: sha256(f"{id}/{host}".encode()).digest(),
            default=None,
        )
        for id, wanted in physicals.items()
    }


async def follow_hosts(_: Intent, neutron: Neutron) -> None:
    """Queue all such ports whenever the hosts that can serve them change. Never returns."""
    known = None
    while True:
        if (now := await neutron.call(_uplinks)) != known:
            sync.changed("port", *await neutron.call(hosts_of))
            known = now
        await asyncio.sleep(LOOK_AGAIN_S)


def _uplinks(context: Context) -> dict[str, frozenset[str]]:
    """Return the physical networks of each host whose agent is enabled and alive."""
    filters = {"agent_type": [AGENT_TYPE], "admin_state_up": [True]}
    agents = directory.get_plugin().get_agents(context, filters=filters)
    return {agent["host"]: frozenset(uplinks_of(agent)) for agent in agents if agent["alive"]}
