"""Floating IPs."""

import asyncio
from collections.abc import Collection, Hashable, Iterable, Mapping
from typing import NamedTuple

from neutron.db import models_v2
from neutron.db.models import l3 as models
from neutron.db.qos.models import QosFIPPolicyBinding, QosNetworkPolicyBinding
from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import constants as plugins
from neutron_lib.plugins import directory
from oslo_utils.uuidutils import is_uuid_like

from plait.intent import Intent
from plait.intent.cluster.unserved_floating import unserved_floating
from plait.intent.lookup.uses import uses_of
from plait.intent.networks.qos import QosTarget
from plait.model.entities import Network, Port
from plait.model.health.faults import Fault
from plait.model.networks.qos import Qos
from plait.model.routing.external import FloatingAddress
from plait_neutron import sync
from plait_neutron.kinds.entities import named, neutron_ids
from plait_neutron.kinds.limits import LimitedKind
from plait_neutron.l3 import load_balancers
from plait_neutron.l3.gateway_hosts import LOOK_AGAIN_S
from plait_neutron.l3.indirect import indirect, is_served
from plait_neutron.l3.leading_in import LeadsIn
from plait_neutron.sync.kind import Ref, Row
from plait_neutron.sync.neutron import Neutron


class FloatingSpec(NamedTuple):
    """A floating IP with its MAC and, if it is associated, with the port and the fixed address `inside`."""

    network: str
    address: str
    mac: str
    port: str | None = None
    inside: str | None = None
    limits: Qos | None = None
    kept_for: str = ""


class FloatingKind(LimitedKind[FloatingSpec], LeadsIn[FloatingSpec]):
    """Floating IPs. Plait associates one with its port as soon as that port is bound."""

    name = "floatingip"
    plugin = plugins.L3
    model = models.FloatingIP
    binding = QosFIPPolicyBinding
    bound = "fip_id"
    to = "fixed_port_id"
    at = "fixed_ip_address"
    depends_on = ("port", "router")

    def policies(self, context: Context, ids: Collection[str] | None = None) -> dict[str, str]:
        """Return also the policy of the external network, for addresses without one of their own."""
        network = QosNetworkPolicyBinding
        with db_api.CONTEXT_READER.using(context):
            found = context.session.query(self.model.id, network.policy_id).join(
                network, network.network_id == self.model.floating_network_id
            )
            inherited = dict((found if ids is None else found.filter(self.model.id.in_(ids))).all())
        return inherited | super().policies(context, ids)

    def versions(self, context: Context) -> dict[str, Hashable]:
        """Return versions with the MAC. An indirect one has a new version each time, as routers have."""
        macs, fresh = _macs(context), {id: object() for id in indirect(context)}
        return {id: (each, macs.get(id), fresh.get(id)) for id, each in super().versions(context).items()}

    def depending(self, context: Context, kind: str, rows: Mapping[str, Row]) -> Iterable[str]:
        if kind == "router":
            return {*indirect(context), *_ids(context, self.model.router_id.in_(list(rows)))}
        return super().depending(context, kind, rows)

    def read(self, context: Context, ids: Collection[str]) -> Iterable[Row]:
        """Return floating IPs, each with its MAC, the ports that may have its address (`leads_to`), and
        whether its router's gateway serves that address (`is_served`)."""
        rows = list(super().read(context, ids))
        macs = _macs(context, ids)
        # One without a MAC is being deleted.
        living = [{**row, "mac_address": macs[row["id"]]} for row in rows if row["id"] in macs]
        subnets = indirect(context, ids)
        for row in living:
            row["is_served"] = row["id"] not in subnets or is_served(context, row, subnets[row["id"]])
        return self.with_holders(context, living)

    def wanted(self, row: Row) -> FloatingSpec:
        reserved = FloatingSpec(
            row["floating_network_id"],
            row["floating_ip_address"],
            row["mac_address"],
            limits=row.get("limits"),
        )
        if not row["is_served"]:
            return reserved
        port = self.holder(row)
        if port is None and row["port_id"] is not None:
            return reserved._replace(kept_for=f"{row['port_id']}/{row[self.at]}")
        return reserved if port is None else reserved._replace(port=port, inside=row[self.at])

    def left_out(self, row: Row) -> Iterable[str]:
        if not row["is_served"]:
            yield (
                f"its association is left out, because router {row['router_id']} does not serve "
                f"{row[self.at]}: add routes between the routers in both directions"
            )

    def needs(self, row: Row) -> Iterable[Ref]:
        yield Ref("network", row["floating_network_id"])
        yield from (Ref("port", port["id"]) for port in row["leads_to"])
        if row["router_id"] is not None:
            yield Ref("router", row["router_id"])

    async def found(self, plait: Intent, ids: Collection[str] | None) -> dict[str, FloatingSpec]:
        floating = await plait.floating.list() if ids is None else await named(plait, FloatingAddress, ids)
        networks = await neutron_ids(plait, Network, (each.network for each in floating))
        ports = await neutron_ids(plait, Port, (each.port for each in floating))
        return {
            each.name: FloatingSpec(
                networks.get(each.network, each.network),
                each.address,
                each.mac,
                ports.get(each.port),
                each.inside,
                each.qos,
                each.kept_for,
            )
            for each in floating
        }

    async def create(self, plait: Intent, specs: Mapping[str, FloatingSpec]) -> None:
        """Reserve the floating IPs. `settle` associates them in its next round."""
        for id, spec in specs.items():
            await plait.floating.create(spec.network, name=id, address=spec.address, mac=spec.mac)

    async def change(self, plait: Intent, id: str, before: FloatingSpec, after: FloatingSpec) -> None:
        if (before.address, before.mac) != (after.address, after.mac):
            await self.remove(plait, id)  # `settle` creates it again.
            return
        if before.limits != after.limits:
            await plait.limits.replace(QosTarget.FLOATING, id, after.limits)
        if before.kept_for != after.kept_for:
            await plait.floating.keep_for(id, after.kept_for)
        if before.kept_for != after.kept_for or after.port is not None:
            await load_balancers.close(plait, id)
        if (before.port, before.inside) != (after.port, after.inside):
            if before.port is not None:
                await plait.floating.release(id)
            if after.port is not None:
                await plait.floating.assign(id, after.port, inside=after.inside)

    async def remove(self, plait: Intent, id: str) -> None:
        await load_balancers.close(plait, id)
        await plait.floating.delete(id)

    async def settled(self, plait: Intent, neutron: Neutron, rows: Mapping[str, Row]) -> None:
        """Write the status to Neutron: ACTIVE while the floating IP is in use, and a host serves it."""
        faults = await unserved(plait, rows.keys()) if rows else {}
        balanced = await load_balancers.balanced(
            plait, [id for id, row in rows.items() if self.wanted(row).kept_for]
        )
        stopped = {*faults, *await neutron.call(_of_disabled_routers)} if rows else set()
        for id, row in rows.items():
            is_active = id not in stopped and (
                self.wanted(row).port is not None or bool(row.get("port_forwardings")) or id in balanced
            )
            status = constants.FLOATINGIP_STATUS_ACTIVE if is_active else constants.FLOATINGIP_STATUS_DOWN
            if row["status"] != status:
                await neutron.call(_update_status, id, status)

    async def unreported(self, plait: Intent, neutron: Neutron) -> Iterable[str]:
        """Return the floating IPs whose status may be wrong, because hosts or gateway hosts have changed."""
        used = [floating for floating in await plait.floating.list() if floating.port or floating.router]
        faults = await unserved_floating(plait.store, used, await plait.hosts.list())
        active, disabled = await neutron.call(_active), await neutron.call(_of_disabled_routers)
        stopped = disabled | {floating.name for floating in faults}
        wrong = (floating for floating in used if (floating.name in stopped) == (floating.name in active))
        # A router keeps an address after its last forwarding, and that address is rightly DOWN.
        return [
            floating.name
            for floating in wrong
            if is_uuid_like(floating.name)
            if floating.port or floating in faults or (await uses_of(plait.store, floating.id)).publications
        ]


async def unserved(plait: Intent, ids: Collection[str] | None = None) -> dict[str, Fault]:
    """Return why no host serves them, for those of these floating IPs, or of all, that are in use."""
    addresses = await plait.floating.list() if ids is None else await named(plait, FloatingAddress, ids)
    faults = await unserved_floating(plait.store, addresses, await plait.hosts.list())
    return {floating.name: fault for floating, fault in faults.items()}


async def unserved_warnings(plait: Intent) -> list[str]:
    """Return a line for each floating IP that no host serves; none before a migration starts the agents."""
    if not any(host.alive for host in await plait.hosts.list()):
        return []
    return [f"floatingip {id}: {fault}" for id, fault in (await unserved(plait)).items()]


async def follow_serving_hosts(plait: Intent, neutron: Neutron) -> None:
    """Queue the floating IPs whose status changes with a host or its uplinks. Never returns."""
    known = None
    while True:
        now = [(host.host.name, host.is_down, host.live) for host in await plait.hosts.list()]
        if now != known:
            sync.changed(FloatingKind.name, *await FloatingKind().unreported(plait, neutron))
            known = now
        await asyncio.sleep(LOOK_AGAIN_S)


def _active(context: Context) -> set[str]:
    return _ids(context, models.FloatingIP.status == constants.FLOATINGIP_STATUS_ACTIVE)


def _of_disabled_routers(context: Context) -> set[str]:
    return _ids(context, models.FloatingIP.router.has(admin_state_up=False))


def _ids(context: Context, condition: object) -> set[str]:
    with db_api.CONTEXT_READER.using(context):
        return {id for (id,) in context.session.query(models.FloatingIP.id).filter(condition)}


def _macs(context: Context, ids: Collection[str] | None = None) -> dict[str, str]:
    """Return the MAC of each floating IP, which is that of its port on the external network."""
    floating, port = models.FloatingIP, models_v2.Port
    with db_api.CONTEXT_READER.using(context):
        found = context.session.query(floating.id, port.mac_address).join(
            port, port.id == floating.floating_port_id
        )
        return dict((found if ids is None else found.filter(floating.id.in_(ids))).all())


def _update_status(context: Context, id: str, status: str) -> None:
    directory.get_plugin(plugins.L3).update_floatingip_status(context, id, status)
