"""The defaults of a policy's groups, for packets that match no rule. One group that denies is enough.

One group that is not stateful is enough, too, for packets to come from EGRESS to their rules without a
connection.
"""

from collections.abc import Iterator, Sequence

from plait.apps.verdicts import is_stateful, logs, to_log, verdicts
from plait.flows.flow import Flow, flow
from plait.flows.matches import IP_TYPES
from plait.flows.pipeline import Table
from plait.flows.policy_match import DEFAULT_PRIORITY, of_policy, sides
from plait.model.policy import Action, Direction, Group
from plait.model.verdict import default_of
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, ct_clear, goto, instructions
from plait.wire.openflow.oxm import match


def policy(lens: Lens, id: str) -> Iterator[Flow]:
    """The defaults of one policy, in both directions; what is denied has flows too, to be counted."""
    number = lens.policy_number(id) if lens.is_policy(id) else None
    ids = id.split(",")
    groups = [lens.group(group) for group in ids]
    if number is None:
        return
    knows_first = is_stateful(lens, ids)
    if not knows_first:
        alone = instructions(apply(ct_clear()), goto(Table.EGRESS_RULES))
        for eth_type in IP_TYPES:
            yield flow(Table.EGRESS, 60, match(**of_policy(number), eth_type=eth_type), alone)
    for direction in Direction:
        action, decider = decision(groups, direction)
        to_agent = to_log(lens, ids, f"{decider}/{action}") if logs(lens, ids, action) else b""
        for side in sides(direction):
            for way, verdict in verdicts(side, action, to_agent=to_agent, knows_first=knows_first):
                yield flow(side.table, DEFAULT_PRIORITY, match(**of_policy(number), **way), verdict)


def decision(groups: Sequence[Group | None], direction: Direction) -> tuple[Action, str]:
    """Return the default of a port in these groups (None: not known yet), and the id of one that has it."""
    defaults = {None if group is None else default_of(group, direction) for group in groups}
    action = Action.ALLOW if defaults == {Action.ALLOW} else Action.DENY
    return action, next((each.id for each in groups if each and default_of(each, direction) is action), "")
