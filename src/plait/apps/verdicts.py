"""The paths of packets that a rule or a default decides on, and which of them the agent gets for its log.

An allowed connection has its first packet logged; a stateless group knows no first packet, so each
one is. What is denied is always logged. Each project that logs has a meter, so none silences another.
"""

from collections.abc import Iterable, Iterator

from plait.flows.flow import Meter
from plait.flows.matches import Fields
from plait.flows.policy_match import ADMIT, FIRST, NOT_FIRST, Side
from plait.flows.punt import Punt, meter_of_logs, punt
from plait.model.policy import Action
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, instructions

LOGGED_BYTES = 128
"""Bytes of a logged packet that the agent gets: all headers that a log line shows."""


def is_stateful(lens: Lens, groups: Iterable[str]) -> bool:
    """Whether rules let answers pass to a port in all of these groups: none of them is stateless."""
    return all(group is None or group.stateful for group in map(lens.group, groups))


def logs(lens: Lens, groups: Iterable[str], action: Action) -> bool:
    """Whether packets of ports in these groups are logged that meet this action, whichever rule decides."""
    logged = (group.log for group in map(lens.group, groups) if group is not None)
    return any(each is not None and each.covers(action) for each in logged)


def switch(lens: Lens, id: str) -> Iterator[Meter]:
    """The meters of the projects that log."""
    return map(meter_of_logs, lens.log_numbers())


def to_log(lens: Lens, groups: Iterable[str], note: str) -> bytes:
    """The action that logs a packet of a port in these security groups; `note` identifies what decided.

    It passes the meter of the first of their projects that has one, or else one that the host has for all.
    """
    numbers = (lens.log_number(group.project) for group in map(lens.group, groups) if group is not None)
    meter = next((meter_of_logs(number) for number in numbers if number is not None), None)
    return punt(Punt.LOG, LOGGED_BYTES, note=note.encode(), meter=meter)


def verdicts(
    side: Side, action: Action, *, to_agent: bytes, knows_first: bool
) -> Iterator[tuple[Fields, bytes]]:
    """Yield matches and their instructions.

    `to_agent`: see `to_log`; empty: nothing is logged. `knows_first`: whether packets have a
    connection, of which the first one is logged.
    """
    if action is Action.DENY:
        yield side.way, apply(to_agent) if to_agent else b""
    elif not to_agent or not side.is_onward:
        yield side.way, ADMIT[side.table]
    elif knows_first:
        yield FIRST, instructions(apply(to_agent), ADMIT[side.table])
        yield NOT_FIRST, ADMIT[side.table]
    else:
        yield side.way, instructions(apply(to_agent), ADMIT[side.table])
