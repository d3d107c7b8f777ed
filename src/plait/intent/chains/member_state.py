"""The state of functions' members: whether their ports are up, and the results of their probes."""

from collections.abc import Iterable, Mapping
from typing import Literal

import msgspec

from plait.intent.lookup import names
from plait.intent.lookup.reading import decoded, port_keys
from plait.intent.lookup.uses import function_healths
from plait.intent.ports.port_status import not_ready, read_statuses
from plait.model.chains import Function, Member, MemberHealth, OnFailure
from plait.model.entities import LiveHost, Port
from plait.model.losses import not_lost
from plait.store import keys
from plait.store.api import Store

FunctionCondition = Literal["passing", "bypassed", "dropping"]
"""The fate of packets that come to a function, from best to worst."""


class MemberState(msgspec.Struct, frozen=True):
    """One member. `names`: those of its ports. `reason`: why it gets no packets; "" if it does."""

    member: Member
    names: tuple[str, str]
    host: str | None
    reason: str


async def read_states(store: Store, functions: Iterable[Function]) -> dict[str, list[MemberState]]:
    """Return the states of the members of each function, by its id."""
    functions = list(functions)
    ports = {each.id: each for each in decoded(Port, await names.read_all(store, port_keys(functions)))}
    wanted = [key for function in functions for key in function_healths(function)]
    healths = list(decoded(MemberHealth, await names.read_all(store, wanted)))
    hosts = not_lost(decoded(LiveHost, (await store.snapshot(keys.HOSTS)).items))
    statuses = await read_statuses(store, ports.values())
    unready = {id: not_ready(port, hosts, statuses.get(id)) for id, port in ports.items()}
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
