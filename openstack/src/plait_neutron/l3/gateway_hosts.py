"""The gateway hosts of a router, which have its address. Each has an uplink to its external network."""

import asyncio
from collections import Counter
from collections.abc import Collection, Iterable
from hashlib import sha256
from typing import NamedTuple

from neutron.db.models import l3 as models
from neutron.db.models.l3_attrs import RouterExtraAttributes
from neutron.db.models_v2 import Port
from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import directory

from plait.intent import Intent
from plait.intent.routing.gateways import MAX_HOSTS
from plait.model.networks.segments import physical_of
from plait_neutron import sync
from plait_neutron.ml2.agents import AGENT_TYPE, ANSWERING, uplinks_of
from plait_neutron.sync.neutron import Neutron

GATEWAY_HOSTS = 3
"""The usual number for one router. The first live one is active."""

_TESTED_HOSTS = MAX_HOSTS - GATEWAY_HOSTS
"""The further hosts that one router can take, so that they test their uplinks."""

LOOK_AGAIN_S = 10.0
FIRST_LOOK_S = 1.0
"""The polling interval while no host has an uplink. It is short, because no router has egress then."""


Gateway = tuple[str, str]
"""The ids of a router and of its external network."""


class Uplinks(NamedTuple):
    """A host with its availability zone and the physical networks that it reaches."""

    host: str
    zone: str
    physical: frozenset[str]
    answering: frozenset[str] = frozenset()
    """The segments whose gateway answers the host."""
    is_alive: bool = True


def read_uplinks(context: Context) -> frozenset[Uplinks]:
    """Return the hosts with uplinks. An administrator excludes one by disabling its agent in Neutron."""
    filters = {"agent_type": [AGENT_TYPE], "admin_state_up": [True]}
    agents = directory.get_plugin().get_agents(context, filters=filters)
    return frozenset(
        Uplinks(
            agent["host"],
            agent["availability_zone"],
            frozenset(physical),
            frozenset(agent["configurations"].get(ANSWERING, ())),
            agent["alive"],
        )
        for agent in agents
        if (physical := uplinks_of(agent))
    )


def read_turns(context: Context, hosts: int) -> dict[Gateway, int]:
    """Number the oldest gateways on each external network and in each set of zones.

    Only as many get a number as it takes to test so many `hosts`. A new router changes no other's number.
    """
    if hosts <= GATEWAY_HOSTS:
        return {}
    turns, taken = {}, Counter[tuple[str, str | None]]()
    hints = RouterExtraAttributes.availability_zone_hints
    with db_api.CONTEXT_READER.using(context):
        gateways = (
            context.session.query(Port.device_id, Port.network_id, hints)
            .outerjoin(RouterExtraAttributes, RouterExtraAttributes.router_id == Port.device_id)
            .filter(Port.device_owner == constants.DEVICE_OWNER_ROUTER_GW)
            .order_by(Port.standard_attr_id)
        )
        for router, network, zones in gateways:
            if (turn := taken[network, zones]) * _TESTED_HOSTS < hosts:
                turns[router, network] = turn
                taken[network, zones] += 1
    return turns


def gateway_hosts(
    router: str,
    segments: Collection[str],
    *,
    zones: Collection[str],
    among: Iterable[Uplinks],
    turn: int | None = None,
) -> tuple[str, ...]:
    """Return a router's gateway hosts: hosts with an uplink to one of `segments`, within `zones` if any.

    Rendezvous hashing spreads the routers over the hosts, so a new host takes over only its own part of them.
    Hosts that are known to work get all places but one. That one ignores the hosts' state, because a host
    probes only the networks of its routers and machines, and the agents pass over a silent or dead host.

    While no host is known to work, the routers with a `turn` divide the hosts among them, so that these
    probe. That costs a host one more router, also if the gateway ignores probes for ever. If the routers are
    too few for all hosts, the next hosts follow when the operator unmaps those that are reported as silent.
    """
    there = (each for each in among if not each.physical.isdisjoint(map(physical_of, segments)))
    fit = [each for each in there if not zones or each.zone in zones]
    ranked = sorted(fit, key=lambda each: sha256(f"{router}/{each.host}".encode()).digest())
    working_first = sorted(ranked, key=lambda each: (not each.is_alive, each.answering.isdisjoint(segments)))
    chosen = list(dict.fromkeys((*working_first[: GATEWAY_HOSTS - 1], *ranked)))[:GATEWAY_HOSTS]
    if turn is not None and fit and working_first[0].answering.isdisjoint(segments):
        # Not by name, because hosts with like names have like uplinks.
        in_turn = sorted(fit, key=lambda each: (not each.is_alive, sha256(each.host.encode()).digest()))
        chosen += in_turn[turn * _TESTED_HOSTS :][:_TESTED_HOSTS]
    return tuple(each.host for each in ranked if each in chosen)


async def follow_uplinks(_: Intent, neutron: Neutron) -> None:
    """Queue all routers with an external gateway whenever the hosts with uplinks change. Never returns."""
    known = await neutron.call(read_uplinks)
    while True:
        await asyncio.sleep(LOOK_AGAIN_S if known else FIRST_LOOK_S)
        if (now := await neutron.call(read_uplinks)) != known:
            sync.changed("router", *await neutron.call(_leading_out))
            known = now


def _leading_out(context: Context) -> list[str]:
    """Return the ids of routers with an external network."""
    router = models.Router
    with db_api.CONTEXT_READER.using(context):
        return [id for (id,) in context.session.query(router.id).filter(router.gw_port_id.is_not(None))]
