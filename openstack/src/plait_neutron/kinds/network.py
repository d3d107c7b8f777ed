"""Networks."""

from collections.abc import Collection, Hashable, Iterable, Mapping
from dataclasses import dataclass, field

import msgspec
from neutron.db import models_v2
from neutron.db.models.segment import NetworkSegment as Segment
from neutron.db.qos.models import QosNetworkPolicyBinding
from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from oslo_config import cfg

from plait.intent import Intent, Taken
from plait.intent.errors import some
from plait.intent.networks.qos import QosTarget
from plait.model.checks import Invalid
from plait.model.entities import Network, Transport
from plait.model.networks.segments import place_of, segment_of
from plait_neutron.config import project_types_option
from plait_neutron.kinds import racks
from plait_neutron.kinds.entities import changes, named, spec_of, title
from plait_neutron.kinds.limits import LimitedKind
from plait_neutron.sync.kind import Row
from plait_neutron.sync.parts import Parts

TUNNELS = {str(transport): transport for transport in Transport}
"""Neutron's types of networks in tunnels; Plait calls them the same."""

PHYSICAL = (constants.TYPE_FLAT, constants.TYPE_VLAN)

NOT_OUTSIDE = (
    "a subnet of an external network can't be in one segment alone, because routers use the uplink of "
    "every host: leave out the segment, or --external"
)
NOT_ROUTED = (
    "a router can't be attached to a subnet of one segment alone, because routers are on every host: use the "
    "routers of the physical network"
)

VRF = "openstack"
"""The VRF of all provider networks, because Neutron does not know which of them the routers outside join."""

_CHOSEN_VNI = 1
"""A placeholder for the VNI of a network on physical ones."""


@dataclass(frozen=True, slots=True)
class _Vni:
    """A network's true VNI; None: Plait allocates it, for a provider network.

    Comparisons ignore it, because the store does not tell a provider network from one in racks.
    """

    number: int | None = field(compare=False)


class NumberedNetwork(Network, frozen=True, kw_only=True, gc=False):
    """A network with the VNI that it keeps while it moves between tunnels and racks."""

    true_vni: _Vni


class NetworkKind(LimitedKind[NumberedNetwork]):
    """Networks in tunnels, each with the VNI that ML2 chose, and those on physical networks."""

    name = "network"
    model = models_v2.Network
    binding = QosNetworkPolicyBinding
    bound = "network_id"

    def versions(self, context: Context) -> dict[str, Hashable]:
        """Return versions with the network's segments, which have revisions of their own."""
        versions = super().versions(context)
        segments = (Segment.network_id, Segment.physical_network, Segment.segmentation_id)
        with db_api.CONTEXT_READER.using(context):
            for id, *segment in context.session.query(*segments).order_by(Segment.segment_index):
                versions[id] = (versions.get(id), *segment)
        for id, found in racks.read(context).items():
            versions[id] = (versions.get(id), found.segments, found.refused)
        return versions

    def read(self, context: Context, ids: Collection[str]) -> Iterable[Row]:
        """Return networks, each with its bindings in `racks`."""
        found = racks.read(context, ids)
        return [{**row, "racks": found.get(row["id"], racks.Racks())} for row in super().read(context, ids)]

    def left_out(self, row: Row) -> Iterable[str]:
        if hosts := row["racks"].refused:
            yield (
                f"routers and trunks on {some('host', hosts)} don't reach it, because it has no VLAN there: "
                "check the switches' driver, the free VLANs and option bridge_mappings"
            )

    def wanted(self, row: Row) -> NumberedNetwork | None:
        """Return None for a network of another type, which other drivers may implement. Raises Invalid."""
        segments = row.get("segments") or [row]
        segments = [each for each in segments if each.get("provider:network_type") in (*TUNNELS, *PHYSICAL)]
        if not segments:
            return None
        first, *others = segments
        kind, number = first["provider:network_type"], first["provider:segmentation_id"]
        if others and any(each["provider:network_type"] in TUNNELS for each in segments):
            raise Invalid(
                f"network {row['name']!r} can't join segments in tunnels to others: choose flat or vlan for "
                "each, or create a network for each"
            )
        if kind in TUNNELS and row.get("router:external"):
            raise Invalid(
                f"network {row['name']!r} can't be external, because its type is {kind}: choose flat or vlan "
                "(--provider-network-type)"
            )
        if row.get("router:external") and row.get("l2_adjacency") is False:
            raise Invalid(NOT_OUTSIDE)
        if kind in TUNNELS:
            places = row.get("racks", racks.Racks()).segments
        else:
            places = tuple(
                segment_of(each["provider:physical_network"], each["provider:segmentation_id"])
                for each in segments
            )
        physical, vlan = place_of(places[0]) if places else (None, None)
        return NumberedNetwork(
            id=row["id"],
            name=row["id"],
            title=title(row),
            vni=_CHOSEN_VNI if places else number,
            true_vni=_Vni(number if kind in TUNNELS else None),
            transport=TUNNELS.get(kind, Transport.VXLAN),
            physical=physical,
            vlan=vlan,
            other_segments=places[1:],
            vrf=VRF if _is_providers(row, kind) else None,
            mtu_bytes=row["mtu"],
            qos=row.get("limits"),
            enabled=row["admin_state_up"],
        )

    async def found(self, plait: Intent, ids: Collection[str] | None) -> dict[str, NumberedNetwork]:
        networks = await plait.networks.list() if ids is None else await named(plait, Network, ids)
        return {each.name: _numbered(each) for each in networks}

    async def create(self, plait: Intent, specs: Mapping[str, NumberedNetwork]) -> None:
        for id, spec in specs.items():
            await plait.networks.create(
                id,
                transport=spec.transport,
                vni=spec.true_vni.number,
                mtu_bytes=spec.mtu_bytes,
                physical=spec.physical,
                vlan=spec.vlan,
                other_segments=spec.other_segments,
                vrf=spec.vrf,
                title=spec.title,
            )

    async def change(self, plait: Intent, id: str, before: NumberedNetwork, after: NumberedNetwork) -> None:
        parts = Parts()
        if before.enabled != after.enabled:
            with parts.one():
                await plait.networks.set(id, enabled=after.enabled)
        vni = after.true_vni.number
        if not (before.segments if vni is None else vni == before.true_vni.number):
            await self.remove(plait, id)  # `settle` creates it again.
            return
        if before.vrf != after.vrf:
            with parts.one():
                await plait.networks.set(id, vrf=after.vrf)
        if before.segments != after.segments:
            with parts.one():
                await _move(plait, before, after)
        if settings := changes(before, after, ("transport", "mtu_bytes", "title")):
            with parts.one():
                await plait.networks.set(id, **settings)
        if before.qos != after.qos:
            with parts.one():
                await plait.limits.replace(QosTarget.NETWORK, id, after.qos)
        parts.raise_refusal()

    async def remove(self, plait: Intent, id: str) -> None:
        """Delete the network with its ports and subnets, which Neutron has deleted too."""
        await plait.networks.delete(id, cascade=True)


def _numbered(network: Network) -> NumberedNetwork:
    spec = spec_of(network, vni=_CHOSEN_VNI if network.segments else network.vni)
    # Neutron does not know whether the operator shares a network by EVPN, so comparisons get the defaults.
    spec = msgspec.structs.replace(spec, import_targets=(), export_targets=(), derives_target=True)
    return NumberedNetwork(**msgspec.structs.asdict(spec), true_vni=_Vni(network.vni))


async def _move(plait: Intent, before: Network, after: NumberedNetwork) -> None:
    """Put a network on its segments. It leaves a released VLAN even if a new one is still another's."""
    try:
        await plait.networks.move(after.name, after.segments)
    except Taken:
        if after.true_vni.number is not None:
            await plait.networks.move(after.name, tuple(filter(after.segments.__contains__, before.segments)))
        raise


def _is_providers(row: Row, kind: str) -> bool:
    """Whether a network is on a physical one, and can't be a project's private VLAN."""
    is_public = row.get("shared") or row.get("router:external")
    return kind in PHYSICAL and bool(is_public or kind not in cfg.CONF.ml2[project_types_option()])
