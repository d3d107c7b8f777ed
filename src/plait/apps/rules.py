"""Rules: what decides on packets of filtered ports, and counts them under the rule's name.

A rule about a group, or an address group, is a conjunction of addresses and traffic: `members.py` has the
flows for the addresses of each set, `rule_slots.py` those for the traffic that has rules about each set;
the flow here decides where both match. It matches the traffic once more, so that each rule has flows, and
counters, of its own. Rules with exactly the same effect share one flow: the first of them has it, one that
logs before all others.
"""

from collections.abc import Iterator

from plait.apps.verdicts import is_stateful, logs, to_log, verdicts
from plait.flows.flow import Flow, flow
from plait.flows.matches import Fields
from plait.flows.policy_match import Side, from_or_to, of_policy, priority_of, sides, traffic
from plait.model.policy import Rule
from plait.model.slots import Slot, other_side, slots_of
from plait.model.view.lens import Lens, Policy
from plait.wire.openflow.oxm import match


def rule(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of one rule, for every policy of this host that includes its group."""
    rule = lens.rule(id)
    if rule is None:
        return
    policies = lens.policies_of(rule.group)
    for slot in slots_of(rule) if policies else ():
        twins = sorted(lens.twins(slot.id, rule), key=lambda twin: (not twin.log, twin.id))
        for policy in policies:
            if next(twin for twin in twins if twin.group in policy.groups) == rule:
                for side in sides(rule.direction):
                    yield from _decide(lens, rule, slot, side, policy)


def _decide(lens: Lens, rule: Rule, slot: Slot, side: Side, policy: Policy) -> Iterator[Flow]:
    what = traffic(slot, side)
    if what is None:
        return
    who: Fields = {}
    if rule.remote_set is not None:
        number = lens.conjunction(rule.remote_set, rule.rank)
        if number is None:
            return
        who = {"conj_id": number}
    elif (prefix := other_side(rule)) is not None:
        who = from_or_to(side.table, prefix)
    is_logged = rule.log or logs(lens, policy.groups, rule.action)
    to_agent = to_log(lens, (rule.group, *policy.groups), rule.id) if is_logged else b""
    knows_first = is_stateful(lens, policy.groups)
    for way, verdict in verdicts(side, rule.action, to_agent=to_agent, knows_first=knows_first):
        fields = {**of_policy(policy.number), **way, **what, **who}
        yield flow(side.table, priority_of(rule.rank), match(**fields), verdict)
