"""Live hosts as Neutron agents, which port binding, users and other services look up."""

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from typing import Any

from neutron.services.segments import db as segments
from neutron_lib.context import Context
from neutron_lib.plugins import directory

from plait.intent import Intent
from plait.intent.cluster.host_states import HostState
from plait.store import keys
from plait.store.api import StoreError
from plait.store.follow import follow
from plait_neutron.sync.neutron import Neutron

AGENT_TYPE = "Plait agent"

ZONE_LABEL = "zone"
"""The label of a host with its availability zone."""

DEFAULT_ZONE = "nova"
"""As of Neutron's own agents."""

ANSWERING = "answering_uplinks"
"""In an agent's configurations: the segments whose gateway answers that host."""

_MAX_SEGMENTS = 40
"""Neutron stores 4,095 characters of an agent's configurations."""

_HEARTBEAT_S = 30.0
"""Neutron considers an agent dead after 75 s by default (`agent_down_time`)."""


async def report_hosts(plait: Intent, neutron: Neutron) -> None:
    """Send Neutron heartbeats for the agents of live hosts. Never returns.

    While Plait's store is unavailable, hosts keep their last state.
    """
    has_changed = asyncio.Event()

    async def follow_hosts() -> None:
        async with aclosing(follow(plait.store, keys.HOSTS)) as events:
            async for _ in events:
                has_changed.set()

    async with asyncio.TaskGroup() as group:
        group.create_task(follow_hosts())
        living: Sequence[HostState] = ()
        mapped: Mapping[str, Collection[str]] = {}
        while True:
            has_changed.clear()
            with suppress(StoreError):
                hosts = await plait.hosts.list()
                living = [host for host in hosts if host.alive]
                await neutron.call(unmap_removed_hosts, {host.host.name for host in hosts})
            await neutron.call(_report, [agent_of(host) for host in living])
            uplinks = {host.host.name: host.live.uplinks for host in living if host.live is not None}
            if uplinks != mapped:
                await neutron.call(map_segments, uplinks)
                mapped = uplinks
            with suppress(TimeoutError):
                async with asyncio.timeout(_HEARTBEAT_S):
                    await has_changed.wait()


def agent_of(host: HostState) -> dict[str, Any]:
    """Return a host as Neutron's agents describe themselves."""
    uplinks = () if host.live is None else host.live.uplinks
    answering = () if host.live is None else host.live.answering_uplinks[:_MAX_SEGMENTS]
    return {
        "agent_type": AGENT_TYPE,
        "binary": "plait-agent",
        "host": host.host.name,
        "topic": "N/A",
        "availability_zone": host.host.labels.get(ZONE_LABEL, DEFAULT_ZONE),
        "configurations": {"bridge_mappings": dict.fromkeys(uplinks, ""), ANSWERING: list(answering)},
    }


def uplinks_of(agent: Mapping[str, Any]) -> Collection[str]:
    """Return the physical networks that the host of such an agent reaches."""
    uplinks: Collection[str] = agent["configurations"].get("bridge_mappings", {})
    return uplinks


def map_segments(context: Context, uplinks: Mapping[str, Collection[str]]) -> None:
    """Write to Neutron which segments each host reaches, so that its ports get addresses of their subnets.

    Neutron does this itself for new segments and new hosts, but not after a host's uplinks have changed.
    """
    for host, physical in uplinks.items():
        reached = segments.get_segments_with_phys_nets(context, physical)
        segments.update_segment_host_mapping(context, host, {each.id for each in reached})


def unmap_removed_hosts(context: Context, known: Collection[str]) -> None:
    """Clear the uplinks of agents whose host has left, because Plait refuses it as a router's gateway host.

    Neutron keeps an agent until an operator deletes it. An empty store removes nothing.
    """
    plugin = directory.get_plugin()
    for agent in plugin.get_agents(context, filters={"agent_type": [AGENT_TYPE]}) if known else ():
        if agent["host"] not in known and uplinks_of(agent):
            plugin.update_agent(context, agent["id"], {"agent": {"configurations": {"bridge_mappings": {}}}})


def _report(context: Context, agents: Iterable[dict[str, Any]]) -> None:
    plugin = directory.get_plugin()
    for agent in agents:
        plugin.create_or_update_agent(context, agent)
