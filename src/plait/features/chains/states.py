"""The states of members, functions and chains: whether their ports are up, and the results of probes."""

from collections.abc import Iterable, Mapping, Sequence, Set
from typing import Literal, get_args

import msgspec

from plait.diagnose.extension import ObjectOverview
from plait.features.chains.model import Chain, Function, Member, MemberHealth, OnFailure
from plait.features.chains.records import CHAIN, FUNCTION, function_healths, port_keys
from plait.intent.cluster.acceptance import held_hosts
from plait.intent.lookup.names import record_key
from plait.intent.ports.port_status import not_ready, read_statuses
from plait.model.cluster.reachability import not_lost
from plait.model.entities import Port
from plait.model.health import causes, fault_kinds
from plait.model.health.faults import Fault, FaultKind
from plait.model.routing.topology import Topology
from plait.store import keys, screened
from plait.store.api import Store
from plait.store.reads import read_all, readable

FunctionCondition = Literal["passing", "bypassed", "dropping"]
"""The fate of packets that come to a function, from best to worst."""
CONDITIONS: tuple[FunctionCondition, ...] = get_args(FunctionCondition)

FUNCTION_DEAD = FaultKind(
    "function-dead",
    "function {function!r} has no living member, so it {effect}",
    "'plait function show {function} --project {project}' shows why",
    explained_by=fault_kinds.HOST_FAILURES,
    layout=fault_kinds.IN_BRACKETS,
)
CHAIN_UNROUTED = FaultKind(
    "chain-unrouted",
    "no router joins the network of {port!r} with those of function {function!r}, so its packets are dropped",
    "connect these networks to one router",
)


class MemberState(msgspec.Struct, frozen=True):
    """One member. `names`: those of its ports. `reason`: why it gets no packets; "" if it does."""

    member: Member
    names: tuple[str, str]
    host: str | None
    reason: str


async def read_states(
    store: Store, functions: Iterable[Function], *, held: Set[str] = frozenset()
) -> dict[str, list[MemberState]]:
    """Return the states of the members of each function, by its id. Ports on `held` hosts count as up."""
    functions = list(functions)
    ports = {each.id: each for each in readable(Port, await read_all(store, port_keys(functions)))}
    wanted = [key for function in functions for key in function_healths(function)]
    healths = list(readable(MemberHealth, await read_all(store, wanted)))
    hosts = not_lost(await screened.live_hosts(store))
    statuses = await read_statuses(store, ports.values())
    unready = {
        id: not_ready(port, hosts, statuses.get(id)) for id, port in ports.items() if port.host not in held
    }
    return {each.id: states_of(each, healths, ports, unready) for each in functions}


def condition_of(function: Function, members: Iterable[MemberState]) -> FunctionCondition:
    """Return the fate of the packets that come to a function."""
    if any(not each.reason for each in members):
        return "passing"
    return "bypassed" if function.on_failure is OnFailure.BYPASS else "dropping"


def states_of(
    function: Function, healths: Iterable[MemberHealth], ports: Mapping[str, Port], unready: Mapping[str, str]
) -> list[MemberState]:
    """Return the members' states, by ingress port name. `unready`: why ports are not up, by id."""
    dead = {each.port: each.reason for each in healths if each.function == function.id and not each.is_alive}
    states = []
    for member in function.members:
        ingress, egress = (ports.get(id) for id in member.ports)
        if ingress is None or egress is None:
            continue  # A port was deleted after the function was read.
        reasons = (
            unready.get(ingress.id),
            unready.get(egress.id),
            ingress.host != egress.host and "its ports are on two hosts: move one",
            function.probe_ms is not None and dead.get(ingress.id),
        )
        reason = next((each for each in reasons if each), "")
        states.append(MemberState(member, (ingress.name, egress.name), ingress.host, reason))
    return sorted(states, key=lambda each: each.names)


async def overviews(store: Store) -> tuple[ObjectOverview, ...]:
    """Return all chains, by project and name, each with the worst condition of its functions."""
    all_functions = readable(Function, (await store.snapshot(FUNCTION.prefix)).items)
    functions = {each.id: each for each in all_functions if each.chain is not None}
    if not functions:
        return ()
    held = {record.host for record in await held_hosts(store)}
    members = await read_states(store, functions.values(), held=held)
    ids = {each.chain for each in functions.values() if each.chain is not None}
    chains = list(readable(Chain, await read_all(store, [CHAIN.key(id) for id in ids])))
    unrouted = await read_unrouted(store, chains, functions.values())
    return tuple(
        _overview(
            chain,
            [(functions[id], members[id]) for id in chain.functions if id in functions],
            unrouted.get(chain.id),
        )
        for chain in sorted(chains, key=lambda each: (each.project, each.name))
    )


async def read_unrouted(
    store: Store, chains: Iterable[Chain], functions: Iterable[Function]
) -> dict[str, Fault]:
    """Return a fault for each chain (by id) with an end that no router joins with one of its functions."""
    from plait.intent.lookup.stored_view import Stored  # Listings of functions start faster without it.

    functions = [function for function in functions if function.networks]
    ends = await _bound_ends(store, list(chains)) if functions else {}
    apart = [
        (chain, function, port)
        for function in functions
        if (chain := function.chain) is not None
        for port in ends.get(chain, ())
        if {port.network} != set(function.networks)
    ]
    if not apart:
        return {}
    stored = Stored()
    stored.add({key: item.value for key, item in (await store.snapshot(keys.ROUTERS)).items.items()})
    topology = Topology.in_force(stored.routers, stored.interfaces, stored.peerings)
    return {
        chain: CHAIN_UNROUTED(port=port.shown_name, function=function.name)
        for chain, function, port in apart
        if not topology.joined(port.network).issuperset(function.networks)
    }


async def _bound_ends(store: Store, chains: Sequence[Chain]) -> dict[str, list[Port]]:
    """Return the ports at the ends of each chain (by id) that are on a host."""
    groups = sorted({group for chain in chains for group in chain.groups})
    members = dict(zip(groups, await store.snapshots(list(map(keys.member.prefix, groups))), strict=True))
    ends = {
        chain.id: {end.port for end in chain.ends}
        | {key.rpartition("/")[2] for group in chain.groups for key in members[group].items}
        for chain in chains
    }
    records = {key for ids in ends.values() for id in ids if (key := record_key(Port, id))}
    bound = {
        port.id: port for port in readable(Port, await read_all(store, records)) if port.host is not None
    }
    return {chain: [bound[id] for id in sorted(ids) if id in bound] for chain, ids in ends.items()}


def _overview(
    chain: Chain, steps: list[tuple[Function, list[MemberState]]], unrouted: Fault | None
) -> ObjectOverview:
    conditions = [condition_of(*step) for step in steps]
    problems = (
        FUNCTION_DEAD(
            function=function.name,
            project=function.project,
            effect="is bypassed" if condition == "bypassed" else "drops all packets",
        ).caused_by(*(causes.on_hosts(member.host) for member in members))
        for (function, members), condition in zip(steps, conditions, strict=True)
        if condition != "passing"
    )
    return ObjectOverview(
        Chain.kind,
        chain.name,
        chain.project,
        "dropping" if unrouted else max(conditions, key=CONDITIONS.index, default="passing"),
        (*problems, *filter(None, [unrouted])),
    )
