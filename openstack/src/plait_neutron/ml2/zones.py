"""Availability zones: those of the hosts, for networks and routers alike."""

from collections.abc import Collection, Mapping
from typing import Any

from neutron_lib.api.validators.availability_zone import convert_az_string_to_list
from neutron_lib.context import Context
from neutron_lib.exceptions.availability_zone import AvailabilityZoneNotFound
from neutron_lib.plugins import directory

from plait_neutron.ml2.agents import AGENT_TYPE

_RESOURCES = ("network", "router")


def offer_zones() -> None:
    """Have ML2 list the zones of hosts: by itself it knows those of DHCP and L3 agents alone."""
    plugin = directory.get_plugin()
    plugin._list_availability_zones = _listed
    plugin.validate_availability_zones = refuse_unknown
    plugin.get_network_availability_zones = _of_network


def refuse_unknown(context: Context, _: str, zones: Collection[str]) -> None:
    """Raises AvailabilityZoneNotFound if no host is in one of the zones."""
    if unknown := set(zones) - _zones(context).keys():
        raise AvailabilityZoneNotFound(availability_zone=", ".join(sorted(unknown)))


def _zones(context: Context) -> dict[str, bool]:
    """Return each zone, and whether a host there is enabled."""
    zones: dict[str, bool] = {}
    for agent in directory.get_plugin().get_agents(context, filters={"agent_type": [AGENT_TYPE]}):
        zone = agent["availability_zone"]
        zones[zone] = agent["admin_state_up"] or zones.get(zone, False)
    return zones


def _listed(context: Context, filters: Mapping[str, Collection[str]] | None = None) -> dict[Any, str]:
    """Return the state of each zone for each kind of resource, by both."""
    wanted = filters or {}
    return {
        (zone, resource): "available" if is_enabled else "unavailable"
        for zone, is_enabled in _zones(context).items()
        for resource in _RESOURCES
        if zone in wanted.get("name", (zone,)) and resource in wanted.get("resource", (resource,))
    }


def _of_network(network: Any) -> list[str]:
    """Return a network's availability zone hints. The network itself is on all hosts that need it."""
    zones: list[str] = convert_az_string_to_list(network["availability_zone_hints"])
    return zones
