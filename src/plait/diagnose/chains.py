"""The chain that a connection takes, and whether its functions let it on. From stored records. Pure."""

from collections.abc import Mapping

import msgspec

from plait.intent.chains.member_state import condition_of, states_of
from plait.intent.lookup.stored_view import Stored
from plait.model.chains import Chain
from plait.model.entities import Port
from plait.model.topology import Topology
from plait.model.verdict import Attempt


class Detour(msgspec.Struct, frozen=True):
    """`reason`: why Plait drops the packets in the chain; "" if it does not."""

    notes: tuple[str, ...] = ()
    reason: str = ""


def detour(stored: Stored, unready: Mapping[str, str], ends: tuple[Port, Port], attempt: Attempt) -> Detour:
    """Return the functions that a connection between two ports passes; none without a chain."""
    topology = Topology.in_force(stored.routers, stored.interfaces, stored.peerings)
    notes: list[str] = []
    matching = (each for each in stored.chains.values() if _matches(each, ends, attempt))
    for chain in sorted(matching, key=lambda each: each.position):
        passed: list[str] = []
        for function in (stored.functions[id] for id in chain.functions if id in stored.functions):
            called = f"function {function.name!r} of chain {chain.name!r}"
            for port in (each for each in ends if not topology.joined(each.network) >= {*function.networks}):
                return Detour(reason=f"no router joins the network of {port.name!r} with those of {called}")
            members = states_of(function, stored.member_healths, stored.ports, unready)
            match condition_of(function, members):
                case "passing":
                    passed.append(repr(function.name))
                case "bypassed":
                    notes.append(f"{called} has no living member, and is bypassed")
                case "dropping":
                    because = f": {members[0].reason}" if members else ""
                    return Detour(reason=f"{called} has no living member{because}")
        if passed:
            notes.append(f"chain {chain.name!r} steers it through {' and '.join(passed)}, which may drop it")
            break
    return Detour(tuple(notes))


def _matches(chain: Chain, ends: tuple[Port, Port], attempt: Attempt) -> bool:
    """A chain without ports also takes the connections that its receivers open."""

    def joins(sender: Port, receiver: Port) -> bool:
        return bool({*sender.groups} & {*chain.sources} and {*receiver.groups} & {*chain.targets})

    if joins(*ends):
        return chain.covers(attempt.protocol, attempt.number)
    return not chain.ports and joins(ends[1], ends[0])
