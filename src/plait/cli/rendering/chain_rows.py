"""Chains and functions as rows for commands."""

from collections.abc import Mapping, Sequence
from typing import TypedDict, get_args

from plait.cli.rendering.service_rows import ALIVE, DEAD
from plait.intent.chains.member_state import FunctionCondition, MemberState, condition_of
from plait.model.chains import Chain, Function

STATES: tuple[str, ...] = get_args(FunctionCondition)


class MemberRow(TypedDict):
    """A pair of ports of a function. Only an application's member has `bridge` and `datapath_id`."""

    ingress: str
    egress: str
    host: str | None
    health: str
    reason: str | None
    bridge: str | None
    datapath_id: str | None


class FunctionRow(TypedDict):
    """A network function, such as a firewall. `state`: what happens to the packets of its chain."""

    name: str
    id: str
    project: str
    mode: str
    chain: str | None
    state: str
    on_failure: str
    probe_s: float | None
    controller: str | None
    members: list[MemberRow]


ChainRow = TypedDict(
    "ChainRow",
    {
        "name": str,
        "id": str,
        "project": str,
        "position": int,
        "from": list[str],
        "to": list[str],
        "ports": list[str],
        "through": list[str],
        "state": str,
    },
)
ChainRow.__doc__ = "A service chain. `state` is the worst of its functions' states."


def function_row(function: Function, members: Sequence[MemberState], names: Mapping[str, str]) -> FunctionRow:
    """A function; `names` are by id."""
    return {
        "name": function.name,
        "id": function.id,
        "project": function.project,
        "mode": str(function.mode),
        "chain": None if function.chain is None else names.get(function.chain, function.chain),
        "state": condition_of(function, members),
        "on_failure": str(function.on_failure),
        "probe_s": None if function.probe_ms is None else function.probe_ms / 1000,
        "controller": function.controller,
        "members": [_member_row(each, has_bridge=function.controller is not None) for each in members],
    }


def chain_row(chain: Chain, states: Mapping[str, str], names: Mapping[str, str]) -> ChainRow:
    """A chain; `states` of its functions and `names` are by id."""
    return {
        "name": chain.name,
        "id": chain.id,
        "project": chain.project,
        "position": chain.position,
        "from": [names.get(id, id) for id in chain.sources],
        "to": [names.get(id, id) for id in chain.targets],
        "ports": [str(each) for each in chain.ports],
        "through": [names.get(id, id) for id in chain.functions],
        "state": max((states.get(id, STATES[-1]) for id in chain.functions), key=STATES.index),
    }


def _member_row(state: MemberState, *, has_bridge: bool) -> MemberRow:
    return {
        "ingress": state.names[0],
        "egress": state.names[1],
        "host": state.host,
        "health": DEAD if state.reason else ALIVE,
        "reason": state.reason or None,
        "bridge": state.member.bridge if has_bridge else None,
        "datapath_id": state.member.ingress if has_bridge else None,
    }
