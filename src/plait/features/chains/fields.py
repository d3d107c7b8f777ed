"""The fields and the rows of service chains and their functions."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TypedDict

from plait.features.chains import model
from plait.features.chains.model import Chain, Function, FunctionMode, OnFailure
from plait.features.chains.records import CHAIN, FUNCTION
from plait.features.chains.states import CONDITIONS, MemberState, condition_of, read_states, read_unrouted
from plait.fields import table
from plait.fields.services import ALIVE, DEAD
from plait.fields.table import REQUIRED, Flag, Notation, option, row_of
from plait.intent import Intent
from plait.intent.policy.labels import labels
from plait.model.entities import Port
from plait.store import keys
from plait.store.reads import read_objects

STATES: tuple[str, ...] = CONDITIONS


@dataclass(frozen=True, kw_only=True)
class FunctionFields:
    members: tuple[str, ...] = option(
        (),
        "INGRESS:EGRESS, the ports by which requests enter and leave.",
        Notation(model.member_ports, ":".join),
        Flag(
            "--member INGRESS:EGRESS",
            "The two ports through which requests enter and leave a member; repeatable. The members "
            "share the load.",
            clear=("--no-member", "Remove all members."),
        ),
        stored=None,
    )
    mode: FunctionMode = option(
        FunctionMode.BRIDGE,
        "In router mode, frames are addressed to its ports' MACs.",
        Flag(
            "--mode",
            "How members forward; a router receives frames addressed to the MACs of its ports "
            "[default: bridge].",
        ),
    )
    on_failure: OnFailure = option(
        OnFailure.DROP,
        "Action for packets while no member is alive.",
        Flag("--on-failure", "What happens to packets while no member is alive [default: drop]."),
    )
    probe: str | None = option(
        None,
        "Time between two probes through each member.",
        table.DURATION,
        Flag(
            "--probe SECONDS",
            "The interval of health probes through each member. A member is dead after three lost probes.",
            clear=("--no-probe", "Send no probes: a member is alive while its ports are up."),
            is_time=True,
        ),
        stored="probe_ms",
    )
    controller: str | None = option(
        None,
        "OpenFlow controller of the members' bridges.",
        Notation(model.controller, str),
        Flag(
            "--controller ADDRESS",
            "Make each member a bridge that this OpenFlow controller programs, like tcp:192.0.2.7:6653.",
            clear=("--no-controller", "Remove the members' bridges."),
        ),
    )


@dataclass(frozen=True, kw_only=True)
class ChainFields:
    from_: tuple[str, ...] = option(
        REQUIRED,
        "Security groups that send the requests.",
        table.name,
        Flag(
            "--from GROUP", "A security group whose members send the requests; repeatable.", is_required=True
        ),
        stored="sources",
        refers_to="group",
    )
    to: tuple[str, ...] = option(
        REQUIRED,
        "Security groups that receive the requests.",
        table.name,
        Flag(
            "--to GROUP", "A security group whose members receive the requests; repeatable.", is_required=True
        ),
        stored="targets",
        refers_to="group",
    )
    ports: tuple[str, ...] = option(
        (),
        "PORT[-LAST][/PROTOCOL] of the requests [all IP packets].",
        Notation(model.port_range, str),
        Flag(
            "--port PORT[-LAST][/PROTOCOL]",
            "Steer only requests to these ports and their replies, like 443 or 53/udp; repeatable.",
            clear=("--no-port", "Steer all IP packets between the groups."),
        ),
        colon="range",
    )
    through: tuple[str, ...] = option(
        REQUIRED,
        "Functions, in order.",
        table.name,
        Flag(
            "--through FUNCTION",
            "A function that packets pass through, in the order given; repeatable.",
            is_required=True,
        ),
        stored="functions",
        refers_to="function",
    )
    position: int | None = option(
        None,
        "The matching chain with the lowest position applies.",
        Flag(
            "--position NUMBER",
            create="If several chains match a packet, the one with the lowest position applies [default: "
            "after all others].",
        ),
        is_chosen=True,
    )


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


async def function_rows(intent: Intent, functions: Sequence[Function]) -> list[FunctionRow]:
    """Return functions with the states of their members."""
    states = await read_states(intent.store, functions)
    wanted = sorted({CHAIN.key(each.chain) for each in functions if each.chain is not None})
    names = {each.id: each.name for each in await read_objects(intent.store, Chain, wanted)}
    return [
        row_of(FunctionRow, FunctionFields, each)
        | {
            "chain": None if each.chain is None else names.get(each.chain, each.chain),
            "state": condition_of(each, states[each.id]),
            "probe_s": None if each.probe_ms is None else each.probe_ms / 1000,
            "members": [_member_row(one, has_bridge=each.controller is not None) for one in states[each.id]],
        }
        for each in functions
    ]


async def chain_rows(intent: Intent, found: Sequence[Chain]) -> list[ChainRow]:
    """Return chains with the names of their groups and functions."""
    wanted = sorted({FUNCTION.key(id) for each in found for id in each.functions})
    functions = await read_objects(intent.store, Function, wanted)
    passed = await function_rows(intent, functions)
    unrouted = await read_unrouted(intent.store, found, functions) if found else {}
    names = await labels(intent.store, (id for each in found for id in (*each.sources, *each.targets)))
    names |= {each["id"]: each["name"] for each in passed}
    ends = sorted({keys.port(end.network, end.port) for each in found for end in each.ends})
    names |= {each.id: each.name for each in await read_objects(intent.store, Port, ends)}
    states = {each["id"]: each["state"] for each in passed}
    return [
        row_of(ChainRow, ChainFields, each)
        | {
            "from": [names.get(id, id) for id in _senders(each)],
            "to": [names.get(id, id) for id in _receivers(each)],
            "through": [names.get(id, id) for id in each.functions],
            "state": STATES[-1]
            if each.id in unrouted
            else max((states.get(id, STATES[-1]) for id in each.functions), key=STATES.index),
        }
        for each in found
    ]


def _senders(chain: Chain) -> Iterable[str]:
    """Return its groups, or its classifiers' ports."""
    return chain.sources or dict.fromkeys(each.source.port for each in chain.classifiers or ())


def _receivers(chain: Chain) -> Iterable[str]:
    """Return its groups, or its classifiers' ports and prefixes."""
    return chain.targets or dict.fromkeys(
        each.target.port if each.target else each.target_prefix or "any" for each in chain.classifiers or ()
    )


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
