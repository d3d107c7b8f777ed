"""Compares a trace with the switch of this host, through its agent."""

from functools import partial

from plait.agent.api.calls import CallFailed, call
from plait.apps.catalogue import BORDER, LOOKUP_CACHES
from plait.compile import app_of
from plait.diagnose.path import Conditions, SimulatedHost
from plait.diagnose.tracing import TracedPacket, TraceVerdict
from plait.flows.connection import state_text
from plait.flows.flow import Flow
from plait.flows.packet import exact_text
from plait.flows.pipeline import Table
from plait.flows.trace import SwitchStep, expected_steps, steps_of

TIMEOUT_S = 5.0
_OF_BORDER = {app.number for app in BORDER}


async def switch_agrees(socket: str, verdict: TraceVerdict) -> bool | None:
    """Whether the sender's switch sends its packets along the same path; None if it can't be asked from here.

    Packets that the switch translates can't be compared: `ofproto/trace` does not follow them further.
    Nor can packets that would wait for an endpoint which the host has not asked for yet, or that cross the
    cluster's border.
    """
    source = verdict.source
    passages = [
        each
        for each in verdict.passages
        if source is not None and each.sender == source.id and not _is_translated(each)
    ]
    if source is None or not passages:
        return None
    site = verdict.hosts[source.host or ""]
    for passage in passages:
        ask = {"port": passage.sender, "flow": exact_text(passage.packet), "state": state_text(passage.state)}
        try:
            answer = await call(socket, "ofproto_trace", timeout_s=TIMEOUT_S, **ask)
        except CallFailed:
            return None
        steps = steps_of(str(answer["text"]))
        if any(table == Table.ASK or app_of(cookie) in _OF_BORDER for table, _, cookie in steps):
            return None
        if _stored(steps) not in _possible(site, passage):
            return False
    return True


def _is_translated(passage: TracedPacket) -> bool:
    return any(leg.translations for leg in passage.path.legs[:1])


def _possible(site: SimulatedHost, passage: TracedPacket) -> set[tuple[SwitchStep, ...]]:
    """Return the paths that a packet may take. If there are several, a hash chooses one."""
    links = max((count for leg in passage.path.legs[:1] for count in leg.links), default=1)
    return {
        _stored(
            expected_steps(
                partial(site.from_port, passage.sender, conditions=Conditions(passage.state, link)),
                passage.packet,
                partial(_cookie_of, site),
            )
        )
        for link in range(links)
    }


def _stored(steps: tuple[SwitchStep, ...]) -> tuple[SwitchStep, ...]:
    """Leave out flows that follow from no intent: of observations, questions, and UPLINK (the next MAC).

    SERVICE and HAIRPIN only track a packet to a backend's own address, and a trace does not read that
    backend's services. A packet that the switch takes for a service's still differs, by BACKEND.
    """
    sparing = {app.number for app in LOOKUP_CACHES}
    return tuple(
        (table, priority, cookie)
        for table, priority, cookie in steps
        if table not in (Table.UPLINK, Table.SERVICE, Table.HAIRPIN)
        and table < Table.OBSERVE
        and app_of(cookie) not in sparing
    )


def _cookie_of(site: SimulatedHost, flow: Flow) -> int:
    return site.compiler.flows[flow.key].cookie
