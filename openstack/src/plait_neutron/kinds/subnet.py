"""Subnets."""

import ipaddress
from collections.abc import Collection, Hashable, Iterable, Mapping
from typing import Any

import msgspec
from neutron.db import models_v2, segments_db
from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import directory
from neutron_lib.plugins.ml2 import api
from oslo_config import cfg

from plait.intent import Intent
from plait.intent.networks.subnet_options import EndpointSettings
from plait.intent.networks.subnets import make_subnet
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import MAX_LEASE_S, MIN_LEASE_S, DhcpOption, HostRoute, Ipv6Mode, Network, Subnet
from plait_neutron.kinds import claims, former_servers
from plait_neutron.kinds.dhcp_options import dhcp_options
from plait_neutron.kinds.entities import changes, named, neutron_ids, spec_of, title
from plait_neutron.kinds.network import NOT_OUTSIDE, NetworkKind
from plait_neutron.sync.kind import Kind, Ref, Row

_IPV6_MODES = {
    constants.IPV6_SLAAC: Ipv6Mode.SLAAC,
    constants.DHCPV6_STATELESS: Ipv6Mode.STATELESS,
    constants.DHCPV6_STATEFUL: Ipv6Mode.STATEFUL,
}
IPAM = "Neutron"
_ROUTER = {"ip_version": 4, "opt_name": "router"}
_NO_SERVERS = ("0.0.0.0", "::")
"""As the only DNS server of a subnet: its endpoints get none."""
_WITHOUT_DNS = DhcpOption(4, 6, "")


class SubnetKind(Kind[Subnet]):
    """Subnets. Neutron allocates all their addresses, so Plait allocates none and needs no pools."""

    name = "subnet"
    model = models_v2.Subnet
    depends_on = ("network",)

    def versions(self, context: Context) -> dict[str, Hashable]:
        """Return versions with the network's, whether a machine is the gateway, and the former ports."""
        networks, of_machines = NetworkKind().versions(context), claims.gateways_of_machines(context)
        with db_api.CONTEXT_READER.using(context):
            of = dict(context.session.query(self.model.id, self.model.network_id).all())
        former = former_servers.read(context)
        return {
            id: (own, networks.get(of.get(id, "")), id in of_machines, former.get(id))
            for id, own in super().versions(context).items()
        }

    def depending(self, context: Context, kind: str, rows: Mapping[str, Row]) -> Iterable[str]:
        return [id for row in rows.values() for id in row["subnets"]]

    def read(self, context: Context, ids: Collection[str]) -> Iterable[Row]:
        """Return subnets, each with its `network`, the `physical` one that its segment is on, whether it
        `has_machine_as_gateway`, and its `former_ports`."""
        subnets = list(super().read(context, ids))
        of = {"id": list({subnet["network_id"] for subnet in subnets})}
        networks = {each["id"]: each for each in directory.get_plugin().get_networks(context, filters=of)}
        physicals = physicals_of(context, networks)
        inside = [id for id, each in networks.items() if not each.get("router:external")]
        of_machines = claims.gateways_of_machines(context, inside)
        former = former_servers.read(context, ids)
        return [
            {
                **subnet,
                "has_machine_as_gateway": subnet["id"] in of_machines,
                "former_ports": former.get(subnet["id"], ()),
                "network": networks[subnet["network_id"]],
                "physical": physicals.get(subnet.get("segment_id")),
            }
            for subnet in subnets
            if subnet["network_id"] in networks  # else it is being deleted
        ]

    def wanted(self, row: Row) -> Subnet | None:
        network = NetworkKind().wanted(row["network"])
        if network is None or not is_routable(row["cidr"]):
            return None
        if row["physical"] is not None and row["network"].get("router:external"):
            raise Invalid(NOT_OUTSIDE)
        settings = _settings(row, network)
        settings["has_gateway_port"] = bool(row.get("has_machine_as_gateway") and _gateway(row))
        subnet = make_subnet(network, row["cidr"], name=row["id"], gateway=_gateway(row), **settings)
        return msgspec.structs.replace(
            subnet, id=row["id"], title=title(row), physical=row["physical"], ipam=IPAM
        )

    def left_out(self, row: Row) -> Iterable[str]:
        return former_servers.left_out(row)

    def needs(self, row: Row) -> Iterable[Ref]:
        return [Ref("network", row["network_id"])]

    async def found(self, plait: Intent, ids: Collection[str] | None) -> dict[str, Subnet]:
        subnets = await plait.subnets.list() if ids is None else await named(plait, Subnet, ids)
        networks = await neutron_ids(plait, Network, (each.network for each in subnets))
        return {
            each.name: spec_of(each, network=networks[each.network])
            for each in subnets
            if each.network in networks
        }

    async def create(self, plait: Intent, specs: Mapping[str, Subnet]) -> None:
        for id, spec in specs.items():
            default = make_subnet(await plait.networks.get(spec.network), spec.prefix, name=id, gateway=None)
            settings: Any = changes(default, spec, EndpointSettings.__annotations__)
            await plait.subnets.create(
                spec.network,
                spec.prefix,
                name=id,
                gateway=spec.gateway,
                title=spec.title,
                physical=spec.physical,
                ipam=spec.ipam,
                **settings,
            )

    async def change(self, plait: Intent, id: str, before: Subnet, after: Subnet) -> None:
        settings = ("title", "gateway", "pool", "physical", "ipam", *EndpointSettings.__annotations__)
        await plait.subnets.set(id, **changes(before, after, settings))

    async def remove(self, plait: Intent, id: str) -> None:
        await plait.subnets.delete(id)


def physicals_of(context: Context, networks: Iterable[str]) -> dict[str | None, str | None]:
    """Return the physical network of each segment of networks, by the segment's id."""
    found = segments_db.get_networks_segments(context, list(networks))
    return {each[api.ID]: each[api.PHYSICAL_NETWORK] for segments in found.values() for each in segments}


def is_routable(prefix: str) -> bool:
    """Whether Plait has to know a subnet's prefix or an address.

    Every endpoint has link-local addresses anyway, and :: is what Neutron has while it waits for a prefix.
    """
    network = ipaddress.ip_network(prefix, strict=False)
    return not (network.version == 6 and (network.is_link_local or network.network_address.is_unspecified))


def _gateway(row: Row) -> str | None:
    """Return the gateway, if it is valid in Plait. Neutron accepts any address."""
    if row["gateway_ip"] is None:
        return None
    prefix, gateway = checks.prefix(row["cidr"]), checks.ip(row["gateway_ip"])
    ends = (prefix.network_address, prefix.broadcast_address) if prefix.version == 4 else ()
    is_endpoint = prefix.num_addresses <= 2 or gateway not in ends
    return str(gateway) if is_endpoint and _is_next_hop(row["gateway_ip"], prefix) else None


def _is_next_hop(address: str, prefix: checks.IPNetwork) -> bool:
    try:
        checks.next_hop(address, prefix, "next hop")
    except Invalid:
        return False
    return True


def _settings(row: Row, network: Network) -> EndpointSettings:
    """Return the settings that endpoints of a subnet receive."""
    version, prefix = row["ip_version"], checks.prefix(row["cidr"])
    dns = [each for each in row["dns_nameservers"] if each not in _NO_SERVERS]
    settings = EndpointSettings(
        domain=cfg.CONF.dns_domain.rstrip(".") or None,
        dns=tuple(each for each in dns if checks.ip(each).version == version),
        former_servers=former_servers.servers_of(row),
        lease_s=_lease_s(),
        routes=tuple(
            HostRoute(each["destination"], each["nexthop"])
            for each in row["host_routes"]
            if _is_next_hop(each["nexthop"], prefix)
        ),
    )
    if (own := _own_domain(row["network"])) not in (None, settings["domain"]):
        settings["search"] = tuple(filter(None, (settings["domain"], own)))
    if version == constants.IP_VERSION_4:
        settings["dhcp"] = row["enable_dhcp"]
        if row["gateway_ip"] is not None and _gateway(row) is None:
            settings["dhcp_options"] = dhcp_options([_ROUTER | {"opt_value": row["gateway_ip"]}])
        if row["dns_nameservers"] and not dns:
            settings["dhcp_options"] = (*settings.get("dhcp_options", ()), _WITHOUT_DNS)
    else:
        settings["ipv6_mode"] = _ipv6_mode(row, network)
    return settings


def _lease_s() -> int:
    """Return Neutron's `dhcp_lease_duration`, within Plait's range. Its -1 means an infinite lease."""
    duration_s: int = cfg.CONF.dhcp_lease_duration
    return MAX_LEASE_S if duration_s < 0 else min(max(duration_s, MIN_LEASE_S), MAX_LEASE_S)


def _own_domain(network: Row) -> str | None:
    """Return a network's `dns_domain`; None also for one with keywords, such as <project_id>."""
    domain: str = (network.get("dns_domain") or "").rstrip(".")
    try:
        checks.domain(domain)
    except Invalid:
        return None
    return domain


def _ipv6_mode(row: Row, network: Network) -> Ipv6Mode:
    """Return how endpoints get their address. On a physical network another router may advertise it."""
    mode = row["ipv6_ra_mode"] or former_servers.dhcpv6_mode(row)
    if network.physical is not None:
        mode = mode or row["ipv6_address_mode"]
    return _IPV6_MODES.get(mode, Ipv6Mode.OFF) if row["enable_dhcp"] else Ipv6Mode.OFF
