"""Which of a router's gateway hosts is active now, by the records from which the hosts themselves choose.

Switches fail over by BFD within a second. The store knows of it a few seconds later, when the host is
reported as unreachable, or its uplink as silent.
"""

from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple

from plait.intent.cluster.host_states import HostState, read_hosts
from plait.model.entities import LiveHost, Network
from plait.model.routing.routers import Router
from plait.model.routing.uplinks import by_preference, has_uplink, is_silent
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_all, readable


class Role(StrEnum):
    """What a gateway host does for a router."""

    ACTIVE = "active"
    STANDBY = "standby"
    UNAVAILABLE = "unavailable"


class GatewayHost(NamedTuple):
    """`problem`: why the host is unavailable, or not preferred; "" if it is healthy."""

    name: str
    role: Role
    problem: str = ""


async def read_gateway_hosts(store: Store, routers: Iterable[Router]) -> dict[str, list[GatewayHost]]:
    """Return the gateway hosts of each router (id) that has any, in failover order. Raises StoreError."""
    with_hosts = [(router, router.gateway) for router in routers if router.gateway and router.gateway.hosts]
    names = sorted({name for _, gateway in with_hosts for name in gateway.hosts})
    states = {state.host.name: state for state, _ in await read_hosts(store, names)}
    records = await read_all(store, {keys.network(gateway.network) for _, gateway in with_hosts})
    externals = {network.id: network for network in readable(Network, records)}
    return {
        router.id: in_failover_order(gateway.hosts, states, external, is_enabled=router.enabled)
        for router, gateway in with_hosts
        if (external := externals.get(gateway.network)) is not None
    }


def in_failover_order(
    names: Sequence[str], states: Mapping[str, HostState], external: Network, *, is_enabled: bool
) -> list[GatewayHost]:
    """Return the active host, then the standbys in the order in which they take over, then all others."""
    up = [state for name in names if (state := states.get(name)) is not None and not state.is_down]
    hosts = []
    for live in by_preference(map(_record, up), external):
        if not live.is_unattended and not has_uplink(live, external):
            hosts.append(GatewayHost(live.name, Role.UNAVAILABLE, "no uplink"))
        else:
            is_first = is_enabled and all(host.role is Role.UNAVAILABLE for host in hosts)
            problem = "agent down" if live.is_unattended else "uplink silent" * is_silent(live, external)
            hosts.append(GatewayHost(live.name, Role.ACTIVE if is_first else Role.STANDBY, problem))
    known = {host.name for host in hosts}
    hosts += [GatewayHost(name, Role.UNAVAILABLE, "host down") for name in names if name not in known]
    return sorted(hosts, key=lambda host: host.role is Role.UNAVAILABLE)


def _record(state: HostState) -> LiveHost:
    """Return a host's record. One that forwards without its agent has none, and counts as before."""
    if state.live is not None:
        return state.live
    return LiveHost(name=state.host.name, vtep="0.0.0.0", is_unattended=True)
