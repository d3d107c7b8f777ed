"""Entities as rows: the fields that commands show, in JSON and in tables. Rows have both names and ids."""

from collections.abc import Mapping
from typing import Any, TypedDict

import msgspec

from plait.intent.ports.dhcp_options import option_text
from plait.model.entities import Network, Subnet
from plait.model.policy import Group
from plait.model.qos import Qos

Row = dict[str, Any]


class NamedRow(TypedDict):
    """An object by its name and id."""

    name: str
    id: str


class QosRow(TypedDict, total=False):
    """Rates in kbit/s and bursts in kbit; only those that are set."""

    ingress_kbit_s: int
    ingress_burst_kbit: int
    egress_kbit_s: int
    egress_burst_kbit: int
    dscp: int


def qos_row(qos: Qos | None) -> QosRow | None:
    """Return the limits that are set."""
    return None if qos is None else msgspec.to_builtins(qos)


class NetworkRow(TypedDict):
    """A layer-2 network. `external` is an older name of `physical`; `subnets` are prefixes."""

    name: str
    title: str | None
    id: str
    project: str
    vni: int
    transport: str
    mtu: int | None
    physical: str | None
    external: str | None
    vlan: int | None
    segments: list[str]
    other_segments: list[str]
    internal: bool
    reach: str
    qos: QosRow | None
    import_targets: list[str]
    export_targets: list[str]
    enabled: bool
    subnets: list[str]


def network_row(network: Network, subnets: list[str]) -> NetworkRow:
    """A network with the prefixes of its subnets."""
    return {
        "name": network.name,
        "title": network.title or None,
        "id": network.id,
        "project": network.project,
        "vni": network.vni,
        "transport": str(network.transport_choice),
        "mtu": network.mtu_bytes,
        "physical": network.physical,
        "external": network.physical,
        "vlan": network.vlan,
        "segments": list(network.segments),
        "other_segments": list(network.other_segments),
        "internal": network.is_internal,
        "reach": str(network.reach),
        "qos": qos_row(network.qos),
        "import_targets": list(network.import_targets),
        "export_targets": list(network.export_targets),
        "enabled": network.enabled,
        "subnets": subnets,
    }


class SubnetRow(TypedDict):
    """A prefix of a network, with the settings that its endpoints receive."""

    name: str
    title: str | None
    id: str
    project: str
    network: str
    network_id: str
    prefix: str
    gateway: str | None
    pool: str | None
    physical: str | None
    dhcp: bool | None
    ipv6_mode: str | None
    lease_s: int
    dns: list[str]
    resolver: str | None
    ntp: list[str]
    domain: str | None
    search: list[str]
    routes: list[str]
    options: list[str]


def subnet_row(subnet: Subnet, networks: Mapping[str, str]) -> SubnetRow:
    """A subnet; `networks` are names by id."""
    return {
        "name": subnet.name,
        "title": subnet.title or None,
        "id": subnet.id,
        "project": subnet.project,
        "network": networks.get(subnet.network, subnet.network),
        "network_id": subnet.network,
        "prefix": subnet.prefix,
        "gateway": subnet.gateway,
        "pool": None if subnet.pool is None else "-".join(subnet.pool),
        "physical": subnet.physical,
        "dhcp": subnet.dhcp if subnet.version == 4 else None,
        "ipv6_mode": str(subnet.ipv6_mode) if subnet.version == 6 else None,
        "lease_s": subnet.lease_s,
        "dns": list(subnet.dns),
        "resolver": subnet.resolver,
        "ntp": list(subnet.ntp),
        "domain": subnet.domain,
        "search": list(subnet.search),
        "routes": [f"{route.destination}={route.next_hop}" for route in subnet.routes],
        "options": [option_text(each) for each in subnet.dhcp_options],
    }


class GroupRow(TypedDict):
    """A security group. `ingress` and `egress` are its defaults."""

    name: str
    title: str | None
    id: str
    project: str
    isolated: bool
    ingress: str
    egress: str
    stateful: bool
    log: str | None


def group_row(group: Group, *, isolated: bool) -> GroupRow:
    """A security group with its default actions."""
    return {
        "name": group.name,
        "title": group.title or None,
        "id": group.id,
        "project": group.project,
        "isolated": isolated,
        "ingress": str(group.ingress),
        "egress": str(group.egress),
        "stateful": group.stateful,
        "log": None if group.log is None else str(group.log),
    }
