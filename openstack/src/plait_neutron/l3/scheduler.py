"""Neutron's API for the agents of a router, which are its gateway hosts. It can only be read."""

from collections.abc import Sequence
from functools import partial
from typing import Any, NoReturn

from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.plugins import directory

from plait.intent import Intent
from plait.intent.cluster.gateway_hosts import GatewayHost, Role, read_gateway_hosts
from plait.intent.errors import NotFound
from plait_neutron import sync
from plait_neutron.l3.further_gateways import routers_of
from plait_neutron.ml2.agents import AGENT_TYPE
from plait_neutron.sync.kind import Row

_HA_STATES = {
    Role.ACTIVE: constants.HA_ROUTER_STATE_ACTIVE,
    Role.STANDBY: constants.HA_ROUTER_STATE_STANDBY,
    Role.UNAVAILABLE: constants.HA_ROUTER_STATE_UNKNOWN,
}


class GatewayHostsApi:
    """The router plugin's methods for the extension `l3_agent_scheduler`."""

    get_router: Any
    get_routers: Any

    def list_l3_agents_hosting_router(self, context: Context, router_id: str) -> dict[str, list[Row]]:
        """Return the agents in failover order. As with ML2/OVN, the highest priority is the active one's."""
        self.get_router(context, router_id)
        hosts = sync.worker.ask(partial(_gateway_hosts, router_id))
        found = directory.get_plugin().get_agents(context, filters={"agent_type": [AGENT_TYPE]})
        agents = {agent["host"]: agent for agent in found}
        return {
            "agents": [
                {
                    **agents[host.name],
                    "ha_state": _HA_STATES[host.role],
                    "ha_chassis_priority": len(hosts) - at,
                }
                for at, host in enumerate(hosts)
                if host.name in agents
            ]
        }

    def list_routers_on_l3_agent(self, context: Context, agent_id: str) -> dict[str, list[Row]]:
        """Return the routers for which an agent's host is active or a standby, at any of their gateways."""
        agent = directory.get_plugin().get_agent(context, agent_id)
        is_plait = agent["agent_type"] == AGENT_TYPE
        names = sync.worker.ask(partial(_routers_on, agent["host"])) if is_plait else []
        ids = sorted(routers_of(context, names))
        return {"routers": self.get_routers(context, filters={"id": ids}) if ids else []}

    def add_router_to_l3_agent(self, *_: object, **__: object) -> NoReturn:
        """Raise Impossible."""
        raise sync.Impossible(
            reason="Plait chooses each router's gateway hosts: to move routers off a host, disable its agent"
        )

    remove_router_from_l3_agent = update_router_in_l3_agent = add_router_to_l3_agent


async def _gateway_hosts(router_id: str, plait: Intent) -> Sequence[GatewayHost]:
    try:
        router = await plait.routers.get(router_id)
    except NotFound:
        return ()  # Neutron has just created it.
    return (await read_gateway_hosts(plait.store, [router])).get(router.id, ())


async def _routers_on(host: str, plait: Intent) -> list[str]:
    return [each.name for each in await plait.routers.list() if each.gateway and host in each.gateway.hosts]
