"""Ports that are bound to a host."""

from collections.abc import AsyncIterator, Collection, Hashable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

import sqlalchemy
from neutron.db import models_v2
from neutron.db.qos.models import QosPortPolicyBinding
from neutron_lib import constants
from neutron_lib.api.definitions import portbindings
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import directory
from oslo_config import cfg
from oslo_utils.uuidutils import is_uuid_like

from plait.features.metadata.model import Metadata, MetadataSettings
from plait.features.metadata.records import METADATA
from plait.intent import Intent, IntentError, InUse, NotFound, PortSpec, Taken
from plait.intent.closing import closed_group
from plait.intent.lookup.uses import uses_of
from plait.intent.networks.qos import QosTarget
from plait.intent.ports.address_pairs import canonical_pairs
from plait.intent.ports.port_spec import (
    MAX_POLICY_GROUPS,
    PortSettings,
    check_counts,
    check_policy,
)
from plait.intent.ports.port_status import port_statuses
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import FixedAddress, Network, Port, PortState, Subnet
from plait.model.security.policy import CLOSED, PERSONAL, Group
from plait.store.reads import read_all
from plait_neutron import sync
from plait_neutron.kinds import bare_metal, claims, logs, subports
from plait_neutron.kinds.dhcp_options import foreign_addresses, known_options
from plait_neutron.kinds.entities import changes, named, neutron_ids, spec_of, title
from plait_neutron.kinds.limits import LimitedKind
from plait_neutron.kinds.subnet import is_routable
from plait_neutron.ml2.agents import AGENT_TYPE
from plait_neutron.sync.kind import Ref, Row
from plait_neutron.sync.neutron import Neutron
from plait_neutron.sync.parts import Parts

DRIVER = "plait"
"""The mechanism driver's name in `[ml2] mechanism_drivers`."""

_MACHINES = constants.DEVICE_OWNER_COMPUTE_PREFIX

_SPEC = tuple(
    name for name in PortSpec.__struct_fields__ if name in Port.__struct_fields__ and name != "addresses"
)
_SETTINGS = tuple(name for name in PortSettings.__annotations__ if name not in ("name", "addresses"))
_PLACE = ("host", "device", "parent", "vlan", "migration")
"""Settings that Plait checks against each other."""


class PluggedPort(Port, frozen=True, kw_only=True, gc=False):
    """A port with the ids of its instance and project, which Nova's metadata API needs."""

    instance: str | None = None
    instance_project: str | None = None


class PortKind(LimitedKind[PluggedPort]):
    """Ports on a host, and the subports of their trunks.

    Any other port is an address that Neutron keeps: Plait does not need to know it.
    """

    name = "port"
    model = models_v2.Port
    binding = QosPortPolicyBinding
    bound = "port_id"
    batch = 1000

    def versions(self, context: Context) -> dict[str, Hashable]:
        """Return versions with the log group and the taken pairs. A subport is where its parent is."""
        versions = super().versions(context)
        of = models_v2.IPAllocation.port_id
        with db_api.CONTEXT_READER.using(context):  # A subnet of SLAAC takes its addresses along.
            for id, count in context.session.query(of, sqlalchemy.func.count()).group_by(of):
                if id in versions:
                    versions[id] = versions[id], count
        for id, taken in claims.taken(context).items():
            versions[id] = versions.get(id), taken
        for id, group in logs.groups_of_ports(context).items():
            versions[id] = versions.get(id), group
        for id, host in bare_metal.hosts_of(context).items():
            versions[id] = versions.get(id), host
        for id, parent, vlan in subports.read(context):
            versions[id] = versions.get(id), versions.get(parent), vlan
        return versions

    def read(self, context: Context, ids: Collection[str]) -> Iterable[Row]:
        """Return ports, each with its `log_group` and the pairs that other owners have `taken`.

        A subport has its `parent`, and the `vlan` that identifies it on the trunk. A bare-metal port has
        the host that it is `served_by`.
        """
        logged = logs.groups_of_ports(context, ids)
        rows = {row["id"]: {**row, "log_group": logged.get(row["id"])} for row in super().read(context, ids)}
        with_pairs = [id for id, row in rows.items() if row.get("allowed_address_pairs")]
        for id, taken in claims.taken(context, with_pairs).items() if with_pairs else ():
            rows[id]["taken"] = dict(taken)
        served = [id for id, row in rows.items() if row.get(portbindings.VNIC_TYPE) in bare_metal.VNIC_TYPES]
        for id, host in bare_metal.hosts_of(context, served).items() if served else ():
            rows[id]["served_by"] = host
        places = {id: (parent, vlan) for id, parent, vlan in subports.read(context, ids)}
        of_trunks = super().read(context, {parent for parent, _ in places.values()})
        parents = {row["id"]: dict(row) for row in of_trunks}
        for id, (parent, vlan) in places.items():
            if id in rows and parent in parents:
                rows[id] = {**rows[id], "parent": parents[parent], "vlan": vlan}
        _drop_unknown_hosts(context, [*rows.values(), *parents.values()])
        return rows.values()

    def wanted(self, row: Row) -> PluggedPort | None:
        return port_of(row) if row.get("served_by") or _is_bound(row.get("parent", row)) else None

    def left_out(self, row: Row) -> Iterable[str]:
        if row.get("served_by", "") is None:
            yield "it gets no DHCP, metadata or router, because no live host has an uplink to its network"
        for address in foreign_addresses(row) if self.wanted(row) is not None else ():
            yield f"its DHCP option ia-addr is left out, because {address} is not its address: remove it"
        for value, owner in row.get("taken", {}).items() if self.wanted(row) is not None else ():
            yield f"the address pair with {value} is left out, because that belongs to {owner}: remove it"
        if row.get("log_group") and len(row["security_groups"]) >= MAX_POLICY_GROUPS:
            yield f"its log is left out, because it has {MAX_POLICY_GROUPS} security groups: remove one"

    def needs(self, row: Row) -> Iterable[Ref]:
        if "parent" in row:
            yield Ref("port", row["parent"]["id"])
        yield Ref("network", row["network_id"])
        yield from (Ref("subnet", each["subnet_id"]) for each in row["fixed_ips"])
        yield from (Ref("security_group", group) for group in row["security_groups"])

    async def found(self, plait: Intent, ids: Collection[str] | None) -> dict[str, PluggedPort]:
        ports = await plait.ports.list() if ids is None else await named(plait, Port, ids)
        networks = await neutron_ids(plait, Network, (port.network for port in ports))
        subnets = await neutron_ids(plait, Subnet, (each.subnet for port in ports for each in port.addresses))
        groups = await neutron_ids(plait, Group, (group for port in ports for group in port.groups))
        parents = await neutron_ids(plait, Port, (port.parent for port in ports))
        metadata = await _metadata(plait, ports)
        return {
            port.name: _plugged(
                port,
                metadata.get(port.id),
                network=networks.get(port.network, ""),
                addresses=_ordered(
                    FixedAddress(subnets.get(each.subnet, ""), each.address) for each in port.addresses
                ),
                groups=tuple(
                    sorted(groups.get(group, "") for group in port.groups if not group.startswith(PERSONAL))
                ),
                sequence=0,
                parent=parents.get(port.parent),
                host=_bound_host(port),
            )
            for port in ports
        }

    async def create(self, plait: Intent, specs: Mapping[str, PluggedPort]) -> None:
        await _prepare(plait, specs.values())
        wanted = [
            PortSpec(
                addresses=port.ips,
                metadata=Metadata(**_machine(port)) if port.has_metadata else None,
                **{name: getattr(port, name) for name in _SPEC},
            )
            for port in specs.values()
        ]
        try:
            await plait.ports.create_many(wanted)
        except NotFound:
            # During a migration to Plait, ports are in its store before their hosts run an agent.
            for host in {port.host for port in specs.values() if port.host is not None}:
                with suppress(Taken):
                    await plait.hosts.create(host)
            raise  # `settle` creates the other missing objects, and retries.

    async def change(self, plait: Intent, id: str, before: PluggedPort, after: PluggedPort) -> None:
        if (before.network, before.is_bare_metal) != (after.network, after.is_bare_metal):
            await self.remove(plait, id)  # `settle` creates it again.
            return
        parts = Parts()
        with parts.one():
            await _prepare(plait, [after])
        async with _released(plait, id, {*before.ips, *before.shared_ips} - {*after.ips, *after.shared_ips}):
            try:
                await plait.ports.set(id, **_settings(before, after))
            except (IntentError, Invalid):
                if before.mac != after.mac:
                    await self.remove(plait, id)  # It was unbound meanwhile. `settle` creates it again.
                    return
                await _set_in_parts(plait, before, after, parts)
        if before.qos != after.qos:
            with parts.one():
                await plait.limits.replace(QosTarget.PORT, id, after.qos)
        if _machine(before) != _machine(after):
            with parts.one():
                if after.has_metadata:
                    await plait.metadata.set(id, **_machine(after))
                else:
                    await plait.metadata.unset(id)
        parts.raise_refusal()

    async def remove(self, plait: Intent, id: str) -> None:
        port = await plait.ports.get(id)
        async with _released(plait, id, {*port.ips, *port.shared_ips}):
            try:
                await plait.ports.delete(id)
            except InUse:  # Its subports go first.
                await plait.ports.set(id, enabled=False)
                raise

    async def settled(self, plait: Intent, neutron: Neutron, rows: Mapping[str, Row]) -> None:
        """Write the status of ports to Neutron: ACTIVE once their packets flow.

        ML2 sets it to DOWN at every binding, while Plait's agent reports a port once. The status of a
        bare-metal port is left to the driver that binds it.
        """
        bound = {
            id: row for id, row in rows.items() if "served_by" not in row and self.wanted(row) is not None
        }
        up = await _up(plait, await named(plait, Port, bound.keys()))
        changed: dict[str, dict[str, str]] = {}
        for id, row in bound.items():
            status = _status(is_up=id in up)
            if row["status"] != status:
                changed.setdefault(row[portbindings.HOST_ID], {})[id] = status
        for host, of_host in changed.items():
            await neutron.call(_update_statuses, of_host, host)

    async def unreported(self, plait: Intent, neutron: Neutron) -> Iterable[str]:
        """Return ports whose status changed while no process followed it."""
        ports = await plait.ports.list()
        up = await _up(plait, ports)
        statuses = await neutron.call(_statuses)
        known = [port.name for port in ports if port.name in statuses and not port.is_bare_metal]
        return [id for id in known if statuses[id] != _status(is_up=id in up)]


def port_of(row: Row) -> PluggedPort:
    """Return a port as Plait has it once it is plugged in. Raises Invalid."""
    is_secured = row.get("port_security_enabled", True)
    parent, served_by = row.get("parent"), row.get("served_by")
    asked = [claims.pair_of(each) for each in row.get("allowed_address_pairs") or ()]
    pairs = (each for each in asked if {each.address, each.mac}.isdisjoint(row.get("taken", ())))
    is_machine = row["device_owner"].startswith(_MACHINES) and is_uuid_like(row["device_id"])
    # Neutron lets nothing through to a port with port security and without security groups.
    groups = row["security_groups"] or [CLOSED]
    if row.get("log_group") and len(groups) < MAX_POLICY_GROUPS:
        groups = [*groups, row["log_group"]]
    names = _host_names(row)
    port = PluggedPort(
        id=row["id"],
        name=row["id"],
        title=title(row),
        network=row["network_id"],
        mac=row["mac_address"],
        addresses=_ordered(
            FixedAddress(each["subnet_id"], each["ip_address"])
            for each in row["fixed_ips"]
            if is_routable(each["ip_address"])
        ),
        host=served_by or row[portbindings.HOST_ID] or None if parent is None else None,
        device=_device(row) if parent is None and served_by is None else None,
        migration=_migration(row) if parent is None and served_by is None else (),
        is_bare_metal=served_by is not None,
        parent=None if parent is None else parent["id"],
        vlan=row.get("vlan"),
        security=is_secured,
        groups=tuple(sorted(groups)) if is_secured else (),
        address_pairs=canonical_pairs(pairs, row["mac_address"]) if is_secured else (),
        # As with ML2/OVN, where such ports answer ARP and ND themselves.
        has_unknown_addresses=not served_by
        and (not is_secured or any(each.address is None for each in asked)),
        hostname=names[0] if names else None,
        aliases=names[1:],
        dhcp_options=known_options(row.get("extra_dhcp_opts") or ()),
        qos=row.get("limits"),
        enabled=row["admin_state_up"],
        has_metadata=is_machine,
        instance=row["device_id"] if is_machine else None,
        instance_project=row["project_id"] if is_machine else None,
        tenant=row["project_id"] or "",
    )
    check_policy(port)
    check_counts(len(port.addresses), 0)
    return port


def _settings(before: Port, after: Port) -> Any:
    """Return the settings that differ, as `Ports.set` takes them."""
    settings = changes(before, after, _SETTINGS)
    if after.parent is None:
        settings.pop("vlan", None)  # it goes with the parent
        if "migration" in settings:
            settings["host"] = after.host  # The target may have taken the port before the migration failed.
    if before.addresses != after.addresses:
        settings["addresses"] = after.ips
    return settings


async def _set_in_parts(plait: Intent, before: Port, after: Port, parts: Parts) -> None:
    """Write the acceptable parts of a change that Plait refused as a whole, blocking ones first."""
    id, settings = after.name, _settings(before, after)
    if before.enabled and not after.enabled:
        with parts.one():
            await plait.ports.set(id, enabled=False)
    # Two ports may each wait for an address that the other one gives up.
    pairs = tuple(each for each in before.address_pairs if each in after.address_pairs)
    with parts.one():
        await plait.ports.set(
            id, address_pairs=pairs, addresses=tuple(filter(after.ips.__contains__, before.ips))
        )
    with parts.one():
        try:
            await plait.ports.set(id, security=after.security, groups=after.groups)
        except NotFound:
            await closed_group(plait)
            kept = set(before.groups) & set(after.groups)
            await plait.ports.set(id, security=True, groups=tuple(sorted(kept or {CLOSED})))
            raise
    rest = settings.keys() - {"security", "groups", *_PLACE}
    for names in (_PLACE, *((name,) for name in sorted(rest))):
        if some := {name: settings[name] for name in names if name in settings}:
            with parts.one():
                await plait.ports.set(id, **some)


@asynccontextmanager
async def _released(plait: Intent, id: str, addresses: Collection[str]) -> AsyncIterator[None]:
    """Release the floating IPs and forwardings of addresses that a port loses; they are settled next."""
    if not addresses:
        yield
        return
    uses = await uses_of(plait.store, (await plait.ports.get(id)).id)
    floating = [each.name for each in uses.floating if each.inside in addresses]
    published = [each for each in uses.publications if any(one in addresses for one in each.inside)]
    try:
        for name in floating:
            with suppress(IntentError):  # Another process was faster.
                await plait.floating.release(name)
        with suppress(NotFound):
            await plait.published.unpublish_all([each.id for each in published])
        yield
    finally:
        sync.changed("floatingip", *floating)
        sync.changed("port_forwarding", *{each.name.partition(".")[0] for each in published})


def _plugged(port: Port, metadata: Metadata | None, **fields: Any) -> PluggedPort:
    """Return a port of Plait in the form of `port_of`. `fields` are those that refer to other objects."""
    stored = spec_of(port, **fields)
    machine = metadata or Metadata()
    return PluggedPort(
        **{name: getattr(stored, name) for name in Port.__struct_fields__},
        instance=machine.instance,
        instance_project=machine.tenant,
    )


def _machine(port: PluggedPort) -> MetadataSettings:
    return {"instance": port.instance, "tenant": port.instance_project}


async def _metadata(plait: Intent, ports: Iterable[Port]) -> dict[str, Metadata]:
    """Return the metadata of those of the ports that have some, by their ids in Plait."""
    stored = await read_all(plait.store, [METADATA.key(port.id) for port in ports if port.has_metadata])
    every = (decode(Metadata, item.value) for item in stored.values())
    return {each.port: each for each in every}


def _drop_unknown_hosts(context: Context, rows: Iterable[dict[str, Any]]) -> None:
    """Take the host from ports that ML2 is about to bind to one without Plait's agent, because that fails."""
    with_host = (row for row in rows if row.get(portbindings.HOST_ID))
    if binding := [row for row in with_host if row[portbindings.VIF_TYPE] == portbindings.VIF_TYPE_UNBOUND]:
        agents = directory.get_plugin().get_agents(context, filters={"agent_type": [AGENT_TYPE]})
        known = {agent["host"] for agent in agents}
        for row in binding:
            if row[portbindings.HOST_ID] not in known:
                row[portbindings.HOST_ID] = ""


def _is_bound(row: Row) -> bool:
    """Whether Plait plugs the port in."""
    is_neutrons_own = row["device_owner"].startswith(constants.DEVICE_OWNER_NETWORK_PREFIX)
    if is_neutrons_own or not row.get(portbindings.HOST_ID):
        return False
    if row[portbindings.VNIC_TYPE] in bare_metal.VNIC_TYPES:
        return False
    if row[portbindings.VIF_TYPE] == portbindings.VIF_TYPE_UNBOUND:
        # ML2 binds a port anew whenever its binding's profile changes, and shows it as unbound for a moment:
        # that must not cut a machine off.
        return True
    drivers = set(row[portbindings.VIF_DETAILS].get(portbindings.VIF_DETAILS_BOUND_DRIVERS, {}).values())
    # A machine from before Plait is in the integration bridge, and its driver is not loaded any more.
    is_left = row[portbindings.VIF_TYPE] == portbindings.VIF_TYPE_OVS
    return DRIVER in drivers or (is_left and drivers.isdisjoint(cfg.CONF.ml2.mechanism_drivers))


def _migration(row: Row) -> tuple[str, ...]:
    """Return the source and the target of a live migration, from Nova's note until it binds the target."""
    source, target = row.get(portbindings.HOST_ID), (row.get(portbindings.PROFILE) or {}).get("migrating_to")
    return (source, target) if source and target and isinstance(target, str) and target != source else ()


def _bound_host(port: Port) -> str | None:
    """Return the host of a port's binding. The target of a migration takes the port before Neutron knows."""
    if port.parent is not None:
        return None
    return port.migration[0] if port.host in port.migration else port.host


def _device(row: Row) -> str | None:
    """Return the name of Nova's tap. In the integration bridge the port's id identifies it instead."""
    bound_as = row[portbindings.VIF_TYPE]
    is_bound = bound_as in (portbindings.VIF_TYPE_TAP, portbindings.VIF_TYPE_OVS)
    vif_type = bound_as if is_bound else cfg.CONF.plait.vif_type
    if vif_type != portbindings.VIF_TYPE_TAP:
        return None
    length: int = constants.LINUX_DEV_LEN
    return f"{constants.TAP_DEVICE_PREFIX}{row['id']}"[:length]


def _host_names(row: Row) -> tuple[str, ...]:
    """Return the port's own DNS name, or else one like `host-10-0-0-5` for each address, as dnsmasq has.

    The first is the host name of DHCP, so IPv4 comes first. An address that ends in `::` gives no valid name.
    """
    assigned = {each["ip_address"]: each["hostname"] for each in row.get("dns_assignment") or ()}
    addresses = sorted((each["ip_address"] for each in row["fixed_ips"]), key=lambda each: ":" in each)
    names = (assigned.get(each) or "host-" + each.replace(".", "-").replace(":", "-") for each in addresses)
    return tuple(name for name in dict.fromkeys(names) if not name.endswith("-"))


def _ordered(addresses: Iterable[FixedAddress]) -> tuple[FixedAddress, ...]:
    return tuple(sorted(addresses, key=lambda each: each.address))


async def _prepare(plait: Intent, ports: Iterable[Port]) -> None:
    """Create the groups of these ports that Neutron does not have: the closed one and those for logs."""
    groups = {group for port in ports for group in port.groups}
    if CLOSED in groups:
        await closed_group(plait)
    await logs.make_groups(plait, groups)


async def _up(plait: Intent, ports: Sequence[Port]) -> set[str]:
    """Return the names of those ports whose packets flow."""
    statuses = await port_statuses(plait.store, ports)
    return {port.name for port in ports if port.id in statuses and statuses[port.id].state is PortState.UP}


def _status(*, is_up: bool) -> str:
    return str(constants.PORT_STATUS_ACTIVE if is_up else constants.PORT_STATUS_DOWN)


def _statuses(context: Context) -> dict[str, str]:
    with db_api.CONTEXT_READER.using(context):
        return dict(context.session.query(models_v2.Port.id, models_v2.Port.status).all())


def _update_statuses(context: Context, statuses: Mapping[str, str], host: str) -> None:
    directory.get_plugin().update_port_statuses(context, statuses, host)
